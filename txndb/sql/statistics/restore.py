"""The functions that set and clear statistics by hand, as the output of `pg_dump --statistics` does.

Each call counts as an analysis that has found the given values. As in PostgreSQL, a value that cannot be used causes a
warning and the result false, and the other values are still stored.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial
from typing import Final

import msgspec
from msgspec.structs import replace

from txndb.exceptions import SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.catalog.acl.lists import MAINTAIN
from txndb.sql.catalog.descriptors import DATABASE_OWNER_ID, TableDesc, column_type, undefined_column
from txndb.sql.catalog.virtual import CatalogContext
from txndb.sql.functions.definition import CatalogFunction, Types, added, with_types
from txndb.sql.statistics.analyze import without_withheld_values
from txndb.sql.statistics.cache import StatisticsCache
from txndb.sql.statistics.columns import ColumnRecord, Distributions, value_codec
from txndb.sql.statistics.summary import Analyzed, TableSize
from txndb.sql.types import parse_text
from txndb.sql.types.core import ANY, BOOL, FLOAT4, INT2, INT4, TEXT, UNKNOWN, VOID, SqlType, array_of

_PLACE: Final = {"version": INT4, "schemaname": TEXT, "relname": TEXT}
_OF_RELATION: Final = (
    _PLACE | {"reltuples": FLOAT4} | dict.fromkeys(("relpages", "relallvisible", "relallfrozen"), INT4)
)
_OF_ATTRIBUTE: Final = {
    **_PLACE,
    "attnum": INT2,
    "inherited": BOOL,
    "avg_width": INT4,
    **dict.fromkeys(("null_frac", "n_distinct", "correlation", "range_empty_frac"), FLOAT4),
    **dict.fromkeys(
        ("most_common_freqs", "most_common_elem_freqs", "elem_count_histogram"), array_of(FLOAT4)
    ),
    **dict.fromkeys(("attname", "most_common_vals", "histogram_bounds", "most_common_elems"), TEXT),
    **dict.fromkeys(("range_length_histogram", "range_bounds_histogram"), TEXT),
}
_NUMBERS: Final = {
    "null_frac": ("null_fraction", 0, 1),
    "n_distinct": ("distinct", -1, 2**63),
    "avg_width": ("width", 0, 2**31),
    "correlation": ("correlation", -1, 1),
}
"""For each argument that is one number: its field of `ColumnRecord`, and its lowest and highest value."""


class _Call:
    """One call of a function, with its arguments by name."""

    def __init__(self, context: CatalogContext, **given: Datum) -> None:
        assert isinstance(context.info.statistics, StatisticsCache)
        self._cache = context.info.statistics
        self._context = context
        self.given = given
        self.is_complete = True
        running = context.info.running
        self._reader = running.table_events or None if running else None

    def read_pairs(self, known: dict[str, SqlType], types: Types, args: Sequence[Datum]) -> None:
        if len(args) % 2 or not all(isinstance(name, str) for name in args[::2]):
            raise sql_error(SqlState.INVALID_PARAMETER_VALUE, "variadic arguments must be name/value pairs")
        for name, type_, value in zip(args[::2], types[1::2], args[1::2], strict=True):
            if name not in known:
                self.warn(f'unrecognized argument name: "{name}"')
            elif value is not None and known[name].oid != (TEXT if type_ == UNKNOWN else type_).oid:
                self.warn(f'argument "{name}" has type {type_}, expected type {known[name]}')
            elif value is not None:
                self.given[name] = value

    def warn(self, message: str) -> None:
        self.is_complete = False
        self._context.info.backend.locks.warn(message)

    def required(self, name: str) -> Datum:
        if self.given.get(name) is None:
            raise sql_error(SqlState.INVALID_PARAMETER_VALUE, f'argument "{name}" must not be null')
        return self.given[name]

    def table(self) -> TableDesc | None:
        """Return the named table, or None for an index, whose size follows from its table."""
        catalog, info = self._context.catalog, self._context.info
        schema_name, name = self.required("schemaname"), self.required("relname")
        if (schema := catalog.schema(schema_name, info.database_id)) is None:
            raise sql_error(SqlState.INVALID_SCHEMA_NAME, f'schema "{schema_name}" does not exist')
        info.schemas_to_search(catalog, schema_name)  # This checks USAGE.
        index = catalog.index(info.database_id, name, schema.id)
        table = index[0] if index else catalog.relation(info.database_id, name, schema.id)
        if table is None:
            raise sql_error(SqlState.UNDEFINED_TABLE, f'relation "{schema_name}.{name}" does not exist')
        if not isinstance(table, TableDesc):
            raise sql_error(SqlState.WRONG_OBJECT_TYPE, f'cannot modify statistics for relation "{name}"')
        if not (may := info.acl_checker(catalog)).acts_for(DATABASE_OWNER_ID):
            may.must_have(table, MAINTAIN)
        return None if index else table

    def store(self, table: TableDesc, rows: int | None = None, columns: Distributions | None = None) -> None:
        """Queue the change for the commit. What is not given stays as it is."""
        info = self._context.info
        old = self._cache.summary(table.id, self._reader)
        size = TableSize(
            table.primary.id, old.rows if rows is None else rows, old.row_bytes, old.ranges, old.index_sizes
        )
        encoded = msgspec.msgpack.encode(columns or self._cache.distributions(table.id, self._reader))
        event = Analyzed(size, info.wall_us(), changed=0, columns=encoded, automatic=False)
        if info.running is None:
            self._cache.add(table.id, event)
        else:
            info.running.add_table_event(table.id, event)

    def change_column(self, table: TableDesc, *, clears: bool) -> None:
        name = self.given.get("attname")
        number = self.required("attnum") if name is None else None
        columns = (one for one in table.columns if not one.hidden)
        if (
            column := next((one for one in columns if name == one.name or number == one.position + 1), None)
        ) is None:
            raise undefined_column(table.name, str(name or number))
        field = "inherited" if self.required("inherited") else "own"
        old = self._cache.distributions(table.id, self._reader)
        records = {record.key: record for record in getattr(old, field)}
        record = records.pop((0, column.position), None)
        if record is None or record.type_oid != column.type_oid:
            record = ColumnRecord(
                (0, column.position), column.type_oid, null_fraction=0.0, distinct=0.0, width=0
            )
        if not clears:
            records[record.key] = self._with_lists(table, self._with_numbers(record))
        new = replace(old, **{field: list(records.values())})
        self.store(table, columns=without_withheld_values(self._context.catalog, table, new))

    def _with_numbers(self, record: ColumnRecord) -> ColumnRecord:
        for name, (field, lowest, highest) in _NUMBERS.items():
            if name in self.given and lowest <= self.given[name] <= highest:
                record = replace(record, **{field: self.given[name]})
            elif name in self.given:
                self.warn(f'argument "{name}" is out of range')
        return record

    def _with_lists(self, table: TableDesc, record: ColumnRecord) -> ColumnRecord:
        if (bounds := self._values(table, record, "histogram_bounds")) is not None:
            record = replace(record, histogram=bounds)
        values = self._values(table, record, "most_common_vals")
        frequencies = self.given.get("most_common_freqs")
        if values is None and frequencies is None:
            return record
        if values and frequencies and len(values) == len(frequencies):
            if all(isinstance(one, float) and 0 <= one <= 1 for one in frequencies):
                return replace(record, common_values=values, common_frequencies=list(frequencies))
        self.warn('the arguments "most_common_vals" and "most_common_freqs" do not match')
        return record

    def _values(self, table: TableDesc, record: ColumnRecord, name: str) -> list[bytes] | None:
        """Parse and encode an argument that is the text of an array of the column's values."""
        if name not in self.given:
            return None
        column = table.column_at(record.key[1])
        env = self._context.info.backend.env
        encode, _ = value_codec(column)
        try:
            texts = parse_text(array_of(TEXT), self.given[name], env)
            if all(isinstance(text, str) for text in texts):
                return [encode(parse_text(column_type(column), text, env)) for text in texts]
            self.warn(f'"{name}" must be an array of one dimension without null values')
        except SqlError as error:
            self.warn(error.message)
        return None


def _restore_relation(types: Types, context: CatalogContext, *args: Datum) -> bool:
    call = _Call(context)
    call.read_pairs(_OF_RELATION, types, args)
    table = call.table()
    rows = call.given.get("reltuples", -1)
    if not -1 <= rows < 2**63:
        call.warn('argument "reltuples" is out of range')
    elif table is not None and rows >= 0:
        call.store(table, rows=round(rows))
    return call.is_complete


def _restore_attribute(types: Types, context: CatalogContext, *args: Datum) -> bool:
    call = _Call(context)
    call.read_pairs(_OF_ATTRIBUTE, types, args)
    if (table := call.table()) is not None:
        call.change_column(table, clears=False)
    return call.is_complete


def _clear_relation(context: CatalogContext, schema: Datum, name: Datum) -> str:
    call = _Call(context, schemaname=schema, relname=name)
    if (table := call.table()) is not None:
        call.store(table, rows=0)
    return ""


def _clear_attribute(context: CatalogContext, *args: Datum) -> str:
    call = _Call(context, **dict(zip(("schemaname", "relname", "attname", "inherited"), args, strict=True)))
    if (table := call.table()) is not None:
        call.change_column(table, clears=True)
    return ""


def restore_functions() -> Iterator[CatalogFunction]:
    function = partial(CatalogFunction, strict=False, volatility="v", writes=True, resolves_names=True)
    yield from added(
        18,
        function("pg_restore_relation_stats", (), BOOL, with_types(_restore_relation), variadic=ANY),
        function("pg_restore_attribute_stats", (), BOOL, with_types(_restore_attribute), variadic=ANY),
        function("pg_clear_relation_stats", (TEXT, TEXT), VOID, _clear_relation),
        function("pg_clear_attribute_stats", (TEXT, TEXT, TEXT, BOOL), VOID, _clear_attribute),
    )
