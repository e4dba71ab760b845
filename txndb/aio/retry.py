"""Transaction retries for asyncio, by the rules of `txndb.client.retry`."""

from __future__ import annotations

import asyncio
import functools
from collections.abc import Awaitable, Callable
from typing import Concatenate, ParamSpec, TypeVar

from txndb.aio.connection import Connection
from txndb.client.errors import Error
from txndb.client.retry import ATTEMPTS_MAX, RetryPolicy, suppress_if_ended, without_autocommit
from txndb.client.waiting import Steps

T = TypeVar("T")
P = ParamSpec("P")


async def run_transaction(
    conn: Connection, fn: Callable[[Connection], Awaitable[T]], *, attempts: int = ATTEMPTS_MAX
) -> T:
    """Await `fn(conn)` in a transaction and commit it, as `txndb.run_transaction` does."""
    retries = RetryPolicy(attempts)
    with without_autocommit(conn):
        while True:
            try:
                outcome = await fn(conn)
                await conn.commit()
                return outcome
            except Error as error:
                if conn.protocol_session.needs_reconnect or not retries.allow(error):
                    raise
            finally:
                with suppress_if_ended(conn):
                    await conn.rollback()
            await asyncio.sleep(retries.pause_s())


def transaction(
    fn: Callable[Concatenate[Connection, P], Awaitable[T]],
) -> Callable[Concatenate[Connection, P], Steps[T]]:
    """Decorate a coroutine function whose first argument is a connection, so that it runs as a retried transaction."""

    @functools.wraps(fn)
    async def run(conn: Connection, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return await run_transaction(conn, lambda inner: fn(inner, *args, **kwargs))

    return run
