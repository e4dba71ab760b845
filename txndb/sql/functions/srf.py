"""Functions that return sets of rows, but for `unnest`, `generate_series` and `generate_subscripts`, which the planner
knows by name.

`resolve_set` finds the overload of a call. Its function gives tuples, one value for each column.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import lru_cache
from typing import Any, Final

import msgspec

from txndb.sql.functions import json
from txndb.sql.functions.resolve import AmbiguousError, choose
from txndb.sql.functions.scalar import missing, not_unique
from txndb.sql.types.builtin import CITEXT
from txndb.sql.types.core import SqlType, type_by_oid
from txndb.sql.types.json import path as jsonpath
from txndb.sql.types.text import regexfns, strings
from txndb.sql.types.text.citext import without_case

_INT4, _TEXT, _TEXTS, _BOOL, _PATH = 23, 25, 1009, 16, 4072


class SetRow(msgspec.Struct, frozen=True):
    """One overload: its columns are (name, type)."""

    args: tuple[int, ...]
    columns: tuple[tuple[str, int], ...]
    fn: Callable[..., Iterable[tuple[Any, ...]]]
    strict: bool = True
    session: bool = False
    """Whether the function takes the EvalContext first."""


class SetFunction(msgspec.Struct, frozen=True):
    """A resolved one."""

    arg_types: tuple[SqlType, ...]
    columns: tuple[tuple[SqlType, str], ...]
    fn: Callable[..., Iterable[tuple[Any, ...]]]
    strict: bool
    session: bool


def _of_json() -> Iterator[tuple[str, SetRow]]:
    for oid, name in ((json.JSON, "json"), (json.JSONB, "jsonb")):
        binary = oid == json.JSONB
        for suffix, plain, result in (("", False, oid), ("_text", True, _TEXT)):
            columns = (("key", _TEXT), ("value", result))
            yield f"{name}_each{suffix}", SetRow((oid,), columns, json.each(binary, plain))
            row = SetRow((oid,), (("value", result),), json.elements(plain))
            yield f"{name}_array_elements{suffix}", row
        yield f"{name}_object_keys", SetRow((oid,), ((f"{name}_object_keys", _TEXT),), json.keys)
    for count in range(3):
        args = (json.JSONB, _PATH, *(json.JSONB, _BOOL)[:count])
        yield "jsonb_path_query", SetRow(args, (("jsonb_path_query", json.JSONB),), jsonpath.query_rows)
        column = ("jsonb_path_query_tz", json.JSONB)
        yield column[0], SetRow(args, (column,), jsonpath.zoned(jsonpath.query_rows), session=True)


def _single(fn: Callable[..., Iterable[Any] | None]) -> Callable[..., Iterator[tuple[Any, ...]]]:
    return lambda *values: ((value,) for value in fn(*values) or ())


def _of_text() -> Iterator[tuple[str, SetRow]]:
    for args in ((_TEXT, _TEXT), (_TEXT, _TEXT, _TEXT)):
        yield "regexp_matches", SetRow(args, (("regexp_matches", _TEXTS),), _single(regexfns.regexp_matches))
        split = _single(regexfns.regexp_split_to_array)
        yield "regexp_split_to_table", SetRow(args, (("regexp_split_to_table", _TEXT),), split)
        parts = _single(strings.string_to_array)
        yield "string_to_table", SetRow(args, (("string_to_table", _TEXT),), parts, False)


def _of_citext() -> Iterator[tuple[str, SetRow]]:
    for name, row in _of_text():
        if name.startswith("regexp"):
            yield name, SetRow((CITEXT, CITEXT, *row.args[2:]), row.columns, without_case(row.fn, 2))


def _collect() -> dict[str, list[SetRow]]:
    table: dict[str, list[SetRow]] = {}
    for section in (_of_json(), _of_text(), _of_citext()):
        for name, row in section:
            table.setdefault(name, []).append(row)
    return table


SETS: Final = _collect()


@lru_cache(maxsize=1024)
def _resolve(name: str, actual: tuple[SqlType, ...]) -> SetFunction:
    oids = tuple(t.oid for t in actual)
    try:
        row = choose([r for r in SETS[name] if len(r.args) == len(actual)], oids)
    except AmbiguousError:
        raise not_unique(name, actual) from None
    if row is None:
        raise missing(name, actual)
    columns = tuple((type_by_oid(oid), column) for column, oid in row.columns)
    return SetFunction(tuple(map(type_by_oid, row.args)), columns, row.fn, row.strict, row.session)


def resolve_set(name: str, arg_types: Sequence[SqlType]) -> SetFunction:
    """The overload of a call; 42883 and 42725 as for other functions."""
    return _resolve(name, tuple(arg_types))
