"""The MONEY type. A value is an integer number of cents, and is formatted as in the C locale: -$1,234.50."""

from __future__ import annotations

import re
from decimal import Decimal
from typing import Final

from txndb.errors import sql_error
from txndb.sql.types.numeric import decimals
from txndb.sqlstate import SqlState

_LITERAL: Final = re.compile(r"\s*+\$?\s*+[-+(]?\s*+\$?\s*+([0-9,]*+\.?[0-9]*+)[-+)$\s]*+", re.ASCII)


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
