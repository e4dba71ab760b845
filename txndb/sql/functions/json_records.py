"""Conversion of JSON objects to SQL rows: json_to_record, json_populate_record, and their recordset variants."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.large_values import PART_BYTES, Progress, paced
from txndb.sql.types.context import EvalContext
from txndb.sql.types.core import JSON, JSONB, SqlType, element_of
from txndb.sql.types.json.access import items, json_plain, members, must_be, opening
from txndb.sql.types.json.text import canonical
from txndb.sql.types.nested.records import Record, class_of
from txndb.sql.types.textio import text_parser

ROW_FUNCTIONS: Final = {
    "json_to_record": (JSON, False),
    "jsonb_to_record": (JSONB, False),
    "json_to_recordset": (JSON, True),
    "jsonb_to_recordset": (JSONB, True),
}
"""Maps each function name to its argument type, and to whether it takes an array of objects and returns many rows."""


def read_value(sql_type: SqlType, text: str, ctx: EvalContext, old: Datum = None) -> Datum:
    """Convert a JSON text to a value of `sql_type`.

    For a composite type, fields that the JSON object lacks keep their values from the row `old`.
    """
    if text.strip(" \t\n\r") == "null":
        return None
    if sql_type.oid in (JSON.oid, JSONB.oid):
        return text if sql_type.oid == JSON.oid else canonical(text)
    if sql_type.category == "C" and opening(text) != '"':
        assert ctx.names is not None  # see `reads_names`
        return populated("populate_composite", class_of(ctx.names.fields(sql_type.oid)), ctx, old, text)
    element = element_of(sql_type)
    if element is not None and opening(text) != '"':
        if opening(text) != "[":
            raise sql_error(SqlState.INVALID_TEXT_REPRESENTATION, "expected JSON array")
        values, lengths = _read_array(element, text, ctx)
        return values if all(lengths) else []
    return text_parser(sql_type)(json_plain(text) or "", ctx)


def populated(
    name: str, made: type[Record], ctx: EvalContext, base: Record | None, text: str | None
) -> Record | None:
    """Implement json_populate_record: replace the fields of `base` for which the object has a key."""
    if text is None:
        return base
    must_be("{", text, f"call {name} on")
    given = dict(members(text))
    fields = zip(made.names, made.types, base or [None] * len(made.names), strict=True)
    return made(
        read_value(type_, given[field], ctx, old) if field in given else old for field, type_, old in fields
    )


def populated_rows(
    name: str, made: type[Record], ctx: EvalContext, base: Record | None, text: str | None
) -> list[tuple[Record | None]]:
    """Implement `json_populate_recordset`."""
    if text is None:
        return []
    must_be("[", text, f"call {name} on")
    return [(populated(name, made, ctx, base, item),) for item in paced(_listed(text), 4 * PART_BYTES)]


def _read_array(element: SqlType, text: str, ctx: EvalContext) -> tuple[list[Datum], tuple[int, ...]]:
    """Convert a JSON array to a SQL array. Also return the length of each dimension."""
    found = _listed(text)
    if not found or any(opening(item) != "[" for item in found) or element.oid in (JSON.oid, JSONB.oid):
        return [read_value(element, item, ctx) for item in paced(found, PART_BYTES)], (len(found),)
    parts, lengths = zip(*(_read_array(element, item, ctx) for item in found), strict=True)
    if len(set(lengths)) > 1:
        raise sql_error(
            SqlState.INVALID_TEXT_REPRESENTATION,
            "malformed JSON array",
            detail="Its inner arrays differ in length.",
        )
    return list(parts), (len(parts), *lengths[0])


def row_reader(
    name: str, columns: Sequence[tuple[str, SqlType]]
) -> Callable[[EvalContext, str | None], list[tuple[Datum, ...]]]:
    """Return the implementation of one of `ROW_FUNCTIONS` for a query's column definition list."""
    _, several = ROW_FUNCTIONS[name]

    def row(ctx: EvalContext, text: str) -> tuple[Datum, ...]:
        must_be("{", text, f"call {name} on")
        given = dict(members(text))
        return tuple(
            read_value(type_, given[column], ctx) if column in given else None for column, type_ in columns
        )

    def rows(ctx: EvalContext, text: str | None) -> list[tuple[Datum, ...]]:
        if text is None:
            return [] if several else [(None,) * len(columns)]
        if not several:
            return [row(ctx, text)]
        must_be("[", text, f"call {name} on")
        return [row(ctx, item) for item in paced(_listed(text), 4 * PART_BYTES)]

    return rows


def _listed(text: str) -> list[str]:
    """Return the text of each element of a JSON array."""
    texts = []
    progress = Progress()
    for item in items(text):
        progress.add(PART_BYTES + len(item))
        texts.append(item)
    return progress.finish(texts)
