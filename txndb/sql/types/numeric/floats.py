"""Prints floats with the digits that PostgreSQL prints, and rounds exact numbers to single precision.

A float's *rounding interval* reaches halfway to each of its neighbors. The float is printed as the shortest decimal
that lies strictly inside this interval, and as the closest one if there are several. Python's `repr` also accepts a
decimal on the interval's boundary, so it prints 1e+23 where PostgreSQL prints 9.999999999999999e+22.
"""

from __future__ import annotations

import struct
from decimal import ROUND_CEILING, ROUND_FLOOR, ROUND_HALF_EVEN, Context, Decimal
from functools import lru_cache
from itertools import count
from math import frexp, inf, isfinite, ldexp, nextafter, ulp
from typing import Final

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.types.numeric import decimals

_SINGLE_BITS: Final = 24
_SINGLE_EXPONENT_MIN: Final = -125
"""The exponent that `frexp` gives for the smallest normal FLOAT4. Below it, the gap between floats stays the same."""
_PLAIN_FORMATS: Final = (".6g", ".7g", ".8g", ".9g")
_EXPONENT_FORMATS: Final = (".5e", ".6e", ".7e", ".8e")
"""A normal FLOAT4 needs at most nine digits, and its rounding interval holds at most one decimal of six digits."""


def format_float(value: float) -> str:
    """Format a FLOAT8 as with extra_float_digits = 1."""
    if -1e15 < value < 1e15:
        # At this size, a boundary of the rounding interval has more digits than a decimal inside it.
        return repr(value).removesuffix(".0")
    if not isfinite(value):
        return _format_special(value)
    if value < 0:
        return "-" + format_float(-value)
    text = repr(value)
    if value < 1e16:  # Python switches to exponent form one power of ten later than PostgreSQL.
        digits = text.replace(".", "").rstrip("0")
        return f"{digits[0]}.{digits[1:]}".removesuffix(".") + "e+15"
    exact = int(value)
    low = exact - int(ulp(nextafter(value, 0))) // 2
    high = exact + int(ulp(value)) // 2
    shortest = Decimal(text)
    if low < shortest < high:
        return text
    return f"{_shortest_between(low, value, high, digits_min=len(shortest.as_tuple().digits)):e}"


def format_float4(value: float) -> str:
    """Format a FLOAT4 as with extra_float_digits = 1."""
    if value == 0 or not isfinite(value):
        return format_float(value)
    fraction, exponent = frexp(value)
    if exponent < _SINGLE_EXPONENT_MIN or abs(fraction) == 0.5:
        return _format_float4_exactly(value)
    half_gap = ldexp(0.5, exponent - _SINGLE_BITS)
    is_plain = -1e6 < value < 1e6
    for format_spec in _PLAIN_FORMATS if is_plain else _EXPONENT_FORMATS:
        text = format(value, format_spec)
        distance = abs(float(text) - value)
        # `float` may have rounded the text onto the boundary, so only an exact comparison decides that case.
        if distance < half_gap or (
            distance == half_gap and Decimal(value - half_gap) < Decimal(text) < Decimal(value + half_gap)
        ):
            break
    return text if is_plain else _without_trailing_zeros(text)


@lru_cache(maxsize=1024)
def _format_float4_exactly(value: float) -> str:
    """Format any finite FLOAT4, including a subnormal one and a power of two, whose lower neighbor is closer."""
    if value < 0:
        return "-" + _format_float4_exactly(-value)
    fraction, exponent = frexp(value)
    above = ldexp(0.5, max(exponent, _SINGLE_EXPONENT_MIN) - _SINGLE_BITS)
    below = above / 2 if fraction == 0.5 and exponent > _SINGLE_EXPONENT_MIN else above
    shortest = float(_shortest_between(value - below, value, value + above, digits_min=1))
    return f"{shortest:.9g}" if value < 1e6 else _without_trailing_zeros(f"{shortest:.8e}")


def _shortest_between(low: float, value: float, high: float, *, digits_min: int) -> Decimal:
    """Return the shortest decimal strictly between `low` and `high`. Of several, return the closest to `value`."""
    exact_low, exact, exact_high = Decimal(low), Decimal(value), Decimal(high)
    candidates = (
        Context(prec=digits, rounding=rounding).normalize(exact)
        for digits in count(digits_min)
        for rounding in (ROUND_HALF_EVEN, ROUND_CEILING, ROUND_FLOOR)
    )
    return next(candidate for candidate in candidates if exact_low < candidate < exact_high)


def _without_trailing_zeros(text: str) -> str:
    mantissa, _, exponent = text.partition("e")
    return f"{mantissa.rstrip('0').removesuffix('.')}e{exponent}"


def _format_special(value: float) -> str:
    if value != value:
        return "NaN"
    return "Infinity" if value > 0 else "-Infinity"


def toward_exact(rounded: float, number: str | int | Decimal) -> float:
    """Return a FLOAT8 that rounds to the same FLOAT4 as `number` does. `rounded` is the FLOAT8 closest to `number`.

    If `rounded` lies halfway between two FLOAT4s, a second rounding could choose the wrong one. So it is moved one step
    toward the number.
    """
    if rounded == 0 or not ldexp(frexp(rounded)[0], _SINGLE_BITS + 1).is_integer():
        return rounded
    exact, approximate = Decimal(number), Decimal(rounded)
    if exact == approximate:
        return rounded
    return nextafter(rounded, inf if exact > approximate else -inf)


def to_single(value: float) -> float:
    """Round to single precision. Raise 22003 on overflow, or if a nonzero value rounds to zero."""
    try:
        result = float(struct.unpack("!f", struct.pack("!f", value))[0])
    except OverflowError:
        raise sql_error(SqlState.NUMERIC_VALUE_OUT_OF_RANGE, "value out of range: overflow") from None
    if result == 0 and value != 0:
        raise sql_error(SqlState.NUMERIC_VALUE_OUT_OF_RANGE, "value out of range: underflow")
    return result


def numeric_to_single(value: Decimal) -> float:
    """Cast NUMERIC to FLOAT4."""
    return to_single(toward_exact(decimals.to_float(value), value))
