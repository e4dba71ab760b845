"""The operators, functions and aggregates of ranges and multiranges."""

from __future__ import annotations

import operator
from collections.abc import Callable, Iterator
from functools import lru_cache, partial
from typing import Any, Final

from txndb.primitives.datum import Datum
from txndb.sql.functions.comparison import WORDS
from txndb.sql.functions.definition import Aggregate, Builtin, Function, Operator, collect, skip_null, swapped
from txndb.sql.types.core import BOOL, MULTIRANGES, RANGE_ELEMENTS, TEXT, RangeTypes, SqlType, type_by_oid
from txndb.sql.types.nested import multiranges, ranges
from txndb.sql.types.nested.range_bounds import bound_of, value_of

_POSITIONS: Final[dict[str, Callable[[str, str], bool]]] = {
    "<<": ranges.left_of,
    ">>": swapped(ranges.left_of),
    "&<": ranges.not_right_of,
    "&>": ranges.not_left_of,
    "-|-": ranges.adjacent,
}
_PROPERTIES: Final[dict[str, Callable[[ranges.Range], Datum]]] = {
    "lower_inc": lambda bounds: bounds.lower_included,
    "upper_inc": lambda bounds: bounds.upper_included,
    "lower_inf": lambda bounds: bounds.lower is None,
    "upper_inf": lambda bounds: bounds.upper is None,
}


def _read_bounds(read: Callable[[ranges.Range], Datum], if_empty: Datum, value: str) -> Datum:
    bounds = ranges.parts(value)
    return if_empty if bounds is None else read(bounds)


def _on_hulls(fn: Callable[..., Datum], *values: str) -> Datum:
    return fn(*map(multiranges.hull, values))


def _accessors(element: SqlType, t: SqlType) -> Iterator[Function]:
    yield Function("lower", (t,), element, partial(_read_bounds, lambda bounds: value_of(bounds.lower), None))
    yield Function("upper", (t,), element, partial(_read_bounds, lambda bounds: value_of(bounds.upper), None))
    yield Function("isempty", (t,), BOOL, lambda value: value == ranges.EMPTY)
    for name, read in _PROPERTIES.items():
        yield Function(name, (t,), BOOL, partial(_read_bounds, read, False))


def _containment(
    element: SqlType, t: SqlType, contains_bound: Callable[[str, Datum], bool]
) -> Iterator[Operator]:
    def contains(value: str, item: Datum) -> bool:
        return contains_bound(value, bound_of(element, item))

    yield Operator("@>", (t, element), BOOL, contains)
    yield Operator("<@", (element, t), BOOL, swapped(contains))


def _range(element: SqlType, t: SqlType) -> Iterator[Builtin]:
    yield Function(
        t.name, (element, element, TEXT), t, ranges.constructor(t.oid, element), optional=1, strict=False
    )
    yield from _accessors(element, t)
    yield Function("range_merge", (t, t), t, ranges.merge)
    for symbol, test in _POSITIONS.items():
        yield Operator(symbol, (t, t), BOOL, test)
    yield Operator("@>", (t, t), BOOL, ranges.contains)
    yield Operator("<@", (t, t), BOOL, swapped(ranges.contains))
    yield from _containment(element, t, ranges.contains_element)
    yield Operator("&&", (t, t), BOOL, ranges.overlaps)
    yield Operator("+", (t, t), t, ranges.union)
    yield Operator("*", (t, t), t, ranges.intersection)
    yield Operator("-", (t, t), t, ranges.difference)
    yield Aggregate("range_intersect_agg", (t,), t, skip_null(ranges.intersection))


def _multirange(element: SqlType, single: SqlType, t: SqlType) -> Iterator[Builtin]:
    yield Function(t.name, (), t, multiranges.of, variadic=single, min_variadic=0, strict=False)
    yield Function("multirange", (single,), t, multiranges.of)
    yield Function("range_merge", (t,), single, multiranges.hull)
    for accessor in _accessors(element, t):
        yield Function(accessor.name, (t,), accessor.result, partial(_on_hulls, accessor.fn))
    for pair in ((t, t), (t, single), (single, t)):
        for symbol, test in _POSITIONS.items():
            yield Operator(symbol, pair, BOOL, partial(_on_hulls, test))
        yield Operator("@>", pair, BOOL, lambda a, b: not multiranges.difference(b, a))
        yield Operator("<@", pair, BOOL, lambda a, b: not multiranges.difference(a, b))
        yield Operator("&&", pair, BOOL, lambda a, b: bool(multiranges.intersection(a, b)))
    yield from _containment(element, t, multiranges.contains_element)
    yield Operator("+", (t, t), t, multiranges.of)
    yield Operator("*", (t, t), t, multiranges.intersection)
    yield Operator("-", (t, t), t, multiranges.difference)
    yield Aggregate("range_intersect_agg", (t,), t, skip_null(multiranges.intersection))
    for given in (single, t):
        yield Aggregate(
            "range_agg", (given,), t, collect, final=lambda state: state and multiranges.make(state)
        )


def _builtins() -> Iterator[Builtin]:
    for multirange_oid, range_oid in MULTIRANGES.items():
        element = type_by_oid(RANGE_ELEMENTS[range_oid])
        single = type_by_oid(range_oid)
        yield from _range(element, single)
        yield from _multirange(element, single, type_by_oid(multirange_oid))


def _compare(test: Callable[[Any, Any], bool], key: Callable[[str], Any], a: str, b: str) -> bool:
    return test(key(a), key(b))


@lru_cache(maxsize=256)
def user_overloads(types: RangeTypes) -> list[Builtin]:
    """Return the functions, operators and aggregates of a user's range type and its multirange type.

    The constructors have the names "range" and "multirange".
    """
    overloads = [*_range(types.subtype, types.range), *_multirange(*types)]
    for type_, key in ((types.range, ranges.order_key), (types.multirange, multiranges.order_key)):
        for symbol, word in WORDS.items():
            overloads.append(
                Operator(symbol, (type_, type_), BOOL, partial(_compare, getattr(operator, word), key))
            )
    return overloads


BUILTINS: Final = tuple(_builtins())
