"""Evaluates JSON_EXISTS, JSON_VALUE, JSON_QUERY and JSON_TABLE. The binder adds what ON EMPTY and ON ERROR return."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from decimal import Decimal
from typing import Any, Final

import msgspec

from txndb.exceptions import SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.functions.json_records import read_value
from txndb.sql.large_values import PART_BYTES, Progress, estimated_bytes, paced
from txndb.sql.types.context import EvalContext
from txndb.sql.types.core import BOOL, INT4, JSON, JSONB, SqlType, lookup_type
from txndb.sql.types.json import path, pathtimes
from txndb.sql.types.json.pathcode import is_data_error
from txndb.sql.types.json.pathtimes import PathDateTime
from txndb.sql.types.json.text import dump, load
from txndb.sql.types.textio import format_text, parse_text

FOUND, EMPTY, FAILED = range(3)
"""The outcomes of a query function."""
_NO_CELLS: Final = (None, None)
Variables = dict[str, Any]


class Passing(msgspec.Struct, frozen=True):
    """The names and types of the variables of a PASSING clause. Each is jsonb, or a type of dates and times."""

    names: tuple[str, ...]
    types: tuple[SqlType, ...]

    def variables(self, ctx: EvalContext, values: Sequence[Datum]) -> Variables:
        variables: Variables = {}
        for name, type_, value in zip(self.names, self.types, values, strict=True):
            if value is not None:
                value = load(value) if type_.oid == JSONB.oid else pathtimes.of_value(type_.name, value, ctx)
            variables.setdefault(name, value)
        return variables


class QueryFunction(msgspec.Struct, frozen=True, kw_only=True):
    """One use of JSON_EXISTS, JSON_VALUE or JSON_QUERY, with the clauses that its evaluation depends on."""

    name: str
    result: SqlType
    wrapper: str
    omits_quotes: bool
    raises_on_empty: bool
    raises_on_error: bool
    reads_zone_names: bool = False
    keeps_json_text: bool = False
    """Whether JSON_VALUE spells booleans and times as JSON does. PostgreSQL does so for a domain with constraints."""

    def evaluate(
        self, ctx: EvalContext, root: Any, json_path: str, variables: Variables
    ) -> tuple[int, Datum]:
        """Return the outcome, and the result if that is `FOUND`."""
        try:
            items = path.items_of(
                root,
                json_path,
                variables,
                ctx,
                reads_zone_names=self.reads_zone_names,
                only_any=self.name == "json_exists",
            )
            if self.name == "json_exists":
                return FOUND, self.convert(ctx, bool(items))
            if items:
                return FOUND, self._scalar(ctx, items) if self.name == "json_value" else self._document(
                    ctx, items
                )
        except SqlError as error:
            if self.raises_on_error or not is_data_error(error):
                raise
            return FAILED, None
        if self.raises_on_empty:
            raise sql_error(SqlState.NO_SQL_JSON_ITEM, "no SQL/JSON item found for specified path")
        return EMPTY, None

    def _scalar(self, ctx: EvalContext, items: list[Any]) -> Datum:
        item = items[0]
        if len(items) > 1 or type(item) in (dict, list):
            code = (
                SqlState.MORE_THAN_ONE_SQL_JSON_ITEM if len(items) > 1 else SqlState.SQL_JSON_SCALAR_REQUIRED
            )
            raise sql_error(code, "JSON path expression in JSON_VALUE must return single scalar item")
        if item is None:
            return None
        if self.result.oid in (JSON.oid, JSONB.oid):
            return dump(path.as_json(item))
        if self.keeps_json_text and type(item) in (PathDateTime, bool):
            text = dump(item) if type(item) is bool else str(item)
        elif type(item) is PathDateTime:
            type_name, value = item.as_value()
            text = format_text(lookup_type(type_name), value, ctx)
        elif type(item) is bool:
            text = "t" if item else "f"
        else:
            text = dump(item) if isinstance(item, int | Decimal) else item
        return parse_text(self.result, text, ctx)

    def _document(self, ctx: EvalContext, items: list[Any]) -> Datum:
        if self.wrapper == "WITH UNCONDITIONAL" or (self.wrapper == "WITH CONDITIONAL" and len(items) > 1):
            return self.convert(ctx, [path.as_json(item) for item in paced(items)])
        if len(items) > 1:
            raise sql_error(
                SqlState.MORE_THAN_ONE_SQL_JSON_ITEM,
                "JSON path expression in JSON_QUERY must return single item when no wrapper is requested",
                hint="Use the WITH WRAPPER clause to wrap SQL/JSON items into an array.",
            )
        return self.convert(ctx, path.as_json(items[0]))

    def convert(self, ctx: EvalContext, item: Any) -> Datum:
        """Convert a JSON item to the result type, as JSON_QUERY and JSON_EXISTS do."""
        result = self.result
        if self.name == "json_exists" and result.oid in (BOOL.oid, INT4.oid):
            return item if result.oid == BOOL.oid else int(item)
        if type(item) is str and self.omits_quotes:
            return parse_text(result, item, ctx)
        if (
            (result.element or result.category == "C")
            and type(item) in (dict, list)
            and not self.omits_quotes
        ):
            return read_value(result, dump(item), ctx)
        return parse_text(result, dump(item), ctx)

    def __call__(
        self,
        passing: Passing,
        ctx: EvalContext,
        _clauses: str,
        document: Datum,
        json_path: Datum,
        *values: Datum,
    ) -> tuple[int, Datum]:
        if document is None or json_path is None:
            return FOUND, None
        return self.evaluate(ctx, load(document), json_path, passing.variables(ctx, values))


class TableLevel(msgspec.Struct, frozen=True):
    """The row path of JSON_TABLE, or a NESTED path, with its columns.

    A row has an outcome and a value for each column, and then the cells of the nested levels.
    """

    path: str
    columns: tuple[tuple[QueryFunction, str] | None, ...]
    """The function and the path of each column, or None for FOR ORDINALITY."""
    nested: tuple[TableLevel, ...]
    raises_on_error: bool
    reads_zone_names: bool

    @property
    def width(self) -> int:
        return len(_NO_CELLS) * len(self.columns) + sum(level.width for level in self.nested)

    def rows(self, ctx: EvalContext, root: Any, variables: Variables) -> Iterator[tuple[Datum, ...]]:
        try:
            items = path.items_of(root, self.path, variables, ctx, reads_zone_names=self.reads_zone_names)
        except SqlError as error:
            if self.raises_on_error or not is_data_error(error):
                raise
            return
        for number, item in enumerate(map(path.as_json, paced(items)), 1):
            cells: list[Datum] = []
            for column in self.columns:
                cells += (
                    (FOUND, number) if column is None else column[0].evaluate(ctx, item, column[1], variables)
                )
            for nested_cells in self._nested_rows(ctx, item, variables):
                yield (*cells, *nested_cells)

    def _nested_rows(self, ctx: EvalContext, item: Any, variables: Variables) -> Iterator[tuple[Datum, ...]]:
        """Yield the rows of each nested level, with NULLs for its siblings, or one row of NULLs if there are none."""
        nulls = (None,) * sum(level.width for level in self.nested)
        start = 0
        is_empty = True
        for level in self.nested:
            for row in level.rows(ctx, item, variables):
                is_empty = False
                yield nulls[:start] + row + nulls[start + len(row) :]
            start += level.width
        if is_empty:
            yield nulls


def table_rows(
    level: TableLevel, passing: Passing, ctx: EvalContext, _clauses: str, document: Datum, *values: Datum
) -> list[tuple[Datum, ...]]:
    """Implement JSON_TABLE."""
    if document is None:
        return []
    rows = []
    progress = Progress()
    for row in level.rows(ctx, load(document), passing.variables(ctx, values)):
        progress.add(PART_BYTES + sum(map(estimated_bytes, row)))
        rows.append(row)
    return progress.finish(rows)
