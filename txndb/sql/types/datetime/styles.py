"""Formats dates, timestamps and intervals under non-default settings of DateStyle and IntervalStyle."""

from __future__ import annotations

from txndb.sql.types.context import Styles
from txndb.sql.types.datetime import calendar
from txndb.sql.types.datetime.calendar import DAY_NAMES, DAY_US, HOUR_US, MINUTE_US, MONTH_NAMES, SECOND_US
from txndb.sql.types.datetime.interval import Interval, format_interval, infinite_sign, split
from txndb.sql.types.zones import Zone


def format_date(styles: Styles, days: int) -> str:
    """Format a date in a non-ISO style: 12/17/1997, 17.12.1997 or 12-17-1997."""
    if calendar.is_infinite_date(days):
        return calendar.format_date(days)
    year, month, day = calendar.civil_of(days)
    first, second = (day, month) if styles.date == "German" or styles.order == "DMY" else (month, day)
    mark = {"SQL": "/", "German": ".", "Postgres": "-"}[styles.date]
    return f"{first:02d}{mark}{second:02d}{mark}" + (f"{year:04d}" if year > 0 else f"{1 - year:04d} BC")


def format_timestamp(styles: Styles, zone: Zone | None, stamp_us: int) -> str:
    """Format a timestamp in a non-ISO style, such as 12/17/1997 07:37:16 PST or Wed Dec 17 07:37:16 1997 PST."""
    if calendar.is_infinite(stamp_us):
        return calendar.format_timestamp(stamp_us)
    days, time_us = divmod(stamp_us if zone is None else calendar.to_zone(stamp_us, zone), DAY_US)
    date, *era = format_date(styles, days).split()
    words = [date, calendar.format_time(time_us)]
    if styles.date == "Postgres":
        _, month, day = calendar.civil_of(days)
        named = [MONTH_NAMES[month - 1][:3], f"{day:02d}"][:: -1 if styles.order == "DMY" else 1]
        words = [DAY_NAMES[calendar.weekday(days)][:3], *named, words[1], date.rpartition("-")[2]]
    if zone is not None:
        words.append(zone.abbreviation_at(stamp_us))
    return " ".join(words + era)


def _counts(value: Interval) -> list[str]:
    """Return the years, months, days, hours, minutes and seconds as signed texts. A zero becomes an empty text."""
    hours, rest = split(value.microseconds, HOUR_US)
    minutes, rest = split(rest, MINUTE_US)
    seconds = f"{rest / SECOND_US:.6f}".rstrip("0").rstrip(".") if rest else ""
    return [*(str(n or "") for n in (*split(value.months, 12), value.days, hours, minutes)), seconds]


def iso_interval(value: Interval) -> str:
    """Format an interval in the style iso_8601, as in P1Y2M3DT4H5M6.7S."""
    if infinite_sign(value):
        return format_interval(value)
    parts = [count and count + unit for count, unit in zip(_counts(value), "YMDHMS", strict=True)]
    date = "".join(parts[:3])
    time = "".join(parts[3:])
    return f"P{date}" if date and not time else f"P{date}T{time or '0S'}"


def verbose_interval(value: Interval) -> str:
    """Format an interval in the style postgres_verbose, as in `@ 1 year 2 mons -3 days ago`."""
    if infinite_sign(value):
        return format_interval(value)
    ago = (value.months or value.days or value.microseconds) < 0
    if ago:
        value = Interval(-value.months, -value.days, -value.microseconds)
    units = ("year", "mon", "day", "hour", "min", "sec")
    parts = [
        f"{count} {unit}{'' if count == '1' or (count, unit) == ('-1', 'sec') else 's'}"
        for count, unit in zip(_counts(value), units, strict=True)
        if count
    ]
    return f"@ {' '.join(parts) or 0}{' ago' if ago else ''}"
