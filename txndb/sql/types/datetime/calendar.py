"""Calendar arithmetic (proleptic Gregorian) and ISO formatting for dates and timestamps.

As in PostgreSQL, a date is a number of days and a timestamp a number of microseconds since 2000-01-01. Years are
numbered astronomically, so year 0 is 1 BC. `datetime.date` handles the years 1 to 9999 directly. Other years are first
shifted into that range by whole 400-year cycles, after which the calendar repeats.
"""

from __future__ import annotations

from datetime import date as _date
from functools import lru_cache
from typing import Final, NamedTuple, NoReturn

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.types.zones import Zone

DAY_US: Final = 86_400_000_000
HOUR_US: Final = 3_600_000_000
MINUTE_US: Final = 60_000_000
SECOND_US: Final = 1_000_000
EPOCH_ORDINAL: Final = _date(2000, 1, 1).toordinal()
EPOCH_JULIAN: Final = 2_451_545
UNIX_EPOCH_DAYS: Final = 10_957
"""Days from 1970-01-01 to 2000-01-01."""
UNIX_EPOCH_US: Final = UNIX_EPOCH_DAYS * DAY_US
DATE_MIN: Final = -EPOCH_JULIAN
DATE_END: Final = 2_147_483_494 - EPOCH_JULIAN
TIMESTAMP_MIN: Final = -EPOCH_JULIAN * DAY_US
TIMESTAMP_END: Final = (109_203_528 - EPOCH_JULIAN) * DAY_US
DATE_INFINITY: Final = 2**31 - 1
DATE_MINUS_INFINITY: Final = -(2**31)
INFINITY: Final = 2**63 - 1
MINUS_INFINITY: Final = -(2**63)
_INFINITIES: Final = (INFINITY, MINUS_INFINITY)
_MONTH_TEXT: Final = "January February March April May June July August September October November December"
MONTH_NAMES: Final = tuple(_MONTH_TEXT.split())
DAY_NAMES: Final = ("Sunday", "Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday")

_LOW_ORDINAL_DAYS: Final = 1 - EPOCH_ORDINAL
_HIGH_ORDINAL_DAYS: Final = _date.max.toordinal() - EPOCH_ORDINAL
_CYCLE_DAYS: Final = 146_097
_PRECISION_STEPS: Final = (1_000_000, 100_000, 10_000, 1000, 100, 10)
_MONTH_DAYS: Final = (31, 28, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31)


class Fields(NamedTuple):
    """The calendar and clock fields of a timestamp. `micro` is the fraction of the second, in microseconds."""

    year: int
    month: int
    day: int
    hour: int
    minute: int
    second: int
    micro: int


def is_leap(year: int) -> bool:
    return year % 4 == 0 and (year % 100 != 0 or year % 400 == 0)


def month_days(year: int, month: int) -> int:
    """The number of days of a month."""
    return 29 if month == 2 and is_leap(year) else _MONTH_DAYS[month - 1]


def days_of(year: int, month: int, day: int) -> int:
    """Return the number of days from 2000-01-01 to a valid calendar date."""
    if 1 <= year <= 9999:
        return _date(year, month, day).toordinal() - EPOCH_ORDINAL
    cycles, within = divmod(year - 2000, 400)
    return _date(2000 + within, month, day).toordinal() - EPOCH_ORDINAL + cycles * _CYCLE_DAYS


def civil_of(days: int) -> tuple[int, int, int]:
    """Return the year, month and day of the date that is `days` days after 2000-01-01."""
    if _LOW_ORDINAL_DAYS <= days <= _HIGH_ORDINAL_DAYS:
        found = _date.fromordinal(days + EPOCH_ORDINAL)
        return found.year, found.month, found.day
    cycles, within = divmod(days, _CYCLE_DAYS)
    found = _date.fromordinal(within + EPOCH_ORDINAL)
    return found.year + cycles * 400, found.month, found.day


def fields_of(stamp_us: int) -> Fields:
    """Take a finite timestamp apart."""
    days, rest = divmod(stamp_us, DAY_US)
    seconds, micro = divmod(rest, SECOND_US)
    minutes, second = divmod(seconds, 60)
    hour, minute = divmod(minutes, 60)
    return Fields(*civil_of(days), hour, minute, second, micro)


def is_infinite(stamp_us: int) -> bool:
    """Whether a TIMESTAMP[TZ] is one of the infinities."""
    return stamp_us in _INFINITIES


def is_infinite_date(days: int) -> bool:
    """Whether a DATE is one of the infinities."""
    return days in (DATE_INFINITY, DATE_MINUS_INFINITY)


def out_of_range(what: str = "timestamp") -> NoReturn:
    """Raise 22008 for a computed value outside its type."""
    raise sql_error(SqlState.DATETIME_FIELD_OVERFLOW, f"{what} out of range")


def checked(stamp_us: int) -> int:
    """Return a computed timestamp unchanged, or raise 22008 if it is out of range."""
    if TIMESTAMP_MIN <= stamp_us < TIMESTAMP_END:
        return stamp_us
    out_of_range()


def checked_date(days: int) -> int:
    """Return a computed date unchanged, or raise 22008 if it is out of range."""
    if DATE_MIN <= days < DATE_END:
        return days
    out_of_range("date")


def iso_week(year: int, month: int, day: int) -> tuple[int, int, int]:
    """ISO 8601 year, week and weekday (Monday = 1)."""
    cycles, within = divmod(year - 2000, 400)
    found = _date(2000 + within, month, day).isocalendar()
    return found[0] + cycles * 400, found[1], found[2]


def weekday(days: int) -> int:
    """Day of the week, Sunday = 0."""
    return (days + 6) % 7


def format_date(days: int) -> str:
    """ISO text of a DATE."""
    if _LOW_ORDINAL_DAYS <= days <= _HIGH_ORDINAL_DAYS:
        return _date.fromordinal(days + EPOCH_ORDINAL).isoformat()
    if days == DATE_INFINITY:
        return "infinity"
    if days == DATE_MINUS_INFINITY:
        return "-infinity"
    year, month, day = civil_of(days)
    return f"{year:04d}-{month:02d}-{day:02d}" if year > 0 else f"{1 - year:04d}-{month:02d}-{day:02d} BC"


_cached_date: Final = lru_cache(maxsize=4096)(format_date)
"""Formatted dates are cached, because the timestamps of one result mostly fall on a few days."""


_TWO_DIGITS: Final = [f"{number:02d}" for number in range(60)]
_MINUTES_AND_SECONDS: Final = [f"{minute}:{second}" for minute in _TWO_DIGITS for second in _TWO_DIGITS]


def format_time(time_us: int) -> str:
    """HH:MM:SS[.ffffff] with trailing zeros dropped."""
    seconds = time_us // SECOND_US
    hour = seconds // 3600
    text = f"{_TWO_DIGITS[hour] if 0 <= hour < 60 else hour}:{_MINUTES_AND_SECONDS[seconds % 3600]}"
    micro = time_us % SECOND_US
    return f"{text}.{str(SECOND_US + micro)[1:].rstrip('0')}" if micro else text


def format_timestamp(stamp_us: int, offset: str = "") -> str:
    """ISO text of a TIMESTAMP. The text of a zone's offset goes between the time and the era."""
    if stamp_us == INFINITY:
        return "infinity"
    if stamp_us == MINUS_INFINITY:
        return "-infinity"
    date_text = _cached_date(stamp_us // DAY_US)
    if date_text[-1] == "C":
        return f"{date_text[:-3]} {format_time(stamp_us % DAY_US)}{offset} BC"
    return f"{date_text} {format_time(stamp_us % DAY_US)}{offset}"


@lru_cache(maxsize=256)
def format_offset(seconds_east: int) -> str:
    """A zone offset as in ISO output: +00, +05:30, -00:44:30."""
    sign = "+" if seconds_east >= 0 else "-"
    minutes, second = divmod(abs(seconds_east), 60)
    hour, minute = divmod(minutes, 60)
    text = f"{sign}{hour:02d}"
    if minute or second:
        text += f":{minute:02d}"
    return f"{text}:{second:02d}" if second else text


def format_timestamptz(stamp_us: int, zone: Zone) -> str:
    """ISO text of a TIMESTAMPTZ in a zone."""
    if zone.fixed == 0 or stamp_us in _INFINITIES:
        return format_timestamp(stamp_us, "+00")
    seconds = zone.offset_at(stamp_us)
    return format_timestamp(stamp_us + seconds * SECOND_US, format_offset(seconds))


def to_zone(stamp_us: int, zone: Zone) -> int:
    """Convert an instant to the wall-clock time in a zone."""
    return stamp_us if is_infinite(stamp_us) else stamp_us + zone.offset_at(stamp_us) * SECOND_US


def from_zone(local_us: int, zone: Zone) -> int:
    """Convert a wall-clock time in a zone to an instant."""
    if is_infinite(local_us):
        return local_us
    return checked(local_us - zone.offset_of_local(local_us) * SECOND_US)


def date_to_timestamp(days: int) -> int:
    """Cast a DATE to the TIMESTAMP of its midnight. Raise 22008 if that is out of range."""
    if is_infinite_date(days):
        return INFINITY if days > 0 else MINUS_INFINITY
    stamp_us = days * DAY_US
    if not TIMESTAMP_MIN <= stamp_us < TIMESTAMP_END:
        raise sql_error(SqlState.DATETIME_FIELD_OVERFLOW, "date out of range for timestamp")
    return stamp_us


def timestamp_to_date(stamp_us: int) -> int:
    """The date part of a wall-clock time."""
    if is_infinite(stamp_us):
        return DATE_INFINITY if stamp_us > 0 else DATE_MINUS_INFINITY
    return stamp_us // DAY_US


def round_timestamp(stamp_us: int, precision: int) -> int:
    """Round to TIMESTAMP(p)'s precision, half away from zero as PostgreSQL's AdjustTimestampForTypmod."""
    if precision < 0 or precision >= 6 or is_infinite(stamp_us):
        return stamp_us
    scale = _PRECISION_STEPS[precision]
    if stamp_us >= 0:
        return (stamp_us + scale // 2) // scale * scale
    return -((-stamp_us + scale // 2) // scale * scale)
