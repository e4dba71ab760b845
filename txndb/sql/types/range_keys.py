"""Index keys for range values, such as `tsrange`, that let an ordered index answer overlap and containment queries.

A range is indexed under one key, called a term, which consists of its size class and its lower bound. A range of size
class n is shorter than 8^n. If it touches the searched range [a, b], its lower bound must therefore lie in [a - 8^n,
b], so a search scans one key span for each class. Bounds are rounded to floats, which preserves their order. A
multirange is indexed as the smallest range that contains it. Terms are stored on disk, so the way they are computed is
part of the storage format.

A cube or a point is indexed in the same way, as the range that it covers in its first dimension.
"""

from __future__ import annotations

from bisect import bisect_right
from math import inf, isnan
from typing import Final

from txndb.encoding.keys import encode_float, encode_int
from txndb.primitives.datum import Datum
from txndb.sql.types import cubes, points
from txndb.sql.types.nested import multiranges, ranges

FAMILIES: Final = {
    "range": (*(8.0**n for n in range(22)), inf),
    "cube": (*(8.0**n for n in range(-6, 12)), inf),
    "point": (points.TOLERANCE, inf),
}
"""The families of operator classes that have these keys, with the widths of their size classes."""
_EMPTY: Final = encode_int(-1)


def _number(bound: Datum, if_missing: float) -> float:
    number = if_missing if bound is None else float(bound)
    return number if number == number else inf


def _ends(value: Datum) -> tuple[float, float] | None:
    """Return the ends of a range, a multirange or an element, or None if it is empty."""
    if type(value) is not str:
        return _number(value, inf), _number(value, inf)
    found = ranges.parts(multiranges.hull(value))
    return found and (_number(found.lower, -inf), _number(found.upper, inf))


def _spatial_ends(family: str, value: bytes) -> tuple[float, float]:
    """Return the ends of a cube or point in the first dimension. If it has none or they are NaN, it may match all."""
    if family == "point":
        low = high = points.coordinates(value)[0]
    else:
        low, high = cubes.sides(value)[0] if cubes.dimensions(value) else (-inf, inf)
    return (-inf, inf) if isnan(low) or isnan(high) else (low, high)


def term(family: str, value: Datum) -> bytes:
    ends = _ends(value) if family == "range" else _spatial_ends(family, value)
    if ends is None:
        return _EMPTY
    widths = FAMILIES[family]
    width = 0 if ends[0] == ends[1] else 2 * (ends[1] - ends[0])  # doubling makes up for rounding
    return encode_int(bisect_right(widths, width, hi=len(widths) - 1)) + encode_float(ends[0])


def bounds(family: str, operator: str, value: Datum) -> list[tuple[bytes, bytes]] | None:
    """Return the spans of index keys to scan for `column operator value`, each as its first and last key (inclusive).

    Return None if the whole index must be scanned, which happens for `@>` with an empty range.
    """
    ends = _ends(value) if family == "range" else _spatial_ends(family, value)
    found = [(_EMPTY, _EMPTY)] if operator in ("<@", "=") else []
    if ends is None:
        return None if operator == "@>" else found
    low, high = ends
    if family == "point":
        low = -inf if operator == "<<" else low - 2 * points.TOLERANCE
        high = inf if operator == ">>" else high + 2 * points.TOLERANCE
    for size, width in enumerate(FAMILIES[family]):
        first = -inf if width == inf else low - width
        found.append((encode_int(size) + encode_float(first), encode_int(size) + encode_float(high)))
    return found
