"""The queries and replication commands that a subscriber sends to its publisher, which is PostgreSQL or txndb."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Final, NamedTuple

from txndb.exceptions import FeatureNotSupportedError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.subscriptions.connection import Connection, PublisherError, TextRow
from txndb.sql.subscriptions.pgoutput import Relation
from txndb.sql.types import parse_text
from txndb.sql.types.core import INT8
from txndb.sql.types.lsn import format_lsn, parse_lsn
from txndb.sql.types.text.strings import quote_literal

ROW_FILTERS_SINCE: Final = 150_000
"""The `server_version_num` from which publications have column lists and row filters."""
GENERATED_COLUMNS_SINCE: Final = 180_000
"""The `server_version_num` from which publications can include stored generated columns."""
_PREPARE_SESSION: Final = """SELECT current_setting('server_version_num'),
    CASE WHEN current_setting('transaction_timeout', true) <> '0'
        THEN set_config('transaction_timeout', '0', false) END,
    CASE WHEN current_setting('idle_session_timeout', true) <> '0'
        THEN set_config('idle_session_timeout', '0', false) END,
    CASE WHEN scale(1::money::numeric) = 2 THEN set_config('lc_monetary', 'C', false) END"""
"""Older servers lack these timeouts, and would refuse them at login.

The type money stores the currency's smallest unit, and the C locale takes that for a hundredth. A locale with another
unit is therefore kept. Its amounts then fail to parse, instead of arriving with the wrong value.
"""
_RELATIONS: Final = "pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace"


class ColumnName(NamedTuple):
    schema: str
    table: str
    column: str


def quote_name(*parts: str) -> str:
    """Quote a name unconditionally, because the publisher may have other keywords."""
    return ".".join('"' + part.replace('"', '""') + '"' for part in parts)


def _unexpected_answer(sql: str) -> PublisherError:
    return PublisherError(SqlState.PROTOCOL_VIOLATION, f"unexpected answer from the publisher to {sql}")


class Publisher:
    def __init__(self, connection: Connection, publications: Sequence[str]) -> None:
        self.connection = connection
        self._publications = publications
        self._is_subscribed = f"pubname IN ({', '.join(map(quote_literal, publications))})"
        self._version_number = 0

    async def prepare_session(self) -> None:
        """Learn the server's version, and change the settings that depend on the server. Call this first."""
        self._version_number = parse_text(INT8, (await self._row(_PREPARE_SESSION, 1))[0])

    async def _rows(self, sql: str, width: int) -> list[TextRow]:
        rows = await self.connection.query(sql)
        if any(len(row) < width for row in rows):
            raise _unexpected_answer(sql)
        return [row[:width] for row in rows]

    async def _row(self, sql: str, width: int) -> TextRow:
        rows = await self._rows(sql, width)
        if len(rows) != 1:
            raise _unexpected_answer(sql)
        return rows[0]

    # --- slots

    async def system_id(self) -> str:
        return (await self._row("IDENTIFY_SYSTEM", 1))[0]

    async def confirmed_lsn(self, slot_name: str) -> int | None:
        """Return a slot's position, or None if it does not exist."""
        query = f"SELECT confirmed_flush_lsn FROM pg_replication_slots WHERE slot_name = {quote_literal(slot_name)}"
        rows = await self._rows(query, 1)
        return parse_lsn(rows[0][0] or "0/0") if rows else None

    async def create_slot(self, slot_name: str) -> int:
        """Create a slot, and return its position."""
        command = f"CREATE_REPLICATION_SLOT {quote_name(slot_name)} LOGICAL pgoutput NOEXPORT_SNAPSHOT"
        return parse_lsn((await self._row(command, 2))[1])

    async def drop_slot(self, slot_name: str) -> None:
        await self.connection.query(f"DROP_REPLICATION_SLOT {quote_name(slot_name)} WAIT")

    async def begin_snapshot(self, slot_name: str) -> int:
        """Begin a transaction that sees exactly the commits below the returned position, using a temporary slot."""
        await self.connection.query("BEGIN READ ONLY ISOLATION LEVEL REPEATABLE READ")
        command = f"CREATE_REPLICATION_SLOT {quote_name(slot_name)} TEMPORARY LOGICAL pgoutput USE_SNAPSHOT"
        return parse_lsn((await self._row(command, 2))[1])

    async def end_snapshot(self, slot_name: str) -> None:
        await self.connection.query("COMMIT")
        await self.drop_slot(slot_name)

    async def start_stream(self, slot_name: str, lsn: int) -> None:
        names = ",".join(map(quote_name, self._publications)).replace("'", "''")
        await self.connection.start_copy(
            f"START_REPLICATION SLOT {quote_name(slot_name)} LOGICAL {format_lsn(lsn)} "
            f"(proto_version '1', publication_names '{names}')"
        )

    # --- tables

    async def missing_publications(self) -> list[str]:
        rows = await self._rows(f"SELECT pubname FROM pg_publication WHERE {self._is_subscribed}", 1)
        return [name for name in self._publications if [name] not in rows]

    async def tables(self) -> list[TextRow]:
        """Return the schemas and names of the published tables, without partitions that are sent via an ancestor."""
        query = f"""
            WITH published AS (
                SELECT DISTINCT c.oid, nspname, relname, relispartition FROM {_RELATIONS}
                JOIN pg_publication_tables ON schemaname = nspname AND tablename = relname WHERE {self._is_subscribed})
            SELECT nspname, relname FROM published p WHERE NOT relispartition OR NOT EXISTS (
                SELECT FROM pg_partition_ancestors(p.oid) a JOIN published q ON q.oid = a.relid WHERE q.oid <> p.oid)
            ORDER BY 1, 2"""
        return await self._rows(query, 2)

    async def generated_columns(self) -> frozenset[ColumnName]:
        """Return the generated columns that the publications send."""
        if self._version_number < GENERATED_COLUMNS_SINCE:
            return frozenset()
        query = f"""SELECT DISTINCT nspname, relname, attname FROM {_RELATIONS} JOIN pg_attribute ON attrelid = c.oid
            JOIN pg_publication_tables ON schemaname = nspname AND tablename = relname AND attname = ANY (attnames)
            WHERE attgenerated = 's' AND {self._is_subscribed}"""
        return frozenset(ColumnName(*row) for row in await self._rows(query, 3))

    async def start_table_copy(self, schema: str, name: str, generated_here: Collection[str]) -> Relation:
        """Start a COPY of a table's published columns and rows, without the columns that both sides generate."""
        table = quote_name(schema, name)
        oid = f"{quote_literal(table)}::regclass"
        (kind,) = await self._row(f"SELECT relkind FROM pg_class WHERE oid = {oid}", 1)
        column_test = "true"
        row_test = "true"
        if self._version_number >= ROW_FILTERS_SINCE:
            column_test, row_test = await self._restrictions(schema, name)
        rows = await self._rows(
            f"SELECT attname, attgenerated FROM pg_attribute WHERE attrelid = {oid} AND attnum > 0 "
            f"AND NOT attisdropped AND {column_test} ORDER BY attnum",
            2,
        )
        sends_generated = self._version_number >= GENERATED_COLUMNS_SINCE
        columns = tuple(
            column
            for column, generation in rows
            if not generation or (generation == "s" and sends_generated and column not in generated_here)
        )
        source = table if kind == "p" else f"ONLY {table}"
        await self.connection.start_copy(
            f"COPY (SELECT {', '.join(map(quote_name, columns))} FROM {source} WHERE {row_test}) TO STDOUT"
        )
        return Relation(0, schema, name, columns)

    async def _restrictions(self, schema: str, name: str) -> tuple[str, str]:
        """Return the conditions that select a table's published columns from pg_attribute, and its published rows."""
        rows = await self._rows(
            f"SELECT attnames, rowfilter FROM pg_publication_tables WHERE {self._is_subscribed} "
            f"AND schemaname = {quote_literal(schema)} AND tablename = {quote_literal(name)}",
            2,
        )
        if not rows:
            raise sql_error(
                SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE,
                f'table "{schema}.{name}" is no longer published',
                hint="Run ALTER SUBSCRIPTION ... REFRESH PUBLICATION.",
            )
        column_lists, filters = zip(*rows, strict=True)
        if len(set(column_lists)) > 1:
            raise FeatureNotSupportedError(
                f'the publications have different column lists for table "{schema}.{name}"'
            )
        column_test = f"attname = ANY ({quote_literal(column_lists[0] or '{}')}::name[])"
        return column_test, " OR ".join(f"({condition or 'true'})" for condition in filters)

    # --- sequences

    async def sequences(self) -> list[TextRow]:
        query = f"SELECT nspname, relname FROM {_RELATIONS} WHERE relkind = 'S' AND relpersistence <> 't' ORDER BY 1, 2"
        return await self._rows(query, 2)

    async def sequence_state(self, schema: str, name: str) -> tuple[int, bool]:
        last_value, is_called = await self._row(
            f"SELECT last_value, is_called FROM {quote_name(schema, name)}", 2
        )
        return parse_text(INT8, last_value), is_called == "t"
