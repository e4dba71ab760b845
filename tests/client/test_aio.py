"""Tests of the asyncio driver, mainly of waiting and cancellation, where it differs from the blocking driver."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import pytest

import txndb.client as blocking
from tests.support.client.event_loop import async_test
from tests.support.client.failover import kill, kill_when_hanging, url_of
from tests.support.pgwire.serving import Serving, serving
from txndb import aio
from txndb.testing.cluster import free_port


async def value(conn: aio.Connection, sql: str, *parameters: object) -> Any:
    return (await (await conn.execute(sql, parameters or None)).fetchall())[0][0]


async def start_hanging_query(server: Serving, conn: aio.Connection) -> asyncio.Task[Any]:
    task = asyncio.create_task(conn.execute("SELECT hang()"))
    await asyncio.to_thread(server.call, lambda: server.sessions[0].hanging.wait())
    return task


def test_async_driver_has_the_same_public_names_as_the_blocking_driver() -> None:
    assert aio.__all__ == blocking.__all__
    for ours, theirs in ((aio.Connection, blocking.Connection), (aio.Cursor, blocking.Cursor)):
        assert {name for name in dir(theirs) if name[0] != "_"} - set(dir(ours)) <= {"next"}


@pytest.mark.slow
@async_test
async def test_queries_copy_and_notifications_work_on_an_embedded_database() -> None:
    async def chunks() -> AsyncIterator[bytes]:
        yield b"9\tnine\n"

    async with await aio.connect() as conn, conn.cursor() as cursor:
        await cursor.execute("CREATE TABLE t (id INT PRIMARY KEY, v TEXT); LISTEN news")
        await cursor.executemany(
            "INSERT INTO t VALUES (%s, %s) RETURNING v", [(i, "x" * 500_000) for i in range(4)]
        )
        assert await conn.copy_in("COPY t FROM STDIN", chunks()) == "COPY 1"
        await conn.commit()
        assert [row async for row in await cursor.execute("SELECT id FROM t WHERE id > 2")] == [(3,), (9,)]
        assert b"".join([part async for part in conn.copy_out("COPY t (id) TO STDOUT")]) == b"0\n1\n2\n3\n9\n"
        assert await asyncio.gather(*(value(conn, "SELECT %s", n) for n in range(9))) == list(range(9))
        pieces = conn.copy_out("COPY t TO STDOUT")
        await anext(pieces)
        await pieces.aclose()
        await conn.rollback()
        assert await conn.notifications() == []
        async with await conn.clone() as other:
            await other.execute("NOTIFY news, 'hello'")
        assert [(n.channel, n.payload) for n in await conn.notifications(None)] == [("news", "hello")]


@async_test
async def test_transaction_decorator_retries_after_a_conflict() -> None:
    both_have_read = asyncio.Barrier(2)
    attempts = []

    @aio.transaction
    async def add(conn: aio.Connection, amount: int) -> None:
        attempts.append(amount)
        balance = await value(conn, "SELECT balance FROM account")
        if attempts.count(amount) == 1:
            await both_have_read.wait()
        await conn.execute("UPDATE account SET balance = %s", (balance + amount,))

    async with await aio.connect(autocommit=True) as one, await one.clone() as two:
        await one.execute("CREATE TABLE account AS SELECT 0 AS balance")
        await asyncio.gather(add(one, 1), add(two, 10))
        assert await value(one, "SELECT balance FROM account") == 11
        assert len(attempts) > 2
        _, second = await asyncio.gather(add(one, 1), add(one, 1), return_exceptions=True)
        assert isinstance(second, aio.ProgrammingError), "two tasks must not share a transaction"


@async_test
async def test_cancelling_a_task_cancels_its_statement_and_keeps_the_connection_usable() -> None:
    with serving() as server:
        async with await aio.connect(server.url, autocommit=True) as conn:
            task = await start_hanging_query(server, conn)
            task.cancel()
            with pytest.raises(asyncio.CancelledError):
                await task
            assert await value(conn, "SELECT 1") == 1
            assert len(server.sessions) == 1


@pytest.mark.parametrize(("how", "sqlstate"), [("cancel", "57014"), ("close", "08007")])
@async_test
async def test_cancel_or_close_from_another_task_interrupts_a_statement(how: str, sqlstate: str) -> None:
    with serving() as server:
        async with await aio.connect(server.url, autocommit=True) as conn:
            task = await start_hanging_query(server, conn)
            await getattr(conn, how)()
            with pytest.raises(aio.OperationalError) as caught:
                await task
            assert caught.value.sqlstate == sqlstate


@async_test
async def test_connection_fails_over_but_does_not_retry_a_commit_with_unknown_outcome() -> None:
    with serving() as one, serving() as two, serving() as three:
        async with await aio.connect(url_of(free_port(), one.port, two.port, three.port)) as conn:
            one.sessions[0].hang_on = "COMMIT"
            with kill_when_hanging(one), pytest.raises(aio.OperationalError) as caught:
                await aio.run_transaction(conn, lambda conn: conn.execute("SELECT 1"))
            assert caught.value.sqlstate == "08007"
            assert await value(conn, "SELECT 2") == 2
            kill(two)
            for _ in range(2):
                with pytest.raises(aio.OperationalError):
                    await conn.execute("SELECT 3")
            assert not three.sessions
            await conn.rollback()
            assert await value(conn, "SELECT 4") == 4
