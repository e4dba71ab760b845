"""Parses DATE, TIMESTAMP and TIMESTAMPTZ literals: ISO forms by a regular expression, others by `ParsedDateTime`."""

from __future__ import annotations

import re
from typing import Final

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.types import spellings
from txndb.sql.types.context import EvalContext
from txndb.sql.types.datetime import calendar
from txndb.sql.types.datetime.calendar import DAY_US, SECOND_US
from txndb.sql.types.datetime.moment import RELATIVE_DAYS, ParsedDateTime
from txndb.sql.types.spellings import with_rare_spellings
from txndb.sql.types.zonenames import CHANGING
from txndb.sql.types.zones import Zone, own_abbreviations
from txndb.text.deferred_pattern import DeferredPattern

_ISO_DATE: Final = DeferredPattern(r"([0-9]{4})-([0-9]{2})-([0-9]{2})\Z", re.ASCII)
_ISO_STAMP: Final = re.compile(
    r"([0-9]{4})-([0-9]{2})-([0-9]{2})[ T]([0-9]{2}):([0-9]{2}):([0-9]{2})(?:\.([0-9]{1,6}))?"
    r"(?:(Z)|([+-])([0-9]{2})(?::?([0-9]{2}))?)?\Z",
    re.ASCII,
)


def _read(text: str, what: str, ctx: EvalContext, *, clock: bool = False) -> ParsedDateTime:
    def parse(spelled: str, _ctx: EvalContext) -> ParsedDateTime:
        return ParsedDateTime(spelled, what, ctx.styles.order, session=ctx.abbreviation_zone, clock=clock)

    moment = with_rare_spellings(parse, spellings.usual_time if clock else spellings.usual_moment)(text, ctx)
    has_time_or_zone = moment.time_us is not None or moment.zone is not None
    if has_time_or_zone and "infinity" in moment.special and ctx.semantics.postgres.has_strict_datetime_input:
        moment.bad()
    return moment


def _special_local(word: str, ctx: EvalContext) -> int:
    """Return the wall-clock time for a word such as 'now', 'today' or 'infinity'. The caller handles 'epoch'."""
    if word == "infinity":
        return calendar.INFINITY
    if word == "-infinity":
        return calendar.MINUS_INFINITY
    local = calendar.to_zone(ctx.now_us(), ctx.zone)
    if word == "now":
        return local
    return (local // DAY_US + RELATIVE_DAYS[word]) * DAY_US


def parse_date(text: str, ctx: EvalContext) -> int:
    """Parse a DATE literal into days since 2000-01-01."""
    match = _ISO_DATE.match(text)
    if match is not None:
        year = int(match[1])
        month = int(match[2])
        day = int(match[3])
        if year and 1 <= month <= 12 and 1 <= day <= calendar.month_days(year, month):
            return calendar.days_of(year, month, day)
    moment = _read(text, "date", ctx)
    if moment.special == "epoch":
        return -calendar.UNIX_EPOCH_DAYS
    if moment.special:
        return calendar.timestamp_to_date(_special_local(moment.special, ctx))
    days = moment.days or 0
    if not calendar.DATE_MIN <= days < calendar.DATE_END:
        raise sql_error(SqlState.DATETIME_FIELD_OVERFLOW, f'date out of range: "{text}"')
    return days


def _iso_fields(match: re.Match[str]) -> int | None:
    """Convert a match of `_ISO_STAMP` to a wall-clock timestamp, ignoring its zone.

    Return None if a field is outside its usual range. The caller then falls back on `ParsedDateTime`, which accepts the
    value (such as 24:00:00) or raises the right error.
    """
    year = int(match[1])
    month = int(match[2])
    day = int(match[3])
    hour = int(match[4])
    minute = int(match[5])
    second = int(match[6])
    if not (year and 1 <= month <= 12 and 1 <= day <= calendar.month_days(year, month)):
        return None
    if hour > 23 or minute > 59 or second > 59:
        return None
    if match[9] is not None and (int(match[10]) >= 15 or int(match[11] or 0) >= 60):
        return None
    micro = int(f"{match[7]:0<6}") if match[7] else 0
    time_us = ((hour * 60 + minute) * 60 + second) * SECOND_US + micro
    return calendar.days_of(year, month, day) * DAY_US + time_us


def parse_timestamp(text: str, ctx: EvalContext) -> int:
    """The value of a TIMESTAMP literal; a zone in it is ignored."""
    match = _ISO_STAMP.match(text)
    if match is not None and (local := _iso_fields(match)) is not None:
        return local
    moment = _read(text, "timestamp", ctx)
    if moment.special == "epoch":
        return -calendar.UNIX_EPOCH_US
    if moment.special:
        day = _special_local(moment.special, ctx)
        return day if calendar.is_infinite(day) else day + (moment.time_us or 0)
    return _in_range((moment.days or 0) * DAY_US + (moment.time_us or 0), text)


def parse_timestamptz(text: str, ctx: EvalContext) -> int:
    """Parse a TIMESTAMPTZ literal. If it has no zone, use the session's zone."""
    match = _ISO_STAMP.match(text)
    if match is not None and (local := _iso_fields(match)) is not None:
        if match[9] is not None:
            offset = int(match[10]) * 3600 + int(match[11] or 0) * 60
            return local + (offset if match[9] == "-" else -offset) * SECOND_US
        return local if match[8] else local - ctx.zone.offset_of_local(local) * SECOND_US
    moment = _read(text, "timestamp with time zone", ctx)
    if moment.special == "epoch":
        return -calendar.UNIX_EPOCH_US
    if moment.special == "now":
        return ctx.now_us()
    if moment.special and moment.special not in RELATIVE_DAYS:
        return _special_local(moment.special, ctx)
    day = _special_local(moment.special, ctx) if moment.special else (moment.days or 0) * DAY_US
    local = day + (moment.time_us or 0)
    if isinstance(moment.zone, int):
        offset = moment.zone
    else:
        offset = (moment.zone or ctx.zone).offset_of_local(local)
    return _in_range(local - offset * SECOND_US, text)


def read_time(text: str, what: str, ctx: EvalContext) -> tuple[int, int | None]:
    """Parse a TIME or TIMETZ literal into the time of day and the offset in seconds east, which is None if absent."""
    moment = _read(text, what, ctx, clock=True)
    if moment.special == "now":
        return _special_local("now", ctx) % DAY_US, None
    if moment.special or moment.time_us is None:
        moment.bad()
    if not isinstance(moment.zone, Zone):
        return moment.time_us, moment.zone
    if moment.zone.fixed is None and moment.days is None:
        name = moment.zone.name.lower()
        if name in CHANGING or name in own_abbreviations(ctx.abbreviation_zone):
            return moment.time_us, moment.zone.offset_at(ctx.now_us())
        moment.bad()  # the zone's offset depends on the date
    local = (moment.days or 0) * DAY_US + moment.time_us
    return moment.time_us, moment.zone.offset_of_local(local)


def _in_range(stamp_us: int, text: str) -> int:
    if calendar.TIMESTAMP_MIN <= stamp_us < calendar.TIMESTAMP_END:
        return stamp_us
    raise sql_error(SqlState.DATETIME_FIELD_OVERFLOW, f'timestamp out of range: "{text}"')
