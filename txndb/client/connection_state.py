"""The attributes that blocking and asyncio connections share."""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import TYPE_CHECKING

from txndb.client import errors
from txndb.client.attributes import check_new_attribute
from txndb.client.blocks import OpenBlocks
from txndb.client.copying import CopyStatement
from txndb.client.errors import ProgrammingError
from txndb.client.loading import Loaders
from txndb.client.modes import Level, Switch, is_sqlite_level
from txndb.client.notices import Notices
from txndb.client.placeholders import Parameters
from txndb.client.protocol_session import ProtocolSession
from txndb.client.queries import Query
from txndb.client.rows import RowFactory, RowFormat, row_format_of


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
        self._blocks = OpenBlocks(session)
        self._row_format: RowFormat | None = None
        self.replaying = threading.Lock()
        """Held by `run_transaction` while it runs a transaction and its retries on this connection."""

    if not TYPE_CHECKING:  # A type checker would take this method as permission to assign any attribute.

        def __setattr__(self, name: str, value: object) -> None:
            if not name.startswith("_") and name != "replaying" and not hasattr(type(self), name):
                check_new_attribute(name)
            super().__setattr__(name, value)

    @property
    def closed(self) -> bool:
        """Whether `close` was called."""
        return self._session.closed

    @property
    def autocommit(self) -> bool:
        """Whether each statement commits on its own."""
        return self._session.modes.autocommit

    @autocommit.setter
    def autocommit(self, value: bool) -> None:
        self._must_be_idle("autocommit")
        self._session.modes.set_autocommit(value)

    @property
    def isolation_level(self) -> Level:
        """The isolation level as it was assigned, or "" for the default. `txndb.client.modes` explains None."""
        return self._session.modes.isolation_level

    @isolation_level.setter
    def isolation_level(self, level: Level) -> None:
        modes = self._session.modes
        # sqlite3 accepts its own values inside a transaction.
        commits = level is None and modes.none_means_autocommit and self.in_transaction
        if commits:
            self._commit_for_autocommit()
        if not is_sqlite_level(level):
            self._must_be_idle("isolation_level")
        modes.set_isolation_level(level)
        if commits:
            modes.record_write()

    def _commit_for_autocommit(self) -> None:
        raise ProgrammingError("isolation_level cannot change inside a transaction")

    def _set_psycopg_level(self, level: Level) -> None:
        self._must_be_idle("isolation_level")
        self.isolation_level = "" if level is None else level
        if type(level) is int and level:  # In psycopg2, this is the way to leave autocommit.
            self.autocommit = False

    @property
    def read_only(self) -> bool | None:
        """Whether writes are refused, also under autocommit. None leaves that to the session's default."""
        return self._session.modes.read_only

    @read_only.setter
    def read_only(self, value: Switch) -> None:
        self._must_be_idle("read_only")
        self._session.modes.set_read_only(value)

    readonly = read_only

    @property
    def deferrable(self) -> bool | None:
        """Whether transactions are DEFERRABLE. None leaves that to the session's default."""
        return self._session.modes.deferrable

    @deferrable.setter
    def deferrable(self, value: Switch) -> None:
        self._must_be_idle("deferrable")
        self._session.modes.set_deferrable(value)

    def set_session(
        self,
        isolation_level: Level = None,
        readonly: Switch = None,
        deferrable: Switch = None,
        autocommit: bool | None = None,
    ) -> None:
        """Assign the attributes whose arguments are not None. "DEFAULT" resets one of the first three."""
        self._must_be_idle("the transaction modes")
        if isolation_level is not None:
            self.isolation_level = isolation_level
        if readonly is not None:
            self.read_only = readonly
        if deferrable is not None:
            self.deferrable = deferrable
        if autocommit is not None:
            self.autocommit = autocommit

    def _must_be_idle(self, subject: str) -> None:
        if self.in_transaction:
            raise ProgrammingError(f"{subject} cannot change inside a transaction")

    @property
    def row_factory(self) -> RowFactory | None:
        """The row factory of new cursors, in psycopg's or sqlite3's style, or None for tuples."""
        return self._row_format.factory if self._row_format else None

    @row_factory.setter
    def row_factory(self, factory: RowFactory | None) -> None:
        self._row_format = row_format_of(factory)

    @property
    def protocol_session(self) -> ProtocolSession:
        """The session beneath this connection."""
        return self._session

    @property
    def status(self) -> str:
        """The transaction status: "I" idle, "T" in a transaction, "E" in a failed one."""
        return self._session.status

    @property
    def lost(self) -> bool:
        """Whether the connection to the server was lost during a transaction. Statements fail until `rollback`."""
        return self._session.lost

    @property
    def broken(self) -> bool:
        """Whether the connection to the server was lost, and has not been replaced. `close` does not change this."""
        session = self._session
        return session.wire.closed and not session.was_closed_cleanly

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
        """The notices received since this property was last read, each as "SEVERITY:  text".

        Reading clears them. If the program only tests or counts them, they stay until the next statement.
        """
        wire = self._session.wire
        notices = Notices([] if wire.offered_notices is None else wire.offered_notices.unread())
        notices += [f"{fields.get('S', 'NOTICE')}:  {fields.get('M', '')}" for fields in wire.notices]
        wire.notices = []
        wire.offered_notices = notices
        return notices

    @property
    def loaders(self) -> Loaders:
        """The converters from result values to Python values for this connection."""
        return self._session.loaders

    def new_copy(
        self, sql: Query, parameters: Parameters | None, on_end: Callable[[str], None]
    ) -> CopyStatement:
        """Return a COPY that has not begun. Cursors use this."""
        return CopyStatement(self._session, sql, parameters, on_end)

    def _check_script_may_commit(self) -> None:
        self._blocks.must_be_empty("executescript")
        if self.replaying.locked():
            raise ProgrammingError(
                "executescript() commits, so run_transaction cannot retry it: use execute()"
            )

    def must_be_open(self) -> None:
        """Raise `InterfaceError` if `close` was called."""
        self._session.must_be_open()
