"""The operators and functions of the extension ltree."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from functools import partial

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.functions.definition import Builtin, Function, Operator, identity, swapped
from txndb.sql.large_values import paced
from txndb.sql.types.core import BOOL, INT4, LQUERY, LTREE, LTXTQUERY, TEXT, SqlType, array_of
from txndb.sql.types.ltree import labels_of, matches_pattern, matches_search, parse_path

Test = Callable[[Datum, Datum], bool]


def _is_descendant(path: str, ancestor: str) -> bool:
    return not ancestor or f"{path}.".startswith(f"{ancestor}.")


def _elements(array: list[Datum]) -> Iterable[str]:
    if array and isinstance(array[0], list):
        raise sql_error(SqlState.ARRAY_SUBSCRIPT_ERROR, "array must be one-dimensional")
    if None in array:
        raise sql_error(SqlState.NULL_VALUE_NOT_ALLOWED, "array must not contain nulls")
    return paced(array)


def _matches_any_pattern(path: str, patterns: list[Datum]) -> bool:
    return any(matches_pattern(path, pattern) for pattern in _elements(patterns))


def _first_match(test: Test, paths: list[Datum], other: Datum) -> str | None:
    return next((path for path in _elements(paths) if test(path, other)), None)


def _has_match(test: Test, paths: list[Datum], other: Datum) -> bool:
    return _first_match(test, paths, other) is not None


def _concatenate(left: str, right: str) -> str:
    return parse_path(".".join(filter(None, (left, right))))


def _level_count(path: str) -> int:
    return path.count(".") + bool(path)


def _subltree(path: str, start: int, end: int) -> str:
    if not 0 <= start < _level_count(path) or end < start:
        raise sql_error(SqlState.INVALID_PARAMETER_VALUE, "invalid positions")
    return ".".join(labels_of(path)[start:end])


def _subpath(path: str, start: int, length: int | None = None) -> str:
    count = _level_count(path)
    if -2 * count <= start < 0:  # PostgreSQL 15 wraps a negative offset around twice.
        start %= count
    if length is None:
        return _subltree(path, start, count)
    return _subltree(path, start, length + (count if length < 0 else start))


def _index(path: str, part: str, offset: int = 0) -> int:
    rest = labels_of(path)[offset:]
    text = f".{'.'.join(rest)}."
    position = text.find(f".{part}.") if part else -1
    return -1 if position < 0 else _level_count(path) - len(rest) + text.count(".", 0, position)


def _common_ancestor(paths: list[Datum]) -> str | None:
    """Return the longest path that is a proper ancestor of all paths."""
    ancestor: list[str] | None = None
    for path in _elements(paths):
        if not path:
            return None
        parent = labels_of(path)[:-1]
        pairs = list(zip(parent, parent if ancestor is None else ancestor, strict=False))
        ancestor = parent[: next((at for at, (left, right) in enumerate(pairs) if left != right), len(pairs))]
    return None if ancestor is None else ".".join(ancestor)


def _operators(symbol: str, commuted: str, other: SqlType, test: Test) -> Iterator[Operator]:
    """Yield a test of a path against a value of the type `other`, in both directions and for arrays of paths."""
    paths = array_of(LTREE)
    yield Operator(symbol, (LTREE, other), BOOL, test)
    if other != LTREE:
        yield Operator(commuted, (other, LTREE), BOOL, swapped(test))
    yield Operator(symbol, (paths, other), BOOL, partial(_has_match, test))
    yield Operator(commuted, (other, paths), BOOL, swapped(partial(_has_match, test)))
    if not other.element:
        yield Operator(f"?{symbol}", (paths, other), LTREE, partial(_first_match, test))


def members() -> Iterator[Builtin]:
    yield from _operators("<@", "@>", LTREE, _is_descendant)
    yield from _operators("@>", "<@", LTREE, swapped(_is_descendant))
    yield from _operators("~", "~", LQUERY, matches_pattern)
    yield from _operators("?", "?", array_of(LQUERY), _matches_any_pattern)
    yield from _operators("@", "@", LTXTQUERY, matches_search)
    for types in ((LTREE, LTREE), (LTREE, TEXT), (TEXT, LTREE)):
        yield Operator("||", types, LTREE, _concatenate)
    yield Function("nlevel", (LTREE,), INT4, _level_count)
    yield Function("subltree", (LTREE, INT4, INT4), LTREE, _subltree)
    yield Function("subpath", (LTREE, INT4, INT4), LTREE, _subpath, optional=1)
    yield Function("index", (LTREE, LTREE, INT4), INT4, _index, optional=1)
    yield Function("text2ltree", (TEXT,), LTREE, parse_path)
    yield Function("ltree2text", (LTREE,), TEXT, identity)
    yield Function("lca", (array_of(LTREE),), LTREE, _common_ancestor)
    yield Function("lca", (LTREE,) * 8, LTREE, lambda *paths: _common_ancestor(list(paths)), optional=6)
