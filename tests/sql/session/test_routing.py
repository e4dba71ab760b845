"""Each statement gets one route, and every route starts its plan in an `Execution`."""

from __future__ import annotations

import pytest

from tests.support.sql.harness import Database, error_of, rows, run_async
from txndb.sql.executor.modify.modify_table import ModifyTable
from txndb.sql.session.shortcuts import pipelines
from txndb.sql.session.shortcuts.routing import Route

BY_KEY = "UPDATE t SET b = b + 1 WHERE a = 1"
SCAN = "UPDATE t SET b = b + 1"


async def session_with_table():
    session = await Database().session()
    await session.execute("CREATE TABLE t (a serial PRIMARY KEY, b int)")
    await session.execute("INSERT INTO t (b) VALUES (0)")
    return session


@pytest.mark.slow
@pytest.mark.parametrize(
    ("before", "sql", "route", "pipelined_route"),
    [
        ("", BY_KEY, Route.BATCH, Route.SET),
        ("", "SELECT b FROM t WHERE a = 1", Route.BATCH, Route.GENERAL),
        ("", SCAN, Route.GENERAL, Route.GENERAL),
        ("", "BEGIN", Route.IN_BLOCK, Route.GENERAL),
        ("BEGIN", BY_KEY, Route.IN_BLOCK, Route.SET),
        ("BEGIN", SCAN, Route.IN_BLOCK, Route.GENERAL),
        ("BEGIN", "COMMIT", Route.IN_BLOCK, Route.GENERAL),
        ("BEGIN", "ROLLBACK", Route.GENERAL, Route.GENERAL),
        ("SELECT pg_advisory_lock(1)", BY_KEY, Route.GENERAL, Route.SET),
        ("SET statement_timeout = '900ms'", BY_KEY, Route.BATCH, Route.GENERAL),
        ("SET txndb.batch_statements = off", BY_KEY, Route.GENERAL, Route.GENERAL),
    ],
)
def test_simple_and_prepared_statements_get_the_same_route(before, sql, route, pipelined_route):
    async def run():
        session = await session_with_table()
        await session.execute(sql)
        await session.execute("ROLLBACK")
        await session.prepare("p", sql)
        if before:
            await session.execute(before)
        assert session.router.route(session.announce_query(sql)) is route
        assert session.router.route(session.announce_prepared("p")) is route
        assert session.router.route(session.announce_prepared("p"), is_pipelined=True) is pipelined_route

    run_async(run())


def test_failed_block_takes_no_shortcut():
    async def run():
        session = await session_with_table()
        prepared = await session.prepare("p", BY_KEY)
        await session.execute("BEGIN")
        await error_of(session, "SELECT 1 / 0")
        assert session.router.route(prepared.source) is Route.GENERAL
        assert session.router.route(prepared.source, is_pipelined=True) is Route.GENERAL

    run_async(run())


def test_batches_blocks_and_sets_run_a_statement_by_key_without_the_general_executor(monkeypatch):
    async def run():
        session = await session_with_table()
        await session.execute(BY_KEY)
        prepared = await session.prepare("p", BY_KEY)
        with monkeypatch.context() as patch:
            patch.delattr(ModifyTable, "write")
            for sql in (BY_KEY, "BEGIN", BY_KEY, "COMMIT"):
                await session.execute(sql)
            assert [len(results) async for results in pipelines.run(session, prepared, [(), ()])] == [2]
            await session.sync()
        assert await rows(session, "SELECT b FROM t") == [(5,)]

    run_async(run())
