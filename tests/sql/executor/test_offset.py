"""Scans with LIMIT and OFFSET return the right rows in both directions, and fetch no rows that they skip."""

from __future__ import annotations

from itertools import product
from unittest.mock import patch

from tests.support.sql.harness import Database, rows, run_async
from txndb.ranges.reading import ReplicaReader
from txndb.sql.executor.operators.scan import Fetcher

WINDOWS = (
    (5, 0),
    (5, 3),
    (300, 0),
    (20, 250),
    (1, 256),
    (300, 400),
    (5, 900),
    (None, 0),
    (None, 300),
    (0, 200),
)


def test_limit_and_offset_return_a_slice_of_the_ordered_rows() -> None:
    async def scenario() -> None:
        session = await Database().session()
        await session.execute("CREATE TABLE t (k int PRIMARY KEY, v int UNIQUE, note text)")
        await session.execute("INSERT INTO t SELECT g, g * 7 % 601, 'n' FROM generate_series(1, 600) g")
        await session.execute("ALTER TABLE t SPLIT AT VALUES (280)")
        await session.execute("ANALYZE t")
        with patch.object(Fetcher, "get", autospec=True, side_effect=Fetcher.get) as get:
            await session.execute("SELECT * FROM t ORDER BY v DESC LIMIT 2 OFFSET 200")
        assert sum(len(call.args[2]) for call in get.call_args_list) == 2
        await session.execute("SET enable_sort = off")
        for change in ("DELETE FROM t WHERE k % 100 = 0", "BEGIN", "UPDATE t SET v = -v WHERE k % 50 = 1"):
            await session.execute(change)
            table = await rows(session, "SELECT * FROM t")
            for column, direction, (limit, offset) in product((1, 2), ("ASC", "DESC"), WINDOWS):
                ordered = sorted(table, key=lambda row: row[column - 1], reverse=direction == "DESC")
                query = f"SELECT * FROM t ORDER BY {column} {direction} LIMIT $1 OFFSET $2"
                assert await rows(session, query, limit, offset) == ordered[offset:][:limit]
            filtered = await rows(session, "SELECT * FROM t WHERE v % 2 = 0 ORDER BY k DESC OFFSET 3")
            assert filtered == [row for row in sorted(table, reverse=True) if row[1] % 2 == 0][3:]

    with patch.object(
        ReplicaReader, "_last_page", autospec=True, side_effect=ReplicaReader._last_page
    ) as backward:
        run_async(scenario())
    assert backward.called
