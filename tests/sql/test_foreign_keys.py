"""Foreign keys hold under concurrent transactions: no order of operations leaves an orphaned row."""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from random import Random

import pytest

import txndb
from tests.support.sql.cluster_statements import run, state_of

pytestmark = pytest.mark.slow

PARENTS = 6


@pytest.fixture
def connections(tmp_path) -> Iterator[tuple[txndb.Connection, txndb.Connection]]:
    with closing(txndb.connect(str(tmp_path))) as a, closing(txndb.connect(str(tmp_path))) as b:
        with a.cursor() as cursor:
            cursor.execute("CREATE TABLE p (id int PRIMARY KEY, v int)")
            cursor.execute("CREATE TABLE c (id int PRIMARY KEY, p int REFERENCES p)")
            cursor.execute("CREATE INDEX ON c (p)")
            cursor.execute("INSERT INTO p SELECT n, 0 FROM generate_series(1, 9) AS n")
        a.commit()
        yield a, b


def test_deleting_a_parent_row_waits_for_an_uncommitted_child_row_and_then_fails(connections) -> None:
    a, b = connections
    run(a, "INSERT INTO c VALUES (1, 1)")
    run(b, "SET lock_timeout = '50ms'")
    b.commit()
    assert state_of(b, "DELETE FROM p WHERE id = 1") == "55P03"
    a.commit()
    assert state_of(b, "DELETE FROM p WHERE id = 1") == "23503"


@pytest.mark.quick
def test_insert_of_a_child_waits_for_an_uncommitted_parent_delete_and_then_fails(connections) -> None:
    a, b = connections
    run(a, "DELETE FROM p WHERE id = 1")
    run(b, "SET lock_timeout = '50ms'")
    b.commit()
    assert state_of(b, "INSERT INTO c VALUES (1, 1)") == "55P03"
    a.commit()
    assert state_of(b, "INSERT INTO c VALUES (1, 1)") == "23503"


def test_foreign_key_checks_do_not_lock_unrelated_rows(connections) -> None:
    a, b = connections
    run(b, "SET lock_timeout = '2s'")
    b.commit()
    run(a, "INSERT INTO c VALUES (1, 1)")
    run(a, "DELETE FROM p WHERE id = 2")
    for free in (
        "INSERT INTO c VALUES (2, 1)",
        "INSERT INTO c VALUES (3, 3)",
        "DELETE FROM p WHERE id = 4",
        "UPDATE p SET v = 1 WHERE id = 5",
    ):
        assert state_of(b, free) is None
    b.commit()
    a.commit()


def _run_random_writes(path: str, seed: int) -> set[str | None]:
    """Run random writes on parent and child rows. Return the SQLSTATEs seen, with None for success."""
    rng = Random(seed)
    met: set[str | None] = set()
    with closing(txndb.connect(path, autocommit=True)) as connection:
        for number in range(60):
            parent = rng.randrange(PARENTS)
            child = seed * 1000 + number
            sql = rng.choice(
                (
                    f"INSERT INTO p VALUES ({parent}) ON CONFLICT DO NOTHING",
                    f"INSERT INTO c VALUES ({child}, {parent})",
                    f"INSERT INTO n VALUES ({child}, {parent})",
                    f"DELETE FROM p WHERE id = {parent}",
                    f"UPDATE c SET p = {parent} WHERE id % {PARENTS} = {parent}",
                )
            )
            met.add(state_of(connection, sql))
    return met


@pytest.mark.parametrize("index", [True, False])
def test_concurrent_writes_leave_no_orphaned_rows(tmp_path, index: bool) -> None:
    path = str(tmp_path)
    with closing(txndb.connect(path, autocommit=True)) as connection:
        run(connection, "CREATE TABLE p (id int PRIMARY KEY)")
        run(connection, "CREATE TABLE c (id int PRIMARY KEY, p int REFERENCES p ON DELETE CASCADE)")
        run(connection, "CREATE TABLE n (id int PRIMARY KEY, p int REFERENCES p ON DELETE SET NULL)")
        if index:
            run(connection, "CREATE INDEX ON c (p)")
            run(connection, "CREATE INDEX ON n (p)")
        with ThreadPoolExecutor(4) as pool:
            met = set().union(*pool.map(_run_random_writes, [path] * 4, range(4)))
        assert met == {None, "23503"}
        for table in ("c", "n"):
            orphans = f"SELECT * FROM {table} WHERE p IS NOT NULL AND p NOT IN (SELECT id FROM p)"
            assert run(connection, orphans) == []
        assert run(connection, "SELECT count(*) > 0 FROM n WHERE p IS NULL") == [(True,)]


def test_ddl_on_one_referencing_table_does_not_conflict_with_writes_to_another(connections) -> None:
    a, b = connections
    run(b, "CREATE TABLE other (id int PRIMARY KEY, p int REFERENCES p)")
    run(b, "SET lock_timeout = '1s'")
    b.commit()
    run(a, "INSERT INTO c VALUES (1, 1)")
    run(a, "UPDATE p SET v = 7 WHERE id = 5")
    assert state_of(b, "ALTER TABLE other ADD COLUMN x int") is None
    b.commit()
    a.commit()
    assert run(a, "SELECT v FROM p WHERE id = 5") == [(7,)]


def test_parent_row_can_be_updated_while_another_transaction_inserts_a_child_row(connections) -> None:
    """Two transactions each insert a row that references the same parent row, and then increment a counter in that
    parent row. Both transactions must commit.
    """
    a, b = connections
    run(a, "INSERT INTO c VALUES (1, 1)")
    run(b, "INSERT INTO c VALUES (2, 1)")
    run(a, "UPDATE p SET v = v + 1 WHERE id = 1")
    with ThreadPoolExecutor(1) as pool:
        second = pool.submit(run, b, "UPDATE p SET v = v + 1 WHERE id = 1")
        a.commit()
        second.result()
    b.commit()
    assert run(a, "SELECT v FROM p WHERE id = 1") == [(2,)]
    a.commit()
