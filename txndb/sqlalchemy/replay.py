"""Retries of SQLAlchemy's transactions, by the rules of `txndb.client.retry`.

Attempts reuse one pooled connection, so that the transaction keeps its priority in lock conflicts. Each attempt gets a
new ORM session, so that no object retains the changes of a failed attempt.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any, TypeVar

from sqlalchemy.engine import Connection, Engine
from sqlalchemy.exc import ArgumentError, DBAPIError

from txndb.client.retry import ATTEMPTS_MAX, RetryPolicy

if TYPE_CHECKING:
    from sqlalchemy.ext.asyncio import AsyncEngine, async_sessionmaker
    from sqlalchemy.orm import sessionmaker

T = TypeVar("T")


def run_transaction(
    source: Engine | sessionmaker[Any], fn: Callable[[Any], T], *, attempts: int = ATTEMPTS_MAX
) -> T:
    """Run `fn` in a transaction and commit it, retrying after retryable errors. Return the result of `fn`.

    `fn` receives a `Connection` if `source` is an engine, or a `Session` if `source` is a sessionmaker. `fn` must not
    commit.
    """
    retries = RetryPolicy(attempts)

    def attempt(connection: Connection) -> T:
        if callable(source):
            with source(bind=connection) as session, session.begin():
                return fn(session)
        with connection.begin():
            return fn(connection)

    while True:
        with _engine_of(source).connect() as connection:
            _must_not_autocommit(connection)
            while not connection.invalidated:  # it would reconnect without the engine's execution options
                try:
                    return attempt(connection)
                except DBAPIError as error:
                    if not retries.allow(error.orig):
                        raise
                connection.rollback()
                time.sleep(retries.pause_s())


async def run_transaction_async(
    source: AsyncEngine | async_sessionmaker[Any],
    fn: Callable[[Any], Awaitable[T]],
    *,
    attempts: int = ATTEMPTS_MAX,
) -> T:
    """Run a transaction as `run_transaction` does, for asyncio."""
    retries = RetryPolicy(attempts)

    async def attempt(connection: Any) -> T:
        if callable(source):
            async with source(bind=connection) as session, session.begin():
                return await fn(session)
        async with connection.begin():
            return await fn(connection)

    while True:
        async with _engine_of(source).connect() as connection:
            _must_not_autocommit(connection.sync_connection)
            while not connection.invalidated:
                try:
                    return await attempt(connection)
                except DBAPIError as error:
                    if not retries.allow(error.orig):
                        raise
                await connection.rollback()
                await asyncio.sleep(retries.pause_s())


def _engine_of(source: Any) -> Any:
    if not callable(source):
        return source
    if source.kw.get("binds") or not hasattr(source.kw.get("bind"), "connect"):
        raise ArgumentError("run_transaction needs a sessionmaker that is bound to one engine")
    return source.kw["bind"]


def _must_not_autocommit(connection: Connection) -> None:
    if connection.connection.autocommit:
        raise ArgumentError(
            "run_transaction cannot retry with AUTOCOMMIT: committed statements would run twice"
        )
