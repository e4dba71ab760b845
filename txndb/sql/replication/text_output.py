"""The output plugin `test_decoding`, which prints every change of a database as a line of text."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final

from txndb.primitives.datum import Datum
from txndb.sql.catalog.descriptors import ColumnDesc, TableDesc, column_type
from txndb.sql.catalog.names import stored_type_name
from txndb.sql.catalog.replacements import Truncation
from txndb.sql.catalog.signatures import argument_oid
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.executor.table import Row
from txndb.sql.replication.plugin import Message, Options, PluginContext, common_options
from txndb.sql.replication.positions import xid_of
from txndb.sql.replication.published import identity_columns, is_publishable, replica_identity
from txndb.sql.types.core import TIMESTAMPTZ, USER_TYPES, format_type
from txndb.sql.types.text.strings import quote_ident
from txndb.sql.types.textio import text_encoder

_REFUSED_OPTIONS: Final = ("only-local", "include-rewrites")
_OPTIONS: Final = ("include-xids", "include-timestamp", "force-binary", "skip-empty-xacts", "stream-changes")
_NUMBERS: Final = ("int2", "int4", "int8", "oid", "float4", "float8", "numeric")


def _table_name(context: PluginContext, table: TableDesc) -> str:
    return f"{quote_ident(context.schema_name(table.schema_id))}.{quote_ident(table.name)}"


class TextOutput:
    """Prints the changes of all tables. See `Plugin`."""

    publication_names: Sequence[str] = ()

    def __init__(self, context: PluginContext, options: Options) -> None:
        options.check_known("test_decoding", _OPTIONS + _REFUSED_OPTIONS)
        options.refuse_flags(*_REFUSED_OPTIONS)
        # A stream never has empty or unfinished transactions, whatever these say.
        options.flag("skip-empty-xacts")
        options.flag("stream-changes")
        self.is_binary = options.flag("force-binary")
        self._includes_xids = options.flag("include-xids", default=True)
        self._includes_timestamp = options.flag("include-timestamp")
        self._context = context

    def tables(self, catalog: Catalog) -> list[TableDesc]:
        return [
            table for table in catalog.tables(self._context.database_id) if is_publishable(catalog, table)
        ]

    def writer(self, table: TableDesc) -> LineWriter:
        return LineWriter(self._context, table)

    def truncate(self, tables: Sequence[TableDesc], truncations: Mapping[int, Truncation]) -> list[Message]:
        options = common_options(tables, truncations)
        flags = " restart_seqs" * options.restart_identity + " cascade" * options.cascade
        names = ", ".join(_table_name(self._context, table) for table in tables)
        return [(True, f"table {names}: TRUNCATE:{flags or ' (no-flags)'}".encode())]

    def begin(self, commit_us: int, commit_time: int) -> bytes:
        return b"BEGIN" + self._xid(commit_us)

    def commit(self, commit_us: int, commit_time: int) -> bytes:
        line = b"COMMIT" + self._xid(commit_us)
        if self._includes_timestamp:
            line += b" (at %b)" % text_encoder(TIMESTAMPTZ, self._context.env)(commit_time)
        return line

    def _xid(self, commit_us: int) -> bytes:
        return b" %d" % xid_of(commit_us) if self._includes_xids else b""

    def forget_descriptions(self) -> None:
        """Do nothing, because each line describes itself."""


class LineWriter:
    """Prints the changes of one table."""

    def __init__(self, context: PluginContext, table: TableDesc) -> None:
        self._prefix = f"table {_table_name(context, table)}: ".encode()
        self._columns = {
            column.position: (_label(context, column), _literal_encoder(context, column))
            for column in table.columns
            if not column.hidden and column.generated is None
        }
        identity = identity_columns(table)
        self._key_positions = [position for position in self._columns if position in identity]
        self._is_full = replica_identity(table) == "f"

    def messages(self, action: str, old: Row | None, new: Row | None) -> list[Message]:
        if new is None:
            assert old is not None
            line = b"DELETE:" + (self._key(old) if self._key_positions else b" (no-tuple-data)")
        elif old is None:
            line = b"INSERT:" + self._values(new, self._columns)
        elif self._is_full or self._key(old) != self._key(new):
            line = b"UPDATE: old-key:" + self._key(old) + b" new-tuple:" + self._values(new, self._columns)
        else:
            line = b"UPDATE:" + self._values(new, self._columns)
        return [(True, self._prefix + line)]

    def _key(self, row: Row) -> bytes:
        return self._values(row, [position for position in self._key_positions if row[position] is not None])

    def _values(self, row: Row, positions: Iterable[int]) -> bytes:
        parts = []
        for position in positions:
            label, encode = self._columns[position]
            parts += [label, b"null" if row[position] is None else encode(row[position])]
        return b"".join(parts)


def _label(context: PluginContext, column: ColumnDesc) -> bytes:
    oid = argument_oid(context.catalog, column)
    type_name = stored_type_name(context.session, oid) if oid >= USER_TYPES else None
    return f" {quote_ident(column.name)}[{type_name or format_type(oid)}]:".encode()


def _literal_encoder(context: PluginContext, column: ColumnDesc) -> Callable[[Datum], bytes]:
    sql_type = column_type(column)
    as_text = text_encoder(sql_type, context.env)
    name = "" if column.domain_id or sql_type.oid >= USER_TYPES else sql_type.name
    if name in _NUMBERS:
        return as_text
    if name == "bool":
        return lambda value: b"true" if value else b"false"
    if name in ("bit", "varbit"):
        return lambda value: b"B'%b'" % as_text(value)
    return lambda value: b"'%b'" % as_text(value).replace(b"'", b"''")
