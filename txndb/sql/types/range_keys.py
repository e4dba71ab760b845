"""Index keys for range values, such as `tsrange`, that let an ordered index answer overlap and containment queries.

A range is indexed under one key, called a term, which consists of its size class and its lower bound. A range of size
class n is shorter than 8^n. If it touches the searched range [a, b], its lower bound must therefore lie in [a - 8^n,
b], so a search scans one key span for each class. Bounds are rounded to floats, which preserves their order. A
multirange is indexed as the smallest range that contains it. Terms are stored on disk, so the way they are computed is
part of the storage format.
"""

from __future__ import annotations

from bisect import bisect_right
from math import inf
from typing import Final

from txndb.encoding.keys import encode_float, encode_int
from txndb.primitives.datum import Datum
from txndb.sql.types.nested import multiranges, ranges

_WIDTHS: Final = (*(8.0**n for n in range(22)), inf)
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


def term(value: str) -> bytes:
    ends = _ends(value)
    if ends is None:
        return _EMPTY
    width = 0 if ends[0] == ends[1] else 2 * (ends[1] - ends[0])  # doubling makes up for rounding
    return encode_int(bisect_right(_WIDTHS, width, hi=len(_WIDTHS) - 1)) + encode_float(ends[0])


def bounds(operator: str, value: Datum) -> list[tuple[bytes, bytes]] | None:
    """Return the spans of index keys to scan for `column operator value`, each as its first and last key (inclusive).

    Return None if the whole index must be scanned, which happens for `@>` with an empty range.
    """
    ends = _ends(value)
    found = [(_EMPTY, _EMPTY)] if operator in ("<@", "=") else []
    if ends is None:
        return None if operator == "@>" else found
    low, high = ends
    for size, width in enumerate(_WIDTHS):
        first = -inf if width == inf else low - width
        found.append((encode_int(size) + encode_float(first), encode_int(size) + encode_float(high)))
    return found
