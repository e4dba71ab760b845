"""A connection to the source or the target, and the queries that list what it contains."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final, NamedTuple

import click
from msgspec.structs import replace

from txndb.client import Connection, Error, InterfaceError, connect
from txndb.client.results import Row
from txndb.datum import Datum
from txndb.shell.migrate.address import connection_string, parse_url
from txndb.shell.migrate.errors import StatementError
from txndb.sql.types.text.strings import quote_ident
from txndb.sqlstate import SqlState

APPLICATION_NAME: Final = "txndb migrate"
_SETTINGS: Final = {
    "search_path": "pg_catalog",
    "row_security": "off",
    "statement_timeout": "0",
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
_RELATIONS: Final = """SELECT nspname, relname, c.oid, reltuples, relpersistence = 'p', relispopulated,
        relreplident::text, pg_has_role(relowner, 'USAGE')
    FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
    WHERE relkind::text = %s AND nspname !~ '^pg_' AND nspname NOT IN ('information_schema', 'txndb_internal')
        AND c.oid NOT IN (SELECT objid FROM pg_depend WHERE classid = 'pg_class'::regclass AND deptype = 'e')
    ORDER BY c.oid"""
_WITH_IDENTITY_INDEX: Final = """SELECT c.oid FROM pg_class c JOIN pg_index ON indrelid = c.oid
    WHERE indisvalid AND indimmediate
        AND (relreplident = 'i' AND indisreplident OR relreplident = 'd' AND indisprimary AND NOT EXISTS (
            SELECT FROM pg_attribute WHERE attrelid = c.oid AND attnum = ANY (indkey) AND attgenerated <> ''))"""
"""A primary key with a generated column does not count, because such columns are not sent."""


class Relation(NamedTuple):
    oid: int
    estimated_rows: float
    is_logged: bool
    is_populated: bool
    replica_identity: str
    is_owned: bool


def qualified_name(schema: str, name: str) -> str:
    return f"{quote_ident(schema)}.{quote_ident(name)}"


class Database:
    """One side of a migration. `side` is "source" or "target"."""

    def __init__(self, side: str, url: str, url_for_peer: str | None = None) -> None:
        """`url_for_peer` is the URL at which the other database's server reaches this one, if that differs."""
        self.side = side
        self._url = url
        self._address_for_peer = parse_url(url_for_peer, f"--{side}-address") if url_for_peer else None
        self.address = parse_url(url, f"{side.upper()}_URL")
        if not self.address.password:
            self.address = replace(
                self.address, password=os.environ.get(f"TXNDB_{side.upper()}_PASSWORD", "")
            )
        with self.naming_errors():
            self.connection = self._log_in()
        self.is_txndb = "txndb" in self.value("SELECT version()")
        self.major_version = int(self.value("SHOW server_version_num")) // 10_000

    def _log_in(self) -> Connection:
        try:
            return self.connect(_SETTINGS)
        except InterfaceError as error:
            if error.sqlstate != SqlState.INVALID_PASSWORD or not sys.stdin.isatty():
                raise
        password = click.prompt(f"Password for the {self.side}", hide_input=True, err=True)
        self.address = replace(self.address, password=password)
        return self.connect(_SETTINGS)

    def connect(self, settings: dict[str, str]) -> Connection:
        return connect(
            self._url,
            autocommit=True,
            password=self.address.password,
            application_name=APPLICATION_NAME,
            options=settings,
        )

    def close(self) -> None:
        self.connection.close()

    @property
    def has_address_for_peer(self) -> bool:
        return self._address_for_peer is not None

    def connection_string_for_peer(self) -> str:
        address = self._address_for_peer or self.address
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

    def tables_without_identity(self) -> dict[str, Relation]:
        """Return the tables on which UPDATE and DELETE would fail once they are published."""
        indexed = set(self.column(_WITH_IDENTITY_INDEX))
        return {
            name: table
            for name, table in self.logged_tables().items()
            if table.replica_identity != "f" and table.oid not in indexed
        }

    def sequences(self) -> dict[str, Relation]:
        return self._relations("S")

    def materialized_views(self) -> dict[str, Relation]:
        return self._relations("m")
