"""Adapts the driver's connections and cursors for SQLAlchemy's connection pools.

An asyncio engine calls the same synchronous methods as a blocking engine. SQLAlchemy runs them inside a greenlet, which
lets them wait for coroutines through `await_`.
"""

from __future__ import annotations

from typing import Any, Self, TypeVar

from sqlalchemy import util
from sqlalchemy.engine import AdaptedConnection

from txndb import aio
from txndb.client import Connection, Cursor
from txndb.client.placeholders import Parameters
from txndb.client.protocol_session import ProtocolSession
from txndb.client.queries import Query, query_text
from txndb.client.results import Row
from txndb.client.waiting import BLOCKING, Steps, finish

T = TypeVar("T")
await_: Any = getattr(util, "await_", None) or vars(util)["await_only"]  # SQLAlchemy 2.0 has the second name.


class PooledCursor(Cursor):
    """The default cursor for SQLAlchemy, which buffers the whole result on the client."""

    def execute(self, sql: Query, parameters: Parameters | None = None) -> Self:
        if parameters is not None and not parameters:  # the text may hold several statements
            return super().execute(query_text(sql).replace("%%", "%"))
        return super().execute(sql, parameters)

    async def _async_soft_close(self) -> None:
        """Do nothing: SQLAlchemy calls this to release awaitable resources, and this cursor has none."""


class StreamingCursor(PooledCursor):
    """A server-side cursor. It runs the query with DECLARE, and sends a FETCH each time that rows are requested."""

    server_side = True

    def __init__(self, connection: Connection, name: str) -> None:
        super().__init__(connection)
        self.name = name
        self._owner = connection
        self._held = connection.autocommit
        self._declared_in: int | None = None

    def execute(self, sql: Query, parameters: Parameters | None = None) -> Self:
        hold = "WITH HOLD" if self._held else "WITHOUT HOLD"
        super().execute(f"DECLARE {self.name} NO SCROLL CURSOR {hold} FOR {query_text(sql)}", parameters)
        self._declared_in = self._owner.protocol_session.ended_count
        return super().execute(f"FETCH 0 FROM {self.name}")  # for the description

    def _fetch(self, count: int | str) -> list[Row]:
        super().execute(f"FETCH {count} FROM {self.name}")
        return super().fetchall()

    def fetchone(self) -> Row | None:
        return next(iter(self._fetch(1)), None)

    def fetchmany(self, size: int | None = None) -> list[Row]:
        count = self.arraysize if size is None else size
        if count < 0:
            return self.fetchall()
        return self._fetch(count) if count else []

    def fetchall(self) -> list[Row]:
        return self._fetch("ALL")

    def close(self) -> None:
        owner = self._owner
        declared_in = self._declared_in
        self._declared_in = None
        # Closing a cursor that ended with its transaction would fail the next transaction.
        exists = declared_in is not None and (self._held or declared_in == owner.protocol_session.ended_count)
        if exists and not owner.closed and owner.status != "E":
            super().execute(f"CLOSE {self.name}")
        super().close()


def new_streaming_cursor(connection: Connection) -> StreamingCursor:
    return StreamingCursor(connection, f"txndb_cursor_{next(connection.protocol_session.cursor_numbers)}")


class PooledConnection(Connection):
    """A connection in a SQLAlchemy pool. It never reconnects by itself."""

    _cursor_class = PooledCursor

    def __init__(self, session: ProtocolSession) -> None:
        super().__init__(session)
        # Programs prepare a session when the pool makes it (SET search_path …), so the pool must see each new one.
        session.reconnects = False


class AwaitingConnection(PooledConnection, AdaptedConnection):
    """A pooled connection that awaits instead of blocking. Its `driver_connection` is a `txndb.aio.Connection`."""

    def __init__(self, session: ProtocolSession) -> None:
        super().__init__(session)
        self._connection: Any = aio.Connection(session)

    def in_turn(self, steps: Steps[T]) -> T:
        result: T = await_(self._connection.in_turn(steps))
        return result

    def close(self) -> None:
        await_(self._session.close())

    def terminate(self) -> None:
        """Close the connection without awaiting, for callers such as the garbage collector that cannot await."""
        finish(self._session.close(BLOCKING))
