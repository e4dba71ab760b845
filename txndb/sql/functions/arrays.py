"""The operators, functions and aggregates of arrays, and subscripting.

An array is a list, with None for NULL elements. An empty array has no dimensions. Subscripts start at 1, unless the
list is a `BoundedArray`.
"""

from __future__ import annotations

import itertools
import math
from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import lru_cache, partial
from operator import mul
from typing import Final

from txndb.encoding.values import BoundedArray, with_bounds
from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.functions.definition import (
    Aggregate,
    Builtin,
    Function,
    Generic,
    Implementation,
    Operator,
    SetFunction,
    Types,
    added,
    collect,
    identity,
    with_types,
)
from txndb.sql.large_values import PART_BYTES, check_room, paced, paced_sort
from txndb.sql.types.context import EvalContext
from txndb.sql.types.core import (
    ANYARRAY,
    ANYCOMPATIBLE,
    ANYCOMPATIBLEARRAY,
    ANYELEMENT,
    ANYNONARRAY,
    BOOL,
    INT4,
    TEXT,
    array_of,
    element_of,
)
from txndb.sql.types.nested.arraytext import shape
from txndb.sql.types.ordering import Key, compares, elements, group_key, lower_bounds, sort_key
from txndb.sql.types.text import strings
from txndb.sql.types.textio import text_formatter

ELEMENTS_MAX: Final = 16 * 1024 * 1024
"""The size limit of computed arrays. A query that keeps doubling one must not fill the node's memory."""

_ONE: Final[list[int]] = []
"""A marker for omitted lower bounds in array_fill. Every dimension then starts at 1."""


def _by_equality(fn: Implementation) -> Generic:
    """Specialize an array function for its element type, by supplying `fn` with a key function as its first argument.

    The key function maps elements that are equal in SQL to equal, hashable keys, and NULL to None.
    """

    def specialize(types: Types) -> Implementation:
        key = group_key(element_of(types[0]) or TEXT) or identity
        return partial(fn, lambda item: None if item is None else key(item))

    return Generic(specialize)


def _contains(key: Key, a: list[Datum], b: list[Datum]) -> bool:
    """Implement a @> b. A NULL element never counts as contained."""
    wanted = set(map(key, paced(elements(b), PART_BYTES)))
    return None not in wanted and wanted.issubset(map(key, paced(elements(a), PART_BYTES)))


def _overlaps(key: Key, a: list[Datum], b: list[Datum]) -> bool:
    return not (set(map(key, paced(elements(a), PART_BYTES))) - {None}).isdisjoint(
        map(key, paced(elements(b)))
    )


def depth(value: Datum) -> int:
    """Return the number of dimensions."""
    return len(shape(value))


def concatenate(a: list[Datum] | None, b: list[Datum] | None) -> list[Datum] | None:
    """Implement array || array. Their depths may differ by one, and NULL counts as an empty array."""
    if a is None or b is None:
        return b if a is None else a
    if not a or not b:
        return a or b
    if len(a) + len(b) > ELEMENTS_MAX:
        raise sql_error(
            SqlState.PROGRAM_LIMIT_EXCEEDED, f"array size exceeds the maximum allowed ({ELEMENTS_MAX})"
        )
    check_room(8 * (len(a) + len(b)))
    sizes_a = _dimensions(a)
    sizes_b = _dimensions(b)
    if sizes_a[1:] == sizes_b[1:]:
        return with_bounds(a + b, lower_bounds(a))
    if sizes_a[1:] == sizes_b:
        return with_bounds([*a, list(b)], lower_bounds(a))
    if sizes_b[1:] == sizes_a:
        return with_bounds([list(a), *b], lower_bounds(b))
    if abs(len(sizes_a) - len(sizes_b)) > 1:
        detail = (
            f"Arrays of {len(sizes_a)} and {len(sizes_b)} dimensions are not compatible for concatenation."
        )
    else:
        what = "element dimensions" if len(sizes_a) == len(sizes_b) else "dimensions"
        detail = f"Arrays with differing {what} are not compatible for concatenation."
    raise sql_error(SqlState.ARRAY_SUBSCRIPT_ERROR, "cannot concatenate incompatible arrays", detail=detail)


def _dimensions(value: list[Datum]) -> tuple[tuple[int, int], ...]:
    """Return the lower bound and the size of each dimension."""
    return tuple(zip(lower_bounds(value), shape(value), strict=True))


def accumulated(items: list[Datum] | None) -> list[Datum] | None:
    """Combine arrays as array_agg and ARRAY(subquery) do. None of them may be NULL or empty."""
    if items is None:
        return None
    for item in paced(items):
        if item is None:
            raise sql_error(SqlState.NULL_VALUE_NOT_ALLOWED, "cannot accumulate null arrays")
        if not item or _dimensions(item) != _dimensions(items[0]):
            what = "arrays of different dimensionality" if items[0] else "empty arrays"
            raise sql_error(SqlState.ARRAY_SUBSCRIPT_ERROR, f"cannot accumulate {what}")
    return array_of_arrays(items)


def array_of_arrays(items: list[Datum]) -> list[Datum]:
    """Implement ARRAY[…] over arrays, which must all have the same dimensions."""
    shapes = {_dimensions(item or []) for item in paced(items)}
    if len(shapes) > 1:
        message = "multidimensional arrays must have array expressions with matching dimensions"
        raise sql_error(SqlState.ARRAY_SUBSCRIPT_ERROR, message)
    check_room(8 * len(items) * len(items[0] or ()) if items else 0)
    return (
        with_bounds(
            [list(item) for item in paced(items, PART_BYTES + 8 * len(items[0]))],
            (1, *lower_bounds(items[0])),
        )
        if any(items)
        else []
    )


def append(a: list[Datum] | None, item: Datum) -> list[Datum]:
    made = [*_flat(a), item]
    return with_bounds(made, lower_bounds(a)) if type(a) is BoundedArray else made


def prepend(item: Datum, b: list[Datum] | None) -> list[Datum]:
    made = [item, *_flat(b)]
    return with_bounds(made, lower_bounds(b)) if type(b) is BoundedArray else made


def _flat(value: list[Datum] | None) -> list[Datum]:
    """Return the array to which an element will be added, or [] for NULL. Raise if it is multidimensional."""
    if value and isinstance(value[0], list):
        raise sql_error(SqlState.DATA_EXCEPTION, "argument must be empty or one-dimensional array")
    return value or []


def _per_dimension(pick: Callable[[int, int], int], value: list[Datum], dimension: int) -> int | None:
    found = _dimensions(value)
    return pick(*found[dimension - 1]) if 1 <= dimension <= len(found) else None


def _dimensions_text(value: list[Datum]) -> str | None:
    return "".join(f"[{low}:{low + size - 1}]" for low, size in _dimensions(value)) or None


def element(value: list[Datum], *subscripts: int) -> Datum:
    """Return a[i][j]…, or NULL if a subscript is out of bounds or their number is wrong."""
    if len(subscripts) != depth(value):
        return None
    found: Datum = value
    for subscript, low in zip(subscripts, lower_bounds(value), strict=True):
        if not low <= subscript < low + len(found):
            return None
        found = found[subscript - low]
    return found


Pattern = tuple[tuple[bool, bool], ...]
"""Which bounds are written in each subscript of a slice, as (has lower, has upper). `a[2:]` is `((True, False),)`."""


def _slice_bounds(
    pattern: Pattern, given: Sequence[int], default: Sequence[tuple[int | None, int | None]]
) -> list[tuple[int | None, int | None]]:
    """Return the bounds of a slice in each dimension, taking omitted bounds from `default`."""
    left = iter(given)
    found: list[tuple[int | None, int | None]] = []
    for at, (has_low, has_high) in enumerate(pattern):
        low, high = default[at] if at < len(default) else (None, None)
        found.append((next(left) if has_low else low, next(left) if has_high else high))
    return found


def _own_bounds(value: list[Datum]) -> list[tuple[int | None, int | None]]:
    return [(low, low + size - 1) for low, size in zip(lower_bounds(value), shape(value), strict=True)]


@lru_cache(maxsize=256)
def slicer(pattern: Pattern) -> Callable[..., list[Datum]]:
    """Return the function that evaluates an array slice such as `a[2:4]`.

    It clips the bounds to those of the array, and the subscripts of its result start at 1.
    """

    def cut(value: Datum, bounds: list[tuple[int, int]]) -> list[Datum]:
        (start, end), *rest = bounds
        items = value[start:end]
        return [cut(item, rest) for item in items] if rest else list(items)

    def part(value: list[Datum], *given: int) -> list[Datum]:
        own = _own_bounds(value)
        if len(pattern) > len(own):
            return []
        wanted = _slice_bounds(pattern, given, own)
        bounds = []
        for at, (first, last) in enumerate(own):
            low, high = wanted[at] if at < len(wanted) else (first, last)
            assert low is not None and high is not None and first is not None and last is not None
            low = max(low, first)
            high = min(high, last)
            if low > high:
                return []
            bounds.append((low - first, high - first + 1))
        return cut(value, bounds)

    return part


def _extended(value: list[Datum], low: int, high: int) -> tuple[list[Datum], int]:
    """Pad a one-dimensional array with NULLs to cover `low` to `high`. Also return its new lower bound."""
    first = lower_bounds(value)[0]
    size = max(high, first + len(value) - 1) - min(low, first) + 1
    if size > ELEMENTS_MAX:
        raise sql_error(
            SqlState.PROGRAM_LIMIT_EXCEEDED, f"array size exceeds the maximum allowed ({ELEMENTS_MAX})"
        )
    check_room(16 * size)
    before = max(first - low, 0)
    after = max(high - first - len(value) + 1, 0)
    return [None] * before + list(value) + [None] * after, min(low, first)


def set_element(value: list[Datum] | None, item: Datum, *subscripts: int | None) -> list[Datum]:
    """Implement `a[i][j]… = item`."""
    wanted = [subscript for subscript in subscripts if subscript is not None]
    if len(wanted) < len(subscripts):
        raise sql_error(SqlState.NULL_VALUE_NOT_ALLOWED, "array subscript in assignment must not be null")
    if not value:
        for _ in wanted:
            item = [item]
        return with_bounds(item, wanted)
    if len(wanted) != depth(value):
        raise sql_error(SqlState.ARRAY_SUBSCRIPT_ERROR, "wrong number of array subscripts")
    if len(wanted) == 1:
        made, first = _extended(value, wanted[0], wanted[0])
        made[wanted[0] - first] = item
        return with_bounds(made, (first,))
    if not _within(value, wanted):
        raise sql_error(SqlState.ARRAY_SUBSCRIPT_ERROR, "array subscript out of range")
    lower = lower_bounds(value)
    return with_bounds(
        _replaced(value, [at - low for at, low in zip(wanted, lower, strict=True)], item), lower
    )


def _within(value: list[Datum], subscripts: list[int]) -> bool:
    bounds = zip(subscripts, lower_bounds(value), shape(value), strict=True)
    return all(low <= at < low + size for at, low, size in bounds)


def _replaced(value: Datum, path: list[int], item: Datum) -> Datum:
    if not path:
        return item
    at, *rest = path
    return [*value[:at], _replaced(value[at], rest, item), *value[at + 1 :]]


@lru_cache(maxsize=256)
def slice_setter(pattern: Pattern) -> Callable[..., list[Datum] | None]:
    """Make the function for `a[l:u]… = items`. Assigning NULL only makes a NULL array empty."""

    def put(value: list[Datum] | None, items: list[Datum] | None, *given: int | None) -> list[Datum] | None:
        numbers = [number for number in given if number is not None]
        if len(numbers) < len(given):
            raise sql_error(SqlState.NULL_VALUE_NOT_ALLOWED, "array subscript in assignment must not be null")
        if items is None:
            return [] if value is None else value
        wanted = _slice_bounds(pattern, numbers, _own_bounds(value or []))
        bounds = [(low, high) for low, high in wanted if low is not None and high is not None]
        if len(bounds) < len(wanted):
            raise sql_error(
                SqlState.ARRAY_SUBSCRIPT_ERROR, "array slice subscript must provide both boundaries"
            )
        if any(low > high + 1 for low, high in bounds):
            raise sql_error(SqlState.ARRAY_SUBSCRIPT_ERROR, "upper bound cannot be less than lower bound")
        flat = elements(items)
        if len(flat) < math.prod(high - low + 1 for low, high in bounds):
            raise sql_error(SqlState.ARRAY_SUBSCRIPT_ERROR, "source array too small")
        if not value and any(low > high for low, high in bounds):
            return []
        if not value:
            return with_bounds(
                _shaped(iter(flat), [high - low + 1 for low, high in bounds]), [b[0] for b in bounds]
            )
        if len(bounds) != depth(value):
            raise sql_error(SqlState.ARRAY_SUBSCRIPT_ERROR, "wrong number of array subscripts")
        if len(bounds) == 1:
            ((low, high),) = bounds
            made, first = _extended(value, low, high)
            made[low - first : high - first + 1] = flat[: high - low + 1]
            return with_bounds(made, (first,))
        if not _within(value, [b[0] for b in bounds]) or not _within(value, [b[1] for b in bounds]):
            raise sql_error(SqlState.ARRAY_SUBSCRIPT_ERROR, "array subscript out of range")
        lower = lower_bounds(value)
        ranges = [
            range(low - first, high - first + 1) for (low, high), first in zip(bounds, lower, strict=True)
        ]
        made = list(value)
        for path, item in zip(itertools.product(*ranges), flat, strict=False):
            made = _replaced(made, list(path), item)
        return with_bounds(made, lower)

    return put


def _shaped(items: Iterator[Datum], sizes: Sequence[int]) -> list[Datum]:
    """Arrange elements that are in storage order into an array of these sizes."""
    if len(sizes) == 1:
        return list(itertools.islice(items, sizes[0]))
    return [_shaped(items, sizes[1:]) for _ in paced(range(sizes[0]))]


def fill(item: Datum, sizes: list[int] | None, lower: list[int] | None = _ONE) -> list[Datum]:
    """Implement array_fill(x, dimensions [, lower bounds])."""
    if sizes is None or lower is None:
        raise sql_error(SqlState.NULL_VALUE_NOT_ALLOWED, "dimension array or low bound array cannot be null")
    if None in sizes or None in lower:
        raise sql_error(SqlState.NULL_VALUE_NOT_ALLOWED, "dimension values cannot be null")
    if depth(sizes) > 1 or depth(lower) > 1:
        detail = "Dimension array must be one dimensional."
        raise sql_error(SqlState.ARRAY_SUBSCRIPT_ERROR, "wrong number of array subscripts", detail=detail)
    if lower is not _ONE and len(lower) != len(sizes):
        detail = "Low bound array has different size than dimensions array."
        raise sql_error(SqlState.ARRAY_SUBSCRIPT_ERROR, "wrong number of array subscripts", detail=detail)
    if math.prod(sizes) > ELEMENTS_MAX or len(sizes) > 6 or min(sizes, default=0) < 0:
        raise sql_error(
            SqlState.PROGRAM_LIMIT_EXCEEDED, f"array size exceeds the maximum allowed ({ELEMENTS_MAX})"
        )
    if not math.prod(sizes) or not sizes:
        return []
    check_room(8 * math.prod(sizes) + PART_BYTES * sum(itertools.accumulate(sizes[:-1], mul)))
    return with_bounds(_shaped(itertools.repeat(item), sizes), (1,) if lower is _ONE else lower)


def trim(value: list[Datum], count: int) -> list[Datum]:
    if not 0 <= count <= len(value):
        raise sql_error(
            SqlState.ARRAY_SUBSCRIPT_ERROR, f"number of elements to trim must be between 0 and {len(value)}"
        )
    return list(value[: len(value) - count])


def _position(key: Key, value: list[Datum] | None, item: Datum, start: int | None = -(2**31)) -> int | None:
    """Implement array_position, which finds NULL like any other value."""
    if not value:
        return None
    if isinstance(value[0], list):
        raise sql_error(
            SqlState.FEATURE_NOT_SUPPORTED,
            "searching for elements in multidimensional arrays is not supported",
        )
    if item is None and None not in value:
        return None
    if start is None:
        raise sql_error(SqlState.NULL_VALUE_NOT_ALLOWED, "initial position must not be null")
    wanted = key(item)
    low = lower_bounds(value)[0]
    first = max(start - low, 0)
    return next((at + low for at in paced(range(first, len(value))) if key(value[at]) == wanted), None)


def _positions(key: Key, value: list[Datum] | None, item: Datum) -> list[int] | None:
    if not value:
        return None if value is None else []
    if isinstance(value[0], list):
        raise sql_error(
            SqlState.FEATURE_NOT_SUPPORTED,
            "searching for elements in multidimensional arrays is not supported",
        )
    wanted = key(item)
    return [
        at
        for at, have in enumerate(paced(value, PART_BYTES // 2), lower_bounds(value)[0])
        if key(have) == wanted
    ]


def _replace(key: Key, value: list[Datum] | None, old: Datum, new: Datum) -> list[Datum] | None:
    wanted = key(old)

    def replace(items: list[Datum]) -> list[Datum]:
        return [replace(i) if type(i) is list else new if key(i) == wanted else i for i in paced(items)]

    return value and with_bounds(replace(value), lower_bounds(value))


def _remove(key: Key, value: list[Datum] | None, item: Datum) -> list[Datum] | None:
    if value and isinstance(value[0], list):
        raise sql_error(
            SqlState.FEATURE_NOT_SUPPORTED, "removing elements from multidimensional arrays is not supported"
        )
    wanted = key(item)
    return value and with_bounds([have for have in paced(value) if key(have) != wanted], lower_bounds(value))


def _join(
    types: Types, ctx: EvalContext, value: Datum, separator: str | None, null: str | None = None
) -> Datum:
    if value is None or separator is None:
        return None
    show = text_formatter(element_of(types[0]) or TEXT, ctx)
    texts = [null if v is None else show(v) for v in paced(elements(value), PART_BYTES)]
    return strings.join(separator, [t for t in texts if t is not None])


def _width_bucket(types: Types, value: Datum, thresholds: list[Datum]) -> int:
    if None in thresholds:
        raise sql_error(SqlState.NULL_VALUE_NOT_ALLOWED, "thresholds array must not contain NULLs")
    if thresholds and isinstance(thresholds[0], list):
        raise sql_error(SqlState.ARRAY_SUBSCRIPT_ERROR, "thresholds must be one-dimensional array")
    key = sort_key(types[0]) or identity
    return bisect_right(thresholds, key(value), key=key)


def _reverse(value: list[Datum]) -> list[Datum]:
    return value and with_bounds(value[::-1], lower_bounds(value))


def _sort(
    types: Types, value: list[Datum], descending: bool = False, nulls_first: bool | None = None
) -> list[Datum]:
    """Sort the first dimension of an array. By default, NULL sorts as if it were larger than all other values."""
    if len(value) < 2:
        return value
    item_type = types[0] if depth(value) > 1 else element_of(types[0]) or TEXT
    if not compares(item_type):
        raise sql_error(
            SqlState.FEATURE_NOT_SUPPORTED,
            f"could not identify a comparison function for type {item_type.base}",
        )
    known = [item for item in paced(value, PART_BYTES) if item is not None]
    items = paced_sort(known, sort_key(item_type) or identity)
    if descending:
        items.reverse()
    nulls: list[Datum] = [None] * (len(value) - len(items))
    if nulls_first is None:
        nulls_first = descending
    return with_bounds(nulls + items if nulls_first else items + nulls, lower_bounds(value))


def _subscripts(
    types: Types, value: list[Datum], dimension: int, reverse: bool = False
) -> Iterator[tuple[int]]:
    if 1 <= dimension <= depth(value):
        low, size = _dimensions(value)[dimension - 1]
        found = range(size) if types[0].is_vector else range(low, low + size)
        yield from zip(reversed(found) if reverse else found)


def _vectors_from_zero(implementation: Implementation) -> Generic:
    """Adapt a function that returns subscripts, which in an `int2vector` or `oidvector` begin at 0."""

    def specialize(types: Types) -> Implementation:
        fn = implementation(types) if isinstance(implementation, Generic) else implementation
        if not types[0].is_vector:
            return fn
        return lambda vector, *others: fn(with_bounds(vector, (0,)), *others)

    return Generic(specialize)


_ARRAY = ANYCOMPATIBLEARRAY
_ITEM = ANYCOMPATIBLE
_INTEGERS = array_of(INT4)
_non_strict = partial(Function, strict=False)


def _unnest(array: Iterable[Datum]) -> Iterator[tuple[Datum]]:
    """Yield the elements as rows, one at a time, because a trigger's transition table may be read from a file."""
    for item in array:
        if isinstance(item, list):
            yield from _unnest(item)
        else:
            yield (item,)


BUILTINS: Final[tuple[Builtin, ...]] = (
    Operator("||", (_ARRAY, _ARRAY), _ARRAY, concatenate, strict=False),
    Operator("||", (_ARRAY, _ITEM), _ARRAY, append, strict=False),
    Operator("||", (_ITEM, _ARRAY), _ARRAY, prepend, strict=False),
    Operator("@>", (ANYARRAY, ANYARRAY), BOOL, _by_equality(_contains)),
    Operator("<@", (ANYARRAY, ANYARRAY), BOOL, _by_equality(lambda key, a, b: _contains(key, b, a))),
    Operator("&&", (ANYARRAY, ANYARRAY), BOOL, _by_equality(_overlaps)),
    _non_strict("array_cat", (_ARRAY, _ARRAY), _ARRAY, concatenate),
    _non_strict("array_append", (_ARRAY, _ITEM), _ARRAY, append),
    _non_strict("array_prepend", (_ITEM, _ARRAY), _ARRAY, prepend),
    _non_strict(
        "array_position", (_ARRAY, _ITEM, INT4), INT4, _vectors_from_zero(_by_equality(_position)), optional=1
    ),
    _non_strict("array_positions", (_ARRAY, _ITEM), _INTEGERS, _vectors_from_zero(_by_equality(_positions))),
    _non_strict("array_remove", (_ARRAY, _ITEM), _ARRAY, _by_equality(_remove)),
    _non_strict("array_replace", (_ARRAY, _ITEM, _ITEM), _ARRAY, _by_equality(_replace)),
    _non_strict("array_fill", (ANYELEMENT, _INTEGERS, _INTEGERS), ANYARRAY, fill, optional=1),
    Function("trim_array", (ANYARRAY, INT4), ANYARRAY, trim),
    Function("array_length", (ANYARRAY, INT4), INT4, partial(_per_dimension, lambda low, size: size)),
    Function(
        "array_lower",
        (ANYARRAY, INT4),
        INT4,
        _vectors_from_zero(partial(_per_dimension, lambda low, size: low)),
    ),
    Function(
        "array_upper",
        (ANYARRAY, INT4),
        INT4,
        _vectors_from_zero(partial(_per_dimension, lambda low, size: low + size - 1)),
    ),
    Function("array_dims", (ANYARRAY,), TEXT, _vectors_from_zero(_dimensions_text)),
    Function("array_ndims", (ANYARRAY,), INT4, lambda value: depth(value) or None),
    Function("cardinality", (ANYARRAY,), INT4, lambda value: len(elements(value))),
    Function("array_to_string", (ANYARRAY, TEXT), TEXT, with_types(_join), needs="session"),
    _non_strict("array_to_string", (ANYARRAY, TEXT, TEXT), TEXT, with_types(_join), needs="session"),
    Function("width_bucket", (_ITEM, _ARRAY), INT4, with_types(_width_bucket)),
    *added(
        18,
        Function("array_reverse", (ANYARRAY,), ANYARRAY, _reverse),
        Function(
            "array_sort",
            (ANYARRAY, BOOL, BOOL),
            ANYARRAY,
            with_types(_sort),
            optional=2,
            parameters="array descending nulls_first",
        ),
    ),
    SetFunction("unnest", (ANYARRAY,), ANYELEMENT, _unnest),
    SetFunction("generate_subscripts", (ANYARRAY, INT4, BOOL), INT4, with_types(_subscripts), optional=1),
    Aggregate("array_agg", (ANYNONARRAY,), ANYARRAY, collect, strict=False),
    Aggregate("array_agg", (ANYARRAY,), ANYARRAY, collect, final=accumulated, strict=False),
)
