"""A connection to the source or the target, and the queries that list what it contains."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager, closing, contextmanager, suppress
from copy import copy
from typing import Final, NamedTuple

import click
from msgspec.structs import replace

from txndb.client import Connection, Error, OperationalError, connect
from txndb.client.results import Row
from txndb.client.stored_passwords import find_in_file
from txndb.exceptions.sqlstate import SqlState
from txndb.migrate.address import connection_string, parse_url, parse_url_for_peer
from txndb.migrate.errors import MigrationError, StatementError
from txndb.primitives.datum import Datum
from txndb.sql.types.text.strings import quote_ident

APPLICATION_NAME: Final = "txndb migrate"
_SETTINGS: Final = {
    "search_path": "pg_catalog",
    "row_security": "off",
    "statement_timeout": "0",
    "lock_timeout": "0",
    "idle_in_transaction_session_timeout": "0",
    "default_transaction_read_only": "off",
    "standard_conforming_strings": "on",
    # Both sides must print values alike, because checksums are computed over text.
    "DateStyle": "ISO",
    "IntervalStyle": "postgres",
    "TimeZone": "UTC",
    "extra_float_digits": "3",
    "bytea_output": "hex",
    "lc_monetary": "C",
}
_NEWER_TIMEOUTS: Final = """SELECT name FROM pg_settings
    WHERE name IN ('transaction_timeout', 'idle_session_timeout') AND setting <> '0'"""
"""A server that lacks these settings would refuse them at login."""
_UNLOGGED: Final = {
    "log_statement": "none",
    "log_min_error_statement": "panic",
    "log_min_duration_statement": "-1",
    "log_min_duration_sample": "-1",
    "log_transaction_sample_rate": "0",
    "debug_print_parse": "off",
    "debug_print_rewritten": "off",
    "debug_print_plan": "off",
    "track_activities": "off",
    "pg_stat_statements.track": "none",
    "pgaudit.log": "none",
}
"""With these settings, PostgreSQL keeps a session's statements out of its log and its statistics."""
_PERMANENT_ERRORS: Final = ("54", SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE, SqlState.UNDEFINED_FILE)
"""The operational errors that the statement itself causes. Class 54 means that it exceeds a limit."""
_RESERVED_SINCE_16: Final = "system_user"
_RELATIONS: Final = """SELECT nspname, relname, c.oid, reltuples, relpersistence = 'p', relispopulated,
        relreplident::text, pg_has_role(relowner, 'USAGE')
    FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
    WHERE relkind::text = %s AND nspname !~ '^pg_' AND nspname NOT IN ('information_schema', 'txndb_internal')
        AND c.oid NOT IN (SELECT objid FROM pg_depend WHERE classid = 'pg_class'::regclass AND deptype = 'e')
    ORDER BY c.oid"""


class Relation(NamedTuple):
    oid: int
    estimated_rows: float
    is_logged: bool
    is_populated: bool
    replica_identity: str
    is_owned: bool


def quote_identifier(name: str) -> str:
    """Quote a name if txndb or a newer PostgreSQL would take it for a keyword."""
    return f'"{name}"' if name == _RESERVED_SINCE_16 else quote_ident(name)


def qualified_name(schema: str, name: str) -> str:
    return f"{quote_identifier(schema)}.{quote_ident(name)}"


def _is_transient(error: Error) -> bool:
    """Whether an error says nothing about its statement, as after a lost connection or a conflict."""
    return isinstance(error, OperationalError) and not error.sqlstate.startswith(_PERMANENT_ERRORS)


class Database:
    """One side of a migration. `side` is "source" or "target"."""

    def __init__(self, side: str, url: str, url_for_peer: str | None = None) -> None:
        """`url_for_peer` is the URL at which the other database's server reaches this one, if that differs."""
        self.side = side
        self._url = url
        self._lock_count = 0
        self.address = parse_url(url, f"{side.upper()}_URL")
        self.has_address_for_peer = bool(url_for_peer)
        self._address_for_peer = parse_url_for_peer(url_for_peer or url, f"--{side}-address")
        if not self.address.password:
            self.address = replace(
                self.address, password=os.environ.get(f"TXNDB_{side.upper()}_PASSWORD", "")
            )
        with self.naming_errors():
            self.connection = self._log_in()
        self._timeouts = dict.fromkeys(self.column(_NEWER_TIMEOUTS), "0")
        if self._timeouts:  # Settings that are given at login survive RESET ALL.
            self.close()
            with self.naming_errors():
                self.connection = self._connect(_SETTINGS | self._timeouts)
        self.is_txndb = "txndb" in self.value("SELECT version()")
        self.major_version = int(self.value("SHOW server_version_num")) // 10_000

    def _log_in(self) -> Connection:
        try:
            connection = self._connect(_SETTINGS)
        except Error as error:
            # A stored password that is refused may be meant for the other database.
            if error.sqlstate != SqlState.INVALID_PASSWORD or self.address.password or not sys.stdin.isatty():
                raise
        else:
            # The other server's subscription needs the password too, and cannot look it up.
            self.address = replace(self.address, password=self.address.password or connection.stored_password)
            return connection
        password = click.prompt(f"Password for the {self.side}", hide_input=True, err=True)
        self.address = replace(self.address, password=password)
        return self._connect(_SETTINGS)

    def _connect(self, settings: Mapping[str, str], database: str | None = None) -> Connection:
        return connect(
            self._url,
            autocommit=True,
            database=database,
            password=self.address.password,
            application_name=APPLICATION_NAME,
            options=settings,
        )

    @contextmanager
    def _session(self, settings: dict[str, str], database: str | None = None) -> Iterator[Database]:
        session = copy(self)
        with self.naming_errors():
            session.connection = self._connect(settings | self._timeouts, database)
        with closing(session):
            yield session

    def second_session(self) -> AbstractContextManager[Database]:
        return self._session(_SETTINGS)

    def session_in(self, database: str) -> AbstractContextManager[Database]:
        """Open a session in another database of the same server."""
        return self._session(_SETTINGS, database)

    def default_session(self) -> AbstractContextManager[Database]:
        """Open a session with the database's own settings, such as its time zone, but without its timeouts."""
        return self._session({"statement_timeout": "0", "idle_in_transaction_session_timeout": "0"})

    def unlogged_session(self) -> AbstractContextManager[Database]:
        """Open a superuser's session for statements that contain a password. txndb hides passwords by itself."""
        return self._session(_SETTINGS if self.is_txndb else _SETTINGS | _UNLOGGED)

    def close(self) -> None:
        self.connection.close()

    def connection_string_for_peer(self) -> str:
        address = self._address_for_peer
        if not self.has_address_for_peer:
            address = replace(self.address, tls=address.tls)
        if not address.password and address.passfile:
            address = replace(address, password=find_in_file(address, 0).password)
        if not address.password and address.user == self.address.user:
            address = replace(address, password=self.address.password)
        return connection_string(address, with_secrets=True)

    # --- statements

    @contextmanager
    def naming_errors(self) -> Iterator[None]:
        """Convert the driver's errors to ones that say which side failed."""
        try:
            yield
        except Error as error:
            raise StatementError(
                error.sqlstate, f"{self.side}: {error.message}", error.detail, error.hint
            ) from None

    def run(self, *statements: str) -> None:
        """Run statements in one transaction."""
        with self.naming_errors():
            self.connection.execute("; ".join(statements))

    def rows(self, sql: str, *parameters: object) -> list[Row]:
        with self.naming_errors():
            return self.connection.execute(sql, parameters or None).fetchall()

    def column(self, sql: str, *parameters: object) -> list[Datum]:
        return [row[0] for row in self.rows(sql, *parameters)]

    def value(self, sql: str, *parameters: object) -> Datum:
        """Return the first value of a query's result, or None if it has no rows."""
        return next(iter(self.column(sql, *parameters)), None)

    def copied_lines(self, query: str) -> Iterator[str]:
        """Yield a query's rows in the text format of COPY, without holding them all in memory."""
        rest = b""
        with self.naming_errors():
            for chunk in self.connection.copy_out(f"COPY ({query}) TO STDOUT"):
                *lines, rest = (rest + chunk).split(b"\n")
                yield from (line.decode() for line in lines)

    @contextmanager
    def transaction(self, *, commits: bool = True) -> Iterator[None]:
        self.run("BEGIN")
        try:
            yield
        except MigrationError:
            with suppress(StatementError):  # The connection may be lost, and the first error says more.
                self.run("ROLLBACK")
            raise
        self.run("COMMIT" if commits else "ROLLBACK")

    def refusal_of(self, statement: str) -> str:
        """Run a statement in the open transaction. If it is refused, undo it and return the error's message."""
        message = ""
        self.run("SAVEPOINT statement")
        with self.naming_errors():
            try:
                self.connection.execute(statement)
            except Error as error:
                if _is_transient(error):
                    raise
                message = error.message
                self.run("ROLLBACK TO statement")
        self.run("RELEASE statement")
        return message

    @contextmanager
    def exclusively(self, lock_id: int) -> Iterator[None]:
        """Keep other runs of the command out of a block. After an error, closing the connection releases the lock."""
        try:
            self.run("SET LOCAL lock_timeout = '2s'", f"SELECT pg_advisory_lock({lock_id})")
        except StatementError as error:
            if error.sqlstate != SqlState.LOCK_NOT_AVAILABLE:
                raise
            raise MigrationError(f"another txndb migrate is working on this {self.side}") from None
        self._lock_count += 1
        yield
        self.run(f"SELECT pg_advisory_unlock({lock_id})")
        self._lock_count -= 1

    def reconnect_if_lost(self) -> None:
        """Replace a lost connection between transactions, unless it held a lock of `exclusively`.

        The driver does not do this for PostgreSQL, which does not report whether a session has state.
        """
        connection = self.connection
        if not (self._lock_count or connection.in_transaction or connection.protocol_session.wire.alive()):
            with self.naming_errors():
                connection.reconnect()

    # --- contents, by quoted and qualified name

    def _relations(self, kind: str) -> dict[str, Relation]:
        return {
            qualified_name(schema, name): Relation(*rest)
            for schema, name, *rest in self.rows(_RELATIONS, kind)
        }

    def tables(self) -> dict[str, Relation]:
        """Return the tables that store rows, which include partitions but not partitioned tables."""
        return self._relations("r")

    def logged_tables(self) -> dict[str, Relation]:
        return {name: table for name, table in self.tables().items() if table.is_logged}

    def partitioned_tables(self) -> dict[str, Relation]:
        return self._relations("p")

    def rows_by_table(self, sql: str, *parameters: object) -> dict[str, list[Row]]:
        """Group a query's rows by the table whose oid is their first value, and drop that value."""
        names = {table.oid: name for name, table in (self.tables() | self.partitioned_tables()).items()}
        groups: dict[str, list[Row]] = {}
        for oid, *values in self.rows(sql, *parameters):
            if oid in names:
                groups.setdefault(names[oid], []).append(tuple(values))
        return groups

    def sequences(self) -> dict[str, Relation]:
        return self._relations("S")

    def materialized_views(self) -> dict[str, Relation]:
        return self._relations("m")
