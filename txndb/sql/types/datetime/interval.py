"""The INTERVAL type: parsing, formatting (in IntervalStyle `postgres`) and arithmetic.

Invariants:
1. Months, days and microseconds are stored separately. So '1 day' and '24 hours' are different values, although they
   compare equal: ordering, equality and grouping use `sort_key`, which counts 30 days to a month and 24 hours to a day.
2. A fraction is carried into the next smaller unit, never a larger one: half a month is 15 days, and half a day is 12
   hours.
3. The two infinite intervals have more months than any finite one. They therefore need no format of their own in rows
   and keys, and sort correctly.
"""

from __future__ import annotations

import math
import re
from collections.abc import Callable
from decimal import ROUND_HALF_EVEN, Decimal
from typing import Final, NoReturn

from txndb.encoding.values import Interval as Interval
from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.types import spellings
from txndb.sql.types.context import EvalContext
from txndb.sql.types.datetime import calendar
from txndb.sql.types.datetime.calendar import DAY_US, HOUR_US, MINUTE_US, SECOND_US
from txndb.sql.types.spellings import with_rare_spellings
from txndb.sql.types.whitespace import BLANKS
from txndb.sql.types.zones import Zone
from txndb.text.deferred_pattern import DeferredPattern

MONTH_DAYS: Final = 30
YEAR_MONTHS: Final = 12
_INT32_MIN: Final = -(2**31)
_INT32_MAX: Final = 2**31 - 1
_INT64_MIN: Final = -(2**63)
_INT64_MAX: Final = 2**63 - 1
_MICROSECONDS_END: Final = 2.0**63
"""The least float that is too large for an interval's microseconds."""
_INFINITE_MONTHS: Final = 2**40
INFINITY: Final = Interval(_INFINITE_MONTHS)
MINUS_INFINITY: Final = Interval(-_INFINITE_MONTHS)
_INFINITIES: Final = {"infinity": INFINITY, "+infinity": INFINITY, "-infinity": MINUS_INFINITY}
BINARY_FORMS: Final = {
    INFINITY: Interval(_INT32_MAX, _INT32_MAX, _INT64_MAX),
    MINUS_INFINITY: Interval(_INT32_MIN, _INT32_MIN, _INT64_MIN),
}
"""The fields that stand for the infinite intervals in PostgreSQL's binary format."""


def infinite_sign(value: Interval) -> int:
    """Return 1 for infinity, -1 for minus infinity, and 0 for a finite interval."""
    return (value.months == _INFINITE_MONTHS) - (value.months == -_INFINITE_MONTHS)


def _infinite_stamp_sign(stamp_us: int) -> int:
    return (stamp_us == calendar.INFINITY) - (stamp_us == calendar.MINUS_INFINITY)


def _infinity(sign: float) -> Interval:
    """Return the infinite interval with the sign of a number. Raise 22008 for zero and NaN."""
    if sign == 0 or math.isnan(sign):
        out_of_range()
    return INFINITY if sign > 0 else MINUS_INFINITY


def checked_input(value: Interval, ctx: EvalContext) -> Interval:
    """Return an interval that was read, unless it is infinite and the context does not allow that."""
    if infinite_sign(value) and ctx.semantics.keeps_older_input:
        raise sql_error(
            SqlState.INVALID_DATETIME_FORMAT,
            f'invalid input syntax for type interval: "{format_interval(value)}"',
            hint="An immutable function can read it only in a database with FUNCTION_VERSION 18.",
        )
    return value


def out_of_range() -> NoReturn:
    raise sql_error(SqlState.DATETIME_FIELD_OVERFLOW, "interval out of range")


def make(months: int, days: int, microseconds: int) -> Interval:
    """Build an interval, checking that months and days fit in an int32 and microseconds in an int64."""
    if not (_INT32_MIN <= months <= _INT32_MAX and _INT32_MIN <= days <= _INT32_MAX):
        out_of_range()
    if not _INT64_MIN <= microseconds <= _INT64_MAX:
        out_of_range()
    return Interval(months, days, microseconds)


def sort_key(value: Interval) -> int:
    """Return the interval's total length in microseconds, counting 30 days to a month. Intervals compare by this
    number.
    """
    return (value.months * MONTH_DAYS + value.days) * DAY_US + value.microseconds


def key_form(value: Interval) -> bytes:
    """Return the form of an interval in an index key: its `sort_key` as 16 order-preserving bytes.

    The number cannot be stored as an integer, because integers in keys have only 8 bytes.
    """
    return (sort_key(value) + (1 << 127)).to_bytes(16, "big")


# The length of each unit as (months, days, microseconds).
_UNITS: Final[dict[str, tuple[int, int, int]]] = {
    name: parts
    for names, parts in (
        ("us usec usecs usecond useconds microsecond microseconds microsecon", (0, 0, 1)),
        ("ms msec msecs msecond mseconds millisecond milliseconds millisecon", (0, 0, 1000)),
        ("s sec secs second seconds", (0, 0, SECOND_US)),
        ("m min mins minute minutes", (0, 0, MINUTE_US)),
        ("h hr hrs hour hours", (0, 0, HOUR_US)),
        ("d day days", (0, 1, 0)),
        ("w week weeks", (0, 7, 0)),
        ("mon mons month months", (1, 0, 0)),
        ("y yr yrs year years", (12, 0, 0)),
        ("dec decs decade decades", (120, 0, 0)),
        ("c cent century centuries", (1200, 0, 0)),
        ("mil mils millennia millennium millenniums", (12_000, 0, 0)),
    )
    for name in names.split()
}
_ISO_UNITS: Final = {"Y": "y", "M": "mon", "D": "d", "W": "w"}
_ISO_TIME_UNITS: Final = {"H": "h", "M": "m", "S": "s"}
_NUMBER: Final = r"[+-]?\s*(?:[0-9]++\.?[0-9]*+|\.[0-9]+)"
_TOKEN: Final = DeferredPattern(
    rf"""\s+|@|,
    |(?P<time>[+-]?\s*[0-9]+:[0-9]{{1,2}}(?::[0-9]{{1,2}})?(?:\.[0-9]*)?)
    |(?P<yearmonth>[+-]?[0-9]+-[0-9]+)
    |(?P<number>{_NUMBER})
    |(?P<word>[A-Za-z]+)
    """,
    re.VERBOSE | re.ASCII,
)
_CHARACTERS_MAX: Final = 256
"""The length limit of an interval literal. It is the size of PostgreSQL's buffer (src/backend/utils/adt/datetime.c)."""
_ISO_PART: Final = DeferredPattern(rf"({_NUMBER})([YMWDHS])", re.ASCII)

# bit positions of the fields in an INTERVAL's typmod (PostgreSQL's INTERVAL_MASK) and the unit each means
_FIELD_BITS: Final = (("second", 12), ("minute", 11), ("hour", 10), ("day", 3), ("month", 1), ("year", 2))
_FULL_RANGE: Final = 0x7FFF


def fields_typmod(fields: str, precision: int = 0xFFFF) -> int:
    """The typmod of INTERVAL with a field list such as 'day' or 'hour to second'."""
    order = ("year", "month", "day", "hour", "minute", "second")
    words = fields.lower().split()
    first = order.index(words[0])
    last = order.index(words[-1])
    bits = dict(_FIELD_BITS)
    mask = sum(1 << bits[name] for name in order[first : last + 1])
    return mask << 16 | precision


def fields_of(typmod: int) -> str:
    """Return the field list that an INTERVAL typmod encodes, such as 'hour to second', or '' if it allows
    all fields.
    """
    mask = typmod >> 16 & _FULL_RANGE
    named = [name for name, bit in _FIELD_BITS if mask & 1 << bit]
    if mask == _FULL_RANGE or not named:
        return ""
    return named[0] if len(named) == 1 else f"{named[-1]} to {named[0]}"


def _default_unit(typmod: int) -> str:
    """Return the unit of a bare number: the typmod's smallest field, or seconds without a typmod."""
    mask = _FULL_RANGE if typmod < 0 else typmod >> 16 & _FULL_RANGE
    return next((name for name, bit in _FIELD_BITS if mask & 1 << bit), "second")


class _Sum:
    """Accumulates the parts of an interval during parsing, and cascades fractions to smaller units."""

    def __init__(self) -> None:
        self.months = 0
        self.days = 0
        self.microseconds = 0
        self._seen: set[tuple[int, int, int]] = set()

    def claim(self, *units: str) -> None:
        """Mark these units as given, and raise ValueError if one was given before.

        Seconds with a fraction also count as giving milliseconds and microseconds.
        """
        parts = {_UNITS[unit] for unit in units}
        if parts & self._seen:
            raise ValueError(units)
        self._seen |= parts

    def add(self, number: str, unit: str) -> None:
        """Add an amount of one unit to the interval."""
        months, days, micros = _UNITS[unit]
        value = Decimal("".join(number.split()))
        if months:
            self._add_months(value * months, whole_months=months > 1)
        elif days:
            self._add_days(value * days)
        else:
            self.microseconds += _rounded(value * micros)

    def _add_months(self, months: Decimal, whole_months: bool) -> None:
        if whole_months:
            self.months += int(months.to_integral_value(ROUND_HALF_EVEN))
            return
        whole = int(months)
        self.months += whole
        self._add_days((months - whole) * MONTH_DAYS)

    def _add_days(self, days: Decimal) -> None:
        whole = int(days)
        self.days += whole
        self.microseconds += _rounded((days - whole) * DAY_US)


def _rounded(value: Decimal) -> int:
    return int(value.to_integral_value(ROUND_HALF_EVEN))


def interval_parser(typmod: int = -1) -> Callable[[str, EvalContext], Interval]:
    """Return the input function for intervals with a type modifier."""

    def parse(text: str, ctx: EvalContext) -> Interval:
        is_strict = ctx.semantics.postgres.has_strict_datetime_input
        return checked_input(parse_interval(text, typmod, is_strict=is_strict), ctx)

    return with_rare_spellings(parse, spellings.usual_interval)


def parse_interval(text: str, typmod: int = -1, *, is_strict: bool = False) -> Interval:
    """Return the value of an INTERVAL literal. Raise 22007 when malformed, 22008/22015 when out of range."""
    body = text.strip(BLANKS)
    try:
        if len(body) > _CHARACTERS_MAX or (is_strict and body.lower().partition("ago")[2].strip(" ,@")):
            raise ValueError(text)
        if infinite := _INFINITIES.get(body.lower().lstrip("@ ").replace("- ", "-").replace("+ ", "+")):
            return infinite
        parts = _parse_iso(body) if body[:1] in ("P", "p") else _parse_words(body, typmod)
    except (KeyError, ValueError):
        raise sql_error(
            SqlState.INVALID_DATETIME_FORMAT, f'invalid input syntax for type interval: "{text}"'
        ) from None
    fits = _INT32_MIN <= parts.months <= _INT32_MAX and _INT32_MIN <= parts.days <= _INT32_MAX
    if not (fits and _INT64_MIN <= parts.microseconds <= _INT64_MAX):
        raise sql_error(SqlState.INTERVAL_FIELD_OVERFLOW, f'interval field value out of range: "{text}"')
    return apply_interval_typmod(Interval(parts.months, parts.days, parts.microseconds), typmod)


def _parse_words(text: str, typmod: int) -> _Sum:
    default_unit = _default_unit(typmod)
    from_minutes = fields_of(typmod) == "minute to second" if typmod >= 0 else False
    parts = _Sum()
    pending = ""
    ago = False
    at = 0
    any_field = False
    while at < len(text):
        match = _TOKEN.match(text, at)
        if match is None:
            raise ValueError(text)
        at = match.end()
        kind = match.lastgroup
        token = match[0]
        if kind is None:
            continue
        any_field = True
        if kind == "word":
            word = token.lower()
            if pending:
                _add_single(parts, pending, word)
            elif word == "ago":
                ago = True
            else:
                raise KeyError(word)
            pending = ""
            continue
        if pending:
            # "3 4:05:06": a number right before a time counts days.
            _add_single(parts, pending, "day" if kind == "time" or default_unit == "hour" else default_unit)
            pending = ""
        if kind == "number":
            pending = token
        else:
            _add_compound(parts, kind, token, from_minutes)
    if pending:
        _add_single(parts, pending, default_unit)
    if not any_field:
        raise ValueError(text)
    if ago:
        parts.months = -parts.months
        parts.days = -parts.days
        parts.microseconds = -parts.microseconds
    return parts


def _add_single(parts: _Sum, number: str, unit: str) -> None:
    fraction = unit in _UNITS and _UNITS[unit] == _UNITS["s"] and number.partition(".")[2].strip("0")
    parts.claim(*(("s", "ms", "us") if fraction else (unit,)))
    parts.add(number, unit)


def _add_compound(parts: _Sum, kind: str, token: str, from_minutes: bool) -> None:
    """Add a token with several fields to `parts`: years and months such as `1-6`, or a time such as `4:05:06`.

    A time `a:b` means hours and minutes. With a fraction, or under MINUTE TO SECOND, it means minutes and seconds.
    """
    negative = token[0] == "-"
    body = token.lstrip("+-")
    if kind == "yearmonth":
        years, months = body.split("-")
        if int(months) >= YEAR_MONTHS:
            raise sql_error(SqlState.INTERVAL_FIELD_OVERFLOW, f'interval field value out of range: "{token}"')
        parts.claim("mon")
        total = int(years) * YEAR_MONTHS + int(months)
        parts.months += -total if negative else total
        return
    parts.claim("h", "m", "s", "ms", "us")
    if body.count(":") == 1 and (from_minutes or "." in body):
        body = f"0:{body}"
    hour, minute, *rest = body.split(":")
    second = rest[0] if rest else "0"
    if int(minute) > 59 or Decimal(second) >= 60:
        raise sql_error(SqlState.INTERVAL_FIELD_OVERFLOW, f'interval field value out of range: "{token}"')
    micros = int(hour) * HOUR_US + int(minute) * MINUTE_US + _rounded(Decimal(second) * SECOND_US)
    parts.microseconds += -micros if negative else micros


def _parse_iso(text: str) -> _Sum:
    """ISO 8601 durations: with designators, P1Y2M3DT4H5M6.7S, or as a date, P0001-02-03T04:05:06.7."""
    parts = _Sum()
    date, _, time = text[1:].upper().partition("T")
    if not date and not time:
        raise ValueError(text)
    for section, units, mark, width in ((date, _ISO_UNITS, "-", 8), (time, _ISO_TIME_UNITS, ":", 6)):
        plain = re.fullmatch(rf"([0-9]{{{width - 4}}})([0-9]{{2}})([0-9]{{2}})", section) or re.fullmatch(
            rf"({_NUMBER})(?:{mark}({_NUMBER})(?:{mark}({_NUMBER}))?)?", section
        )
        if plain is not None:
            for number, unit in zip(plain.groups("0"), units.values(), strict=False):
                parts.add(number, unit)
        elif _ISO_PART.sub("", section):
            raise ValueError(text)
        else:
            for number, letter in _ISO_PART.findall(section):
                parts.add(number, units[letter])
    return parts


def apply_interval_typmod(value: Interval, typmod: int) -> Interval:
    """Make an interval fit a typmod: drop units below its smallest field, and round the seconds to its precision.

    For example, INTERVAL HOUR turns '1 day 02:30:00' into '1 day 02:00:00'.
    """
    if typmod < 0 or infinite_sign(value):
        return value
    mask = typmod >> 16 & _FULL_RANGE
    precision = typmod & 0xFFFF
    months = value.months
    days = value.days
    micros = value.microseconds
    if mask != _FULL_RANGE:
        smallest = _default_unit(typmod)
        if smallest == "year":
            months = truncated(months, YEAR_MONTHS)
        if smallest in ("year", "month"):
            days = 0
        if smallest in ("year", "month", "day"):
            micros = 0
        elif smallest in ("hour", "minute"):
            micros = truncated(micros, HOUR_US if smallest == "hour" else MINUTE_US)
    if precision < 6:
        micros = calendar.round_timestamp(micros, precision)
    return make(months, days, micros)


def format_interval(value: Interval) -> str:
    """IntervalStyle postgres: '1 year 2 mons 3 days 04:05:06.7'."""
    if sign := infinite_sign(value):
        return "infinity" if sign > 0 else "-infinity"
    years, months = split(value.months, YEAR_MONTHS)
    parts: list[str] = []
    negative_before = False
    for count, unit in ((years, "year"), (months, "mon"), (value.days, "day")):
        if count:
            plus = "+" if negative_before and count > 0 else ""
            parts.append(f"{plus}{count} {unit}{'' if count == 1 else 's'}")
            negative_before = count < 0
    if value.microseconds or not parts:
        negative = value.microseconds < 0
        plus = "-" if negative else ("+" if negative_before else "")
        parts.append(plus + calendar.format_time(abs(value.microseconds)))
    return " ".join(parts)


def add(a: Interval, b: Interval) -> Interval:
    if abs(a.months) + abs(b.months) >= _INFINITE_MONTHS:
        return _infinity(infinite_sign(a) + infinite_sign(b))
    return make(a.months + b.months, a.days + b.days, a.microseconds + b.microseconds)


def subtract(a: Interval, b: Interval) -> Interval:
    if abs(a.months) + abs(b.months) >= _INFINITE_MONTHS:
        return _infinity(infinite_sign(a) - infinite_sign(b))
    return make(a.months - b.months, a.days - b.days, a.microseconds - b.microseconds)


def negate(value: Interval) -> Interval:
    if sign := infinite_sign(value):
        return _infinity(-sign)
    return make(-value.months, -value.days, -value.microseconds)


def truncated(value: int, step: int) -> int:
    """Round toward zero to a multiple of `step`."""
    return split(value, step)[0] * step


def split(value: int, step: int) -> tuple[int, int]:
    """Return the quotient and the remainder, both with the sign of the value."""
    whole = abs(value) // step
    return (whole, value - whole * step) if value >= 0 else (-whole, value + whole * step)


def whole_microseconds(seconds: float) -> int:
    """Convert seconds to microseconds; raises 22008 if no interval can hold them."""
    micros = seconds * SECOND_US
    if not -_MICROSECONDS_END < micros < _MICROSECONDS_END:
        out_of_range()
    return round(micros)


def scale(value: Interval, factor: float, *, may_be_infinite: bool = False) -> Interval:
    """Implement `interval * float8`. Fractions of months and days carry over to the smaller units."""
    if infinite_sign(value) or (may_be_infinite and math.isinf(factor)):
        return _infinity(sort_key(value) * factor)
    return _cascaded(value.months * factor, value.days * factor, value.microseconds * factor)


def divide(value: Interval, divisor: float) -> Interval:
    """Implement `interval / float8`. Raise 22012 if the divisor is zero."""
    if divisor == 0:
        raise sql_error(SqlState.DIVISION_BY_ZERO, "division by zero")
    if sign := infinite_sign(value):
        return _infinity(sign / divisor)
    return _cascaded(value.months / divisor, value.days / divisor, value.microseconds / divisor)


def _cascaded(exact_months: float, exact_days: float, exact_micros: float) -> Interval:
    """Build an interval, carrying fractions over to smaller units. Raise 22008 if a part is out of range or NaN."""
    if not (abs(exact_months) < _MICROSECONDS_END and abs(exact_days) < _MICROSECONDS_END):
        out_of_range()
    months = int(exact_months)
    days = int(exact_days)
    month_days = _cleaned((exact_months - months) * MONTH_DAYS)
    seconds = _cleaned((exact_days - days + month_days - int(month_days)) * 86_400.0)
    if abs(seconds) >= 86_400:
        whole = int(seconds / 86_400)
        days = days + whole
        seconds = seconds - whole * 86_400.0
    days += int(month_days)
    micros = exact_micros + seconds * SECOND_US
    if not abs(micros) < _MICROSECONDS_END:
        out_of_range()
    return make(months, days, round(micros))


def _cleaned(value: float) -> float:
    """Round to six decimal places, to remove floating-point error."""
    return round(value * 1e6) / 1e6


def add_to_timestamp(stamp_us: int, span: Interval) -> int:
    """timestamp + interval: months first (the day clamped to the month's end), then days, then the time."""
    if span.months and (sign := infinite_sign(span)):
        return _moved_infinitely(stamp_us, sign)
    if calendar.is_infinite(stamp_us):
        return stamp_us
    if span.months:
        stamp_us = _add_months(stamp_us, span.months)
    return calendar.checked(stamp_us + span.days * DAY_US + span.microseconds)


def _moved_infinitely(stamp_us: int, sign: int) -> int:
    if _infinite_stamp_sign(stamp_us) == -sign:
        calendar.out_of_range()
    return calendar.INFINITY if sign > 0 else calendar.MINUS_INFINITY


def _add_months(stamp_us: int, months: int) -> int:
    fields = calendar.fields_of(stamp_us)
    total = fields.year * YEAR_MONTHS + fields.month - 1 + months
    year = total // YEAR_MONTHS
    month = total % YEAR_MONTHS + 1
    day = min(fields.day, calendar.month_days(year, month))
    return calendar.checked(calendar.days_of(year, month, day) * DAY_US + stamp_us % DAY_US)


def add_to_timestamptz(stamp_us: int, span: Interval, zone: Zone) -> int:
    """Implement `timestamptz + interval`.

    Months and days are added to the wall-clock time in `zone`, so adding a day across a daylight saving change keeps
    the time of day. The microseconds are then added as elapsed time.
    """
    if span.months and (sign := infinite_sign(span)):
        return _moved_infinitely(stamp_us, sign)
    if calendar.is_infinite(stamp_us):
        return stamp_us
    if span.months or span.days:
        local = calendar.to_zone(stamp_us, zone)
        local = add_to_timestamp(local, Interval(span.months, span.days, 0))
        stamp_us = calendar.from_zone(local, zone)
    return calendar.checked(stamp_us + span.microseconds)


def between(a_us: int, b_us: int, *, may_be_infinite: bool = False) -> Interval:
    """Implement `timestamp - timestamp`. The result has whole days and a remaining time."""
    if calendar.is_infinite(a_us) or calendar.is_infinite(b_us):
        if may_be_infinite:
            return _infinity(_infinite_stamp_sign(a_us) - _infinite_stamp_sign(b_us))
        raise sql_error(SqlState.DATETIME_FIELD_OVERFLOW, "cannot subtract infinite timestamps")
    return justify_hours(Interval(0, 0, a_us - b_us))


def _carried(large: int, small: int, unit: int) -> tuple[int, int]:
    """Carry whole units from the small field into the large one, and give both fields the same sign.

    `unit` is the size of one large unit in small units. For months and days it is 30, and (1, 45) becomes (2, 15).
    """
    whole, rest = split(small, unit)
    return _same_sign(large + whole, rest, unit)


def _same_sign(large: int, small: int, unit: int) -> tuple[int, int]:
    """Give two adjacent fields the same sign, keeping their total: 1 month and -5 days become 0 months and 25 days.

    `unit` is the size of one large unit in small units, and `abs(small)` must be less than it.
    """
    if large > 0 and small < 0:
        return large - 1, small + unit
    if large < 0 and small > 0:
        return large + 1, small - unit
    return large, small


def justify_hours(value: Interval) -> Interval:
    """Convert whole 24-hour spans to days, and give the days and the time the same sign."""
    if infinite_sign(value):
        return value
    days, micros = _carried(value.days, value.microseconds, DAY_US)
    return make(value.months, days, micros)


def justify_days(value: Interval) -> Interval:
    """Convert whole 30-day spans to months, and give the months and the days the same sign."""
    if infinite_sign(value):
        return value
    months, days = _carried(value.months, value.days, MONTH_DAYS)
    return make(months, days, value.microseconds)


def justify_interval(value: Interval) -> Interval:
    """Apply both `justify_hours` and `justify_days`, with one sign for all three parts."""
    if infinite_sign(value):
        return value
    step = justify_days(justify_hours(justify_days(value) if value.days * value.microseconds > 0 else value))
    months = step.months
    days = step.days
    micros = step.microseconds
    if months > 0 and (days < 0 or (days == 0 and micros < 0)):
        months = months - 1
        days = days + MONTH_DAYS
    elif months < 0 and (days > 0 or (days == 0 and micros > 0)):
        months = months + 1
        days = days - MONTH_DAYS
    days, micros = _same_sign(days, micros, DAY_US)
    return make(months, days, micros)


def age(a_us: int, b_us: int, *, may_be_infinite: bool = False) -> Interval:
    """age(a, b): the difference in calendar years, months, days and time of two wall-clock values."""
    if calendar.is_infinite(a_us) or calendar.is_infinite(b_us):
        if may_be_infinite:
            return _infinity(_infinite_stamp_sign(a_us) - _infinite_stamp_sign(b_us))
        raise sql_error(SqlState.DATETIME_FIELD_OVERFLOW, "timestamp out of range")
    if a_us < b_us:
        return negate(age(b_us, a_us))
    later = calendar.fields_of(a_us)
    earlier = calendar.fields_of(b_us)
    months = (later.year - earlier.year) * YEAR_MONTHS + later.month - earlier.month
    days = later.day - earlier.day
    micros = a_us % DAY_US - b_us % DAY_US
    if micros < 0:
        micros = micros + DAY_US
        days = days - 1
    if days < 0:
        # borrow the month of the earlier date, as PostgreSQL's timestamp_age does
        days = days + calendar.month_days(earlier.year, earlier.month)
        months = months - 1
    return make(months, days, micros)
