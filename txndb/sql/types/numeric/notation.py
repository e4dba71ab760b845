"""The notations of numbers that PostgreSQL 16 added: 0x1F, 0o17, 0b101, and underscores between digits."""

from __future__ import annotations

import re
from decimal import Decimal
from typing import Final

from txndb.exceptions import SqlError
from txndb.sql.types.numeric import decimals
from txndb.sql.types.whitespace import BLANKS

DIGITS: Final = r"[0-9]++(?>_[0-9]++)*+"
OTHER_BASE: Final = r"0[xX](?>_?[0-9a-fA-F]++)++|0[oO](?>_?[0-7]++)++|0[bB](?>_?[01]++)++"
NUMBER: Final = re.compile(
    rf"{OTHER_BASE}|(?:{DIGITS}(?:\.(?!\.)(?:{DIGITS})?)?|\.{DIGITS})(?:[eE][+-]?{DIGITS})?"
)
"""A number without a sign, in any notation."""
_BITS_MAX: Final = 4 * decimals.DIGITS_BEFORE_POINT_MAX
LENGTH_MAX: Final = _BITS_MAX
"""The largest number fits in this length even in base 2. Matching a longer text would block the event loop."""


def decimal_text(number: str) -> str:
    """Rewrite a match of `NUMBER` in base 10 and without underscores."""
    digits = number.replace("_", "")
    if digits[1:2].lower() not in ("x", "o", "b"):
        return digits
    if len(digits) > _BITS_MAX or (value := int(digits, 0)).bit_length() > _BITS_MAX:
        decimals.overflow()
    return decimals.format_numeric(decimals.from_digits(value, 0))


def plain_input(text: str) -> str:
    """Rewrite the input of a type, which may have a sign and blanks. Text that is no number is returned unchanged."""
    signed = text.strip(BLANKS)
    if len(signed) > LENGTH_MAX:
        return text
    sign = signed[0] if signed.startswith(("+", "-")) else ""
    return sign + decimal_text(signed[len(sign) :]) if NUMBER.fullmatch(signed, len(sign)) else text


def parse_numeric(text: str) -> Decimal:
    """The input function of NUMERIC."""
    try:
        return decimals.parse_numeric(text)
    except SqlError:
        return decimals.parse_numeric(plain_input(text))
