"""Query operators, such as sorts and joins, keep only a few rows in memory at a time if each row is very large."""

from __future__ import annotations

import asyncio
import tracemalloc
from pathlib import Path

import pytest

from tests.support.sql.harness import Database, rows, run_async
from txndb.cluster.options import RaftOptions
from txndb.exceptions import SqlError
from txndb.memory.budget import MemoryBudget
from txndb.resources.limits import NodeLimits
from txndb.server.disk.io import InlineIo
from txndb.server.disk.scratch import ScratchSpace

pytestmark = pytest.mark.slow

WIDTH, COUNT = 200_000, 400
TOTAL = WIDTH * COUNT
WIDE = f"rpad(g::text, {WIDTH}, 'x')"
SERIES = f"generate_series(1, {COUNT}) g"
ROWS = f"(SELECT g, {WIDE} AS x FROM {SERIES}) s"
QUERIES = {
    "projection": f"SELECT sum(length(x)) FROM {ROWS}",
    "narrow rows first": f"SELECT sum(length(x)) FROM (SELECT repeat('x', {WIDTH} * (g > 0)::int) AS x"
    f" FROM generate_series(-3000, {COUNT}) g) s",
    "arrays": f"SELECT sum(length(x[1])) FROM (SELECT ARRAY[{WIDE}] AS x FROM {SERIES}) s",
    "collected": f"SELECT sum(n) FROM unnest(ARRAY(SELECT length(x) FROM {ROWS})) n",
    "aggregate argument": f"SELECT length(max({WIDE})) * count(*) FROM {SERIES}",
    "group key": f"SELECT sum(n) FROM (SELECT {WIDTH} AS n FROM {SERIES} GROUP BY {WIDE}) s",
    "subquery": f"SELECT sum(length((SELECT {WIDE}))) FROM {SERIES}",
    "lateral": f"SELECT sum(length(x)) FROM {SERIES}, LATERAL (SELECT {WIDE} AS x) s",
    "union all": f"SELECT sum(length(x)) FROM (SELECT x FROM {ROWS} UNION ALL SELECT '') u",
    "union": f"SELECT sum(length(x)) FROM (SELECT x FROM {ROWS} UNION SELECT '') u",
    "sort": f"SELECT sum(length(x)) FROM (SELECT x FROM {ROWS} ORDER BY -g) o",
    "hash join": f"SELECT sum(length(x)) FROM generate_series(1, {COUNT}) h JOIN {ROWS} ON g = h",
    "computed join keys": f"SELECT count(*) * {WIDTH} FROM {SERIES} JOIN generate_series(1, {COUNT}) h"
    f" ON {WIDE} = rpad(h::text, {WIDTH}, 'x')",
    "one computed join key": f"SELECT sum(length(x)) FROM generate_series(1, {COUNT}) h JOIN {ROWS}"
    f" ON x = rpad(h::text, {WIDTH}, 'x')",
    "except": f"SELECT sum(length(x)) FROM (SELECT x FROM {ROWS} EXCEPT SELECT '') u",
    "intersect": f"SELECT sum(length(x)) FROM (SELECT x FROM {ROWS} INTERSECT SELECT x FROM {ROWS}) u",
    "volatile CTE": f"WITH c AS (SELECT x, random() FROM {ROWS}) SELECT sum(length(x)) / 2"
    " FROM (TABLE c UNION ALL TABLE c) u",
    "loop join": f"SELECT sum(length(x)) FROM (VALUES (0), (-1)) a (h) LEFT JOIN {ROWS} ON g * h >= 0",
    "join of one key": f"SELECT sum(length(x)) FROM (VALUES (0), (1)) a (h) FULL JOIN {ROWS} ON g * 0 = h",
    "window rows": f"SELECT sum(length(x)) FROM (SELECT x, count(*) OVER () n FROM {ROWS}) w WHERE n > 0",
    "window results": f"SELECT sum(length(x)) FROM (SELECT lag({WIDE}, 0) OVER () x FROM {SERIES}) w",
    "window keys": f"SELECT max(n) * {WIDTH} FROM (SELECT rank() OVER (ORDER BY {WIDE}) n FROM {SERIES}) w",
    "distinct on": f"SELECT count(*) * {WIDTH} FROM (SELECT DISTINCT ON ({WIDE}) g FROM {SERIES}) d",
    "distinct aggregate": f"SELECT count(DISTINCT {WIDE}) * {WIDTH} FROM {SERIES}",
    "string_agg": f"SELECT sum(length(a)) FROM (SELECT string_agg(x, '') a FROM {ROWS} GROUP BY g % 25) a",
    "percentile": f"SELECT length(percentile_disc(0.5) WITHIN GROUP (ORDER BY x)) * count(*) FROM {ROWS}",
    "not in": f"SELECT ('y' NOT IN (SELECT x FROM {ROWS}))::int * {TOTAL}",
    "all": f"SELECT ('y' > ALL (SELECT x FROM {ROWS}))::int * {TOTAL}",
    "long lateral": f"SELECT sum(length(x)) FROM (VALUES (1), (0)) a (h),"
    f" LATERAL (SELECT x FROM {ROWS} LIMIT h * 9999) l",
    "recursion": f"WITH RECURSIVE r AS (SELECT x FROM {ROWS} UNION TABLE r) SELECT sum(length(x)) FROM r",
}


async def _check(database: Database, sql: str) -> None:
    session = await database.session()
    tracemalloc.start()
    try:
        assert await rows(session, sql) == [(TOTAL,)]
        assert tracemalloc.get_traced_memory()[1] < TOTAL * 3 // 4
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize(
    "name",
    QUERIES,
)
def test_wide_rows_are_not_all_in_memory_at_once(name: str, tmp_path: Path) -> None:
    async def run() -> None:
        database = Database()
        limits = NodeLimits(statement_memory_bytes=8_000_000)
        database.services.budget = MemoryBudget(limits, ScratchSpace(str(tmp_path), InlineIo()).open)
        await _check(database, QUERIES[name])
        assert database.services.budget.bytes == 0

    run_async(run())


_LEFT = "SELECT g % 900 AS k, repeat('x', 2000) || g % 2 AS x FROM generate_series(1, 4000) g"
_RIGHT = "SELECT g % 601 + 500 AS k, repeat('x', 2000) || g % 2 AS x FROM generate_series(1, 3000) g"


@pytest.mark.parametrize(
    "sql",
    [
        *(f"{_LEFT} {op} {_RIGHT}" for op in ("INTERSECT", "INTERSECT ALL", "EXCEPT", "EXCEPT ALL")),
        f"WITH c AS (SELECT *, random() < 2 FROM ({_LEFT}) l) TABLE c UNION ALL TABLE c",
        f"SELECT * FROM (VALUES (0), (501), (503)) a (h) FULL JOIN ({_RIGHT}) r ON k < h",
    ],
)
def test_spilling_preserves_rows_and_their_order(sql: str) -> None:
    async def run(memory: int) -> object:
        database = Database()
        database.services.budget = MemoryBudget(NodeLimits(statement_memory_bytes=memory))
        return await rows(await database.session(), sql)

    assert run_async(run(1)) == run_async(run(1 << 30))


@pytest.mark.parametrize(
    ("made", "read", "code"),
    [
        ("1 / (333 - g)", "1", "22012"),
        ("1", "1 / (333 - g)", "22012"),
        ("nextval('q')", "1 / (333 - g)", "22012"),
    ],
)
@pytest.mark.parametrize("form", ["SELECT {} FROM c", "SELECT sum({}) FROM c"])
def test_failed_statement_promptly_frees_the_memory_of_its_cte(
    made: str, read: str, code: str, form: str
) -> None:
    async def run() -> None:
        database = Database()
        budget = database.services.budget = MemoryBudget(NodeLimits(statement_memory_bytes=8_000_000))
        session = await database.session()
        await session.execute("CREATE SEQUENCE q")
        with pytest.raises(SqlError) as caught:
            await rows(session, f"WITH c AS (SELECT g, x, random(), {made} FROM {ROWS}) {form.format(read)}")
        for _ in range(10):
            await asyncio.sleep(0)  # The event loop closes the operators that were abandoned.
        assert (caught.value.code, budget.bytes) == (code, 0)

    run_async(run())


@pytest.mark.parametrize(
    "source",
    [
        "t WHERE v = 1",
        f"t WHERE k = ANY (ARRAY{list(range(1, COUNT + 1))})",
        "(VALUES (1), (2)) a (h) LEFT JOIN t ON v = h",
        f"unnest(ARRAY{list(range(1, COUNT + 1))}) h, LATERAL (SELECT x FROM t WHERE k = h OFFSET 0) s",
    ],
    ids=["secondary index", "list of keys", "lookup join", "lateral"],
)
def test_wide_stored_rows_are_fetched_a_few_at_a_time(source: str) -> None:
    async def run() -> None:
        # The Raft log is in memory too, so it must not flush the rows or grow a large segment during the query.
        database = Database(raft=RaftOptions(segment_bytes=1 << 20))
        database.services.budget = MemoryBudget(NodeLimits(statement_memory_bytes=8_000_000))
        session = await database.session()
        await session.execute("CREATE TABLE t (k int PRIMARY KEY, v int, x text)")
        await session.execute("CREATE INDEX ON t (v)")
        for part in range(20):
            await session.execute(f"INSERT INTO t SELECT g, 1, {WIDE} FROM {SERIES} WHERE g % 20 = {part}")
            # Moving one entry of the system range's log reads the whole flush that holds it, so keep flushes small.
            await database.kv.store.flush_loop.flush()
        await _check(database, f"SELECT sum(length(x)) FROM {source}")

    run_async(run())


@pytest.mark.quick
def test_aggregate_argument_is_not_evaluated_for_rows_that_its_filter_excludes() -> None:
    async def run() -> None:
        session = await Database().session()
        sql = (
            "SELECT string_agg(DISTINCT (6 / g)::text, ',') FILTER (WHERE g > 0) FROM generate_series(0, 3) g"
        )
        assert await rows(session, sql) == [("2,3,6",)]

    run_async(run())
