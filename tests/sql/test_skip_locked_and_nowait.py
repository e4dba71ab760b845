"""FOR UPDATE with SKIP LOCKED skips rows that other transactions have locked, and NOWAIT fails on them."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing

import pytest

import txndb

pytestmark = pytest.mark.slow

TAKE = "SELECT id FROM jobs WHERE state = 'ready' ORDER BY priority DESC, id LIMIT 1 FOR UPDATE SKIP LOCKED"


@pytest.fixture
def jobs(tmp_path) -> Iterator[tuple[txndb.Connection, txndb.Connection]]:
    with closing(txndb.connect(str(tmp_path))) as a, closing(txndb.connect(str(tmp_path))) as b:
        with a.cursor() as cursor:
            cursor.execute("CREATE TABLE jobs (id int PRIMARY KEY, priority int, state text)")
            cursor.execute("CREATE INDEX ON jobs (state)")
            cursor.execute("INSERT INTO jobs SELECT n, n % 3, 'ready' FROM generate_series(1, 9) AS n")
        a.commit()
        yield a, b


def rows(connection, sql):
    with connection.cursor() as cursor:
        cursor.execute(sql)
        return [row[0] for row in cursor.fetchall()]


def test_skip_locked_gives_each_worker_a_different_job_in_priority_order(jobs) -> None:
    a, b = jobs
    assert rows(a, TAKE) == [2]  # The highest priority wins, although no index provides this order.
    assert rows(b, TAKE) == [5]
    assert rows(a, TAKE) == [2]  # A transaction does not skip a row that it has locked itself.
    with a.cursor() as cursor:
        cursor.execute("UPDATE jobs SET state = 'done' WHERE id = 2")
    assert rows(a, TAKE) == [8]  # The transaction sees its own update.
    a.commit()
    b.rollback()
    assert rows(b, TAKE) == [5]
    assert rows(b, "SELECT id FROM jobs ORDER BY id FOR UPDATE SKIP LOCKED") == list(range(1, 10))


def test_skip_locked_sees_updates_committed_by_another_session(jobs) -> None:
    a, b = jobs
    assert rows(b, "SELECT count(*) FROM jobs") == [9]
    b.commit()
    with a.cursor() as cursor:
        cursor.execute("UPDATE jobs SET state = 'done' WHERE priority = 2")
    a.commit()
    assert rows(b, TAKE) == [1]


@pytest.mark.quick
def test_nowait_fails_on_locked_rows_and_sees_own_writes(jobs) -> None:
    a, b = jobs
    with a.cursor() as cursor:
        cursor.execute("UPDATE jobs SET priority = 7 WHERE id = 1")
    assert rows(a, "SELECT priority FROM jobs WHERE id = 1 FOR UPDATE NOWAIT") == [7]
    with pytest.raises(txndb.OperationalError) as error:
        rows(b, "SELECT id FROM jobs WHERE id = 1 FOR UPDATE NOWAIT")
    assert error.value.sqlstate == "55P03"
    b.rollback()
    assert rows(b, "SELECT id FROM jobs WHERE id = 2 FOR UPDATE NOWAIT") == [2]


@pytest.mark.parametrize("item", ["ready", "(TABLE jobs)"])
def test_for_update_of_clause_accepts_a_view_or_subquery(jobs, item) -> None:
    a, b = jobs
    with a.cursor() as cursor:
        cursor.execute("CREATE VIEW ready AS TABLE jobs")
    a.commit()
    assert rows(a, f"SELECT id FROM {item} x WHERE id = 1 FOR UPDATE OF x") == [1]
    assert rows(b, f"SELECT id FROM {item} x WHERE id < 3 FOR UPDATE OF x SKIP LOCKED") == [2]


def test_max_over_a_locking_subquery_locks_all_of_its_rows(jobs) -> None:
    a, b = jobs
    assert rows(a, "SELECT max(id) FROM (SELECT id FROM jobs WHERE id < 4 FOR UPDATE) s") == [3]
    assert rows(b, "SELECT id FROM jobs WHERE id < 6 ORDER BY id FOR UPDATE SKIP LOCKED") == [4, 5]
