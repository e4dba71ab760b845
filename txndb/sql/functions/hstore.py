"""The operators and functions of hstore."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.functions.definition import (
    Builtin,
    Function,
    Implementation,
    Operator,
    SetFunction,
    Types,
    swapped,
    with_types,
)
from txndb.sql.functions.json_build import JSON_NUMBER
from txndb.sql.large_values import PART_BYTES, joined, paced
from txndb.sql.types.context import EvalContext
from txndb.sql.types.core import ANYELEMENT, BOOL, HSTORE, JSON, JSONB, RECORD, TEXT, TEXT_ARRAY, SqlType
from txndb.sql.types.hstore import load, make, of_array, to_json
from txndb.sql.types.json.text import canonical, quote
from txndb.sql.types.nested.records import class_of, field_names, field_types
from txndb.sql.types.ordering import elements
from txndb.sql.types.representations import ValueKind
from txndb.sql.types.textio import text_formatter, text_parser

POPULATING: Final = ("#=", "populate_record")
"""The names of the operator and the function that set a row's fields from an hstore.

The binder recognizes them, and adds checks for fields whose type is a domain with constraints.
"""


def fetch(value: str, key: str) -> str | None:
    return load(value).get(key)


def assign(value: str | None, item: str | None, key: str | None) -> str:
    """Implement `SET h[key] = item`."""
    if key is None:
        raise sql_error(SqlState.NULL_VALUE_NOT_ALLOWED, "hstore subscript in assignment must not be null")
    return make([(key, item), *load(value or "{}").items()])


def _fetch_all(value: str, keys: list[Datum]) -> list[Datum]:
    pairs: dict[Datum, Datum] = load(value)

    def items(part: list[Datum]) -> list[Datum]:
        return [items(key) if isinstance(key, list) else pairs.get(key) for key in paced(part)]

    return items(keys)


def _keys(keys: Datum) -> set[str]:
    return {key for key in paced(elements([keys]), PART_BYTES) if key is not None}


def _select(value: str, keys: Datum, *, wanted: bool = True) -> str:
    given = _keys(keys)
    return make(pair for pair in paced(load(value).items()) if (pair[0] in given) is wanted)


def _without(value: str, keys: Datum) -> str:
    return _select(value, keys, wanted=False)


def _contains(a: str, b: str) -> bool:
    return all(map(load(a).items().__contains__, paced(load(b).items())))


def _difference(a: str, b: str) -> str:
    removed = load(b).items()
    return make(pair for pair in paced(load(a).items()) if pair not in removed)


def _flat(value: str) -> list[str | None]:
    return [text for pair in paced(load(value).items()) for text in pair]


def _matrix(value: str) -> list[Datum]:
    return list(map(list, paced(load(value).items(), PART_BYTES)))


def _of_arrays(keys: list[Datum] | None, items: list[Datum] | None) -> str | None:
    if keys is None:
        return None
    if any(isinstance(one, list) for one in (*keys[:1], *(items or ())[:1])):
        raise sql_error(SqlState.ARRAY_SUBSCRIPT_ERROR, "wrong number of array subscripts")
    if items is not None and len(items) != len(keys):
        raise sql_error(SqlState.ARRAY_SUBSCRIPT_ERROR, "arrays must have same bounds")
    return make(zip(keys, items or [None] * len(keys), strict=True))


def _of_record(ctx: EvalContext, row: tuple[Datum, ...]) -> str:
    fields = zip(field_names(row), field_types(row), row, strict=True)
    return make((name, None if v is None else text_formatter(type_, ctx)(v)) for name, type_, v in fields)


def _populate(types: Types, ctx: EvalContext, row: tuple[Datum, ...] | None, value: str | None) -> Datum:
    """Implement populate_record: replace the row's fields for which the hstore has a key."""
    if types[0].kind != ValueKind.RECORD or (row is None and types[0].category != "C"):
        raise sql_error(SqlState.DATATYPE_MISMATCH, "first argument must be a rowtype")
    if value is None:
        return row
    assert ctx.names is not None
    fields = (
        tuple(zip(field_names(row), field_types(row), strict=True)) if row else ctx.names.fields(types[0].oid)
    )
    pairs = load(value)

    def field(name: str, type_: SqlType, old: Datum) -> Datum:
        return pairs.get(name, old) if (text := pairs.get(name)) is None else text_parser(type_)(text, ctx)

    return class_of(fields)(
        field(*one, old) for one, old in zip(fields, row or [None] * len(fields), strict=True)
    )


def _to_loose_json(value: str) -> str:
    """Implement hstore_to_json_loose, which writes t and f as JSON booleans, and numeric texts as JSON numbers."""

    def write(item: str | None) -> str:
        word = {None: "null", "t": "true", "f": "false"}.get(item)
        return word or (item if item and JSON_NUMBER.match(item) else quote(item or ""))

    return "{" + joined(", ", (f"{quote(k)}: {write(v)}" for k, v in load(value).items())) + "}"


def _both(symbol: str, name: str, args: Types, result: SqlType, fn: Implementation) -> Iterator[Builtin]:
    yield Operator(symbol, args, result, fn)
    yield Function(name, args, result, fn)


def _operators() -> Iterator[Builtin]:
    key = (HSTORE, TEXT)
    keys = (HSTORE, TEXT_ARRAY)
    pair = (HSTORE, HSTORE)
    yield from _both("->", "fetchval", key, TEXT, fetch)
    yield from _both("->", "slice_array", keys, TEXT_ARRAY, _fetch_all)
    yield from _both("?", "exist", key, BOOL, lambda value, one: one in load(value))
    yield from _both(
        "?|", "exists_any", keys, BOOL, lambda value, some: not _keys(some).isdisjoint(load(value))
    )
    yield from _both("?&", "exists_all", keys, BOOL, lambda value, some: _keys(some) <= load(value).keys())
    yield from _both("@>", "hs_contains", pair, BOOL, _contains)
    yield from _both("<@", "hs_contained", pair, BOOL, swapped(_contains))
    yield from _both("||", "hs_concat", pair, HSTORE, lambda a, b: make((load(a) | load(b)).items()))
    yield from _both("-", "delete", pair, HSTORE, _difference)
    yield from _both("-", "delete", key, HSTORE, _without)
    yield from _both("-", "delete", keys, HSTORE, _without)
    yield from _both("%%", "hstore_to_array", (HSTORE,), TEXT_ARRAY, _flat)
    yield from _both("%#", "hstore_to_matrix", (HSTORE,), TEXT_ARRAY, _matrix)
    for kind, name in zip((Operator, Function), POPULATING, strict=True):
        yield kind(
            name, (ANYELEMENT, HSTORE), ANYELEMENT, with_types(_populate), strict=False, needs="session"
        )


def members() -> Iterator[Builtin]:
    yield from _operators()
    one = (HSTORE,)
    yield Function(
        "hstore", (TEXT, TEXT), HSTORE, lambda k, v: None if k is None else make([(k, v)]), strict=False
    )
    yield Function("hstore", (TEXT_ARRAY,), HSTORE, of_array)
    yield Function("hstore", (TEXT_ARRAY, TEXT_ARRAY), HSTORE, _of_arrays, strict=False)
    yield Function("hstore", (RECORD,), HSTORE, _of_record, needs="session")
    yield Function("slice", (HSTORE, TEXT_ARRAY), HSTORE, _select)
    yield Function("isexists", (HSTORE, TEXT), BOOL, lambda value, key: key in load(value))
    for name in ("defined", "isdefined"):
        yield Function(name, (HSTORE, TEXT), BOOL, lambda value, key: fetch(value, key) is not None)
    yield Function("akeys", one, TEXT_ARRAY, lambda value: list(load(value)))
    yield Function("avals", one, TEXT_ARRAY, lambda value: list(load(value).values()))
    yield SetFunction("skeys", one, TEXT, lambda value: zip(load(value)))
    yield SetFunction("svals", one, TEXT, lambda value: zip(load(value).values()))
    yield SetFunction(
        "each", one, RECORD, lambda value: load(value).items(), columns=((TEXT, "key"), (TEXT, "value"))
    )
    yield Function("hstore_to_json", one, JSON, to_json)
    yield Function("hstore_to_jsonb", one, JSONB, canonical)
    yield Function("hstore_to_json_loose", one, JSON, _to_loose_json)
    yield Function("hstore_to_jsonb_loose", one, JSONB, lambda value: canonical(_to_loose_json(value)))
