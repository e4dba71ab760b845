"""`to_char` for dates, times and intervals, and the parser for its templates, such as 'YYYY-MM-DD'.

The patterns are those in the table "Template Patterns for Date/Time Formatting" of the PostgreSQL manual. A template is
parsed once, and cached as a sequence of `Piece`s: fields, quoted text and other characters. The prefix FM suppresses
padding, and the suffix TH or th adds an ordinal ending. Localized names (TM) are always in English.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.large_values import text_cache
from txndb.sql.types.context import EvalContext
from txndb.sql.types.datetime import calendar
from txndb.sql.types.datetime.calendar import DAY_US, SECOND_US, Fields
from txndb.sql.types.datetime.interval import Interval, infinite_sign, split
from txndb.sql.types.numeric.templates import ordinal
from txndb.sql.types.zones import Zone
from txndb.text.deferred_pattern import DeferredPattern

ROMAN: Final = ("I", "II", "III", "IV", "V", "VI", "VII", "VIII", "IX", "X", "XI", "XII")
_FIELDS: Final = """
HH24 HH12 HH MI SSSSS SSSS SS MS US FF1 FF2 FF3 FF4 FF5 FF6 A.M. a.m. P.M. p.m. AM am PM pm Y,YYY YYYY YYY YY Y IYYY IYY
IY I B.C. b.c. A.D. a.d. BC bc AD ad MONTH Month month MON Mon mon MM DAY Day day DY Dy dy DDD IDDD DD D ID WW W IW CC J
Q RM rm TZH TZM TZ tz OF
"""
_ALTERNATIVES: Final = "|".join(sorted(map(re.escape, _FIELDS.split()), key=len, reverse=True))
_PIECE: Final = DeferredPattern(
    r'(?P<escaped>\\")|(?P<quoted>"(?>[^"\\]++|\\.)*+"?)|(?P<fm>FM|fm)|(?P<skip>FX|TM)'
    rf"|(?P<field>{_ALTERNATIVES})(?P<suffix>TH|th)?|(?P<other>.)",
    re.DOTALL,
)


_HALF_DAYS: Final = ("AM", "PM", "A.M.", "P.M.")


class Piece(NamedTuple):
    """A part of a template: a field (with its modifiers), or literal text when `field` is empty."""

    field: str
    text: str
    fill: bool
    suffix: str
    quoted: bool = False


_LOWER_FIELDS: Final = DeferredPattern(
    "(hh24|hh12|hh|mi|sssss|ssss|ss|ms|us|ff[1-6]|y,yyy|yyyy|yyy|yy|y|iyyy|iyy|iy|i|mm|ddd|iddd|dd|d|id|ww|w|iw|cc|j|q"
    "|tzh|tzm|of)"
)


def _with_upper_fields(template: str) -> str:
    """Convert a template's numeric patterns to upper case, so that 'yyyy' means 'YYYY'.

    Word patterns such as 'Month' are left alone, because their case determines the case of the output.
    """
    out = []
    for part in re.split(
        r'(\\"|"(?>[^"\\]++|\\.)*+"?|MONTH|Month|month|MON|Mon|mon|DAY|Day|day|DY|Dy|dy|a\.m\.|p\.m\.|am|pm'
        r"|a\.d\.|b\.c\.|ad|bc|rm|tz(?![hm])|th|fm)",
        template,
    ):
        known = part.startswith(('"', '\\"')) or _SPELLED.fullmatch(part.lower())
        out.append(part if known else _LOWER_FIELDS.sub(lambda found: found[0].upper(), part))
    return "".join(out)


_SPELLED: Final = DeferredPattern(r"month|mon|day|dy|[ap]\.m\.|[ap]m|a\.d\.|b\.c\.|ad|bc|rm|tz|th|fm")


@text_cache(256)
def pieces_of(template: str) -> tuple[Piece, ...]:
    out = []
    fill = True
    for found in _PIECE.finditer(_with_upper_fields(template)):
        kind = found.lastgroup
        if kind == "fm":
            fill = False
        elif kind == "quoted":
            text = re.sub(r'\\(.)|"\Z', r"\1", found[0][1:])
            out.append(Piece("", text, True, "", True))
        elif kind == "escaped":
            out.append(Piece("", '"', True, ""))
        elif kind == "other":
            out.append(Piece("", found[0], True, ""))
        elif kind != "skip":
            out.append(Piece(found["field"], "", fill, found["suffix"] or ""))
            fill = True
    return tuple(out)


class _Moment(NamedTuple):
    """A timestamp prepared for `to_char`: its local fields, its local date in days, its zone (if any) and its raw
    value.
    """

    fields: Fields
    days: int
    zone: Zone | None
    instant_us: int


def _number(value: int, width: int, piece: Piece) -> str:
    text = f"{'-' if value < 0 else ''}{abs(value):0{width}d}" if piece.fill else str(value)
    return text + ordinal(value, piece.suffix)


def _named(name: str, width: int, piece: Piece) -> str:
    if piece.field.isupper():
        name = name.upper()
    elif piece.field.islower():
        name = name.lower()
    return name.ljust(width) if piece.fill else name


def _clock(piece: Piece, fields: Fields) -> str | None:
    name = piece.field
    if name in ("HH", "HH12"):
        return _number(fields.hour % 12 or 12, 2, piece)
    simple = {"HH24": fields.hour, "MI": fields.minute, "SS": fields.second}
    if name in simple:
        return _number(simple[name], 2, piece)
    if name in ("MS", "US") or name.startswith("FF"):
        digits = {"MS": 3, "US": 6}.get(name) or int(name[2])
        return _number(fields.micro // 10 ** (6 - digits), digits, piece)
    if name in ("SSSS", "SSSSS"):
        return str((fields.hour * 60 + fields.minute) * 60 + fields.second)
    return _half_day(name, fields.hour) if name.upper() in _HALF_DAYS else None


def _half_day(name: str, hour: int) -> str:
    text = "PM" if hour >= 0 and hour % 24 >= 12 else "AM"
    text = f"{text[0]}.M." if "." in name else text
    return text if name[0].isupper() else text.lower()


def _shown_year(year: int) -> int:
    return year if year > 0 else 1 - year


def _year(piece: Piece, moment: _Moment) -> str | None:
    name = piece.field
    fields = moment.fields
    year = _shown_year(fields.year)
    if name == "Y,YYY":
        text = f"{year // 1000},{year % 1000:03d}"
        return text + ordinal(year, piece.suffix)
    if name in ("IYYY", "IYY", "IY", "I"):
        year = _shown_year(calendar.iso_week(fields.year, fields.month, fields.day)[0])
        name = name.replace("I", "Y", 1)
    if name in ("YYYY", "YYY", "YY", "Y"):
        return _number(year if name == "YYYY" else year % 10 ** len(name), len(name), piece)
    if name.upper() in ("BC", "AD", "B.C.", "A.D."):
        text = "BC" if fields.year <= 0 else "AD"
        text = f"{text[0]}.{text[1]}." if "." in name else text
        return text if name[0].isupper() else text.lower()
    if name == "CC":
        century = (fields.year + 99) // 100 if fields.year > 0 else -((100 - fields.year) // 100)
        return _number(century, 2, piece)
    return None


def _calendar_field(piece: Piece, moment: _Moment) -> str | None:
    name = piece.field
    fields = moment.fields
    days = moment.days
    if name.upper() in ("MONTH", "MON"):
        full = calendar.MONTH_NAMES[fields.month - 1]
        return _named(full, 9, piece) if name.upper() == "MONTH" else _named(full[:3], 3, piece)
    weekday = calendar.weekday(days)
    if name.upper() in ("DAY", "DY"):
        full = calendar.DAY_NAMES[weekday]
        return _named(full, 9, piece) if name.upper() == "DAY" else _named(full[:3], 3, piece)
    if name.upper() == "RM":
        return _roman(fields.month, piece)
    if name in ("IW", "IDDD"):
        week = calendar.iso_week(fields.year, fields.month, fields.day)[1]
        return _number(week, 2, piece) if name == "IW" else _number((week - 1) * 7 + (weekday or 7), 3, piece)
    if name in ("DDD", "WW"):
        before = days - calendar.days_of(fields.year, 1, 1)
        return _number((before if name == "DDD" else before // 7) + 1, len(name), piece)
    numbers = {
        "MM": fields.month,
        "DD": fields.day,
        "D": weekday + 1,
        "ID": weekday or 7,
        "Q": (fields.month - 1) // 3 + 1,
        "W": (fields.day - 1) // 7 + 1,
        "J": days + calendar.EPOCH_JULIAN,
    }
    return _number(numbers[name], 2 if name in ("MM", "DD") else 1, piece) if name in numbers else None


def _roman(month: int, piece: Piece) -> str:
    text = ROMAN[month - 1] if piece.field == "RM" else ROMAN[month - 1].lower()
    return text.ljust(4) if piece.fill else text


def _zone_field(piece: Piece, moment: _Moment) -> str:
    name = piece.field
    zone = moment.zone
    if zone is None:
        return {"TZ": "", "tz": "", "OF": "+00", "TZH": "+00", "TZM": "00"}[name]
    offset = zone.offset_at(moment.instant_us)
    if name in ("TZ", "tz"):
        text = zone.abbreviation_at(moment.instant_us)
        return text if name == "TZ" else text.lower()
    hours = f"{'+' if offset >= 0 else '-'}{abs(offset) // 3600:02d}"
    minutes = abs(offset) // 60 % 60
    if name == "TZH":
        return hours
    if name == "TZM":
        return f"{minutes:02d}"
    return f"{hours}:{minutes:02d}" if minutes else hours


def _render(template: str, moment: _Moment) -> str:
    out = []
    for piece in pieces_of(template):
        if not piece.field:
            out.append(piece.text)
            continue
        text = _clock(piece, moment.fields)
        if text is None:
            text = _year(piece, moment)
        if text is None and piece.field not in ("TZ", "tz", "OF", "TZH", "TZM"):
            text = _calendar_field(piece, moment)
        out.append(_zone_field(piece, moment) if text is None else text)
    return "".join(out)


def timestamp_to_char(stamp_us: int, template: str) -> str | None:
    """to_char(timestamp, text); NULL for an infinity or an empty template."""
    if not template or calendar.is_infinite(stamp_us):
        return None
    return _render(template, _Moment(calendar.fields_of(stamp_us), stamp_us // DAY_US, None, stamp_us))


def timestamptz_to_char(ctx: EvalContext, stamp_us: int, template: str) -> str | None:
    """to_char(timestamptz, text) in the session's zone."""
    if not template or calendar.is_infinite(stamp_us):
        return None
    local = calendar.to_zone(stamp_us, ctx.zone)
    return _render(template, _Moment(calendar.fields_of(local), local // DAY_US, ctx.zone, stamp_us))


def time_of_day(ctx: EvalContext) -> str | None:
    """timeofday(): the clock's time in the session's zone, in a form that does not depend on DateStyle."""
    return timestamptz_to_char(ctx, ctx.clock_us(), "Dy Mon DD HH24:MI:SS.US YYYY TZ")


def interval_to_char(span: Interval, template: str) -> str | None:
    """Implement `to_char(interval, text)`. Fields are not normalized, so HH24 shows 30 for an interval of 30 hours."""
    if not template or infinite_sign(span):
        return None
    return "".join(
        _interval_text(piece, span) if piece.field else piece.text for piece in pieces_of(template)
    )


def _interval_text(piece: Piece, span: Interval) -> str:
    name = piece.field
    years, months = split(span.months, 12)
    if name.upper() in _HALF_DAYS:
        return _half_day(name, span.microseconds // (3600 * SECOND_US))
    if name in ("RM", "rm"):
        # Negative months count back from the end of the year. Whole years print as December, or as January if they
        # are negative.
        month = months + 13 if months < 0 else months or (12 if years > 0 else 1)
        return _roman(month, piece) if span.months else ""
    if name == "Q" and not months:
        return ""
    if name == "Y,YYY":
        thousands, rest = split(years, 1000)
        return f"{thousands},{rest:03d}" + ordinal(years, piece.suffix)
    if not (found := _interval_clock(name, span) or _interval_days(name, span)):
        hint = "Intervals are not tied to specific calendar dates."
        raise sql_error(
            SqlState.INVALID_DATETIME_FORMAT, "invalid format specification for an interval value", hint=hint
        )
    value, width = found
    return f"{value:0{width if piece.fill else 0}d}" + ordinal(value, piece.suffix)


def _signed(value: int, width: int) -> tuple[int, int]:
    """Return `value` and the width to pad it to: `width`, plus one for the minus sign if it is negative."""
    return value, width + (value < 0)


def _interval_clock(name: str, span: Interval) -> tuple[int, int] | None:
    """Return the value and the width of a template field for an interval's time part."""
    seconds, micro = split(span.microseconds, SECOND_US)
    if name in ("SSSS", "SSSSS"):
        return seconds, 0
    if name in ("MS", "US") or name.startswith("FF"):
        digits = {"MS": 3, "US": 6}.get(name) or int(name[2])
        return split(micro, 10 ** (6 - digits))[0], digits
    hours, rest = split(seconds, 3600)
    if name in ("HH", "HH12"):
        return split(hours, 12)[1] or 12, 2 + (hours < 0)
    simple = {"HH24": hours, "MI": split(rest, 60)[0], "SS": split(rest, 60)[1]}
    return _signed(simple[name], 2) if name in simple else None


def _interval_days(name: str, span: Interval) -> tuple[int, int] | None:
    """Return the value and the width of a template field for an interval's years, months and days."""
    years, months = split(span.months, 12)
    if name in ("YYYY", "YYY", "YY", "Y"):
        value = years if name == "YYYY" else split(years, 10 ** len(name))[1]
        return value, len(name) + (years < 0)
    day_of_year = span.months * 30 + span.days
    numbers = {
        "CC": _signed(split(years, 100)[0], 2),
        "Q": (split(months - 1, 3)[0] + 1, 1),
        "MM": _signed(months, 2),
        "WW": (split(day_of_year - 1, 7)[0] + 1, 2),
        "W": (split(span.days - 1, 7)[0] + 1, 1),
        "DDD": (day_of_year, 3),
        "DD": (span.days, 2),
    }
    return numbers[name] if name in numbers else _interval_date(name, span)


def _interval_date(name: str, span: Interval) -> tuple[int, int] | None:
    """Return the value and padding width of J or an ISO week pattern such as IW for an interval, or None for another
    pattern.

    These patterns need a date, so the interval's years, months and days are read as one. Month 0 is then December of
    the previous year.
    """
    year, month = divmod(span.months - 1, 12)
    days = calendar.days_of(year, month + 1, 1) + span.days - 1
    if name == "J":
        return days + calendar.EPOCH_JULIAN, 1
    iso_year, week, weekday = calendar.iso_week(*calendar.civil_of(days))
    if name in ("IYYY", "IYY", "IY", "I"):
        value = iso_year if name == "IYYY" else split(iso_year, 10 ** len(name))[1]
        return value, len(name) + (span.months <= -12)
    return {"IW": (week, 2), "IDDD": ((week - 1) * 7 + weekday, 3)}.get(name)
