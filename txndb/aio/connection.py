"""Connections for asyncio. Tasks may share a connection: a lock lets one at a time use its `ProtocolSession`."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterable, AsyncIterator, Iterable, Mapping
from contextlib import asynccontextmanager
from typing import Self, TypeVar, overload

from txndb.aio.cursor import Cursor
from txndb.aio.named_cursor import NamedCursor
from txndb.aio.waiting import AsyncioWaiter
from txndb.client.blocks import Transaction
from txndb.client.connection_state import ConnectionState
from txndb.client.declared import DeclaredCursor
from txndb.client.dial import APPLICATION_NAME
from txndb.client.errors import ProgrammingError
from txndb.client.modes import Level
from txndb.client.placeholders import Parameters
from txndb.client.protocol_session import ProtocolSession, read_arguments
from txndb.client.queries import Query, query_text
from txndb.client.rows import RowFactory, row_format_of
from txndb.client.target import Omitted, Route, TargetName
from txndb.client.waiting import Steps
from txndb.client.wire import RawResult, chunks_of
from txndb.pgwire.backend import NotificationResponse

T = TypeVar("T")


class Connection(ConnectionState):
    """A connection that `connect` returns. Its methods work like those of `txndb.Connection`."""

    def __init__(self, session: ProtocolSession) -> None:
        super().__init__(session)
        self._lock = asyncio.Lock()

    async def in_turn(self, steps: Steps[T]) -> T:
        """Wait until no other task is using the `ProtocolSession`, then run its coroutine `steps` and return the
        result.
        """
        try:
            async with self._lock:
                return await steps
        finally:
            steps.close()  # The coroutine has not started if the task was cancelled before its turn.

    @overload
    def cursor(self, *, row_factory: RowFactory | None = None) -> Cursor: ...

    @overload
    def cursor(
        self,
        name: str,
        *,
        row_factory: RowFactory | None = None,
        scrollable: bool | None = None,
        withhold: bool = False,
    ) -> NamedCursor: ...

    def cursor(
        self,
        name: str | None = None,
        *,
        row_factory: RowFactory | None = None,
        scrollable: bool | None = None,
        withhold: bool = False,
    ) -> Cursor:
        self.must_be_open()
        row_format = self._row_format if row_factory is None else row_format_of(row_factory)
        if name:
            declared = DeclaredCursor(self._session, name, scrollable=scrollable, withhold=withhold)
            return NamedCursor(self, row_format, declared)
        if scrollable is not None or withhold:
            raise ProgrammingError(
                "scrollable and withhold apply only to a server-side cursor: give it a name"
            )
        return Cursor(self, row_format)

    async def execute(self, sql: Query, parameters: Parameters | None = None) -> Cursor:
        return await self.cursor().execute(sql, parameters)

    async def executemany(self, sql: Query, rows: Iterable[Parameters]) -> Cursor:
        return await self.cursor().executemany(sql, rows)

    async def executescript(self, script: Query) -> Cursor:
        return await self.cursor().executescript(script)

    async def set_autocommit(self, value: bool) -> None:
        self.autocommit = value

    async def set_isolation_level(self, value: Level) -> None:
        self._set_psycopg_level(value)

    async def set_read_only(self, value: bool | None) -> None:
        self.read_only = value

    async def set_deferrable(self, value: bool | None) -> None:
        self.deferrable = value

    @asynccontextmanager
    async def transaction(
        self, savepoint_name: str | None = None, force_rollback: bool = False
    ) -> AsyncIterator[Transaction[Self]]:
        block = Transaction(self, savepoint_name, force_rollback=force_rollback)
        await self.in_turn(self._blocks.begin(block))
        try:
            yield block
        except BaseException as error:
            await self.in_turn(self._blocks.leave(block, error))
            if not block.absorbs(error):
                raise
        else:
            await self.in_turn(self._blocks.leave(block, None))

    async def commit(self) -> None:
        self._blocks.must_be_empty("commit")
        await self.in_turn(self._session.commit())

    async def rollback(self) -> None:
        self._blocks.must_be_empty("rollback")
        await self.in_turn(self._session.rollback())

    async def reconnect(self) -> None:
        self._blocks.must_be_empty("reconnect")
        await self.in_turn(self._session.reconnect())

    async def close(self) -> None:
        await self._session.close()

    async def cancel(self) -> None:
        await self._session.cancel()

    async def clone(self, *, database: str = "", user: str = "") -> Connection:
        connection = Connection(await self._session.clone(database, user))
        connection._row_format = self._row_format
        return connection

    async def notifications(self, timeout: float | None = 0) -> list[NotificationResponse]:
        return await self.in_turn(self._session.notifications(timeout))

    async def __aenter__(self) -> Self:
        self.must_be_open()
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        await self.in_turn(self._session.end(commit=kind is None))

    async def run(self, sql: Query, parameters: Parameters | None) -> list[RawResult]:
        return await self.in_turn(self._session.run(sql, parameters))

    async def run_many(self, sql: Query, rows: Iterable[Parameters]) -> list[RawResult]:
        return await self.in_turn(self._session.run_many(sql, rows))

    async def run_script(self, script: Query) -> None:
        self._check_script_may_commit()
        await self.in_turn(self._session.run_script(script))

    async def copy_in(self, sql: Query, chunks: Iterable[bytes] | AsyncIterable[bytes]) -> str:
        if isinstance(chunks, AsyncIterable):
            left = aiter(chunks)
            return await self.in_turn(self._session.copy_in(query_text(sql), lambda: anext(left, None)))
        return await self.in_turn(self._session.copy_in(query_text(sql), chunks_of(chunks)))

    async def copy_out(self, sql: Query) -> AsyncGenerator[bytes, None]:
        # The lock is released between chunks, or a reader that stops early would deadlock with itself.
        copy = await self.in_turn(self._session.begin_copy_out(query_text(sql)))
        try:
            while (data := await self.in_turn(self._session.read_copy_chunk(copy))) is not None:
                yield data
        finally:
            await self.in_turn(self._session.end_copy_out(copy))


async def connect(
    target: TargetName | Omitted | None = Omitted.TARGET,
    *,
    paramstyle: str = "pyformat",
    autocommit: bool = False,
    user: str | None = None,
    password: str | None = None,
    database: str | None = None,
    application_name: str = APPLICATION_NAME,
    options: Mapping[str, str] | str | None = None,
    memory: str | None = None,
    route: Route | None = None,
    compatibility: str | None = None,
    isolation_level: Level = "",
    read_only: bool | None = None,
    deferrable: bool | None = None,
    row_factory: RowFactory | None = None,
    timeout: float | None = None,
    **parameters: object,
) -> Connection:
    """Open a connection, as `txndb.connect` does."""
    where, connect_options = read_arguments(
        target,
        paramstyle,
        autocommit,
        user,
        password,
        database,
        application_name,
        options,
        memory,
        route,
        compatibility,
        timeout,
        **parameters,
    )
    connection = Connection(await ProtocolSession.connect(where, AsyncioWaiter(), connect_options))
    try:
        connection.isolation_level = isolation_level
        connection.set_session(readonly=read_only, deferrable=deferrable)
        connection.row_factory = row_factory
    except BaseException:
        await connection.close()
        raise
    return connection
