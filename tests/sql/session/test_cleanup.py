"""A failed commit or a canceled statement leaves no settings, portals or rows behind."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from tests.support.sql.harness import Database, rows, run_async
from txndb.exceptions import QueryCanceledError, RetryError
from txndb.sql.session.session import Session


async def _with_table() -> tuple[Database, Session]:
    db = Database()
    session = await db.session()
    await session.execute("CREATE TABLE t (a int PRIMARY KEY, b int)")
    return db, session


SETS_AND_WRITES = ("SET application_name = 'new'", "INSERT INTO t VALUES (1, 1)")


async def _block(session: Session) -> None:
    for sql in ("BEGIN", *SETS_AND_WRITES, "COMMIT"):
        await session.execute(sql)


async def _batch(session: Session) -> None:
    for sql in SETS_AND_WRITES:
        await session.prepare("", sql)
        session.close_portal("")
        session.bind("", "")
        await session.run_portal("")
    await session.sync()


async def _string(session: Session) -> None:
    async for _ in session.simple("; ".join(SETS_AND_WRITES)):
        pass


@pytest.mark.slow
@pytest.mark.parametrize("transaction", [_block, _batch, _string])
def test_failed_commit_reverts_the_settings_changed_in_the_transaction(
    transaction: Callable[[Session], Awaitable[None]],
) -> None:
    async def run() -> None:
        db, session = await _with_table()
        await session.execute("SET application_name = 'old'")
        db.kv.commits_to_fail = 1
        with pytest.raises(RetryError):
            await transaction(session)
        assert await rows(session, "SHOW application_name") == [("old",)]
        assert session.parameters["application_name"] == "old"
        await transaction(session)
        assert await rows(session, "SHOW application_name") == [("new",)]

    run_async(run())


def test_failed_commit_at_sync_closes_portals() -> None:
    """If the failed commit left a portal open, the session could never bind another portal of the same name."""

    async def run() -> None:
        db, session = await _with_table()
        await session.prepare("insert", "INSERT INTO t VALUES (1, 1)")
        for _ in range(2):
            session.bind("p", "insert")
            await session.run_portal("p")
            db.kv.commits_to_fail = 1
            with pytest.raises(RetryError):
                await session.sync()
            assert session.queries.portals == {}

    run_async(run())


@pytest.mark.parametrize(
    "go_on", [lambda copy: copy.write(b"2\t2\n"), lambda copy: copy.finish()], ids=["write", "finish"]
)
def test_cancel_request_between_data_messages_aborts_copy_from_stdin(
    go_on: Callable[[Any], Awaitable[None]],
) -> None:
    """A cancel request must abort COPY even while the session is idle, waiting for the client's next data message."""

    async def run() -> None:
        _db, session = await _with_table()
        session.cancel()  # A cancel request that arrives before the COPY must not affect it.
        copy: Any = (await session.execute("COPY t FROM STDIN")).copy
        await copy.write(b"1\t1\n")
        session.cancel()
        with pytest.raises(QueryCanceledError):
            await go_on(copy)
        assert await rows(session, "SELECT a FROM t") == []

    run_async(run())


def test_cancel_request_between_row_batches_aborts_copy_to_stdout() -> None:
    async def run() -> None:
        _db, session = await _with_table()
        await session.execute("INSERT INTO t SELECT g, g FROM generate_series(1, 2000) g")
        copy: Any = (await session.execute("COPY t TO STDOUT")).copy
        pieces = 0
        with pytest.raises(QueryCanceledError):
            async for _ in copy:
                pieces += 1
                session.cancel()
        assert pieces == 1

    run_async(run())


def test_cancel_between_statements_aborts_a_multi_statement_query() -> None:
    """The cancel request arrives while a slow client is reading the result of the query's first statement."""

    async def run() -> None:
        _db, session = await _with_table()
        answered = []
        session.cancel()  # A cancel request that arrives before the query must not affect it.
        with pytest.raises(QueryCanceledError):
            async for result in session.simple("INSERT INTO t VALUES (1, 1); SELECT 1; SELECT 2"):
                answered.append(result.tag)
                session.cancel()
        assert answered == ["INSERT 0 1"]
        assert await rows(session, "SELECT a FROM t") == []

    run_async(run())
