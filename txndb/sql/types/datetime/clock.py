"""TIME and TIMETZ: times of day.

A TIME is a number of microseconds since midnight, up to and including 24:00. A TIMETZ is packed into one int that
sorts in the type's order. The high bits hold the time in microseconds UTC, and the low 18 bits hold the offset in
seconds west.
"""

from __future__ import annotations

import struct
from decimal import Decimal
from typing import Any, Final, NoReturn

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.types.context import EvalContext
from txndb.sql.types.datetime import calendar
from txndb.sql.types.datetime.calendar import DAY_US, HOUR_US, MINUTE_US, SECOND_US
from txndb.sql.types.datetime.interval import Interval, infinite_sign
from txndb.sql.types.datetime.moment import OFFSET_SECONDS_END
from txndb.sql.types.datetime.parse import read_time
from txndb.sql.types.zones import Zone, zone_in

_WEST_BITS: Final = 18
_WEST_BIAS: Final = 1 << (_WEST_BITS - 1)
_INT8: Final = struct.Struct("!q")
_TIMETZ: Final = struct.Struct("!qi")


def timetz_of(time_us: int, west: int) -> int:
    """Pack a wall-clock time and its zone offset (in seconds west of UTC) into a TIMETZ value."""
    return (time_us + west * SECOND_US) << _WEST_BITS | (west + _WEST_BIAS)


def timetz_parts(value: int) -> tuple[int, int]:
    """Unpack a TIMETZ into its wall-clock time in microseconds and its zone offset in seconds west of UTC."""
    west = (value & ((1 << _WEST_BITS) - 1)) - _WEST_BIAS
    return (value >> _WEST_BITS) - west * SECOND_US, west


def parse_time(text: str, ctx: EvalContext) -> int:
    """Parse a TIME literal, ignoring any date and zone in it."""
    return read_time(text, "time", ctx)[0]


def parse_timetz(text: str, ctx: EvalContext) -> int:
    """Parse a TIMETZ literal. If it has no zone, use today's offset of the session's zone."""
    time_us, east = read_time(text, "time with time zone", ctx)
    return timetz_of(time_us, -_offset_today(ctx.zone, ctx) if east is None else -east)


def _offset_today(zone: Zone, ctx: EvalContext) -> int:
    return zone.fixed if zone.fixed is not None else zone.offset_at(ctx.now_us())


def format_timetz(value: int) -> str:
    """Format a TIMETZ, as in 10:30:00+02."""
    time_us, west = timetz_parts(value)
    return calendar.format_time(time_us) + calendar.format_offset(-west)


def _bad(name: str) -> NoReturn:
    raise sql_error(SqlState.INVALID_BINARY_REPRESENTATION, f"incorrect binary data format for type {name}")


def _in_day(time_us: int) -> int:
    if not 0 <= time_us <= DAY_US:
        raise sql_error(SqlState.DATETIME_FIELD_OVERFLOW, "time out of range")
    return time_us


def decode_time(data: bytes) -> int:
    """Decode the binary form of a TIME."""
    if len(data) != _INT8.size:
        _bad("time without time zone")
    return _in_day(_INT8.unpack(data)[0])


encode_time: Final = _INT8.pack


def encode_timetz(value: int) -> bytes:
    return _TIMETZ.pack(*timetz_parts(value))


def decode_timetz(data: bytes) -> int:
    """Decode the binary form of a TIMETZ."""
    if len(data) != _TIMETZ.size:
        _bad("time with time zone")
    time_us, west = _TIMETZ.unpack(data)
    if abs(west) >= OFFSET_SECONDS_END:
        raise sql_error(SqlState.INVALID_TIME_ZONE_DISPLACEMENT_VALUE, "time zone displacement out of range")
    return timetz_of(_in_day(time_us), west)


def round_timetz(value: int, precision: int) -> int:
    time_us, west = timetz_parts(value)
    return timetz_of(calendar.round_timestamp(time_us, precision), west)


# --- arithmetic


def _finite_us(span: Interval, action: str) -> int:
    if infinite_sign(span):
        raise sql_error(SqlState.DATETIME_FIELD_OVERFLOW, f"cannot {action} time")
    return span.microseconds


def add_interval(time_us: int, span: Interval) -> int:
    """Add an interval to a time, wrapping around midnight and ignoring days and months."""
    return (time_us + _finite_us(span, "add infinite interval to")) % DAY_US


def subtract_interval(time_us: int, span: Interval) -> int:
    return (time_us - _finite_us(span, "subtract infinite interval from")) % DAY_US


def tz_add_interval(value: int, span: Interval) -> int:
    time_us, west = timetz_parts(value)
    return timetz_of(add_interval(time_us, span), west)


def tz_subtract_interval(value: int, span: Interval) -> int:
    time_us, west = timetz_parts(value)
    return timetz_of(subtract_interval(time_us, span), west)


def between(a_us: int, b_us: int) -> Interval:
    """Return the interval `a - b` between two TIMEs."""
    return Interval(0, 0, a_us - b_us)


def date_and_time(days: int, time_us: int) -> int:
    """The TIMESTAMP of a date and a time."""
    stamp_us = calendar.date_to_timestamp(days)
    return stamp_us if calendar.is_infinite(stamp_us) else calendar.checked(stamp_us + time_us)


def date_and_time_in_zone(ctx: EvalContext, days: int, time_us: int) -> int:
    return calendar.from_zone(date_and_time(days, time_us), ctx.zone)


def date_and_timetz(days: int, value: int) -> int:
    """The TIMESTAMPTZ of a date and a time with zone."""
    stamp_us = calendar.date_to_timestamp(days)
    return stamp_us if calendar.is_infinite(stamp_us) else calendar.checked(stamp_us + (value >> _WEST_BITS))


# --- casts


def of_timestamp(stamp_us: int) -> int | None:
    """Return a timestamp's time of day, or None if the timestamp is infinite."""
    return None if calendar.is_infinite(stamp_us) else stamp_us % DAY_US


def of_timestamptz(ctx: EvalContext, stamp_us: int) -> int | None:
    return of_timestamp(calendar.to_zone(stamp_us, ctx.zone))


def tz_of_timestamptz(ctx: EvalContext, stamp_us: int) -> int | None:
    """Cast a TIMESTAMPTZ to TIMETZ: its time of day in the session's zone, with that zone's offset at that instant.

    Return None for an infinite timestamp.
    """
    if calendar.is_infinite(stamp_us):
        return None
    east = ctx.zone.offset_at(stamp_us)
    return timetz_of((stamp_us + east * SECOND_US) % DAY_US, -east)


def tz_of_time(ctx: EvalContext, time_us: int) -> int:
    return timetz_of(time_us, -_offset_today(ctx.zone, ctx))


def of_timetz(value: int) -> int:
    return timetz_parts(value)[0]


def of_interval(span: Interval) -> int:
    return _finite_us(span, "convert infinite interval to") % DAY_US


def to_interval(time_us: int) -> Interval:
    return Interval(0, 0, time_us)


# --- functions


def current_time(ctx: EvalContext, precision: int = 6) -> int | None:
    value = tz_of_timestamptz(ctx, ctx.now_us())
    return None if value is None else round_timetz(value, precision)


def local_time(ctx: EvalContext, precision: int = 6) -> int | None:
    value = of_timestamptz(ctx, ctx.now_us())
    return None if value is None else calendar.round_timestamp(value, precision)


def make_time(hour: int, minute: int, second: float) -> int:
    """A TIME from its fields."""
    fits = hour >= 0 and 0 <= minute < 60 and 0 <= second <= 60  # no NaN, and nothing infinite
    time_us = hour * HOUR_US + minute * MINUTE_US + round(second * SECOND_US) if fits else 0
    if not fits or time_us > DAY_US:
        raise sql_error(
            SqlState.DATETIME_FIELD_OVERFLOW,
            f"time field value out of range: {hour}:{minute:02d}:{second:02g}",
        )
    return time_us


def at_zone(ctx: EvalContext, zone_name: str, value: int) -> int:
    """Convert a TIMETZ to another zone, using that zone's offset today."""
    return _moved(value, -_offset_today(zone_in(ctx.abbreviation_zone, zone_name), ctx))


def at_local(ctx: EvalContext, value: int) -> int:
    return _moved(value, -_offset_today(ctx.zone, ctx))


def at_offset(span: Interval, value: int) -> int:
    if span.months or span.days:
        raise sql_error(
            SqlState.INVALID_PARAMETER_VALUE, "interval time zone must not include months or days"
        )
    return _moved(value, -span.microseconds // SECOND_US)


def _moved(value: int, west: int) -> int:
    return timetz_of(((value >> _WEST_BITS) - west * SECOND_US) % DAY_US, west)


_UNITS: Final[dict[str, tuple[int, int]]] = {
    "microseconds": (MINUTE_US, 0),
    "milliseconds": (MINUTE_US, 3),
    "second": (MINUTE_US, 6),
    "epoch": (DAY_US + 1, 6),
}


def extract(unit: str, time_us: int) -> Decimal | None:
    """Extract a field from a time of day, or return None if it has no such field."""
    if unit in _UNITS:
        modulus, digits = _UNITS[unit]
        return Decimal(time_us % modulus).scaleb(-digits)
    if unit == "hour":
        return Decimal(time_us // HOUR_US)
    return Decimal(time_us // MINUTE_US % 60) if unit == "minute" else None


def extract_tz(unit: str, value: int) -> Decimal | None:
    """Extract a field from a TIMETZ, or return None if it has no such field.

    It has the fields of a TIME, plus `timezone`, `timezone_hour` and `timezone_minute`.
    """
    time_us, west = timetz_parts(value)
    sign = -1 if west > 0 else 1
    zone: dict[str, Any] = {
        "timezone": -west,
        "timezone_hour": sign * (abs(west) // 3600),
        "timezone_minute": sign * (abs(west) // 60 % 60),
    }
    if unit in zone:
        return Decimal(zone[unit])
    if unit == "epoch":
        return Decimal(value >> _WEST_BITS).scaleb(-6)
    return extract(unit, time_us)
