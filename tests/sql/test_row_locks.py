"""Row locks conflict as in PostgreSQL, and a serializable transaction locks everything that it reads (rule K8)."""

from __future__ import annotations

from itertools import product

import psycopg
import pytest

from tests.support.postgres.reference import empty_database
from tests.support.sql.two_sessions import Client, clients
from txndb.testing.world import SimulatedCluster

pytestmark = pytest.mark.slow

COMMITTED, SERIALIZABLE = "BEGIN ISOLATION LEVEL READ COMMITTED", "BEGIN ISOLATION LEVEL SERIALIZABLE"
STRENGTHS = ("KEY SHARE", "SHARE", "NO KEY UPDATE", "UPDATE")
SCHEMA = (
    "CREATE TABLE plain (k int PRIMARY KEY, u int UNIQUE, v int)",
    "CREATE TABLE parent (k int PRIMARY KEY, u int UNIQUE, v int)",
    "CREATE TABLE parts (k int PRIMARY KEY, u int, v int) PARTITION BY RANGE (k)",
    "CREATE TABLE part PARTITION OF parts DEFAULT",
    "CREATE TABLE child (k int REFERENCES parent, u int REFERENCES parent (u), p int REFERENCES parts)",
    "CREATE TABLE notes (k int PRIMARY KEY)",
    "CREATE TABLE top (k int PRIMARY KEY); INSERT INTO top VALUES (1)",
    "CREATE TABLE unindexed (k int PRIMARY KEY, t int REFERENCES top ON DELETE SET NULL)",
    "CREATE TABLE prefixed (k int, t int REFERENCES top ON DELETE CASCADE, PRIMARY KEY (t, k))",
    "INSERT INTO unindexed VALUES (1, 1); INSERT INTO prefixed VALUES (1, 1)",
    *(f"INSERT INTO {t} SELECT n, n, n FROM generate_series(1, 200) n" for t in ("plain", "parent", "parts")),
)


@pytest.fixture(scope="module")
def world():
    with SimulatedCluster() as made:
        with clients(made, 1) as (client,):
            client.prepare(*SCHEMA)
        yield made


@pytest.fixture
def pair(world):
    with clients(world, 2, 3) as made:
        yield made


def run_overlapping(pair, first: str, second: str, begin: str = COMMITTED, *, second_is_older: bool = False):
    """Run `first` in one transaction and, while it stays open, `second` in another. Return the result of `second`.

    The result is the values of the first column, None for a statement without rows, or the SQLSTATE of an error, such
    as 55P03 for a lock conflict. Both transactions are then rolled back.
    """
    a, b = pair
    for client in (b, a) if second_is_older else (a, b):
        client(begin, "SELECT 1")
    assert not isinstance(a(first), str)
    answer = b(second)
    assert a("SELECT count(*) FROM notes") == [0]  # the holder was not wounded
    a("ROLLBACK")
    b("ROLLBACK")
    return answer


def compare_with_postgres(pair, records, name: str, cases: list[tuple[str, str]]) -> None:
    """Assert that each pair of statements in `cases` conflicts, or does not, exactly as on PostgreSQL.

    The two statements run in overlapping transactions, and the result of the second is compared with PostgreSQL's
    recorded result.
    """

    def ask(url):
        with (
            empty_database(url) as database,
            psycopg.connect(database, autocommit=True) as first,
            psycopg.connect(database, autocommit=True) as second,
        ):
            postgres = (Client(first), Client(second))
            postgres[0].prepare(*SCHEMA)
            return [run_overlapping(postgres, *case) for case in cases]

    answers = records.answers("row_locks/" + "_".join(name.lower().split()), cases, ask, setup=SCHEMA)
    for case, expected in zip(cases, answers, strict=True):
        assert run_overlapping(pair, *case) == expected, case


def locking(table: str, strength: str, wait: str = "") -> str:
    return f"SELECT k FROM {table} WHERE k = 1 FOR {strength} {wait}"


WRITES = (
    "UPDATE plain SET v = 0 WHERE k = 1",
    "UPDATE plain SET u = 0 WHERE k = 1",
    "DELETE FROM plain WHERE v = 1",
)


@pytest.mark.parametrize("wait", ["", "NOWAIT", "SKIP LOCKED"])
def test_row_lock_strengths_conflict_as_in_postgres(pair, postgres_records, wait) -> None:
    held = [*(locking("plain", strength, wait) for strength in STRENGTHS), *WRITES]
    asked = [*(locking("plain", strength, wait) for strength in STRENGTHS), *(() if wait else WRITES)]
    compare_with_postgres(pair, postgres_records, f"strengths {wait}", list(product(held, asked)))


@pytest.mark.parametrize("wait", ["NOWAIT", "SKIP LOCKED"])
@pytest.mark.parametrize("second_is_older", [False, True])
def test_plain_serializable_read_has_the_same_lock_conflicts_as_select_for_share(
    pair, wait, second_is_older
) -> None:
    held = ["SELECT k FROM plain WHERE k = 1", *(locking("plain", strength) for strength in STRENGTHS)]
    for first, strength in product(held, STRENGTHS):
        conflict = "UPDATE" in first or "UPDATE" in strength
        answer = run_overlapping(
            pair, first, locking("plain", strength, wait), SERIALIZABLE, second_is_older=second_is_older
        )
        assert answer == (("55P03" if wait == "NOWAIT" else []) if conflict else [1]), (first, strength)


@pytest.mark.parametrize("begin", [COMMITTED, SERIALIZABLE])
@pytest.mark.parametrize(
    ("table", "column"), [("parent", "k"), ("parent", "u"), ("parts", "p"), ("part", "p")]
)
def test_for_update_is_the_only_lock_strength_that_conflicts_with_inserting_a_referencing_row(
    pair, begin, table, column
) -> None:
    insert = f"INSERT INTO child ({column}) VALUES (1)"
    for strength, wait in product(STRENGTHS, ("", "NOWAIT", "SKIP LOCKED")):
        lock, conflict = locking(table, strength, wait), strength == "UPDATE"
        assert run_overlapping(pair, lock, insert, begin) == ("55P03" if conflict else None), lock
        refused = [] if wait == "SKIP LOCKED" else "55P03"
        assert run_overlapping(pair, insert, lock, begin) == (refused if conflict else [1]), lock


def test_each_joined_table_is_locked_according_to_its_own_locking_clause(pair) -> None:
    both = (
        "SELECT 1 FROM plain a JOIN parent b USING (k) WHERE k = 1 FOR SHARE OF a FOR UPDATE OF b SKIP LOCKED"
    )
    assert run_overlapping(pair, both, locking("plain", "SHARE")) == [1]
    assert run_overlapping(pair, both, locking("plain", "UPDATE")) == "55P03"
    assert run_overlapping(pair, both, locking("parent", "KEY SHARE")) == "55P03"
    assert run_overlapping(pair, locking("plain", "UPDATE"), both) == "55P03"  # only `b` may be skipped


@pytest.mark.parametrize(
    ("read", "write"),
    [
        ("SELECT k FROM plain WHERE v = 0 FOR UPDATE NOWAIT", "INSERT INTO plain VALUES (0, 0, 0)"),
        ("SELECT k FROM plain WHERE k = 0 FOR SHARE NOWAIT", "INSERT INTO plain VALUES (0, 0, 0)"),
        ("SELECT k FROM plain WHERE u = 0 FOR KEY SHARE NOWAIT", "INSERT INTO plain VALUES (0, 0, 0)"),
        (
            "SELECT k FROM plain WHERE k NOT IN (TABLE notes) LIMIT 1 FOR UPDATE SKIP LOCKED",
            "INSERT INTO notes VALUES (1)",
        ),
        (
            "SELECT 1 FROM plain JOIN parent USING (k) WHERE k = 1 FOR UPDATE OF plain SKIP LOCKED",
            "UPDATE parent SET v = 0 WHERE k = 1",
        ),
        (
            "SELECT 1 FROM plain WHERE k = 1 AND NOT EXISTS (SELECT FROM plain WHERE v = 0) FOR UPDATE SKIP LOCKED",
            "INSERT INTO plain VALUES (0, 0, 0)",
        ),
        (
            "WITH p AS (SELECT k FROM parent WHERE v = 0) SELECT 1 FROM plain JOIN p USING (k) FOR UPDATE SKIP LOCKED",
            "UPDATE parent SET v = 0 WHERE k = 1",
        ),
        (
            "DO $$ BEGIN INSERT INTO child (k) VALUES (0); EXCEPTION WHEN foreign_key_violation THEN END $$",
            "INSERT INTO parent VALUES (0, 0, 0)",
        ),
        (
            "DO $$ BEGIN INSERT INTO child (p) VALUES (0); EXCEPTION WHEN foreign_key_violation THEN END $$",
            "INSERT INTO parts VALUES (0, 0, 0)",
        ),
    ],
)
def test_serializable_reads_block_writes_that_would_change_their_result(pair, read, write) -> None:
    assert run_overlapping(pair, read, write, SERIALIZABLE) == "55P03"


@pytest.mark.parametrize("wait", ["", "NOWAIT", "SKIP LOCKED"])
@pytest.mark.parametrize(
    ("name", "cte"),
    [
        ("plain", "SELECT k FROM parent"),
        ("aggregate", "SELECT min(k) k FROM parent"),
        ("locking", "SELECT k FROM parent FOR SHARE"),
    ],
)
def test_locking_clause_does_not_apply_to_tables_in_a_cte(pair, postgres_records, name, cte, wait) -> None:
    first = f"WITH p AS ({cte}) SELECT 1 FROM plain JOIN p USING (k) WHERE k = 1 FOR UPDATE {wait}"
    locks = product(("plain", "parent"), ("SHARE", "UPDATE"))
    cases = [(first, locking(table, strength, "NOWAIT")) for table, strength in locks]
    compare_with_postgres(pair, postgres_records, f"cte {name} {wait}", cases)


@pytest.mark.parametrize("begin", [COMMITTED, SERIALIZABLE])
@pytest.mark.parametrize("table", ["plain", "parts"])
def test_nowait_with_limit_does_not_lock_later_rows(pair, begin, table) -> None:
    first = f"SELECT k FROM {table} ORDER BY k LIMIT 1 FOR UPDATE NOWAIT"
    later = f"SELECT k FROM {table} WHERE k = 150 FOR UPDATE"
    assert run_overlapping(pair, first, later, begin) == [150]
    assert run_overlapping(pair, later, first, begin) == [1]


@pytest.mark.parametrize("begin", [COMMITTED, SERIALIZABLE])
@pytest.mark.parametrize("table", ["unindexed", "prefixed"])
def test_cascading_foreign_key_action_locks_the_rows_that_it_changes(pair, begin, table) -> None:
    cascade, share = "DELETE FROM top", locking(table, "SHARE", "SKIP LOCKED")
    assert run_overlapping(pair, cascade, share, begin) == []
    assert run_overlapping(pair, share, cascade, begin) == "55P03"


@pytest.mark.quick
def test_skip_locked_with_limit_does_not_lock_the_rest_of_the_table(pair) -> None:
    take = "SELECT k FROM plain ORDER BY v LIMIT 1 FOR UPDATE SKIP LOCKED"
    assert run_overlapping(pair, take, take, SERIALIZABLE) == [2]
    assert run_overlapping(pair, take, "INSERT INTO plain VALUES (0, 0, 0)", SERIALIZABLE) is None


@pytest.mark.parametrize(
    "lock",
    [
        "LOCK plain",
        "LOCK plain IN SHARE MODE",
        "LOCK plain IN ROW EXCLUSIVE MODE",
        "SELECT k FROM plain FOR SHARE",
        "SELECT k FROM plain FOR KEY SHARE",
        "UPDATE plain SET v = 0 WHERE k > 1",
        "DELETE FROM plain WHERE k > 1",
    ],
)
def test_rollback_to_savepoint_releases_only_the_locks_taken_after_the_savepoint(pair, lock) -> None:
    a, b = pair
    a(COMMITTED, "SELECT FROM plain WHERE k = 50 FOR SHARE", "SELECT FROM plain WHERE k = 60 FOR UPDATE")
    assert a("SAVEPOINT s", lock, "ROLLBACK TO s") is None
    free = "SELECT k FROM plain WHERE k IN (2, 50, 60, 70) ORDER BY k FOR {} SKIP LOCKED"
    assert b(COMMITTED, free.format("SHARE")) == [2, 50, 70]
    assert b(free.format("UPDATE")) == [2, 70]
    assert a("COMMIT") is None
    b("ROLLBACK")
    assert a(COMMITTED, "SAVEPOINT s", lock, "ROLLBACK TO s") is None
    assert b(COMMITTED, "LOCK plain NOWAIT") is None


@pytest.mark.quick
def test_plpgsql_block_that_catches_an_exception_releases_its_locks_at_read_committed(pair) -> None:
    block = "DO $$ BEGIN UPDATE plain SET v = 0 WHERE k = 1; RAISE 'no'; EXCEPTION WHEN others THEN END $$"
    assert run_overlapping(pair, block, locking("plain", "UPDATE", "NOWAIT")) == [1]


@pytest.mark.quick
def test_lock_table_nowait_does_not_abort_a_younger_transaction_that_holds_a_row_lock(pair) -> None:
    assert (
        run_overlapping(pair, locking("plain", "SHARE"), "LOCK plain NOWAIT", second_is_older=True) == "55P03"
    )
