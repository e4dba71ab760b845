"""SQLAlchemy dialects for txndb's blocking and asyncio drivers, derived from the PostgreSQL dialect.

Their `name` stays "postgresql", so that Alembic, `postgresql_where=` and `with_variant` treat them as PostgreSQL. The
blocking dialect works with any `txndb.Connection`, because an engine's `creator` may supply one.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Any, Final

from sqlalchemy import event, pool
from sqlalchemy.dialects.postgresql.base import PGDialect, PGExecutionContext
from sqlalchemy.engine import URL, Engine

import txndb
from txndb.aio.waiting import AsyncioWaiter
from txndb.client.dial import Dialer
from txndb.client.protocol_session import ConnectOptions, ProtocolSession, read_arguments
from txndb.client.routing import dialer_for
from txndb.client.target import Target
from txndb.client.waiting import BLOCKING, Waiter, finish
from txndb.sqlalchemy.columntypes import COLUMN_TYPES
from txndb.sqlalchemy.connections import (
    AwaitingConnection,
    PooledConnection,
    PooledCursor,
    await_,
    new_streaming_cursor,
)
from txndb.sqlalchemy.urls import arguments_of

_JSON_OIDS: Final = (114, 3802)
_NETWORK_OIDS: Final = (650, 869)


class _EmbeddedNodes:
    """Keeps an engine's embedded database running even while the pool has no connections, so that all connections of
    the engine use the same database.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._dialers: dict[Target, Dialer] = {}

    def dialer_for(self, target: Target) -> Dialer:
        if not target.embedded:
            return dialer_for(target)
        with self._lock:
            if target not in self._dialers:
                self._dialers[target] = dialer_for(target)
            return self._dialers[target].share()

    def release(self, *_: object) -> None:
        with self._lock:
            while self._dialers:
                self._dialers.popitem()[1].close()


class _ExecutionContext(PGExecutionContext):
    def create_default_cursor(self) -> Any:
        connection: Any = self._dbapi_connection.dbapi_connection
        return PooledCursor(connection)

    def create_server_side_cursor(self) -> Any:
        connection: Any = self._dbapi_connection.dbapi_connection
        return new_streaming_cursor(connection)


class TxndbDialect(PGDialect):
    """The dialect for `create_engine`."""

    driver = "txndb"
    colspecs = COLUMN_TYPES
    execution_ctx_cls = _ExecutionContext
    supports_statement_cache = True
    supports_server_side_cursors = True
    supports_sane_multi_rowcount = True
    supports_native_decimal = True
    supports_native_json_deserialization = True
    dialect_injects_custom_json_deserializer = True
    returns_native_bytes = True

    def __init__(self, **options: Any) -> None:
        super().__init__(**options)  # type: ignore[no-untyped-call]
        self._nodes = _EmbeddedNodes()

    @classmethod
    def import_dbapi(cls) -> Any:
        return txndb

    @classmethod
    def get_async_dialect_cls(cls, url: URL) -> type[TxndbDialect]:
        return AsyncTxndbDialect

    @classmethod
    def engine_created(cls, engine: Engine) -> None:
        assert isinstance(engine.dialect, TxndbDialect)
        event.listen(engine, "engine_disposed", engine.dialect._nodes.release)

    def create_connect_args(self, url: URL) -> tuple[list[str], dict[str, Any]]:
        return [], arguments_of(url)

    def connect(self, *_: Any, **arguments: Any) -> Any:
        return PooledConnection(finish(self._open(BLOCKING, arguments)))

    async def _open_session(self, target: Target, waiter: Waiter, options: ConnectOptions) -> ProtocolSession:
        dialer = await waiter.call(lambda: self._nodes.dialer_for(target), lambda unused: unused.close())
        return await ProtocolSession.open(dialer, waiter, options)

    async def _open(self, waiter: Waiter, arguments: dict[str, Any]) -> ProtocolSession:
        # A test cluster opens its own sessions.
        open_session = arguments.pop("open_session", self._open_session)
        target, options = read_arguments(**arguments)
        session: ProtocolSession = await open_session(target, waiter, options)
        return session

    def on_connect(self) -> Callable[[Any], None]:
        return self._register_loaders

    def _register_loaders(self, connection: txndb.Connection) -> None:
        if (deserialize := self._json_deserializer) is not None:
            for oid in _JSON_OIDS:
                connection.loaders.register(oid, lambda raw: deserialize(raw.decode()))
        if self._native_inet_types is False:
            for oid in _NETWORK_OIDS:
                connection.loaders.register(oid, bytes.decode)

    def is_disconnect(self, e: Exception, connection: Any, cursor: Any) -> bool:
        return (
            isinstance(e, txndb.Error) and connection is not None and connection.protocol_session.wire.closed
        )

    def do_ping(self, dbapi_connection: Any) -> bool:
        autocommit = dbapi_connection.autocommit
        dbapi_connection.autocommit = True
        try:
            dbapi_connection.execute("SELECT 1")
        finally:
            dbapi_connection.autocommit = autocommit
        return True

    # the modes of transactions

    def get_isolation_level_values(self, dbapi_conn: Any) -> Any:
        return ("AUTOCOMMIT", "READ UNCOMMITTED", "READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE")

    def get_isolation_level(self, dbapi_connection: Any) -> Any:
        idle = not dbapi_connection.in_transaction
        (level,) = PooledCursor(dbapi_connection).execute("SHOW transaction_isolation").fetchall()[0]
        if idle:
            dbapi_connection.rollback()
        return level.upper()

    def set_isolation_level(self, dbapi_connection: Any, level: str) -> None:
        dbapi_connection.autocommit = level == "AUTOCOMMIT"
        dbapi_connection.isolation_level = "" if level == "AUTOCOMMIT" else level

    def detect_autocommit_setting(self, dbapi_conn: Any) -> bool:
        return bool(dbapi_conn.autocommit)

    def set_readonly(self, connection: Any, value: bool) -> None:
        connection.protocol_session.modes.set_read_only(value or None)
        if value and connection.in_transaction:  # A handler of the pool's events has left a transaction open.
            connection.execute("SET TRANSACTION READ ONLY")

    def get_readonly(self, connection: Any) -> bool:
        return connection.protocol_session.modes.read_only is True

    def set_deferrable(self, connection: Any, value: bool) -> None:
        connection.protocol_session.modes.set_deferrable(value or None)

    def get_deferrable(self, connection: Any) -> bool:
        return connection.protocol_session.modes.deferrable is True


class AsyncTxndbDialect(TxndbDialect):
    """The dialect for `create_async_engine`."""

    is_async = True
    has_terminate = True
    supports_statement_cache = True
    poolclass = pool.AsyncAdaptedQueuePool

    def connect(self, *_: Any, **arguments: Any) -> Any:
        return AwaitingConnection(await_(self._open(AsyncioWaiter(), arguments)))

    def do_terminate(self, dbapi_connection: Any) -> None:
        dbapi_connection.terminate()

    def get_driver_connection(self, connection: Any) -> Any:
        return connection.driver_connection
