"""Array values (lists) under operators and functions: comparison, containment, concatenation, access.

An empty array has no dimensions. NULL elements are None. Subscripts start at 1, unless it is a `BoundedArray`.
"""

from __future__ import annotations

import itertools
import math
from collections.abc import Callable, Iterator, Sequence
from functools import lru_cache
from typing import Any, Final

from txndb.encoding.values import BoundedArray, with_bounds
from txndb.errors import sql_error
from txndb.sql.types.core import TEXT, SqlType, element_of
from txndb.sql.types.ordering import elements, group_key, lower_bounds, shape, sort_key

ELEMENTS_MAX: Final = 16 * 1024 * 1024
"""Of arrays that are put together; a query that doubles one must not fill the node's memory."""

_ONE: Final[list[int]] = []
"""Stands for lower bounds of 1."""


def identity(value: Any) -> Any:
    return value


Build = Callable[[tuple[SqlType, ...]], tuple[Callable[..., Any], str | None]]


def comparer(test: Callable[[Any, Any], bool]) -> Build:
    """A comparison operator on arrays of whatever element type."""

    def build(arg_types: tuple[SqlType, ...]) -> tuple[Callable[..., Any], str | None]:
        key = sort_key(arg_types[0]) or identity
        return (lambda a, b: test(key(a), key(b))), None

    return build


def _element_key(array: SqlType) -> Callable[[Any], Any]:
    """What elements are equal by; a NULL stays None, which equals no other element's key."""
    key = group_key(element_type(array)) or identity
    return lambda item: None if item is None else key(item)


def _keyed(arg_types: tuple[SqlType, ...]) -> Callable[[list[Any]], list[Any]]:
    key = _element_key(arg_types[0])
    return lambda value: [key(item) for item in elements(value) if item is not None]


def build_contains(arg_types: tuple[SqlType, ...]) -> tuple[Callable[..., Any], str | None]:
    """a @> b: every element of b is in a (a NULL element is in nothing)."""
    keyed = _keyed(arg_types)

    def contains(a: list[Any], b: list[Any]) -> bool:
        have = set(keyed(a))
        return None not in elements(b) and all(item in have for item in keyed(b))

    return contains, None


def build_contained(arg_types: tuple[SqlType, ...]) -> tuple[Callable[..., Any], str | None]:
    contains, _ = build_contains(arg_types)
    return (lambda a, b: contains(b, a)), None


def build_overlaps(arg_types: tuple[SqlType, ...]) -> tuple[Callable[..., Any], str | None]:
    """a && b: some element is in both."""
    keyed = _keyed(arg_types)

    def overlaps(a: list[Any], b: list[Any]) -> bool:
        have = set(keyed(a))
        return any(item in have for item in keyed(b))

    return overlaps, None


def depth(value: Any) -> int:
    """The number of dimensions; 0 for an empty array."""
    return len(shape(value))


def concatenate(a: list[Any] | None, b: list[Any] | None) -> list[Any] | None:
    """array || array, of equal depth or one being an element of the other; NULL is an empty array."""
    if a is None or b is None:
        return b if a is None else a
    if not a or not b:
        return a or b
    if len(a) + len(b) > ELEMENTS_MAX:
        raise sql_error("54000", f"array size exceeds the maximum allowed ({ELEMENTS_MAX})")
    sizes_a, sizes_b = _dimensions(a), _dimensions(b)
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
    raise sql_error("2202E", "cannot concatenate incompatible arrays", detail=detail)


def _dimensions(value: list[Any]) -> tuple[tuple[int, int], ...]:
    """The lower bound and the size of each dimension."""
    return tuple(zip(lower_bounds(value), shape(value), strict=True))


def accumulated(items: list[Any] | None) -> list[Any] | None:
    """The array that array_agg and ARRAY(subquery) make of arrays, none of which may be NULL or empty."""
    if items is None:
        return None
    for item in items:
        if item is None:
            raise sql_error("22004", "cannot accumulate null arrays")
        if not item or _dimensions(item) != _dimensions(items[0]):
            what = "arrays of different dimensionality" if items[0] else "empty arrays"
            raise sql_error("2202E", f"cannot accumulate {what}")
    return array_of_arrays(items)


def array_of_arrays(items: list[Any]) -> list[Any]:
    """ARRAY[…] of arrays, which must all have the same dimensions; of empty ones it is empty."""
    shapes = {_dimensions(item or []) for item in items}
    if len(shapes) > 1:
        message = "multidimensional arrays must have array expressions with matching dimensions"
        raise sql_error("2202E", message)
    return with_bounds([list(item) for item in items], (1, *lower_bounds(items[0]))) if any(items) else []


def append(a: list[Any] | None, item: Any) -> list[Any]:
    made = [*_flat(a), item]
    return with_bounds(made, lower_bounds(a)) if type(a) is BoundedArray else made


def prepend(item: Any, b: list[Any] | None) -> list[Any]:
    made = [item, *_flat(b)]
    return with_bounds(made, lower_bounds(b)) if type(b) is BoundedArray else made


def _flat(value: list[Any] | None) -> list[Any]:
    """An array that single elements can be added to; NULL is an empty one."""
    if value and isinstance(value[0], list):
        raise sql_error("22000", "argument must be empty or one-dimensional array")
    return value or []


def length(value: list[Any], dimension: int) -> int | None:
    """array_length(a, n)."""
    sizes = shape(value)
    return sizes[dimension - 1] if 1 <= dimension <= len(sizes) else None


def lower_bound(value: list[Any], dimension: int) -> int | None:
    """array_lower(a, n)."""
    lower = lower_bounds(value)
    return lower[dimension - 1] if 1 <= dimension <= len(lower) else None


def upper_bound(value: list[Any], dimension: int) -> int | None:
    """array_upper(a, n)."""
    low, size = lower_bound(value, dimension), length(value, dimension)
    return None if low is None or size is None else low + size - 1


def dimensions_text(value: list[Any]) -> str | None:
    """array_dims(a): `[1:2][1:3]`."""
    pairs = zip(lower_bounds(value), shape(value), strict=True)
    return "".join(f"[{low}:{low + size - 1}]" for low, size in pairs) or None


def cardinality(value: list[Any]) -> int:
    return len(elements(value))


def dimensions(value: list[Any]) -> int | None:
    return depth(value) or None


def element(value: list[Any], *subscripts: int) -> Any:
    """a[i][j]…; NULL outside the bounds or with too few or many subscripts."""
    if len(subscripts) != depth(value):
        return None
    found: Any = value
    for subscript, low in zip(subscripts, lower_bounds(value), strict=True):
        if not low <= subscript < low + len(found):
            return None
        found = found[subscript - low]
    return found


Pattern = tuple[tuple[bool, bool], ...]
"""Of each subscript of a slice, whether its lower and its upper bound are written."""


def _slice_bounds(
    pattern: Pattern, given: Sequence[int], default: Sequence[tuple[int | None, int | None]]
) -> list[tuple[int | None, int | None]]:
    """The bounds given, with the array's own for what is left out."""
    left = iter(given)
    found: list[tuple[int | None, int | None]] = []
    for at, (has_low, has_high) in enumerate(pattern):
        low, high = default[at] if at < len(default) else (None, None)
        found.append((next(left) if has_low else low, next(left) if has_high else high))
    return found


def _own_bounds(value: list[Any]) -> list[tuple[int | None, int | None]]:
    return [(low, low + size - 1) for low, size in zip(lower_bounds(value), shape(value), strict=True)]


@lru_cache(maxsize=256)
def slicer(pattern: Pattern) -> Callable[..., list[Any]]:
    """a[l:u]…, whose own subscripts begin at 1. What lies outside of the array is left out."""

    def cut(value: Any, bounds: list[tuple[int, int]]) -> list[Any]:
        (start, end), *rest = bounds
        items = value[start:end]
        return [cut(item, rest) for item in items] if rest else list(items)

    def part(value: list[Any], *given: int) -> list[Any]:
        own = _own_bounds(value)
        if len(pattern) > len(own):
            return []
        wanted = _slice_bounds(pattern, given, own)
        bounds = []
        for at, (first, last) in enumerate(own):
            low, high = wanted[at] if at < len(wanted) else (first, last)
            assert low is not None and high is not None and first is not None and last is not None
            low, high = max(low, first), min(high, last)
            if low > high:
                return []
            bounds.append((low - first, high - first + 1))
        return cut(value, bounds)

    return part


def _subscript_error(message: str) -> Exception:
    return sql_error("2202E", message)


def _extended(value: list[Any], low: int, high: int) -> tuple[list[Any], int]:
    """A one-dimensional array that reaches from `low` to `high` at least, filled with NULLs, and its lower bound."""
    first = lower_bounds(value)[0]
    size = max(high, first + len(value) - 1) - min(low, first) + 1
    if size > ELEMENTS_MAX:
        raise sql_error("54000", f"array size exceeds the maximum allowed ({ELEMENTS_MAX})")
    before, after = max(first - low, 0), max(high - first - len(value) + 1, 0)
    return [None] * before + list(value) + [None] * after, min(low, first)


def set_element(value: list[Any] | None, item: Any, *subscripts: int | None) -> list[Any]:
    """`a[i][j]… = item`."""
    wanted = [subscript for subscript in subscripts if subscript is not None]
    if len(wanted) < len(subscripts):
        raise sql_error("22004", "array subscript in assignment must not be null")
    if not value:
        for _ in wanted:
            item = [item]
        return with_bounds(item, wanted)
    if len(wanted) != depth(value):
        raise _subscript_error("wrong number of array subscripts")
    if len(wanted) == 1:
        made, first = _extended(value, wanted[0], wanted[0])
        made[wanted[0] - first] = item
        return with_bounds(made, (first,))
    if element(value, *wanted) is None and not _within(value, wanted):
        raise _subscript_error("array subscript out of range")
    lower = lower_bounds(value)
    return with_bounds(
        _replaced(value, [at - low for at, low in zip(wanted, lower, strict=True)], item), lower
    )


def _within(value: list[Any], subscripts: list[int]) -> bool:
    bounds = zip(subscripts, lower_bounds(value), shape(value), strict=True)
    return all(low <= at < low + size for at, low, size in bounds)


def _replaced(value: Any, path: list[int], item: Any) -> Any:
    if not path:
        return item
    at, *rest = path
    return [*value[:at], _replaced(value[at], rest, item), *value[at + 1 :]]


@lru_cache(maxsize=256)
def slice_setter(pattern: Pattern) -> Callable[..., list[Any] | None]:
    """`a[l:u]… = items`; NULL changes nothing."""

    def put(value: list[Any] | None, items: list[Any] | None, *given: int | None) -> list[Any] | None:
        if items is None:
            return value
        numbers = [number for number in given if number is not None]
        if len(numbers) < len(given):
            raise sql_error("22004", "array subscript in assignment must not be null")
        wanted = _slice_bounds(pattern, numbers, _own_bounds(value or []))
        bounds = [(low, high) for low, high in wanted if low is not None and high is not None]
        if len(bounds) < len(wanted):
            raise _subscript_error("array slice subscript must provide both boundaries")
        if any(low > high + 1 for low, high in bounds):
            raise _subscript_error("upper bound cannot be less than lower bound")
        flat = elements(items)
        if len(flat) < math.prod(high - low + 1 for low, high in bounds):
            raise _subscript_error("source array too small")
        if not value:
            return with_bounds(
                _shaped(iter(flat), [high - low + 1 for low, high in bounds]), [b[0] for b in bounds]
            )
        if len(bounds) != depth(value):
            raise _subscript_error("wrong number of array subscripts")
        if len(bounds) == 1:
            ((low, high),) = bounds
            made, first = _extended(value, low, high)
            made[low - first : high - first + 1] = flat[: high - low + 1]
            return with_bounds(made, (first,))
        if not _within(value, [b[0] for b in bounds]) or not _within(value, [b[1] for b in bounds]):
            raise _subscript_error("array subscript out of range")
        lower = lower_bounds(value)
        ranges = [
            range(low - first, high - first + 1) for (low, high), first in zip(bounds, lower, strict=True)
        ]
        made = list(value)
        for path, item in zip(itertools.product(*ranges), flat, strict=False):
            made = _replaced(made, list(path), item)
        return with_bounds(made, lower)

    return put


def _shaped(items: Iterator[Any], sizes: Sequence[int]) -> list[Any]:
    """Elements in storage order as an array of these dimensions."""
    if len(sizes) == 1:
        return list(itertools.islice(items, sizes[0]))
    return [_shaped(items, sizes[1:]) for _ in range(sizes[0])]


def fill(item: Any, sizes: list[int] | None, lower: list[int] | None = _ONE) -> list[Any]:
    """array_fill(x, dimensions [, lower bounds])."""
    if sizes is None or lower is None:
        raise sql_error("22004", "dimension array or low bound array cannot be null")
    if None in sizes or None in lower:
        raise sql_error("22004", "dimension values cannot be null")
    if depth(sizes) > 1:
        raise sql_error(
            "2202E", "wrong number of array subscripts", detail="Dimension array must be one dimensional."
        )
    if depth(lower) > 1:
        raise sql_error(
            "2202E", "wrong number of array subscripts", detail="Dimension array must be one dimensional."
        )
    if lower is not _ONE and len(lower) != len(sizes):
        detail = "Low bound array has different size than dimensions array."
        raise sql_error("2202E", "wrong number of array subscripts", detail=detail)
    if math.prod(sizes) > ELEMENTS_MAX or len(sizes) > 6 or min(sizes, default=0) < 0:
        raise sql_error("54000", f"array size exceeds the maximum allowed ({ELEMENTS_MAX})")
    if not math.prod(sizes) or not sizes:
        return []
    return with_bounds(_shaped(itertools.repeat(item), sizes), (1,) if lower is _ONE else lower)


def trim(value: list[Any], count: int) -> list[Any]:
    """trim_array(a, n)."""
    if not 0 <= count <= len(value):
        raise sql_error("2202E", f"number of elements to trim must be between 0 and {len(value)}")
    return list(value[: len(value) - count])


def build_position(arg_types: tuple[SqlType, ...]) -> tuple[Callable[..., Any], str | None]:
    """array_position(a, x [, start]): NULL is found as a value."""
    key = _element_key(arg_types[0])

    def position(value: list[Any] | None, item: Any, start: int | None = 1) -> int | None:
        if not value:
            return None
        if isinstance(value[0], list):
            raise sql_error("0A000", "searching for elements in multidimensional arrays is not supported")
        if item is None and None not in value:
            return None
        if start is None:
            raise sql_error("22004", "initial position must not be null")
        wanted, first = key(item), max(start, 1) - 1
        low = lower_bounds(value)[0]
        return next((at + low for at in range(first, len(value)) if key(value[at]) == wanted), None)

    return position, None


def build_positions(arg_types: tuple[SqlType, ...]) -> tuple[Callable[..., Any], str | None]:
    """array_positions(a, x)."""
    key = _element_key(arg_types[0])

    def positions(value: list[Any] | None, item: Any) -> list[int] | None:
        if not value:
            return None if value is None else []
        if isinstance(value[0], list):
            raise sql_error("0A000", "searching for elements in multidimensional arrays is not supported")
        wanted, low = key(item), lower_bounds(value)[0]
        return [at for at, have in enumerate(value, low) if key(have) == wanted]

    return positions, None


def build_replace(arg_types: tuple[SqlType, ...]) -> tuple[Callable[..., Any], str | None]:
    """array_replace(a, old, new)."""
    key = _element_key(arg_types[0])

    def replace(value: list[Any] | None, old: Any, new: Any) -> list[Any] | None:
        if not value:
            return value
        wanted = key(old)

        def changed(items: list[Any]) -> list[Any]:
            return [changed(i) if type(i) is list else new if key(i) == wanted else i for i in items]

        return with_bounds(changed(value), lower_bounds(value))

    return replace, None


def build_remove(arg_types: tuple[SqlType, ...]) -> tuple[Callable[..., Any], str | None]:
    key = _element_key(arg_types[0])

    def remove(value: list[Any] | None, item: Any) -> list[Any] | None:
        if not value:
            return value
        if isinstance(value[0], list):
            raise sql_error("0A000", "removing elements from multidimensional arrays is not supported")
        wanted = key(item)
        return with_bounds([have for have in value if key(have) != wanted], lower_bounds(value))

    return remove, None


def element_type(array: SqlType) -> SqlType:
    """The element type of an array type; TEXT for what has none."""
    return element_of(array) or TEXT
