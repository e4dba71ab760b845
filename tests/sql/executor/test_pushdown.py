"""Pushing filters, projections and aggregates down to leaseholders does not change query results."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.sql.harness import Database, run_async
from txndb.sql.session.session import Session
from txndb.txn.reads.snapshots import SnapshotReads

COUNT = 700
"""Enough rows to fill several scan pages."""
QUERIES = (
    "SELECT count(*), count(b), sum(b), avg(b), min(b), max(b) FROM t",
    "SELECT count(*), sum(b) FROM t WHERE b > 5 AND note LIKE '%7%'",
    "SELECT count(*), sum(b), min(note) FROM t WHERE a < 0",
    "SELECT g, count(*), sum(b), avg(b) FROM t GROUP BY g",
    "SELECT g, note, max(b), count(n) FROM t WHERE b IS NOT NULL GROUP BY g, note",
    "SELECT sum(n), avg(n), min(n), max(n), stddev(n), variance(b), sum(wide), avg(wide) FROM t",
    "SELECT g, sum(n), avg(n), min(n), stddev(b), sum(wide) FROM t GROUP BY g HAVING count(*) > 3",
    "SELECT sum(f), avg(f) FROM t",
    "SELECT g, bool_and(b > 0), bool_or(late > 7), bit_or(b) FROM t GROUP BY g",
    "SELECT late, count(*), count(late) FROM t GROUP BY late",
    "SELECT count(*), count(1), sum(2) FROM t",
    "SELECT count(*) FROM t",
    "SELECT count(DISTINCT g), count(*) FILTER (WHERE b > 3) FROM t",
    "SELECT a % 3, count(*) FROM t GROUP BY 1",
    "SELECT * FROM t",
    "SELECT a, n, late FROM t WHERE b % 2 = 0",
    "SELECT a, f FROM t WHERE round(f) > 3",
    "SELECT g, b FROM t WHERE g = 3",
    "SELECT n, note FROM t WHERE CASE WHEN b > 3 THEN n > 99 ELSE coalesce(late, 0) = 7 END AND round(f) > 1",
    "SELECT upper(note), sum(CASE WHEN b > 3 THEN n ELSE 0 END) FROM t WHERE length(note) > 6 GROUP BY 1",
    "SELECT a FROM t WHERE a < 0 AND b = 1 / length('')",
    "SELECT count(*) FROM t WHERE a % 2 = 5 AND b = 1 / length('')",
    "SELECT a, b = ANY ('{1,NULL}'), b = ANY ('{}'), b = ANY ('{2}') FROM t",
    "SELECT sum(a / (a - 100000)) FROM t WHERE a <> 100000",
)


async def _session() -> Session:
    """Create a table with NULLs, a dropped column, a covering index, and rows from before and after an ADD COLUMN."""
    session = await Database().session()
    for sql in (
        "CREATE TABLE t (a int PRIMARY KEY, gone int, g int, b int, n numeric(9, 2), f float, wide bigint, note text)",
        f"""INSERT INTO t SELECT i, i, i % 11, CASE WHEN i % 5 > 0 THEN i % 17 END, i * 1.25, i / 7.0,
            9223372036854775807 - i, 'note ' || i % 23 FROM generate_series(1, {COUNT - 50}) i""",
        "CREATE INDEX ON t (g, b)",
        "ALTER TABLE t ADD COLUMN late int DEFAULT 7",
        "ALTER TABLE t DROP COLUMN gone",
        f"INSERT INTO t (a, g, late) SELECT i, i % 3, i % 10 FROM generate_series({COUNT - 49}, {COUNT}) i",
    ):
        await session.execute(sql)
    return session


async def _rows(session: Session, sql: str) -> list[str]:
    return sorted(map(repr, (await session.execute(sql)).rows))


@pytest.mark.slow
def test_results_are_the_same_with_and_without_pushdown(monkeypatch: pytest.MonkeyPatch) -> None:
    async def run() -> None:
        session = await _session()
        pushed_down = [await _rows(session, sql) for sql in QUERIES]
        monkeypatch.setattr(SnapshotReads, "can_push_down", lambda *args: False)
        assert pushed_down == [await _rows(session, sql) for sql in QUERIES]

    run_async(run())


@pytest.mark.slow
@pytest.mark.parametrize("sql", QUERIES[:4])
def test_aggregates_see_the_uncommitted_writes_of_their_transaction(sql: str) -> None:
    async def run() -> None:
        session = await _session()
        await session.execute("BEGIN")
        before = await _rows(session, sql)
        await session.execute("UPDATE t SET b = 27, note = '7' WHERE a = 1")
        within = await _rows(session, sql)
        assert (within == before) is ("a < 0" in sql)
        await session.execute("COMMIT")
        assert await _rows(session, sql) == within

    run_async(run())


def test_pushdown_error_fails_the_statement() -> None:
    async def run() -> Any:
        session = await _session()
        with pytest.raises(Exception, match="division by zero"):
            await session.execute("SELECT g, sum(1 / (a - 3)) FROM t GROUP BY g")

    run_async(run())
