"""Conversion of SQL values to JSON: to_json, json_build_object and related functions.

Numbers, booleans and JSON stay as they are. Arrays become arrays, rows become objects, and dates are written in ISO
8601. Any other value becomes a JSON string of its text form.

The json and jsonb variants share one implementation. Its `finish` argument converts the resulting text: it does nothing
for json, and produces the canonical form for jsonb.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Final

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.functions.definition import Types
from txndb.sql.large_values import PART_BYTES, joined, paced
from txndb.sql.types import hstore
from txndb.sql.types.context import EvalContext
from txndb.sql.types.core import (
    BOOL,
    DATE,
    FLOAT4,
    FLOAT8,
    HSTORE,
    INT2,
    INT4,
    INT8,
    JSON,
    JSONB,
    NUMERIC,
    TIMESTAMP,
    TIMESTAMPTZ,
    SqlType,
    element_of,
)
from txndb.sql.types.json.scanning import validate
from txndb.sql.types.json.text import quote
from txndb.sql.types.nested.records import field_names, field_types
from txndb.sql.types.representations import ValueKind
from txndb.sql.types.text.strings import join
from txndb.sql.types.textio import text_formatter

Writer = Callable[[Datum], str]
Finish = Callable[[str], str]
JSON_NUMBER: Final = re.compile(r"-?(?:0|[1-9][0-9]*)(?:\.[0-9]+)?(?:[eE][+-]?[0-9]+)?\Z", re.ASCII)
_STAMP: Final = re.compile(r"(\S+) ([0-9:.]++)([+-][0-9]{2})?(:[0-9]{2})?(.*)\Z", re.ASCII)


def writer(sql_type: SqlType, ctx: EvalContext) -> Writer:
    """Return the function that writes a non-null value of the type as JSON."""
    oid = sql_type.oid
    if oid == BOOL.oid:
        return lambda value: "true" if value else "false"
    if oid in (JSON.oid, JSONB.oid):
        return str
    if oid == HSTORE.oid:
        return hstore.to_json
    if sql_type.kind == ValueKind.RECORD:
        return lambda value: write_row(value, ctx, ",")
    element = element_of(sql_type)
    if element is not None:
        return _array_writer(writer(element, ctx))
    if oid in (DATE.oid, TIMESTAMP.oid, TIMESTAMPTZ.oid) and ctx.styles.date != "ISO":
        ctx = EvalContext(zone=ctx.zone)
    show = text_formatter(sql_type, ctx)
    if oid in (INT2.oid, INT4.oid, INT8.oid, FLOAT4.oid, FLOAT8.oid, NUMERIC.oid):
        return lambda value: _number(show(value))
    if oid in (TIMESTAMP.oid, TIMESTAMPTZ.oid):
        return lambda value: quote(_iso(show(value)))
    return lambda value: quote(show(value))


def _number(text: str) -> str:
    return text if JSON_NUMBER.match(text) else f'"{text}"'


def _iso(text: str) -> str:
    """Put a T between a timestamp's date and time, and add minutes to its offset."""
    found = _STAMP.match(text)
    if found is None:
        return text
    day, clock, offset, minutes, rest = found.groups()
    zone = "" if offset is None else offset + (minutes or ":00")
    return f"{day}T{clock}{zone}{rest}"


def _array_writer(write: Writer) -> Writer:
    def write_array(value: list[Datum]) -> str:
        parts = ("null" if i is None else write_array(i) if isinstance(i, list) else write(i) for i in value)
        return "[" + joined(",", parts) + "]"

    return write_array


def write_row(value: tuple[Datum, ...], ctx: EvalContext, separator: str) -> str:
    parts = (
        f"{quote(name)}:{'null' if item is None else writer(type_, ctx)(item)}"
        for name, type_, item in zip(field_names(value), field_types(value), value, strict=True)
    )
    return "{" + joined(separator, parts) + "}"


def write(sql_type: SqlType, value: Datum, ctx: EvalContext) -> str:
    return "null" if value is None else writer(sql_type, ctx)(value)


def to_json(finish: Finish, types: Types, ctx: EvalContext, value: Datum) -> str:
    return finish(writer(types[0], ctx)(value))


def row_to_json(ctx: EvalContext, value: tuple[Datum, ...], pretty: bool = False) -> str:
    return write_row(value, ctx, ",\n " if pretty else ",")


def array_to_json(types: Types, ctx: EvalContext, value: list[Datum], pretty: bool = False) -> str:
    show = writer(types[0], ctx)
    if not pretty or not value:
        return show(value)
    return "[" + joined(",\n ", ("null" if item is None else show([item])[1:-1] for item in value)) + "]"


def build_array(finish: Finish, types: Types, ctx: EvalContext, *values: Datum) -> str:
    return finish("[" + joined(", ", (write(t, v, ctx) for t, v in zip(types, values, strict=True))) + "]")


def _key_text(sql_type: SqlType, value: Datum, ctx: EvalContext) -> str:
    if value is None:
        raise sql_error(SqlState.NULL_VALUE_NOT_ALLOWED, "null value not allowed for object key")
    if sql_type.kind in (ValueKind.ARRAY, ValueKind.RECORD) or sql_type.oid in (JSON.oid, JSONB.oid):
        raise sql_error(
            SqlState.INVALID_PARAMETER_VALUE, "key value must be scalar, not array, composite, or json"
        )
    if sql_type.oid == BOOL.oid:
        return '"true"' if value else '"false"'
    if sql_type.oid in (DATE.oid, TIMESTAMP.oid, TIMESTAMPTZ.oid):
        return write(sql_type, value, ctx)
    return quote(text_formatter(sql_type, ctx)(value))


def build_object(type_name: str, finish: Finish, types: Types, ctx: EvalContext, *values: Datum) -> str:
    if len(values) % 2:
        hint = f"The arguments of {type_name}_build_object() must consist of alternating keys and values."
        raise sql_error(
            SqlState.INVALID_PARAMETER_VALUE, "argument list must have even number of elements", hint=hint
        )
    if type_name == "jsonb":
        for at in range(0, len(values), 2):
            if values[at] is None:
                raise sql_error(SqlState.INVALID_PARAMETER_VALUE, f"argument {at + 1}: key must not be null")
    parts = (
        f"{_key_text(types[i], values[i], ctx)} : {write(types[i + 1], values[i + 1], ctx)}"
        for i in range(0, len(values), 2)
    )
    return finish("{" + joined(", ", parts) + "}")


def object_of_texts(finish: Finish, keys: list[Datum], values: list[Datum] | None = None) -> str:
    """Implement json_object(pairs) and json_object(keys, values)."""
    if values is None:
        pairs = _pairs(keys)
    else:
        if (keys and isinstance(keys[0], list)) or (values and isinstance(values[0], list)):
            raise sql_error(SqlState.ARRAY_SUBSCRIPT_ERROR, "wrong number of array subscripts")
        if len(keys) != len(values):
            raise sql_error(SqlState.ARRAY_SUBSCRIPT_ERROR, "mismatched array dimensions")
        pairs = list(zip(paced(keys, PART_BYTES), values, strict=True))
    if any(key is None for key, _ in paced(pairs)):
        raise sql_error(SqlState.NULL_VALUE_NOT_ALLOWED, "null value not allowed for object key")
    texts = (
        f"{quote(key)} : {'null' if value is None else quote(value)}"
        for key, value in paced(pairs, PART_BYTES)
    )
    return finish("{" + joined(", ", texts) + "}")


def _pairs(items: list[Datum]) -> list[tuple[Datum, Datum]]:
    if items and isinstance(items[0], list):
        if len(items[0]) != 2 or isinstance(items[0][0], list):
            raise sql_error(SqlState.ARRAY_SUBSCRIPT_ERROR, "array must have two columns")
        return [(key, value) for key, value in paced(items, PART_BYTES)]
    if len(items) % 2:
        raise sql_error(SqlState.ARRAY_SUBSCRIPT_ERROR, "array must have even number of elements")
    return list(zip(paced(items[::2], PART_BYTES), items[1::2], strict=True))


def item_text(types: Types, ctx: EvalContext, value: Datum) -> str:
    """Return the JSON text of one input value of `json_agg`.

    Arrays and rows get a leading newline, as in PostgreSQL. `array_of_items` removes it from the first element.
    """
    line = "\n " if types[0].kind in (ValueKind.ARRAY, ValueKind.RECORD) and value is not None else ""
    return line + write(types[0], value, ctx)


def pair_text(types: Types, ctx: EvalContext, key: Datum, value: Datum) -> str:
    """Return the text `"key" : value` for one input row of `json_object_agg`."""
    return f"{_key_text(types[0], key, ctx)} : {write(types[1], value, ctx)}"


def strict_item_text(types: Types, ctx: EvalContext, value: Datum) -> str:
    """Like `item_text`, but return "" for NULL, which `array_of_items` leaves out."""
    return "" if value is None else item_text(types, ctx, value)


def strict_pair_text(types: Types, ctx: EvalContext, key: Datum, value: Datum) -> str:
    """Like `pair_text`, but return only the key if the value is NULL. `present_pairs` leaves that out."""
    return _key_text(types[0], key, ctx) if value is None else pair_text(types, ctx, key, value)


def jsonb_pair_text(
    text_of: Callable[..., str], types: Types, ctx: EvalContext, key: Datum, value: Datum
) -> str:
    """Adapt `pair_text` or its strict variant to `jsonb_object_agg`, which has its own error for a NULL key."""
    if key is None:
        raise sql_error(SqlState.INVALID_PARAMETER_VALUE, "field name must not be null")
    return text_of(types, ctx, key, value)


def present_pairs(pairs: list[str], *, is_unique: bool) -> list[str]:
    """Return the pairs that have a value. With `is_unique`, raise 22030 if any two have the same key."""
    keys = set()
    present = []
    for pair in paced(pairs, PART_BYTES):
        key, end = validate(pair, 0)
        if key in keys:
            raise sql_error(
                SqlState.DUPLICATE_JSON_OBJECT_KEY_VALUE, f"duplicate JSON object key value: {pair[:end]}"
            )
        if is_unique:
            keys.add(key)
        if end < len(pair):
            present.append(pair)
    return present


def _enclosed(opening: str, texts: list[str], closing: str) -> str:
    """Join texts between brackets. The result may be very large, so it is built without intermediate copies."""
    parts = list(filter(None, texts)) or [""]
    parts[0] = opening + parts[0].removeprefix("\n ")
    parts[-1] += closing
    return join(", ", parts)


def array_of_items(finish: Finish, state: list[str] | None) -> str | None:
    return None if state is None else finish(_enclosed("[", state, "]"))


def object_of_pairs(finish: Finish, state: list[str] | None) -> str | None:
    return None if state is None else finish(_enclosed("{ ", state, " }"))


def object_of_present_pairs(finish: Finish, state: list[str] | None, *, is_unique: bool) -> str | None:
    return None if state is None else object_of_pairs(finish, present_pairs(state, is_unique=is_unique))


def construct_object(
    types: Types, ctx: EvalContext, skips_nulls: bool, is_unique: bool, *values: Datum
) -> str:
    """Implement JSON_OBJECT. `values` are alternating keys and values."""
    text_of = strict_pair_text if skips_nulls else pair_text
    pairs = [text_of(types[at : at + 2], ctx, *values[at : at + 2]) for at in range(0, len(values), 2)]
    return "{" + joined(", ", present_pairs(pairs, is_unique=is_unique)) + "}"


def construct_array(types: Types, ctx: EvalContext, skips_nulls: bool, *values: Datum) -> str:
    """Implement JSON_ARRAY of a list of values."""
    pairs = zip(types, values, strict=True)
    return "[" + joined(", ", (write(t, v, ctx) for t, v in pairs if v is not None or not skips_nulls)) + "]"


def array_of_query(types: Types, ctx: EvalContext, values: list[Datum]) -> str | None:
    """Implement JSON_ARRAY of a query. Like an aggregate, it is NULL without rows."""
    items = [strict_item_text(types, ctx, value) for value in paced(values, PART_BYTES)]
    return _enclosed("[", items, "]") if items else None
