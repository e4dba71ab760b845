"""PEP 249 connections. Threads may share a connection (threadsafety 2): a lock lets one at a time use its
`ProtocolSession`.
"""

from __future__ import annotations

import threading
from collections.abc import Iterable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, nullcontext
from types import TracebackType
from typing import Self, TypeVar, overload

from txndb.client.blocks import Transaction
from txndb.client.connection_state import ConnectionState as ConnectionState
from txndb.client.cursor import Cursor
from txndb.client.declared import DeclaredCursor
from txndb.client.dial import APPLICATION_NAME, Dialer
from txndb.client.embedded_dialer import EmbeddedDialer
from txndb.client.errors import ProgrammingError
from txndb.client.modes import Level
from txndb.client.named_cursor import NamedCursor
from txndb.client.placeholders import Parameters
from txndb.client.protocol_session import ConnectOptions, ProtocolSession, read_arguments
from txndb.client.queries import Query, query_text
from txndb.client.rows import RowFactory, row_format_of
from txndb.client.target import Omitted, Route, TargetName
from txndb.client.waiting import BLOCKING, Steps, finish
from txndb.client.wire import RawResult, chunks_of
from txndb.pgwire.backend import NotificationResponse

T = TypeVar("T")


class Connection(ConnectionState):
    """A PEP 249 connection, which `connect` returns."""

    _cursor_class = Cursor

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

    def in_turn(self, steps: Steps[T]) -> T:
        """Wait until no other thread is using the `ProtocolSession`, and then run its coroutine `steps`."""
        with self._turn():
            return finish(steps)

    def _commit_for_autocommit(self) -> None:
        self.commit()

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
        """Return a new cursor. With a `name`, it keeps its result on the server, and the last arguments apply."""
        self.must_be_open()
        row_format = self._row_format if row_factory is None else row_format_of(row_factory)
        if name:
            declared = DeclaredCursor(self._session, name, scrollable=scrollable, withhold=withhold)
            return NamedCursor(self, row_format, declared)
        if scrollable is not None or withhold:
            raise ProgrammingError(
                "scrollable and withhold apply only to a server-side cursor: give it a name"
            )
        return self._cursor_class(self, row_format)

    def execute(self, sql: Query, parameters: Parameters | None = None) -> Cursor:
        """Execute the statement on a new cursor and return that cursor."""
        cursor = self.cursor()
        cursor.execute(sql, parameters)
        return cursor

    def executemany(self, sql: Query, rows: Iterable[Parameters]) -> Cursor:
        """Execute the statement for each row of parameters on a new cursor, and return that cursor."""
        return self.cursor().executemany(sql, rows)

    def executescript(self, script: Query) -> Cursor:
        """Run a script on a new cursor, as `Cursor.executescript` describes, and return that cursor."""
        return self.cursor().executescript(script)

    def set_autocommit(self, value: bool) -> None:
        self.autocommit = value

    def set_isolation_level(self, value: Level) -> None:
        """Assign `isolation_level`. sqlite3 has no such method, so None always selects the default level."""
        self._set_psycopg_level(value)

    def set_read_only(self, value: bool | None) -> None:
        self.read_only = value

    def set_deferrable(self, value: bool | None) -> None:
        self.deferrable = value

    @contextmanager
    def transaction(
        self, savepoint_name: str | None = None, force_rollback: bool = False
    ) -> Iterator[Transaction[Self]]:
        """Run a block in a transaction, or under a savepoint if one is open. An exception rolls the block back."""
        block = Transaction(self, savepoint_name, force_rollback=force_rollback)
        self.in_turn(self._blocks.begin(block))
        try:
            yield block
        except BaseException as error:
            self.in_turn(self._blocks.leave(block, error))
            if not block.absorbs(error):
                raise
        else:
            self.in_turn(self._blocks.leave(block, None))

    def commit(self) -> None:
        """Commit the open transaction. If it had already failed, the server rolls it back and this raises an error.

        If the connection is lost during COMMIT, raise SQLSTATE 08007: the transaction may or may not have committed.
        """
        self._blocks.must_be_empty("commit")
        self.in_turn(self._session.commit())

    def rollback(self) -> None:
        """Roll back the open transaction, and abandon any COPY … TO STDOUT that has not been read to its end."""
        self._blocks.must_be_empty("rollback")
        self.in_turn(self._session.rollback())

    def reconnect(self) -> None:
        """Replace the session by a new one, which has only the settings and modes that the connection was given.

        The driver does this by itself only for a lost session that had no state. An open transaction is rolled back.
        """
        self._blocks.must_be_empty("reconnect")
        self.in_turn(self._session.reconnect())

    def close(self) -> None:
        """Close the connection and roll back an open transaction. After that, any call but `close` is an error."""
        finish(self._session.close())

    def cancel(self) -> None:
        """Cancel the running statement, which then fails with SQLSTATE 57014. Call this from another thread."""
        finish(self._session.cancel())

    def clone(self, *, database: str = "", user: str = "") -> Connection:
        """Open another connection to the same cluster or embedded node, by default with the same database and user."""
        connection = Connection(finish(self._session.clone(database, user)))
        connection._row_format = self._row_format
        return connection

    def notifications(self, timeout: float | None = 0) -> list[NotificationResponse]:
        """Return the NOTIFY messages received since the last call. If there are none, wait up to `timeout` seconds for
        one to arrive, or forever if `timeout` is None.
        """
        return self.in_turn(self._session.notifications(timeout))

    def __enter__(self) -> Self:
        self.must_be_open()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, value: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Commit the transaction, or roll it back if the block raised an exception. Then close the connection."""
        self.in_turn(self._session.end(commit=kind is None))

    def run(self, sql: Query, parameters: Parameters | None) -> list[RawResult]:
        """Run a statement (or several, if there are no parameters) and return all raw results. Cursors use this."""
        return self.in_turn(self._session.run(sql, parameters))

    def run_many(self, sql: Query, rows: Iterable[Parameters]) -> list[RawResult]:
        """Run a statement once for each row of parameters, all in one transaction. If autocommit is on and no
        transaction was open, commit afterward.
        """
        return self.in_turn(self._session.run_many(sql, rows))

    def run_script(self, script: Query) -> None:
        """Commit, and run each statement of a script on its own. Cursors use this."""
        self._check_script_may_commit()
        self.in_turn(self._session.run_script(script))

    def copy_in(self, sql: Query, chunks: Iterable[bytes]) -> str:
        """Run COPY … FROM STDIN with the chunks as its data, and return the command tag."""
        return self.in_turn(self._session.copy_in(query_text(sql), chunks_of(chunks)))

    def copy_out(self, sql: Query) -> Iterator[bytes]:
        """Run COPY … TO STDOUT and yield its data in chunks."""
        with self._turn():
            copy = finish(self._session.begin_copy_out(query_text(sql)))
            try:
                while (data := finish(self._session.read_copy_chunk(copy))) is not None:
                    yield data
            finally:
                finish(self._session.end_copy_out(copy))


def connect(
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
    """Open a connection.

    `target` is omitted or ":memory:" for an in-memory database, which ends with its last connection; a path for an
    embedded database in that directory; or `txndb://[user@]host[:port][,host[:port]…]/database` for a cluster, where
    the next host takes over when one fails. `options` are session parameters, such as {"statement_timeout": "5s"}.
    `memory` is the memory budget of an embedded database, such as "512MB". `route` is a tablespace and a group
    key, such as ("shop", 42). The connection then goes to the node that leads this key, if that node can be reached.
    `compatibility="postgres18"` selects PostgreSQL's isolation levels, with READ COMMITTED as the default.
    `timeout` sets `lock_timeout` in seconds, as in sqlite3.

    `isolation_level`, `read_only`, `deferrable` and `row_factory` set the connection's attributes. `parameters` are
    libpq's, such as `host`, `port` and `dbname`. They override the target's, and name a cluster if there is no target.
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
        timeout,
        **parameters,
    )
    connection = Connection(finish(ProtocolSession.connect(where, BLOCKING, connect_options)))
    try:
        connection.isolation_level = isolation_level
        connection.set_session(readonly=read_only, deferrable=deferrable)
        connection.row_factory = row_factory
    except BaseException:
        connection.close()
        raise
    return connection
