"""Functions of dates, timestamps and intervals: date_trunc, extract, date_part, age, make_*, zone conversions.

A TIMESTAMPTZ is an instant, whose fields are computed in the context's time zone. Field names are case-insensitive,
and PostgreSQL's plurals and abbreviations are accepted. An unknown field raises 22023, and a field that the type
lacks raises 0A000.
"""

from __future__ import annotations

from collections.abc import Callable
from decimal import Decimal
from functools import lru_cache
from typing import Final, NoReturn

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.types.context import EvalContext
from txndb.sql.types.datetime import calendar, clock, interval
from txndb.sql.types.datetime.calendar import DAY_US, HOUR_US, MINUTE_US, SECOND_US, UNIX_EPOCH_US, Fields
from txndb.sql.types.datetime.clock import make_time
from txndb.sql.types.datetime.interval import Interval
from txndb.sql.types.datetime.moment import OFFSET_SECONDS_END, read_offset
from txndb.sql.types.numeric.decimals import divide
from txndb.sql.types.zones import (
    UTC,
    Zone,
    fixed_zone,
    zone_in,
)

_STAMP: Final = "timestamp without time zone"
_STAMPTZ: Final = "timestamp with time zone"

_ALIASES: Final = {
    alias: unit
    for unit, names in {
        "microseconds": "microsecond us usec usecs usecond useconds",
        "milliseconds": "millisecond ms msec msecs msecond mseconds",
        "second": "s sec secs seconds",
        "minute": "m min mins minutes",
        "hour": "h hr hrs hours",
        "day": "d days",
        "week": "w weeks",
        "month": "mon mons months",
        "quarter": "qtr",
        "year": "y yr yrs years",
        "decade": "dec decs decades",
        "century": "c cent centuries",
        "millennium": "mil mils millennia",
        "timezone_hour": "timezone_h",
        "timezone_minute": "timezone_m",
        "julian": "j jd",
    }.items()
    for alias in names.split()
}


@lru_cache(maxsize=64)
def _unit(field: str) -> str:
    word = field.lower()
    return _ALIASES.get(word, word)


def _unrecognized(field: str, type_name: str) -> NoReturn:
    raise sql_error(
        SqlState.INVALID_PARAMETER_VALUE, f'unit "{field.lower()}" not recognized for type {type_name}'
    )


def _unsupported(field: str, type_name: str) -> NoReturn:
    raise sql_error(
        SqlState.FEATURE_NOT_SUPPORTED, f'unit "{field.lower()}" not supported for type {type_name}'
    )


_FIXED_STEPS: Final = {
    "microseconds": 1,
    "milliseconds": 1000,
    "second": SECOND_US,
    "minute": MINUTE_US,
    "hour": HOUR_US,
    "day": DAY_US,
}
_YEAR_STEPS: Final = {"decade": 10, "century": 100, "millennium": 1000}
_ZONE_FIELDS: Final = frozenset(("timezone", "timezone_hour", "timezone_minute"))
_EXTRACTED: Final = _ZONE_FIELDS | {"epoch", "dow", "isodow", "doy", "isoyear", "julian"}


def date_trunc(field: str, stamp_us: int, type_name: str = _STAMP) -> int:
    """Implement `date_trunc` for a TIMESTAMP: round it down to the start of a unit such as 'hour' or 'month'."""
    unit = _unit(field)
    step = _FIXED_STEPS.get(unit)
    if step is None and unit not in _TRUNCATED:
        if unit in _ZONE_FIELDS:
            _unsupported(field, type_name)
        _unrecognized(field, type_name)
    if calendar.is_infinite(stamp_us):
        return stamp_us
    if step is not None:
        return stamp_us // step * step
    if unit == "week":
        days = stamp_us // DAY_US
        return calendar.checked((days - (calendar.weekday(days) + 6) % 7) * DAY_US)
    return _period_start(unit, stamp_us // DAY_US)


@lru_cache(maxsize=4096)
def _period_start(unit: str, days: int) -> int:
    """Return the timestamp at which the month, quarter, year, decade, century or millennium containing a day starts."""
    year, month, _ = calendar.civil_of(days)
    if unit == "quarter":
        month = (month - 1) // 3 * 3 + 1
    elif unit != "month":
        # these begin with the year 1
        step = _YEAR_STEPS.get(unit, 1)
        first = unit in ("century", "millennium")
        month = 1
        year = (year - first) // step * step + first
    return calendar.checked(calendar.days_of(year, month, 1) * DAY_US)


_TRUNCATED: Final = frozenset(("week", "month", "quarter", "year", "decade", "century", "millennium"))


def date_trunc_tz(ctx: EvalContext, field: str, stamp_us: int) -> int:
    return _trunc_in_zone(field, stamp_us, ctx.zone)


def date_trunc_in_zone(field: str, stamp_us: int, zone_name: str, *, session: Zone = UTC) -> int:
    return _trunc_in_zone(field, stamp_us, zone_in(session, zone_name))


def _trunc_in_zone(field: str, stamp_us: int, zone: Zone) -> int:
    """Truncate an instant in a zone.

    For units shorter than a day the instant's own offset is kept, so the two occurrences of a repeated hour stay
    distinct.
    """
    local = calendar.to_zone(stamp_us, zone)
    if _FIXED_STEPS.get(_unit(field), DAY_US) < DAY_US or calendar.is_infinite(local):
        return stamp_us - (local - date_trunc(field, local, _STAMPTZ))
    return _trunc_day_in_zone(field, local // DAY_US, zone)


@lru_cache(maxsize=4096)
def _trunc_day_in_zone(field: str, days: int, zone: Zone) -> int:
    return calendar.from_zone(date_trunc(field, days * DAY_US, _STAMPTZ), zone)


def date_trunc_interval(field: str, span: Interval) -> Interval:
    """Truncate an interval to a unit. Weeks are not supported."""
    unit = _unit(field)
    months = span.months
    days = span.days
    micros = span.microseconds
    if interval.infinite_sign(span) and unit in _TRUNCATED and unit != "week":
        return span
    if unit in _FIXED_STEPS:
        return Interval(months, days, 0 if unit == "day" else interval.truncated(micros, _FIXED_STEPS[unit]))
    sizes = {"month": 1, "quarter": 3, "year": 12, "decade": 120, "century": 1200, "millennium": 12_000}
    if unit in sizes:
        return Interval(interval.truncated(months, sizes[unit]), 0, 0)
    if unit == "week":
        detail = "Months usually have fractional weeks."
        raise sql_error(
            SqlState.FEATURE_NOT_SUPPORTED,
            f'unit "{field.lower()}" not supported for type interval',
            detail=detail,
        )
    if unit in _ZONE_FIELDS:
        _unsupported(field, "interval")
    _unrecognized(field, "interval")


# --- extract

_MONOTONIC: Final = frozenset(("year", "decade", "century", "millennium", "julian", "isoyear", "epoch"))


def _fraction(value: int, digits: int) -> Decimal:
    """Return `value * 10**-digits` with exactly `digits` decimal places. For example, (1500, 3) gives 1.500."""
    return Decimal(value).scaleb(-digits)


def _century(year: int, step: int) -> int:
    return (year + step - 1) // step if year > 0 else -((step - year) // step)


_CALENDAR_FIELDS: Final[dict[str, Callable[[Fields], int]]] = {
    "year": lambda f: f.year if f.year > 0 else f.year - 1,
    "month": lambda f: f.month,
    "day": lambda f: f.day,
    "quarter": lambda f: (f.month - 1) // 3 + 1,
    "decade": lambda f: f.year // 10,
    "century": lambda f: _century(f.year, 100),
    "millennium": lambda f: _century(f.year, 1000),
    "week": lambda f: calendar.iso_week(f.year, f.month, f.day)[1],
    "isoyear": lambda f: _without_zero(calendar.iso_week(f.year, f.month, f.day)[0]),
    "isodow": lambda f: calendar.iso_week(f.year, f.month, f.day)[2],
    "dow": lambda f: calendar.iso_week(f.year, f.month, f.day)[2] % 7,
    "doy": lambda f: calendar.days_of(f.year, f.month, f.day) - calendar.days_of(f.year, 1, 1) + 1,
}


def _without_zero(year: int) -> int:
    return year if year > 0 else year - 1


def _extract(field: str, local_us: int, type_name: str, epoch_us: int) -> Decimal | None:
    """Extract a field from a wall-clock time. The field 'epoch' is computed from `epoch_us` instead."""
    unit = _unit(field)
    known = unit in _MONOTONIC or unit in _CALENDAR_FIELDS or unit in _FIXED_STEPS or unit in _ZONE_FIELDS
    if known and calendar.is_infinite(local_us):
        return Decimal("Infinity" if local_us > 0 else "-Infinity") if unit in _MONOTONIC else None
    if unit == "epoch":
        return _fraction(epoch_us + UNIX_EPOCH_US, 6)
    if unit == "julian":
        days, rest = divmod(local_us, DAY_US)
        return Decimal(days + calendar.EPOCH_JULIAN) + divide(Decimal(rest), Decimal(DAY_US))
    fields = calendar.fields_of(local_us)
    of_calendar = _CALENDAR_FIELDS.get(unit)
    if of_calendar is not None:
        return Decimal(of_calendar(fields))
    found = clock.extract(unit, local_us % DAY_US)
    if found is not None:
        return found
    if unit in _ZONE_FIELDS:
        _unsupported(field, type_name)
    _unrecognized(field, type_name)


def extract_timestamp(field: str, stamp_us: int) -> Decimal | None:
    return _extract(field, stamp_us, _STAMP, stamp_us)


def extract_timestamptz(ctx: EvalContext, field: str, stamp_us: int) -> Decimal | None:
    unit = _unit(field)
    if unit in _ZONE_FIELDS and not calendar.is_infinite(stamp_us):
        return clock.extract_tz(unit, clock.timetz_of(0, -ctx.zone.offset_at(stamp_us)))
    return _extract(field, calendar.to_zone(stamp_us, ctx.zone), _STAMPTZ, stamp_us)


@lru_cache(maxsize=4096)
def extract_date(field: str, days: int) -> Decimal | None:
    """Extract a field from a date. Time-of-day fields are not supported."""
    unit = _unit(field)
    if unit in _FIXED_STEPS and unit != "day":
        _unsupported(field, "date")
    if calendar.is_infinite_date(days):
        return _extract(field, calendar.INFINITY if days > 0 else calendar.MINUS_INFINITY, "date", 0)
    if unit == "epoch":
        return Decimal((days + calendar.UNIX_EPOCH_DAYS) * 86_400)
    if unit == "julian":
        return Decimal(days + calendar.EPOCH_JULIAN)
    return _extract(field, days * DAY_US, "date", 0)


def is_quarter(field: str) -> bool:
    return _unit(field) == "quarter"


def extract_interval(field: str, span: Interval, *, negates_quarters: bool = False) -> Decimal | None:
    unit = _unit(field)
    if sign := interval.infinite_sign(span):
        extract_interval(field, Interval())  # This refuses the fields that no interval has.
        return sign * Decimal("Infinity") if unit in _MONOTONIC or unit in ("day", "hour") else None
    if negates_quarters and unit == "quarter" and span.months < 0:
        return Decimal(-(-span.months % 12 // 3 + 1))
    years, months = interval.split(span.months, 12)
    hours, rest = interval.split(span.microseconds, HOUR_US)
    minutes, micros = interval.split(rest, MINUTE_US)
    if unit == "epoch":
        quarter_days = years * 1461 + months * 120 + span.days * 4
        return _fraction(quarter_days * 21_600 * SECOND_US + span.microseconds, 6)
    simple = {
        "millennium": interval.split(years, 1000)[0],
        "century": interval.split(years, 100)[0],
        "decade": interval.split(years, 10)[0],
        "year": years,
        "quarter": int(months / 3) + 1,
        "month": months,
        "week": interval.split(span.days, 7)[0],
        "day": span.days,
        "hour": hours,
        "minute": minutes,
        "microseconds": micros,
    }
    if unit in simple:
        return Decimal(simple[unit])
    if unit in ("second", "milliseconds"):
        return _fraction(micros, 6 if unit == "second" else 3)
    if unit in _EXTRACTED:
        _unsupported(field, "interval")
    _unrecognized(field, "interval")


Extract = Callable[[str, int], Decimal | None]


def of_clock(
    extract: Callable[[str, int], Decimal | None], zoned: bool
) -> tuple[Callable[[str, int], float | None], Extract]:
    """Build the SQL functions `date_part` and `extract`, in that order, for TIME or (if `zoned`) TIMETZ.

    The argument `extract` computes one field, or returns None if the type lacks it. The returned functions raise an
    error in that case, for example for 'year'.
    """
    type_name = "time with time zone" if zoned else "time without time zone"

    def field_of(field: str, value: int) -> Decimal | None:
        unit = _unit(field)
        found = extract(unit, value)
        if found is None:
            known = unit in _FIXED_STEPS or unit in _CALENDAR_FIELDS or unit in _ZONE_FIELDS
            (_unsupported if known else _unrecognized)(field, type_name)
        return found

    return (lambda field, value: _as_float(field_of(field, value))), field_of


def _as_float(value: Decimal | None) -> float | None:
    return None if value is None else float(value)


def part_timestamp(field: str, stamp_us: int) -> float | None:
    return _as_float(extract_timestamp(field, stamp_us))


def part_timestamptz(ctx: EvalContext, field: str, stamp_us: int) -> float | None:
    return _as_float(extract_timestamptz(ctx, field, stamp_us))


def part_date(field: str, days: int) -> float | None:
    """Implement date_part for a date, which is treated as a timestamp at midnight."""
    return _as_float(extract_timestamp(field, calendar.date_to_timestamp(days)))


def part_interval(field: str, span: Interval, *, negates_quarters: bool = False) -> float | None:
    if _unit(field) == "epoch" and not interval.infinite_sign(span):
        # summed in binary floating point, unlike extract()
        years, months = interval.split(span.months, 12)
        seconds = span.microseconds / 1_000_000.0 + 365.25 * 86_400 * years + 30.0 * 86_400 * months
        return seconds + 86_400.0 * span.days
    return _as_float(extract_interval(field, span, negates_quarters=negates_quarters))


# --- age, zones, makers


def age_timestamptz(ctx: EvalContext, a_us: int, b_us: int, *, may_be_infinite: bool = False) -> Interval:
    return interval.age(
        calendar.to_zone(a_us, ctx.zone), calendar.to_zone(b_us, ctx.zone), may_be_infinite=may_be_infinite
    )


def _today(ctx: EvalContext) -> int:
    return calendar.to_zone(ctx.now_us(), ctx.zone) // DAY_US * DAY_US


def age_until_today(ctx: EvalContext, stamp_us: int, *, may_be_infinite: bool = False) -> Interval:
    return interval.age(_today(ctx), stamp_us, may_be_infinite=may_be_infinite)


def age_tz_until_today(ctx: EvalContext, stamp_us: int, *, may_be_infinite: bool = False) -> Interval:
    return interval.age(_today(ctx), calendar.to_zone(stamp_us, ctx.zone), may_be_infinite=may_be_infinite)


def _interval_zone(span: Interval) -> Zone:
    if span.months or span.days:
        text = interval.format_interval(span)
        raise sql_error(
            SqlState.INVALID_PARAMETER_VALUE, f'interval time zone "{text}" must not include months or days'
        )
    return fixed_zone(span.microseconds // SECOND_US)


def timestamptz_at_zone(zone: str, stamp_us: int, *, session: Zone = UTC) -> int:
    """Implement `timestamptz AT TIME ZONE zone`: return the wall-clock time in that zone at the given instant."""
    if calendar.is_infinite(stamp_us):
        return stamp_us
    return calendar.checked(calendar.to_zone(stamp_us, zone_in(session, zone)))


def timestamp_at_zone(zone: str, local_us: int, *, session: Zone = UTC) -> int:
    """Implement `timestamp AT TIME ZONE zone`: return the instant at which clocks in that zone show the given time."""
    return (
        local_us if calendar.is_infinite(local_us) else calendar.from_zone(local_us, zone_in(session, zone))
    )


def timestamptz_at_offset(span: Interval, stamp_us: int) -> int:
    if calendar.is_infinite(stamp_us):
        return stamp_us
    return calendar.checked(calendar.to_zone(stamp_us, _interval_zone(span)))


def timestamp_at_offset(span: Interval, local_us: int) -> int:
    return local_us if calendar.is_infinite(local_us) else calendar.from_zone(local_us, _interval_zone(span))


def add_in_zone(stamp_us: int, span: Interval, zone_name: str, *, session: Zone = UTC) -> int:
    return interval.add_to_timestamptz(stamp_us, span, zone_in(session, zone_name))


def subtract_in_zone(stamp_us: int, span: Interval, zone_name: str, *, session: Zone = UTC) -> int:
    return add_in_zone(stamp_us, interval.negate(span), zone_name, session=session)


def make_date(year: int, month: int, day: int) -> int:
    """Implement `make_date(year, month, day)`. A negative year is BC."""
    astronomical = year + 1 if year < 0 else year
    valid = year != 0 and 1 <= month <= 12 and 1 <= day <= calendar.month_days(astronomical, month)
    if not valid:
        raise sql_error(
            SqlState.DATETIME_FIELD_OVERFLOW, f"date field value out of range: {year}-{month:02d}-{day:02d}"
        )
    return calendar.checked_date(calendar.days_of(astronomical, month, day))


def make_timestamp(year: int, month: int, day: int, hour: int, minute: int, second: float) -> int:
    days = make_date(year, month, day)
    time_us = make_time(hour, minute, second)
    return calendar.checked(days * DAY_US + time_us)


def make_timestamptz(
    ctx: EvalContext, year: int, month: int, day: int, hour: int, minute: int, second: float
) -> int:
    return calendar.from_zone(make_timestamp(year, month, day, hour, minute, second), ctx.zone)


def make_timestamptz_in(
    year: int,
    month: int,
    day: int,
    hour: int,
    minute: int,
    second: float,
    zone_name: str,
    *,
    session: Zone = UTC,
) -> int:
    """Implement `make_timestamptz(…, zone)`."""
    local = make_timestamp(year, month, day, hour, minute, second)
    east = read_offset(zone_name)  # unlike in AT TIME ZONE, a bare number is east
    if east == OFFSET_SECONDS_END or zone_name[:1].isdigit():
        raise sql_error(SqlState.INVALID_PARAMETER_VALUE, f'invalid numeric time zone "{zone_name}"')
    return calendar.from_zone(local, zone_in(session, zone_name) if east is None else fixed_zone(east))


def overlapper(type_name: str, first_span: bool, second_span: bool) -> Callable[..., bool | None]:
    """Return the function that implements `(a, b) OVERLAPS (c, d)`. A period does not include its end.

    `first_span` and `second_span` say whether b and d, respectively, are intervals instead of end points. For
    timestamptz with an interval, the function takes an `EvalContext` first, because adding the interval depends on the
    time zone.
    """
    zoned = type_name == "timestamptz" and (first_span or second_span)

    def end_of(ctx: EvalContext | None, start: int | None, end: Datum, is_span: bool) -> int | None:
        if not is_span or start is None or end is None:
            return None if is_span else end
        if type_name == "time":
            return clock.add_interval(start, end)
        if type_name == "timestamp" or ctx is None:
            return interval.add_to_timestamp(start, end)
        return interval.add_to_timestamptz(start, end, ctx.zone)

    def overlaps(ctx: EvalContext | None, a: int | None, b: Datum, c: int | None, d: Datum) -> bool | None:
        return _overlap((a, end_of(ctx, a, b, first_span)), (c, end_of(ctx, c, d, second_span)))

    return overlaps if zoned else (lambda a, b, c, d: overlaps(None, a, b, c, d))


Period = tuple[int | None, int | None]


def _overlap(one: Period, other: Period) -> bool | None:
    """Port of PostgreSQL's overlaps_timestamp, including its handling of NULLs."""
    first = _ordered(one)
    second = _ordered(other)
    if first is None or second is None:
        return None
    (start, end) = first
    (begin, stop) = second
    if start == begin:
        return None if end is None or stop is None else True
    if start > begin:
        (start, end), (begin, stop) = (begin, stop), (start, end)
    if end is None:
        return None
    if begin < end:
        return True
    return None if stop is None else False


def _ordered(period: Period) -> tuple[int, int | None] | None:
    """Return a period's start and its possibly unknown end, or None if both are unknown."""
    a, b = period
    if a is None:
        return None if b is None else (b, None)
    return (b, a) if b is not None and b < a else (a, b)


def make_interval(
    years: int = 0,
    months: int = 0,
    weeks: int = 0,
    days: int = 0,
    hours: int = 0,
    minutes: int = 0,
    seconds: float = 0.0,
) -> Interval:
    micros = hours * HOUR_US + minutes * MINUTE_US + interval.whole_microseconds(seconds)
    return interval.make(years * 12 + months, weeks * 7 + days, micros)


def from_unix_seconds(seconds: float) -> int:
    """Implement `to_timestamp(float8)`."""
    if seconds != seconds:
        raise sql_error(SqlState.DATETIME_FIELD_OVERFLOW, "timestamp cannot be NaN")
    if seconds in (float("inf"), float("-inf")):
        return calendar.INFINITY if seconds > 0 else calendar.MINUS_INFINITY
    micros = seconds * SECOND_US  # may be infinite itself
    if not calendar.TIMESTAMP_MIN <= micros - UNIX_EPOCH_US < calendar.TIMESTAMP_END:
        raise sql_error(SqlState.DATETIME_FIELD_OVERFLOW, f'timestamp out of range: "{seconds:g}"')
    return calendar.checked(round(micros) - UNIX_EPOCH_US)


def date_bin(stride: Interval, stamp_us: int, origin_us: int) -> int:
    """Implement date_bin: return the start of a timestamp's bin. Bins are one stride long and aligned to the origin."""
    if calendar.is_infinite(stamp_us):
        return stamp_us
    if calendar.is_infinite(origin_us):
        raise sql_error(SqlState.DATETIME_FIELD_OVERFLOW, "origin out of range")
    if interval.infinite_sign(stride):
        raise sql_error(
            SqlState.DATETIME_FIELD_OVERFLOW, "timestamps cannot be binned into infinite intervals"
        )
    if stride.months:
        raise sql_error(
            SqlState.FEATURE_NOT_SUPPORTED,
            "timestamps cannot be binned into intervals containing months or years",
        )
    width = stride.days * DAY_US + stride.microseconds
    if width <= 0:
        raise sql_error(SqlState.DATETIME_FIELD_OVERFLOW, "stride must be greater than zero")
    if max(width, abs(stamp_us - origin_us)) >= 2**63:
        interval.out_of_range()
    return calendar.checked(origin_us + (stamp_us - origin_us) // width * width)


def transaction_now(ctx: EvalContext) -> int:
    return ctx.now_us()


def statement_now(ctx: EvalContext) -> int:
    return ctx.now_us() if ctx.statement_time_us is None else ctx.statement_time_us


def clock_now(ctx: EvalContext) -> int:
    return ctx.clock_us()


def local_now(ctx: EvalContext) -> int:
    return calendar.to_zone(ctx.now_us(), ctx.zone)


def rounded_now(ctx: EvalContext, precision: int) -> int:
    return calendar.round_timestamp(ctx.now_us(), precision)


def rounded_local_now(ctx: EvalContext, precision: int) -> int:
    return calendar.round_timestamp(local_now(ctx), precision)


def current_date(ctx: EvalContext) -> int:
    return local_now(ctx) // DAY_US


def is_finite_stamp(stamp_us: int) -> bool:
    return not calendar.is_infinite(stamp_us)


def is_finite_date(days: int) -> bool:
    return not calendar.is_infinite_date(days)
