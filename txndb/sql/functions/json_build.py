"""SQL values as JSON: to_json, json_build_object and what is built on them.

Numbers and booleans stay what they are, JSON is put in as it is, arrays and rows become arrays and objects, dates have
ISO 8601's form, and of everything else it is the text in quotes.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from json.encoder import encode_basestring
from typing import Any, Final

from txndb.errors import sql_error
from txndb.sql.types.context import EvalContext
from txndb.sql.types.core import SqlType, element_of
from txndb.sql.types.json.text import canonical
from txndb.sql.types.nested.records import field_names, field_types
from txndb.sql.types.textio import text_formatter

Writer = Callable[[Any], str]
_NUMBER: Final = re.compile(r"-?(?:0|[1-9][0-9]*)(?:\.[0-9]+)?(?:[eE][+-]?[0-9]+)?\Z", re.ASCII)
_STAMP: Final = re.compile(r"(\S+) ([0-9:.]+)([+-][0-9]{2})?(:[0-9]{2})?(.*)\Z", re.ASCII)


def writer(sql_type: SqlType, ctx: EvalContext) -> Writer:
    """What gives the JSON text of values of a type that are not NULL."""
    oid = sql_type.oid
    if oid == 16:
        return lambda value: "true" if value else "false"
    if oid in (114, 3802):
        return lambda value: str(value)
    if sql_type.kind == "record":
        return lambda value: write_row(value, ctx, ",")
    element = element_of(sql_type)
    if element is not None and oid not in (22, 30):
        return _array_writer(writer(element, ctx))
    if oid in (1082, 1114, 1184) and ctx.styles.date != "ISO":
        ctx = EvalContext(zone=ctx.zone)
    show = text_formatter(sql_type, ctx)
    if sql_type.category == "N" and oid in (20, 21, 23, 700, 701, 1700):
        return lambda value: _number(show(value))
    if oid in (1114, 1184):
        return lambda value: encode_basestring(_iso(show(value)))
    return lambda value: encode_basestring(show(value))


def _number(text: str) -> str:
    return text if _NUMBER.match(text) else f'"{text}"'


def _iso(text: str) -> str:
    """A timestamp with a T between date and time, and minutes in its offset."""
    found = _STAMP.match(text)
    if found is None:
        return text
    day, clock, offset, minutes, rest = found.groups()
    zone = "" if offset is None else offset + (minutes or ":00")
    return f"{day}T{clock}{zone}{rest}"


def _array_writer(write: Writer) -> Writer:
    def write_array(value: list[Any]) -> str:
        parts = ["null" if i is None else write_array(i) if isinstance(i, list) else write(i) for i in value]
        return "[" + ",".join(parts) + "]"

    return write_array


def write_row(value: tuple[Any, ...], ctx: EvalContext, separator: str) -> str:
    """A row as an object."""
    parts = [
        f"{encode_basestring(name)}:{'null' if item is None else writer(type_, ctx)(item)}"
        for name, type_, item in zip(field_names(value), field_types(value), value, strict=True)
    ]
    return "{" + separator.join(parts) + "}"


def write(sql_type: SqlType, value: Any, ctx: EvalContext) -> str:
    """One value, NULL too."""
    return "null" if value is None else writer(sql_type, ctx)(value)


Built = tuple[Callable[..., Any], str | None]
Build = Callable[[tuple[SqlType, ...]], Built]


def _finished(binary: bool) -> Callable[[str], str]:
    return canonical if binary else _same


def _same(text: str) -> str:
    return text


def to_json(binary: bool) -> Build:
    """to_json, to_jsonb."""
    finish = _finished(binary)

    def build(arg_types: tuple[SqlType, ...]) -> Built:
        return (lambda ctx, value: finish(writer(arg_types[0], ctx)(value))), "session"

    return build


def row_to_json(ctx: EvalContext, value: tuple[Any, ...], pretty: bool = False) -> str:
    """row_to_json(row [, lines])."""
    return write_row(value, ctx, ",\n " if pretty else ",")


def array_to_json(arg_types: tuple[SqlType, ...]) -> Built:
    """array_to_json(array [, lines])."""

    def convert(ctx: EvalContext, value: list[Any], pretty: bool = False) -> str:
        show = writer(arg_types[0], ctx)
        if not pretty or not value:
            return show(value)
        separator = ",\n " if pretty else ","
        return "[" + separator.join("null" if item is None else show([item])[1:-1] for item in value) + "]"

    return convert, "session"


def build_array(binary: bool) -> Build:
    """json_build_array, jsonb_build_array."""
    finish = _finished(binary)

    def build(arg_types: tuple[SqlType, ...]) -> Built:
        def make(ctx: EvalContext, *values: Any) -> str:
            parts = [write(t, v, ctx) for t, v in zip(arg_types, values, strict=True)]
            return finish("[" + ", ".join(parts) + "]")

        return make, "session"

    return build


def key_text(sql_type: SqlType, value: Any, ctx: EvalContext, position: int = 0) -> str:
    """A value as the key of an object."""
    if value is None:
        if position:
            raise sql_error(
                "22023", f"argument {position} cannot be null", hint="Object keys should be text."
            )
        raise sql_error("22023", "field name must not be null")
    if sql_type.kind in ("array", "record") or sql_type.oid in (114, 3802):
        raise sql_error("22023", "key value must be scalar, not array, composite, or json")
    if sql_type.oid == 16:
        return '"true"' if value else '"false"'
    if sql_type.oid in (1082, 1114, 1184):
        return write(sql_type, value, ctx)
    return encode_basestring(text_formatter(sql_type, ctx)(value))


def build_object(binary: bool) -> Build:
    """json_build_object, jsonb_build_object."""
    finish = _finished(binary)

    def build(arg_types: tuple[SqlType, ...]) -> Built:
        def make(ctx: EvalContext, *values: Any) -> str:
            if len(values) % 2:
                message = "argument list must have even number of elements"
                name = "jsonb_build_object" if binary else "json_build_object"
                hint = f"The arguments of {name}() must consist of alternating keys and values."
                raise sql_error("22023", message, hint=hint)
            parts = [
                f"{key_text(arg_types[i], values[i], ctx, i + 1)} : {write(arg_types[i + 1], values[i + 1], ctx)}"
                for i in range(0, len(values), 2)
            ]
            return finish("{" + ", ".join(parts) + "}")

        return make, "session"

    return build


def object_of_texts(binary: bool) -> Callable[..., str]:
    """json_object(pairs), json_object(keys, values)."""
    finish = _finished(binary)

    def make(keys: list[Any], values: list[Any] | None = None) -> str:
        if values is None:
            pairs = _pairs(keys)
        else:
            if (keys and isinstance(keys[0], list)) or (values and isinstance(values[0], list)):
                raise sql_error("2202E", "wrong number of array subscripts")
            if len(keys) != len(values):
                raise sql_error("2202E", "mismatched array dimensions")
            pairs = list(zip(keys, values, strict=True))
        if any(key is None for key, _ in pairs):
            raise sql_error("22004", "null value not allowed for object key")
        texts = [
            f"{encode_basestring(key)} : {'null' if value is None else encode_basestring(value)}"
            for key, value in pairs
        ]
        return finish("{" + ", ".join(texts) + "}")

    return make


def _pairs(items: list[Any]) -> list[tuple[Any, Any]]:
    if items and isinstance(items[0], list):
        if len(items[0]) != 2 or isinstance(items[0][0], list):
            raise sql_error("2202E", "array must have two columns")
        return [(key, value) for key, value in items]
    if len(items) % 2:
        raise sql_error("2202E", "array must have even number of elements")
    return list(zip(items[::2], items[1::2], strict=True))


# --- aggregates: each row gives a text, which may begin with a line break that the first one loses


def item_text(arg_types: tuple[SqlType, ...]) -> Built:
    """An item of json_agg."""
    structured = arg_types[0].kind in ("array", "record")

    def show(ctx: EvalContext, value: Any) -> str:
        line = "\n " if structured and value is not None else ""
        return line + write(arg_types[0], value, ctx)

    return show, "session"


def pair_text(arg_types: tuple[SqlType, ...]) -> Built:
    """An item of json_object_agg."""

    def show(ctx: EvalContext, key: Any, value: Any) -> str:
        return f"{key_text(arg_types[0], key, ctx)} : {write(arg_types[1], value, ctx)}"

    return show, "session"


def array_of_items(binary: bool) -> Callable[[list[str] | None], str | None]:
    """The end of json_agg."""
    finish = _finished(binary)
    return lambda state: None if state is None else finish("[" + ", ".join(state).removeprefix("\n ") + "]")


def object_of_pairs(binary: bool) -> Callable[[list[str] | None], str | None]:
    """The end of json_object_agg."""
    finish = _finished(binary)
    return lambda state: None if state is None else finish("{ " + ", ".join(state) + " }")
