"""PEP 249 connections. Threads may share a connection (threadsafety 2): a lock lets one at a time use its
`ProtocolSession`.
"""

from __future__ import annotations

import threading
from collections.abc import Iterable, Iterator, Mapping
from contextlib import AbstractContextManager, nullcontext
from types import TracebackType
from typing import Self, TypeVar

from txndb.client import errors
from txndb.client.cursor import Cursor
from txndb.client.dial import APPLICATION_NAME, Dialer
from txndb.client.embedded_dialer import EmbeddedDialer
from txndb.client.errors import ProgrammingError
from txndb.client.loading import Loaders
from txndb.client.placeholders import Parameters
from txndb.client.protocol_session import ConnectOptions, ProtocolSession, read_arguments
from txndb.client.target import Route, TargetName
from txndb.client.waiting import BLOCKING, Steps, finish
from txndb.client.wire import RawResult, chunks_of
from txndb.pgwire.backend import NotificationResponse

T = TypeVar("T")


class ConnectionState:
    """The base class of blocking and asyncio connections, with the properties and methods that never block."""

    Warning = errors.Warning
    Error = errors.Error
    InterfaceError = errors.InterfaceError
    DatabaseError = errors.DatabaseError
    DataError = errors.DataError
    OperationalError = errors.OperationalError
    IntegrityError = errors.IntegrityError
    InternalError = errors.InternalError
    ProgrammingError = errors.ProgrammingError
    NotSupportedError = errors.NotSupportedError

    def __init__(self, session: ProtocolSession) -> None:
        self._session = session
        self.replaying = threading.Lock()
        """Held by `run_transaction` while it runs a transaction and its retries on this connection."""

    @property
    def closed(self) -> bool:
        """Whether `close` was called."""
        return self._session.closed

    @property
    def autocommit(self) -> bool:
        """Whether each statement commits on its own."""
        return self._session.autocommit

    @autocommit.setter
    def autocommit(self, value: bool) -> None:
        if self.in_transaction:
            raise ProgrammingError("autocommit cannot change inside a transaction")
        self._session.autocommit = value

    @property
    def status(self) -> str:
        """The transaction status: "I" idle, "T" in a transaction, "E" in a failed one."""
        return self._session.status

    @property
    def lost(self) -> bool:
        """Whether the connection to the server was lost during a transaction. Statements fail until `rollback`."""
        return self._session.lost

    @property
    def in_transaction(self) -> bool:
        """Whether a transaction is open, failed or not."""
        return self.status != "I"

    @property
    def stored_password(self) -> str:
        """The password from PGPASSWORD or the password file with which this connection has logged in, or ""."""
        return self._session.wire.stored_password

    @property
    def where(self) -> str:
        """The current server, as user@host:port/database or user@embedded/database."""
        return self._session.dialer.where

    @property
    def parameters(self) -> dict[str, str]:
        """The run-time parameters that the server has reported through ParameterStatus, such as `server_version`."""
        return dict(self._session.wire.parameters)

    @property
    def notices(self) -> list[str]:
        """The notices received since this property was last read, each as "SEVERITY:  text". Reading clears them."""
        pending = self._session.wire.notices
        self._session.wire.notices = []
        return [f"{fields.get('S', 'NOTICE')}:  {fields.get('M', '')}" for fields in pending]

    @property
    def loaders(self) -> Loaders:
        """The converters from result values to Python values for this connection."""
        return self._session.loaders

    def must_be_open(self) -> None:
        """Raise `InterfaceError` if `close` was called."""
        self._session.must_be_open()


class Connection(ConnectionState):
    """A PEP 249 connection, which `connect` returns."""

    def __init__(
        self,
        dialer: Dialer | ProtocolSession,
        *,
        paramstyle: str = "pyformat",
        autocommit: bool = False,
        settings: dict[str, str] | None = None,
    ) -> None:
        """Wrap an open `ProtocolSession`, or connect through a `Dialer`. The keyword arguments apply only
        to a dialer.
        """
        if not isinstance(dialer, ProtocolSession):
            dialer = finish(
                ProtocolSession.open(dialer, BLOCKING, ConnectOptions(paramstyle, autocommit, settings or {}))
            )
        super().__init__(dialer)
        self._lock = threading.RLock()

    def _turn(self) -> AbstractContextManager[object]:
        """Return the lock to hold while using the session.

        A forked child takes none for an embedded database. A thread of the parent may have held it at the fork, and
        the session refuses all work there anyway.
        """
        dialer = self._session.dialer
        return nullcontext() if isinstance(dialer, EmbeddedDialer) and dialer.is_inherited else self._lock

    def _in_turn(self, steps: Steps[T]) -> T:
        with self._turn():
            return finish(steps)

    def cursor(self) -> Cursor:
        """Return a new cursor."""
        self.must_be_open()
        return Cursor(self)

    def execute(self, sql: str, parameters: Parameters | None = None) -> Cursor:
        """Execute the statement on a new cursor and return that cursor."""
        cursor = self.cursor()
        cursor.execute(sql, parameters)
        return cursor

    def commit(self) -> None:
        """Commit the open transaction. If it had already failed, the server rolls it back and this raises an error.

        If the connection is lost during COMMIT, raise SQLSTATE 08007: the transaction may or may not have committed.
        """
        self._in_turn(self._session.commit())

    def rollback(self) -> None:
        """Roll back the open transaction, and abandon any COPY … TO STDOUT that has not been read to its end."""
        self._in_turn(self._session.rollback())

    def close(self) -> None:
        """Close the connection and roll back an open transaction. After that, any call but `close` is an error."""
        finish(self._session.close())

    def cancel(self) -> None:
        """Cancel the running statement, which then fails with SQLSTATE 57014. Call this from another thread."""
        finish(self._session.cancel())

    def clone(self, *, database: str = "", user: str = "") -> Connection:
        """Open another connection to the same cluster or embedded node, by default with the same database and user."""
        return Connection(finish(self._session.clone(database, user)))

    def notifications(self, timeout: float | None = 0) -> list[NotificationResponse]:
        """Return the NOTIFY messages received since the last call. If there are none, wait up to `timeout` seconds for
        one to arrive, or forever if `timeout` is None.
        """
        return self._in_turn(self._session.notifications(timeout))

    def __enter__(self) -> Self:
        self.must_be_open()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, value: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Commit the transaction, or roll it back if the block raised an exception. Then close the connection."""
        self._in_turn(self._session.end(commit=kind is None))

    def run(self, sql: str, parameters: Parameters | None) -> list[RawResult]:
        """Run a statement (or several, if there are no parameters) and return all raw results. Cursors use this."""
        return self._in_turn(self._session.run(sql, parameters))

    def run_many(self, sql: str, rows: Iterable[Parameters]) -> list[RawResult]:
        """Run a statement once for each row of parameters, all in one transaction. If autocommit is on and no
        transaction was open, commit afterward.
        """
        return self._in_turn(self._session.run_many(sql, rows))

    def copy_in(self, sql: str, chunks: Iterable[bytes]) -> str:
        """Run COPY … FROM STDIN with the chunks as its data, and return the command tag."""
        return self._in_turn(self._session.copy_in(sql, chunks_of(chunks)))

    def copy_out(self, sql: str) -> Iterator[bytes]:
        """Run COPY … TO STDOUT and yield its data in chunks."""
        with self._turn():
            copy = finish(self._session.begin_copy_out(sql))
            try:
                while (data := finish(self._session.read_copy_chunk(copy))) is not None:
                    yield data
            finally:
                finish(self._session.end_copy_out(copy))


def connect(
    target: TargetName | None = None,
    *,
    paramstyle: str = "pyformat",
    autocommit: bool = False,
    user: str | None = None,
    password: str | None = None,
    database: str | None = None,
    application_name: str = APPLICATION_NAME,
    options: Mapping[str, str] | None = None,
    memory: str | None = None,
    route: Route | None = None,
    compatibility: str | None = None,
) -> Connection:
    """Open a connection.

    `target` is None or ":memory:" for an in-memory database, which ends with its last connection; a path for an
    embedded database in that directory; or `txndb://[user@]host[:port][,host[:port]…]/database` for a cluster, where
    the next host takes over when one fails. `options` are session parameters, such as {"statement_timeout": "5s"}.
    `memory` is the memory budget of an embedded database, such as "512MB". `route` is a tablespace and a group
    key, such as ("shop", 42). The connection then goes to the node that leads this key, if that node can be reached.
    `compatibility="postgres18"` selects the defaults, isolation levels and system catalog of PostgreSQL 18.
    """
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
    )
    return Connection(finish(ProtocolSession.connect(where, BLOCKING, connect_options)))
