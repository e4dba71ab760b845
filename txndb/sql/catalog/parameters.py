"""Settings and storage parameters: their types, units and limits, and the parsing of their values as in PostgreSQL."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Final

import msgspec

from txndb.exceptions import SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.types.encodings import find_encoding

_NUMBER: Final = re.compile(
    r"\s*+([-+]?(?:0[xX][0-9a-fA-F]++|(?:\d++(?>\.\d*+)?+|\.\d++)(?:[eE][-+]?\d++)?))\s*+([A-Za-z]*+)\s*+",
    re.ASCII,
)
_TIME: Final = {"us": 0.001, "ms": 1, "s": 1000, "min": 60_000, "h": 3_600_000, "d": 86_400_000}
_MEMORY: Final = {"B": 1 / 1024, "kB": 1, "MB": 2**10, "GB": 2**20, "TB": 2**30}
_UNITS: Final[dict[str, dict[str, float]]] = {
    "": {},
    "B": {unit: size * 1024 for unit, size in _MEMORY.items()},
    "ms": _TIME,
    "s": {unit: size / 1000 for unit, size in _TIME.items()},
    "kB": _MEMORY,
    "8kB": {unit: size / 8 for unit, size in _MEMORY.items()},
}
"""For each base unit, the units that a value may have and their sizes."""
_BOOLEANS: Final = {"on": "on", "of": "off", "off": "off", "1": "on", "0": "off"} | {
    word[:length]: value
    for word, value in (("true", "on"), ("yes", "on"), ("false", "off"), ("no", "off"))
    for length in range(1, 6)
}


def boolean(text: str) -> bool | None:
    """Parse a Boolean value. Return None if the text is not one."""
    return _BOOLEANS[text.lower()] == "on" if text.lower() in _BOOLEANS else None


class Parameter(msgspec.Struct, frozen=True):
    """The definition of a setting or storage parameter, read from `settings.tables` or `storage_parameters.tables`."""

    name: str
    context: tuple[str, ...]
    type: str
    unit: str
    default: str
    values: tuple[str, ...]
    """The minimum and maximum of a number, or the values of an enumeration."""

    @property
    def choices(self) -> list[str]:
        return [one for one in self.values if "=" not in one and self.type == "enum"]

    @property
    def is_listed(self) -> bool:
        return "unlisted" not in self.context

    def invalid(self, text: str, hint: str = "") -> SqlError:
        return sql_error(
            SqlState.INVALID_PARAMETER_VALUE,
            f'invalid value for parameter "{self.name}": "{text}"',
            hint=hint,
        )

    def parse(self, text: str) -> str:
        """Return the normal form of a value, which for a number is in the base unit. Raise 22023 if it is invalid."""
        if self.type == "bool":
            if boolean(text) is None:
                raise sql_error(
                    SqlState.INVALID_PARAMETER_VALUE, f'parameter "{self.name}" requires a Boolean value'
                )
            return _BOOLEANS[text.lower()]
        if self.type != "enum":
            return text if self.type == "string" else self._parse_number(text)
        spellings = {one.partition("=")[0]: one.rpartition("=")[2] for one in self.values}
        if "on" in spellings:
            spellings |= {word: _BOOLEANS[word] for word in ("true", "false", "yes", "no", "1", "0")}
        if text.lower() not in spellings:
            raise self.invalid(text, f"Available values: {', '.join(self.choices)}.")
        return spellings[text.lower()]

    def _parse_number(self, text: str) -> str:
        found = _NUMBER.fullmatch(text)
        units = _UNITS[self.unit]
        if found is None or (found[2] and not units):
            raise self.invalid(text)
        digits, unit = found.groups()
        if unit and unit not in units:
            *others, last = (f'"{one}"' for one in units)
            raise self.invalid(text, f"Valid units for this parameter are {', '.join(others)}, and {last}.")
        octal = self.type == "integer" and re.fullmatch(r"[-+]?0[0-7]+", digits)
        base = 16 if "x" in digits.lower() else 8 if octal else 0
        number = float(max(-(2**63), min(int(digits, base), 2**63)) if base else digits) * units.get(unit, 1)
        if self.type == "integer" and abs(number) > 2**31 - 1:
            raise self.invalid(text, "Value exceeds integer range.")
        number = round(number) if self.type == "integer" else number
        shown = str(number) if self.type == "integer" else f"{number:g}"
        (low, high) = self.values
        if not float(low) <= number <= float(high):
            amount = f"{shown} {self.unit}".rstrip()
            message = f'{amount} is outside the valid range for parameter "{self.name}" ({low} .. {high})'
            raise sql_error(SqlState.INVALID_PARAMETER_VALUE, message)
        return shown if float(shown) == number else repr(number)

    def rounded(self, value: str) -> str:
        """Format a value in normal form as pg_settings does, in the base unit. A real number has six digits."""
        return f"{float(value):g}" if self.type == "real" else value

    def show(self, value: str) -> str:
        """Format a value in normal form as SHOW does, with the largest unit that leaves a whole number."""
        value = self.rounded(value)
        for unit, size in reversed(_UNITS[self.unit].items()):
            if float(value) > 0 and (amount := round(float(value) / size, 9)).is_integer():
                return f"{int(amount)}{unit}"
        return value


def _read(file: str) -> dict[str, Parameter]:
    found = {}
    for line in Path(__file__).with_name(file).read_text("utf-8").splitlines():
        if not line.startswith("#"):
            name, context, type_, unit, default, values = map(str.strip, line.split("|"))
            found[name.lower()] = Parameter(
                name,
                tuple(context.split()),
                type_,
                unit,
                default,
                tuple(values.split(", ") if values else ()),
            )
    return found


SETTINGS: Final = _read("settings.tables")
STORAGE_PARAMETERS: Final = _read("storage_parameters.tables")
_LOCALE: Final = re.compile(r"|POSIX|(C|[a-z]{2,3}_[A-Z]{2})(\.(?P<codeset>[\w-]+))?(@[a-z]+)?")


def locale_encoding(name: str) -> str | None:
    """Return the encoding that a locale's name specifies, "" if it has none, or None if the name is malformed."""
    found = _LOCALE.fullmatch(name)
    if found is None or not found["codeset"]:
        return found and ""
    encoding = find_encoding(found["codeset"].upper().replace("CP", "WIN"))
    return encoding.name if encoding else None
