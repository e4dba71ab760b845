"""to_date and to_timestamp: reading a text under a template (PostgreSQL manual, "Data Type Formatting Functions")."""

from __future__ import annotations

import re
from typing import Final, NoReturn

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.types.context import EvalContext
from txndb.sql.types.datetime import calendar
from txndb.sql.types.datetime.calendar import DAY_NAMES, DAY_US, MONTH_NAMES, SECOND_US
from txndb.sql.types.datetime.templates import ROMAN, Piece, pieces_of
from txndb.sql.types.zonenames import ABBREVIATIONS, CHANGING
from txndb.sql.types.zones import UTC, Zone, own_abbreviations, zone_in
from txndb.text.deferred_pattern import DeferredPattern

_NUMBERS: Final = {
    **{name: ("year", len(name)) for name in ("YYYY", "YYY", "YY", "Y", "IYYY", "IYY", "IY", "I")},
    **{name: (name, len(name)) for name in ("MM", "DD", "DDD", "D", "MI", "SS", "WW", "W", "CC", "Q")},
    **{f"FF{digits}": ("US", digits) for digits in range(1, 7)},
    **{
        "HH24": ("HH", 2),
        "HH12": ("HH", 2),
        "HH": ("HH", 2),
        "MS": ("MS", 3),
        "US": ("US", 6),
        "J": ("J", 7),
    },
    **{"SSSS": ("SSSS", 5), "SSSSS": ("SSSS", 5), "IW": ("WW", 2), "ID": ("D", 1), "IDDD": ("DDD", 3)},
    **{"TZH": ("TZH", 2), "TZM": ("TZM", 2), "Y,YYY": ("year", 5)},
}
"""Maps each numeric template pattern, such as YYYY, to the field it sets and its number of digits.

The number of digits delimits the value when another number follows without a separator, as in YYYYMMDD.
"""
_WORDS: Final = {
    "MONTH": ("MM", MONTH_NAMES),
    "MON": ("MM", tuple(name[:3] for name in MONTH_NAMES)),
    "RM": ("MM", ROMAN),
    "DAY": ("D", DAY_NAMES),
    "DY": ("D", tuple(name[:3] for name in DAY_NAMES)),
    **dict.fromkeys(("AM", "PM", "A.M.", "P.M."), ("half", ("AM", "PM", "A.M.", "P.M."))),
    **dict.fromkeys(("AD", "BC", "A.D.", "B.C."), ("era", ("AD", "BC", "A.D.", "B.C."))),
}
"""Maps each word pattern, such as MONTH, to the field it sets and the words it accepts.

The field is set to the 1-based position of the word that matched, so "March" gives 3.
"""
_GREGORIAN: Final = DeferredPattern(r"Y.*|MM|MON.*|RM|D+|W+")
_INTEGER: Final = DeferredPattern(r"\s*[+-]?[0-9]+", re.ASCII)
_THOUSANDS: Final = DeferredPattern(r"[0-9]+,[0-9]{3}")
_OFFSET: Final = DeferredPattern(r"([+ -]?)([0-9]{1,9})(?::([0-9]{1,9}))?")
_LETTERS: Final = DeferredPattern(r"[A-Za-z]{1,10}")
_BLANKS: Final = DeferredPattern(r"\s*", re.ASCII)
_SEPARATOR: Final = DeferredPattern(r"[\s!-/:-@\[-`{-~]", re.ASCII)


def _refuse(message: str, detail: str = "") -> NoReturn:
    raise sql_error(SqlState.INVALID_DATETIME_FORMAT, message, detail=detail)


class TemplateFields:
    """Parses a text according to a template such as 'YYYY-MM-DD', and holds the date and time fields found.

    With `exact`, which the JSON path method `.datetime()` uses, the text must match the whole template, including its
    separators. The abbreviations of the zone `session` take precedence.
    """

    def __init__(self, text: str, template: str, *, exact: bool = False, session: Zone = UTC) -> None:
        self.fields: dict[str, int] = {}
        self._text = text
        self._at = 0
        self._exact = exact
        self._session = session
        self._fixed = exact or template[:2] == "FX"
        self._patterns: set[str] = set()
        self._spare = 0
        """The number of blanks and separators skipped beyond those in the template."""
        self._west = False
        self._zone: Zone | None = None
        pieces = pieces_of(template)
        self._pass_blanks()
        for piece, follows in zip(pieces, (*pieces[1:], None), strict=False):
            if self._at >= len(text):
                if exact:
                    _refuse("input string is too short for datetime format")
                break
            if piece.field:
                self._field(piece, follows)
            else:
                self._literal(piece)
        if exact and text[self._at :].strip():
            _refuse("trailing characters remain in input string after datetime format")

    def _pass_blanks(self) -> None:
        found = None if self._fixed else _BLANKS.match(self._text, self._at)
        if found is not None:
            self._spare += len(found[0])
            self._at += len(found[0])

    def _literal(self, piece: Piece) -> None:
        """Advance through the input for a piece of literal text in the template.

        By default, matching is loose. A separator in the template consumes one separator of the input, if there is one.
        Any other character consumes one arbitrary character, unless an extra blank that was already skipped can stand
        in for it. With FX, each template character consumes one input character. With `exact`, the characters must also
        be equal.
        """
        if self._exact:
            if not piece.quoted and piece.text not in "-./,':; ":
                _refuse(f'invalid datetime format separator: "{piece.text}"')
            if not self._text.startswith(piece.text, self._at):
                _refuse(f'unmatched format character "{piece.text}"')
        for character in piece.text:
            if self._fixed:
                moves = True
            elif not piece.quoted and _SEPARATOR.match(character):
                moves = _SEPARATOR.match(self._text, self._at) is not None
            else:
                moves = self._spare <= 0
            self._at += moves
            self._spare -= not moves

    def _field(self, piece: Piece, follows: Piece | None) -> None:
        name = piece.field.upper()
        self._pass_blanks()
        self._patterns.add(name)
        if self._by_weeks and any(map(_GREGORIAN.fullmatch, self._patterns)):
            _refuse("invalid combination of date conventions")
        if name in ("TZ", "OF"):
            key = "TZH"
            value = 0 if name == "TZ" and self._take_abbreviation() else self._offset_hours(name)
        elif name in _WORDS:
            key = _WORDS[name][0]
            value = self._word(piece.field, _WORDS[name][1])
        else:
            key = _NUMBERS[name][0]
            value = self._number(piece, follows)
        if self.fields.get(key, 0) not in (0, value):
            _refuse(f'conflicting values for "{piece.field}" field in formatting string')
        self.fields[key] = value
        self._spare = 0
        self._pass_blanks()

    @property
    def _by_weeks(self) -> bool:
        return any(name[0] == "I" for name in self._patterns)

    def _take_abbreviation(self) -> bool:
        """Read the longest abbreviation of a time zone that the input continues with. Return whether there is one."""
        letters = _LETTERS.match(self._text, self._at)
        word = letters[0].lower() if letters else ""
        own = own_abbreviations(self._session)
        while word and word not in own and word not in ABBREVIATIONS and word not in CHANGING:
            word = word[:-1]
        if word:
            self._zone = zone_in(self._session, word)
            self._at += len(word)
        return bool(word)

    def _offset_hours(self, name: str) -> int:
        """Read an offset such as +05:30. Return its hours, and record its sign and its minutes."""
        found = _OFFSET.match(self._text, self._at)
        if found is None:
            _refuse(f'invalid value "{self._text[self._at : self._at + 20]}" for "{name}"')
        self._west = found[1] == "-" if found[1] else self._spare > 0 and self._text[self._at - 1] == "-"
        self._at = found.end()
        self.fields["TZM"] = int(found[3] or 0)
        return int(found[2])

    def _word(self, name: str, words: tuple[str, ...]) -> int:
        rest = self._text[self._at : self._at + 20]
        word = max((w for w in words if rest.lower().startswith(w.lower())), key=len, default="")
        if not word:
            detail = "The given value did not match any of the allowed values for this field."
            _refuse(f'invalid value "{rest.partition(" ")[0]}" for "{name}"', detail)
        self._at += len(word)
        return words.index(word) + 1

    def _number(self, piece: Piece, follows: Piece | None) -> int:
        name = piece.field
        (key, width) = _NUMBERS[piece.field]
        if name == "TZH":
            sign = self._text[self._at : self._at + 1]
            signed = sign in ("+", "-", " ")
            self._west = sign == "-" if signed else self._spare > 0 and self._text[self._at - 1] == "-"
            self._at += signed
        crowded = follows is not None and (follows.text.isdigit() or follows.field in _NUMBERS)
        crowded = crowded and follows is not None and follows.field != "TZH"
        digits = self._digits(name, width, crowded and piece.fill and not piece.suffix)
        self._at += len(piece.suffix)
        value = int(digits)
        if key in ("MS", "US"):
            return int(value * 10 ** max((3 if key == "MS" else 6) - len(digits), 0))
        if key == "year" and width < 4 and len(digits) < 4:  # Choose the year nearest to 2020.
            return value + (2000 if value < 70 else 1900 if value < 100 else 2000 if value < 520 else 1000)
        return value % 7 + 1 if name == "ID" else value

    def _digits(self, name: str, width: int, exactly: bool) -> str:
        text = self._text
        at = self._at
        match = _THOUSANDS.match if name == "Y,YYY" else _INTEGER.match
        found = match(text, at, at + width if exactly else len(text))
        if found is None or (exactly and len(found[0]) < width):
            detail = "Value must be an integer." if found is None else f"Field requires {width} characters."
            _refuse(f'invalid value "{text[at : at + width]}" for "{name}"', detail)
        digits = found[0].replace(",", "")
        self._at = found.end()
        if len(digits) > 20 or not -(2**31) <= int(digits) < 2**31:
            detail = "Value must be in the range -2147483648 to 2147483647."
            raise sql_error(
                SqlState.DATETIME_FIELD_OVERFLOW,
                f'value for "{name}" in source string is out of range',
                detail=detail,
            )
        return digits

    def _overflow(self) -> NoReturn:
        raise sql_error(
            SqlState.DATETIME_FIELD_OVERFLOW, f'date/time field value out of range: "{self._text}"'
        )

    def _year(self) -> int:
        """Return the astronomical year, in which 0 is 1 BC."""
        year = self.fields.get("year", 0)
        century = self.fields.get("CC", 0)
        if century and not (year and self._patterns.isdisjoint(("YY", "Y", "IY", "I"))):
            within = (year % 100 or 100) if year else 100 if self.fields.get("era") in (2, 4) else 1
            year = (abs(century) * 100 - 100 + within) * (1 if century > 0 else -1)
        if self.fields.get("era") in (2, 4):
            year = -year
        return year + (year < 0)

    def days(self) -> int:
        get = self.fields.get
        year = self._year()
        if get("J"):
            return self.fields["J"] - calendar.EPOCH_JULIAN
        week = get("WW", 0)
        ordinal = get("DDD", 0)
        if week:
            ordinal = week * 7 - 6 + ((get("D", 2) - 2) % 7 if self._by_weeks else 0)
        month = get("MM") or 1
        day = get("DD") or (get("W") or 1) * 7 - 6
        if ordinal and (month == 1 or day == 1):
            if not year and "era" not in self.fields:
                _refuse("cannot calculate day of year without year information")
            if self._by_weeks:
                fourth = calendar.days_of(year, 1, 4)
                return fourth - (calendar.weekday(fourth) - 1) % 7 + ordinal - 1
            if not 1 <= ordinal <= 365 + calendar.is_leap(year):
                self._overflow()
            return calendar.days_of(year, 1, 1) + ordinal - 1
        if not 1 <= month <= 12 or not 1 <= day <= calendar.month_days(year, month):
            self._overflow()
        return calendar.days_of(year, month, day)

    def time_us(self) -> int:
        get = self.fields.get
        seconds = get("SSSS", 0)
        hour = get("HH") or seconds // 3600
        minute = get("MI") or seconds // 60 % 60
        second = get("SS") or seconds % 60
        micro = get("MS", 0) * 1000 + get("US", 0)
        if get("half") or not self._patterns.isdisjoint(("HH", "HH12")):
            if not 1 <= hour <= 12:
                hint = "Use the 24-hour clock, or give an hour between 1 and 12."
                raise sql_error(
                    SqlState.INVALID_DATETIME_FORMAT,
                    f'hour "{hour}" is invalid for the 12-hour clock',
                    hint=hint,
                )
            hour = hour % 12 + 12 * (get("half") in (2, 4))
        if not (0 <= hour < 24 and 0 <= minute < 60 and 0 <= second < 60 and 0 <= micro < SECOND_US):
            self._overflow()
        precision = min((int(name[2]) for name in self._patterns if name[:2] == "FF"), default=6)
        return calendar.round_timestamp(((hour * 60 + minute) * 60 + second) * SECOND_US + micro, precision)

    def offset(self) -> int | None:
        """Return the offset in seconds east, if the text has one."""
        if self._zone is not None:
            return self._zone.offset_of_local(self.days() * DAY_US + self.time_us())
        if self._patterns.isdisjoint(("TZH", "TZM", "TZ", "OF")):
            return None
        hours = self.fields.get("TZH", 0)
        minutes = self.fields.get("TZM", 0)
        if not (0 <= hours < 16 and 0 <= minutes < 60):
            raise sql_error(
                SqlState.INVALID_TIME_ZONE_DISPLACEMENT_VALUE,
                f'time zone displacement out of range: "{self._text}"',
            )
        return (hours * 3600 + minutes * 60) * (-1 if self._west else 1)


def to_date(text: str, template: str) -> int:
    return calendar.checked_date(TemplateFields(text, template).days())


def to_timestamp(ctx: EvalContext, text: str, template: str) -> int:
    """Implement to_timestamp(text, template). A text without an offset is read in the session's zone."""
    found = TemplateFields(text, template, session=ctx.abbreviation_zone)
    local = found.days() * DAY_US + found.time_us()
    east = found.offset()
    return calendar.from_zone(local, ctx.zone) if east is None else calendar.checked(local - east * SECOND_US)
