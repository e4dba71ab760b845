"""Parses a date, time and zone from text, by the rules of appendix B of PostgreSQL's manual.

The text is split into tokens. Each token sets one or more fields (year, month, time, zone and so on), and no field may
be set twice. Which field a bare number sets depends on the fields that are already set, and on DateStyle's order, such
as MDY. Bad syntax raises 22007, and a field out of range raises 22008.
"""

from __future__ import annotations

import re
from typing import Final, NoReturn

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.types.datetime import calendar
from txndb.sql.types.datetime.calendar import DAY_US, HOUR_US, MONTH_NAMES, SECOND_US
from txndb.sql.types.whitespace import BLANKS
from txndb.sql.types.zones import UTC, Zone, find_zone, own_abbreviations
from txndb.text.deferred_pattern import DeferredPattern

OFFSET_SECONDS_END: Final = 16 * 3600
RELATIVE_DAYS: Final = {"today": 0, "tomorrow": 1, "yesterday": -1}
"""Maps the words for a day relative to today to their offset in days. They may be combined with a time:
'today 10:00'.
"""
_SPECIAL: Final = frozenset((*RELATIVE_DAYS, "now", "epoch", "infinity", "-infinity"))
_MONTHS: Final = {"sept": 9} | {n.lower()[:cut]: at for at, n in enumerate(MONTH_NAMES, 1) for cut in (3, 9)}
_NOISE: Final = DeferredPattern(
    r"at|on|sun(day)?|mon(day)?|tue(s|sday)?|wed(s|nesday)?|thu(r|rs|rsday)?|fri(day)?|sat(urday)?"
)
_TOKEN: Final = DeferredPattern(
    rf"""(?P<time>\d+:[\d:.]*)
    |(?P<julian>j\d+(?:\.\d*)?)
    |(?P<clock>t\d{{4}}(?:\d\d)?(?:\.\d*)?(?!\d))
    |t\s*(?=\d+:)
    |(?P<number>\d++(?:\.\d++(?!\.)|(?![-/.])))
    |(?P<joined>\d+(?P<mark>[-/.])(?:\d(?:\d|(?P=mark))*|(?:[a-z\d]|(?P=mark))*))
    |(?P<word>(?:{"|".join(_MONTHS)}|am|pm)(?=[\d+])|[+-]?[a-z]++(?![-/.+\d]))
    |(?P<name>[a-z][\w+/.:-]*)
    |(?P<offset>[+-]\s*\d[\d:.-]*)
    |[\s!-*,/:-@\[-`{{-~]
    """,
    re.VERBOSE | re.ASCII | re.IGNORECASE,
)
_TIME: Final = DeferredPattern(r"(\d+):(\d*)(?::(\d*))?(\.\d*)?")
_OFFSET: Final = DeferredPattern(r"([+-])\s*(\d{1,9})(?::(\d{0,9})(?::(\d{0,9}))?)?", re.ASCII)
_FIRST: Final = {"YMD": "year", "DMY": "day", "MDY": "month"}
_NEXT: Final = {"y": "month", "m": "day", "ym": "day", "d": "month", "md": "year"}
_CHARACTERS_MAX: Final = 153
"""The length limit of a date literal. It is the size of PostgreSQL's buffer (src/backend/utils/adt/datetime.c)."""


def read_offset(text: str) -> int | None:
    """Parse an offset such as +02, -0330 or +5:45 into seconds east.

    Return None if the text is not an offset, and OFFSET_SECONDS_END if it is out of range.
    """
    found = _OFFSET.fullmatch(text)
    if found is None:
        return None
    hour, minute, second = (int(part or 0) for part in found.groups()[1:])
    if found[3] is None and len(found[2]) > 2:
        if len(found[2]) > 4:
            hour, second = divmod(hour, 100)
        hour, minute = divmod(hour, 100)
    if hour > 15 or minute > 59 or second > 59:
        return OFFSET_SECONDS_END
    return (hour * 3600 + minute * 60 + second) * (1 if found[1] == "+" else -1)


class ParsedDateTime:
    """Parses a date or time literal in any format that PostgreSQL accepts, and holds its date, time of day and zone.

    `what` is the type's name for error messages, and `order` is DateStyle's field order, such as "MDY". `clock` is set
    for TIME and TIMETZ literals, in which the date may be missing. The abbreviations of `session` take precedence.
    """

    def __init__(self, text: str, what: str, order: str, *, clock: bool = False, session: Zone = UTC) -> None:
        self.days: int | None = None
        self.time_us: int | None = None
        self.zone: int | Zone | None = None
        """The time zone in the text: a numeric offset in seconds east of UTC, a named zone, or None if
        there is none.
        """
        self.special = ""
        """The special word in the text, such as 'now', 'today' or 'infinity', or "" if there is none."""
        self._text = text
        self._what = what
        self._order = order
        self._clock = clock
        self._session = session
        self._date: dict[str, str] = {}
        self._month_named = False
        self._era = self._half_day = ""
        text = text.strip(BLANKS)
        at = 0
        if len(text) > _CHARACTERS_MAX:
            self.bad()
        while at < len(text):
            match = _TOKEN.match(text, at) or self.bad()
            at = match.end()
            if match.lastgroup is not None:
                getattr(self, "_on_" + match.lastgroup)(match[0])
        self._finish()

    def bad(self) -> NoReturn:
        raise sql_error(
            SqlState.INVALID_DATETIME_FORMAT, f'invalid input syntax for type {self._what}: "{self._text}"'
        )

    def _overflow(self, hint: str = "") -> NoReturn:
        raise sql_error(
            SqlState.DATETIME_FIELD_OVERFLOW, f'date/time field value out of range: "{self._text}"', hint=hint
        )

    @property
    def _dated(self) -> bool:
        return self.days is not None or len(self._date) == 3 or "ordinal" in self._date

    def _set_time(self, hour: int, minute: int, second: int, fraction: str) -> None:
        if self.time_us is not None:
            self.bad()
        self.time_us = ((hour * 60 + minute) * 60 + second) * SECOND_US + round(float("0" + fraction) * 1e6)
        if minute > 59 or second > 60 or self.time_us > DAY_US:
            self._overflow()

    def _set_zone(self, zone: int | Zone | None) -> None:
        if self.zone is not None or zone is None:
            self.bad()
        self.zone = zone

    def _on_time(self, token: str) -> None:
        found = _TIME.fullmatch(token) or self.bad()
        first, second, third = (int(part or 0) for part in found.groups()[:3])
        if found[3] is None and found[4]:
            first, second, third = 0, first, second
        self._set_time(first, second, third, found[4] or "")

    def _on_clock(self, token: str) -> None:
        digits, point, fraction = token.lstrip("tT").partition(".")
        if len(digits) not in (4, 6) or not (digits + fraction).isdigit():
            self.bad()
        self._set_time(int(digits[:2]), int(digits[2:4]), int(digits[4:] or 0), point + fraction)

    def _on_julian(self, token: str) -> None:
        if self._date or self._dated:
            self.bad()
        digits, _, fraction = token[1:].partition(".")
        self.days = min(int(digits), 2**31 - 1) - calendar.EPOCH_JULIAN
        if fraction:
            self.time_us = int(float("0." + fraction) * DAY_US)

    def _on_offset(self, token: str) -> None:
        self._set_zone(read_offset(token))
        if self.zone == OFFSET_SECONDS_END:
            raise sql_error(
                SqlState.INVALID_TIME_ZONE_DISPLACEMENT_VALUE,
                f'time zone displacement out of range: "{self._text}"',
            )

    def _on_joined(self, token: str) -> None:
        """Handle a date with separators or, where no date is possible, a time with an offset such as 040506-08."""
        if self._dated or (self._clock and token.count("-") == 1):
            time, minus, offset = token.partition("-")
            self._on_clock(time)
            self._on_offset(minus + offset)
            return
        parts = re.findall(r"\d+|[a-z]+", token.lower())
        for part in sorted(parts, key=str.isdigit):
            if part.isdigit():
                self._place(part)
            else:
                self._name_month(part)
        if not self._dated:
            self.bad()

    def _on_name(self, token: str) -> None:
        """Handle a zone name or, if the day is not known yet, a date that begins with a month name."""
        if not (self._clock or self._dated or self.special or {"month", "day"} <= self._date.keys()):
            self._on_joined(token)
            return
        zone = find_zone(token)
        if zone is None:
            raise sql_error(SqlState.INVALID_PARAMETER_VALUE, f'time zone "{token.lower()}" not recognized')
        self._set_zone(zone)

    def _on_number(self, token: str) -> None:
        if self._dated or (self._clock and len(token.partition(".")[0]) <= 6):
            self._on_clock(token)
        elif "." in token:
            (self._on_clock if self._date else self._on_joined)(token)
        elif len(token) >= 6 and not self._date:
            self._date = {"year": token[:-4], "month": token[-4:-2], "day": token[-2:]}
        else:
            self._place(token)

    def _place(self, digits: str) -> None:
        """Assign a bare number to the year, month or day, based on its length, the fields already set and DateStyle's
        order.
        """
        date = self._date
        long = len(digits) > 2
        known = "".join(name[0] for name in ("year", "month", "day", "ordinal") if name in date)
        if int(digits) >= 2**31:
            self._overflow()
        if not known:
            date["year" if long else _FIRST[self._order]] = digits
        elif known == "y" and len(digits) == 3 and 1 <= int(digits) <= 366:
            date["ordinal"] = digits
        elif known == "m" and self._month_named and (long or self._order == "YMD"):
            date["year"] = digits
        elif known == "ym" and self._month_named and long and len(date["year"]) <= 2:
            date["day"] = date["year"]
            date["year"] = digits
        else:
            date[_NEXT.get(known) or self.bad()] = digits

    def _name_month(self, word: str) -> None:
        date = self._date
        if word not in _MONTHS or self._month_named or self._dated:
            self.bad()
        if "month" in date:  # the number before it was the day
            if "day" in date or not 1 <= int(date["month"]) <= 31:
                self.bad()
            date["day"] = date["month"]
        date["month"] = str(_MONTHS[word])
        self._month_named = True

    def _on_word(self, token: str) -> None:
        word = "infinity" if token.lower() == "+infinity" else token.lower()
        if word in _MONTHS:
            self._name_month(word)
        elif word in ("am", "pm") and not self._half_day:
            self._half_day = word
        elif word in ("ad", "bc") and not self._era:
            self._era = word
        elif word in _SPECIAL and not self.special:
            self.special = word
        elif word == "allballs":
            self._set_time(0, 0, 0, "")
            self._set_zone(0)
        elif not _NOISE.fullmatch(word):
            self._set_zone(own_abbreviations(self._session).get(word) or find_zone(token))

    def _finish(self) -> None:
        if self._half_day:
            hour, rest = divmod(self.time_us or 0, HOUR_US)
            if hour > 12:
                self._overflow()
            self.time_us = (hour % 12 + 12 * (self._half_day == "pm")) * HOUR_US + rest
        if self.special:
            timed = self.time_us is not None or self.zone is not None
            if self._date or self._dated or (timed and self.special in ("now", "epoch")):
                self.bad()
        elif self.days is None and (self._date or not self._clock):
            self.days = self._day_number()

    def _day_number(self) -> int:
        year, month, day, ordinal = (int(self._date.get(n, 1)) for n in ("year", "month", "day", "ordinal"))
        if self._era != "bc" and len(self._date.get("year", "")) <= 2:
            year += 2000 if year < 70 else 1900
        elif year == 0:
            self._overflow()
        elif self._era == "bc":
            year = 1 - year
        if not 1 <= month <= 12 or not 1 <= day <= 31:
            self._overflow('Perhaps you need a different "datestyle" setting.')
        if not self._dated:
            self.bad()
        if day > calendar.month_days(year, month):
            self._overflow()
        return calendar.days_of(year, month, day) + ordinal - 1
