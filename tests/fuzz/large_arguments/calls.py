"""Lists the calls, from the registries of built-ins and casts, so that a new function is tested without being named."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import chain
from typing import NamedTuple

from tests.fuzz.large_arguments.values import INPUTS, TEXTS, Shape, shapes_of
from txndb.sql.functions import registry
from txndb.sql.functions.definition import Aggregate, Builtin, Operator, SetFunction
from txndb.sql.types import SqlType, all_types, format_type, type_by_oid
from txndb.sql.types.casts import all_casts
from txndb.sql.types.core import ANY, BYTEA, JSONB, TEXT, TEXT_ARRAY

_WAITING = ("pg_sleep", "pg_sleep_for", "pg_sleep_until")
_FORMS = (
    *((f"encode($1, '{form}')", BYTEA) for form in ("hex", "base64", "escape")),
    *((f"decode($1, '{form}')", TEXT) for form in ("hex", "base64", "escape")),
    *((f"convert_from($1, '{name}')", BYTEA) for name in ("UTF8", "WIN1252")),
    *((f"convert_to($1, '{name}')", TEXT) for name in ("UTF8", "WIN1252")),
    *((f'{name}($1 COLLATE "und-x-icu")', TEXT) for name in ("lower", "initcap")),
    ("$1 < 'a' COLLATE \"und-x-icu\"", TEXT),
    ("digest($1, 'sha512')", TEXT),
    ("hmac($1, 'key', 'sha512')", TEXT),
    ("crypt($1, '$1$salt')", TEXT),
    ("normalize($1, NFKD)", TEXT),
    ("format('%L %1$I %1$s', $1)", TEXT),
    ("regexp_replace($1, '.+', repeat('\\&', 100))", TEXT),
    ("regexp_match($1, repeat('(', 30) || '.+' || repeat(')', 30) || '.')", TEXT),
    ("regexp_match($1, '^(.*?)(.+)$')", TEXT),
    ("$1 ~ '^(.|b)*$'", TEXT),
    ("$1 || '😀'", TEXT),
    ("ROW($1)::text", TEXT),
    ("ARRAY[$1]::text", TEXT),
    ("row_to_json(ROW($1))", TEXT),
    ("json_array($1)", TEXT),
    ("json_object($1: $1)", TEXT),
    ("json_scalar($1)", TEXT),
    ("$1::text IS JSON WITH UNIQUE KEYS", JSONB),
    ("json_value($1, '$.a')", JSONB),
    ("json_query($1, '$.**' WITH WRAPPER)", JSONB),
    ("(SELECT count(a) FROM json_table($1, '$[*]' COLUMNS (a text)))", JSONB),
    ("(SELECT a FROM jsonb_to_record($1) AS t (a text))", JSONB),
)
"""Special syntax, and calls that do their work only if another argument has a certain value."""


class Call(NamedTuple):
    """A statement with the types of its parameters, and the shapes of those that are large."""

    sql: str
    types: tuple[SqlType, ...]
    shapes: tuple[tuple[str, Shape] | None, ...]

    def __str__(self) -> str:
        pairs = zip(self.types, self.shapes, strict=True)
        arguments = (f"{type_.name}:{shape[0]}" if shape else type_.name for type_, shape in pairs)
        return f"{self.sql} with {', '.join(arguments)}"


def all_calls(catalog_functions: Iterable[Builtin]) -> Iterator[Call]:
    tables = (registry.FUNCTIONS, registry.OPERATORS, registry.SET_FUNCTIONS, registry.AGGREGATES)
    for builtin in chain(*(overloads for table in tables for overloads in table.values()), catalog_functions):
        if builtin.name not in _WAITING:
            for types in _argument_types(builtin):
                yield from _with_shapes(_statement(builtin, len(types)), types)
    for expression, type_ in _FORMS:
        yield from _with_shapes(_tested(expression), (type_,))
    for source, target, _, _ in all_casts():
        yield from _with_shapes(_tested(f"$1::{format_type(target, -1)}"), (type_by_oid(source),))
    for type_ in (*(one for one in all_types() if one.category not in "APX"), TEXT_ARRAY):
        yield from _with_shapes(_tested("$1::text"), (type_,))
        for shape in (TEXTS["text"] | INPUTS.get(type_.name, {})).items():
            yield Call(_tested(f"$1::{format_type(type_.oid, -1)}"), (TEXT,), (shape,))


def _argument_types(builtin: Builtin) -> Iterator[tuple[SqlType, ...]]:
    declared = builtin.arg_types + ((builtin.variadic,) * 2 if builtin.variadic else ())
    types = tuple(map(_concrete, declared))
    yield types
    if ANY in declared:
        yield tuple(TEXT_ARRAY if one == ANY else _concrete(one) for one in declared)


def _concrete(type_: SqlType) -> SqlType:
    if type_.name in ("anyarray", "anycompatiblearray"):
        return TEXT_ARRAY
    return TEXT if type_.category == "P" else type_


def _tested(expression: str) -> str:
    return f"SELECT ({expression}) IS NULL"


def _statement(builtin: Builtin, count: int) -> str:
    arguments = [f"${number + 1}" for number in range(count)]
    if isinstance(builtin, Operator):
        return _tested(" ".join([*arguments[:-1], builtin.name, arguments[-1]]))
    if isinstance(builtin, Aggregate) and builtin.ordered_set:
        call = f"{builtin.name}({', '.join(arguments[1:])}) WITHIN GROUP (ORDER BY $1)"
    else:
        call = f'"{builtin.name}"({", ".join(arguments)})'
    if isinstance(builtin, Aggregate):
        return f"{_tested(call)} FROM generate_series(1, 3)"
    if isinstance(builtin, SetFunction) or getattr(builtin, "columns", ()):
        return f"SELECT FROM {call} LIMIT 1"
    return _tested(call)


def _with_shapes(sql: str, types: tuple[SqlType, ...]) -> Iterator[Call]:
    """Make each argument large in turn, and then all of them together, which finds quadratic work."""
    choices = [list(shapes_of(type_).items()) for type_ in types]
    for position, shapes in enumerate(choices):
        for shape in shapes:
            yield Call(sql, types, tuple(shape if at == position else None for at in range(len(types))))
    if sum(map(bool, choices)) > 1:
        for number in range(max(map(len, choices))):
            yield Call(
                sql, types, tuple(shapes[number % len(shapes)] if shapes else None for shapes in choices)
            )
