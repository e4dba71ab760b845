"""The MONEY type. A value is an integer number of cents, and is formatted as in the C locale: -$1,234.50."""

from __future__ import annotations

import re
from decimal import Decimal
from typing import Final

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.types.numeric import decimals
from txndb.text.deferred_pattern import DeferredPattern

_LITERAL: Final = DeferredPattern(r"\s*+\$?\s*+[-+(]?\s*+\$?\s*+([0-9,]*+\.?[0-9]*+)[-+)$\s]*+", re.ASCII)
_BELOW_TWENTY: Final = tuple(
    """zero one two three four five six seven eight nine ten eleven twelve thirteen fourteen fifteen sixteen seventeen
    eighteen nineteen""".split()  # noqa: SIM905
)
_TENS: Final = ("twenty", "thirty", "forty", "fifty", "sixty", "seventy", "eighty", "ninety")
_SCALES: Final = {
    "quadrillion": 10**15,
    "trillion": 10**12,
    "billion": 10**9,
    "million": 10**6,
    "thousand": 10**3,
}


def _checked(cents: float) -> int:
    if not -(2**63) <= cents < 2**63:
        raise sql_error(SqlState.NUMERIC_VALUE_OUT_OF_RANGE, "money out of range")
    return round(cents)


def of_number(amount: Decimal | int) -> int:
    return decimals.to_int(decimals.multiply(Decimal(amount), Decimal(100)), -(2**63), 2**63 - 1, "money")


def parse(text: str) -> int:
    found = _LITERAL.fullmatch(text)
    if found is None:
        raise sql_error(
            SqlState.INVALID_TEXT_REPRESENTATION, f'invalid input syntax for type money: "{text}"'
        )
    sign = "-" if "-" in text or "(" in text else ""
    return of_number(decimals.parse_numeric(f"{sign}0{found[1].replace(',', '')}"))


def show(cents: int) -> str:
    return f"{'-' * (cents < 0)}${abs(cents) // 100:,}.{abs(cents) % 100:02d}"


def _below_thousand_in_words(number: int) -> str:
    if number < 20:
        return _BELOW_TWENTY[number]
    if number < 100:
        tens, ones = divmod(number, 10)
        return f"{_TENS[tens - 2]} {_BELOW_TWENTY[ones]}" if ones else _TENS[tens - 2]
    hundreds, rest = divmod(number, 100)
    text = f"{_BELOW_TWENTY[hundreds]} hundred"
    if not rest:
        return text
    return f"{text} {'and ' if rest < 20 else ''}{_below_thousand_in_words(rest)}"


def in_words(amount: int) -> str:
    """Implement `cash_words`. As in PostgreSQL, two spaces precede "dollars" after a multiple of a thousand."""
    dollars, cents = divmod(abs(amount), 100)
    text = "minus " if amount < 0 else ""
    for name, scale in _SCALES.items():
        if group := dollars // scale % 1000:
            text += f"{_below_thousand_in_words(group)} {name} "
    if dollars % 1000 or not dollars:
        text += _below_thousand_in_words(dollars % 1000)
    text += " dollar" if dollars == 1 else " dollars"
    text += f" and {_below_thousand_in_words(cents)} {'cent' if cents == 1 else 'cents'}"
    return text.capitalize()


def add(a: int, b: int) -> int:
    return _checked(a + b)


def subtract(a: int, b: int) -> int:
    return _checked(a - b)


def multiply(a: float, b: float) -> int:
    return _checked(a * b)


def ratio(cents: int, by: float) -> float:
    if by == 0:
        raise sql_error(SqlState.DIVISION_BY_ZERO, "division by zero")
    return cents / by


def divide(cents: int, by: float) -> int:
    """Divide an amount by a number. The result is truncated to whole cents for an integer divisor, and rounded for a
    float.
    """
    exact = ratio(cents, by)
    return _checked(exact if isinstance(by, float) else (-1 if exact < 0 else 1) * (abs(cents) // abs(by)))
