"""Index bounds for comparisons between different types among date, timestamp and timestamptz.

Converting between local time and UTC does not preserve order where a zone's offset changes, as for daylight saving
time. So a bound is converted with whichever nearby offset makes the range widest, and the comparison is still applied
as a filter.
"""

from __future__ import annotations

from functools import partial
from typing import Final

from txndb.sql.plan.expr import Call, Expr
from txndb.sql.types import EvalContext
from txndb.sql.types.core import DATE, TIMESTAMP, TIMESTAMPTZ, SqlType
from txndb.sql.types.datetime.calendar import (
    DATE_INFINITY,
    DATE_MINUS_INFINITY,
    DAY_US,
    INFINITY,
    MINUS_INFINITY,
)

TIME_OIDS: Final = frozenset({DATE.oid, TIMESTAMP.oid, TIMESTAMPTZ.oid})
_NEARBY_US: Final = (-2 * DAY_US, 0, 2 * DAY_US)


def time_bound(value: Expr, target: SqlType, *, is_low: bool) -> Expr:
    """Return an inclusive bound of the target type that admits every value that the comparison may accept."""
    convert = partial(_convert, value.type.oid, target.oid, is_low)
    name = "earliest" if is_low else "latest"
    return Call(target.base, name, (value,), convert, volatility="s", needs="session")


def _convert(source: int, target: int, is_low: bool, env: EvalContext, value: int) -> int:
    infinities = {True: (DATE_MINUS_INFINITY, DATE_INFINITY), False: (MINUS_INFINITY, INFINITY)}
    source_infinities = infinities[source == DATE.oid]
    target_infinities = infinities[target == DATE.oid]
    if value in source_infinities:
        return target_infinities[source_infinities.index(value)]
    time_us = value * DAY_US if source == DATE.oid else value
    if TIMESTAMPTZ.oid in (source, target):
        sign = 1 if source == TIMESTAMPTZ.oid else -1
        shifts = [sign * env.zone.offset_at(time_us + distance_us) * 1_000_000 for distance_us in _NEARBY_US]
        time_us += min(shifts) if is_low else max(shifts)
    return time_us // DAY_US if target == DATE.oid else max(MINUS_INFINITY, min(time_us, INFINITY))
