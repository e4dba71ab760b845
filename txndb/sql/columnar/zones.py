"""Converts timestamps between UTC and local time in DuckDB, using txndb's own time zone rules.

The generated SQL is a binary search, in nested CASE expressions, over the times at which the zone's offset changes.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Sequence
from functools import lru_cache
from typing import Final

from txndb.exceptions import ColumnarError
from txndb.sql.bridge import yield_point
from txndb.sql.columnar.values import Value, with_names
from txndb.sql.types.datetime.calendar import DAY_US, SECOND_US

BITS_MAX: Final = 52
"""The most bits that a timestamp, in microseconds from the year 2000, may need for its conversion to be translated.

This covers the years 1858 to 2142.
"""

OffsetAt = Callable[[int], int]
"""Returns a zone's offset in seconds, at an instant or at a wall-clock time."""


@lru_cache(maxsize=32)
def _periods(offset_at: OffsetAt, bits: int) -> list[tuple[int, int]]:
    """Return the start and UTC offset of each period between a time zone's transitions. This relies on the fact that
    no zone has changed its offset twice in one day.
    """
    found = [(-(1 << bits), offset_at(-(1 << bits)))]
    for day_us in range(-(1 << bits), 1 << bits, DAY_US):
        yield_point()
        if (offset := offset_at(day_us + DAY_US)) != found[-1][1]:
            day = range(day_us, day_us + DAY_US + 1)
            found.append((day[bisect_left(day, True, key=lambda at: offset_at(at) == offset)], offset))
    return found


def _search(periods: Sequence[tuple[int, int]]) -> str:
    if len(periods) == 1:
        return str(periods[0][1])
    half = len(periods) // 2
    return f"CASE WHEN z.t < {periods[half][0]} THEN {_search(periods[:half])} ELSE {_search(periods[half:])} END"


def with_offset(stamp: Value, symbol: str, offset_at: OffsetAt) -> Value:
    """Add (`symbol` is "+") or subtract ("-") the UTC offset that a time zone has at the timestamp `stamp`."""
    if stamp.bound.bit_length() > BITS_MAX:
        raise ColumnarError("converting far-past or far-future timestamps requires a fixed-offset time zone")
    offset = f"CAST({_search(_periods(offset_at, stamp.bound.bit_length()))} AS BIGINT)"
    sql = with_names(f"'t': CAST({stamp.sql} AS BIGINT)", "z", f"z.t {symbol} {offset} * {SECOND_US}")
    return stamp._replace(sql=sql, bound=stamp.bound + DAY_US)
