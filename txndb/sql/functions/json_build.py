"""Conversion of SQL values to JSON: to_json, json_build_object and related functions.

Numbers, booleans and JSON stay as they are. Arrays become arrays, rows become objects, and dates are written in ISO
8601. Any other value becomes a JSON string of its text form.

The json and jsonb variants share one implementation. Its `finish` argument converts the resulting text: it does nothing
for json, and produces the canonical form for jsonb.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from functools import lru_cache, partial
from typing import Final

from txndb.encoding.generated import define
from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.memory.budget import SMALL_BYTES
from txndb.primitives.datum import Datum
from txndb.sql.functions.definition import Implementation, Types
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
    TEXT,
    TIMESTAMP,
    TIMESTAMPTZ,
    VARCHAR,
    SqlType,
    element_of,
)
from txndb.sql.types.datetime.calendar import format_timestamptz
from txndb.sql.types.json.scanning import validate
from txndb.sql.types.json.text import quote
from txndb.sql.types.nested.records import field_names, field_types
from txndb.sql.types.representations import ValueKind
from txndb.sql.types.text.strings import join
from txndb.sql.types.textio import text_formatter

Writer = Callable[[EvalContext, Datum], str]
Template = Callable[[EvalContext, Sequence[Datum]], str]
Finish = Callable[[str], str]
JSON_NUMBER: Final = re.compile(r"-?(?:0|[1-9][0-9]*)(?:\.[0-9]+)?(?:[eE][+-]?[0-9]+)?\Z", re.ASCII)
_SOURCES: Final = {
    **dict.fromkeys((INT2.oid, INT4.oid, INT8.oid, JSON.oid, JSONB.oid), "str({0})"),
    **dict.fromkeys((TEXT.oid, VARCHAR.oid), "quote({0})"),
    BOOL.oid: "('true' if {0} else 'false')",
}
"""The Python source that writes a value of the most common types."""
_STAMP: Final = re.compile(r"(\S+) ([0-9:.]++)([+-][0-9]{2})?(:[0-9]{2})?(.*)\Z", re.ASCII)


@lru_cache(1024)
def writer(sql_type: SqlType) -> Writer:
    """Return the function that writes a non-null value of the type as JSON."""
    oid = sql_type.oid
    if oid in _SOURCES:
        made: Writer = define(
            f"def f(ctx, v):\n    return {_SOURCES[oid].format('v')}", {"quote": quote}, "f"
        )
        return made
    if oid == HSTORE.oid:
        return lambda _, value: hstore.to_json(value)
    if oid == TIMESTAMPTZ.oid:
        return _write_instant
    if sql_type.kind == ValueKind.RECORD:
        return row_to_json
    element = element_of(sql_type)
    return partial(_write_text_form, sql_type) if element is None else _array_writer(writer(element))


def _write_text_form(sql_type: SqlType, ctx: EvalContext, value: Datum) -> str:
    oid = sql_type.oid
    if oid in (DATE.oid, TIMESTAMP.oid) and ctx.styles.date != "ISO":
        ctx = EvalContext(zone=ctx.zone)
    text = text_formatter(sql_type, ctx)(value)
    if oid in (FLOAT4.oid, FLOAT8.oid, NUMERIC.oid):
        return _number(text)
    return quote(_iso(text) if oid == TIMESTAMP.oid else text)


def _write_instant(ctx: EvalContext, value: int) -> str:
    text = format_timestamptz(value, ctx.zone)
    is_in_whole_hours = text[-3] in "+-"
    return f'"{text.replace(" ", "T")}:00"' if is_in_whole_hours else f'"{_iso(text)}"'


def _template(types: Types, texts: Sequence[str], key_places: range = range(0)) -> Template:
    """Generate a function that writes values of these types. `texts` go before, between and after them.

    The values at `key_places` are written as the keys of an object.
    """
    scope: dict[str, object] = {"quote": quote, "joined": joined, "texts": texts}
    parts = ["texts[0]"]
    for at, type_ in enumerate(types):
        value = f"v[{at}]"
        is_key = at in key_places
        scope[f"write{at}"] = partial(_write_key, type_) if is_key else writer(type_)
        source = general = f"write{at}(ctx, {value})"
        if type_.oid in _SOURCES and (not is_key or type_.oid in (TEXT.oid, VARCHAR.oid)):
            source = _SOURCES[type_.oid].format(value)
        parts += [
            f"{general if is_key else repr('null')} if {value} is None else {source}",
            f"texts[{at + 1}]",
        ]
    lines = (
        "def f(ctx, v):",
        f"    parts = ({', '.join(parts)},)",
        f"    return ''.join(parts) if sum(map(len, parts)) < {SMALL_BYTES} else joined('', parts)",
    )
    made: Template = define("\n".join(lines), scope, "f")
    return made


def _between(opening: str, separators: list[str], closing: str, count: int) -> list[str]:
    return [opening, *separators[: count - 1], closing] if count else [opening + closing]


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
    def write_array(ctx: EvalContext, value: list[Datum]) -> str:
        parts = (
            "null" if i is None else (write_array if isinstance(i, list) else write)(ctx, i) for i in value
        )
        return "[" + joined(",", parts) + "]"

    return write_array


@lru_cache(1024)
def _row_template(kind: type[tuple[Datum, ...]], length: int, is_pretty: bool) -> Template:
    example = kind([None] * length)
    separator = ",\n " if is_pretty else ","
    keys = [f"{separator if at else '{'}{quote(name)}:" for at, name in enumerate(field_names(example))]
    return _template(field_types(example), [*keys, "}" if keys else "{}"])


def row_to_json(ctx: EvalContext, value: tuple[Datum, ...], pretty: bool = False) -> str:
    return _row_template(type(value), len(value), pretty)(ctx, value)


def write(sql_type: SqlType, value: Datum, ctx: EvalContext) -> str:
    return "null" if value is None else writer(sql_type)(ctx, value)


def to_json(finish: Finish, types: Types) -> Implementation:
    write_value = writer(types[0])
    return lambda ctx, value: finish(write_value(ctx, value))


def array_to_json(types: Types, ctx: EvalContext, value: list[Datum], pretty: bool = False) -> str:
    show = partial(writer(types[0]), ctx)
    if not pretty or not value:
        return show(value)
    return "[" + joined(",\n ", ("null" if item is None else show([item])[1:-1] for item in value)) + "]"


def build_array(finish: Finish, types: Types) -> Implementation:
    template = _template(types, _between("[", [", "] * len(types), "]", len(types)))
    return lambda ctx, *values: finish(template(ctx, values))


def _write_key(sql_type: SqlType, ctx: EvalContext, value: Datum) -> str:
    return _key_text(sql_type, value, ctx)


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


def build_object(type_name: str, finish: Finish, types: Types) -> Implementation:
    count = len(types)
    template = _template(types, _between("{", [" : ", ", "] * count, "}", count), range(0, count, 2))

    def build(ctx: EvalContext, *values: Datum) -> str:
        if count % 2:
            hint = f"The arguments of {type_name}_build_object() must consist of alternating keys and values."
            raise sql_error(
                SqlState.INVALID_PARAMETER_VALUE, "argument list must have even number of elements", hint=hint
            )
        if type_name == "jsonb" and None in (keys := values[::2]):
            number = 2 * keys.index(None) + 1
            raise sql_error(SqlState.INVALID_PARAMETER_VALUE, f"argument {number}: key must not be null")
        return finish(template(ctx, values))

    return build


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


def item_writer(types: Types) -> Implementation:
    """Return the function that writes one input value of `json_agg`.

    Arrays and rows get a leading newline, as in PostgreSQL. `array_of_items` removes it from the first element.
    """
    line = "\n " if types[0].kind in (ValueKind.ARRAY, ValueKind.RECORD) else ""
    write_value = writer(types[0])
    return lambda ctx, value: "null" if value is None else line + write_value(ctx, value)


def pair_text(types: Types, ctx: EvalContext, key: Datum, value: Datum) -> str:
    """Return the text `"key" : value` for one input row of `json_object_agg`."""
    return f"{_key_text(types[0], key, ctx)} : {write(types[1], value, ctx)}"


def strict_item_text(types: Types, ctx: EvalContext, value: Datum) -> str:
    """Write a value as `item_writer` does, but return "" for NULL, which `array_of_items` leaves out."""
    text: str = "" if value is None else item_writer(types)(ctx, value)
    return text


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
