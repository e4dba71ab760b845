"""Fast exp and ln at high precision: thousands of digits take milliseconds, where `Decimal`'s methods take half a
second.

Both use fixed-point arithmetic, in which the integer n stands for n / 2^bits. The argument is first reduced: for exp it
is halved until it is near 0, and for ln square roots bring it near 1. Then a short series is summed, and the reduction
is undone. GUARD_BITS extra bits absorb the rounding errors. Up to SHORT_DIGITS digits, `Decimal`'s methods are faster
and are used instead.
"""

from __future__ import annotations

import math
from decimal import Context, Decimal
from functools import lru_cache
from typing import Final

SHORT_DIGITS: Final = 150
GUARD_BITS: Final = 128
_HALVINGS: Final = 48
_BITS_PER_DIGIT: Final = math.log2(10)


def ln(value: Decimal, context: Context) -> Decimal:
    """The natural logarithm of a positive number to the context's precision."""
    rest = context.subtract(value, Decimal(1))
    near = -rest.adjusted() if rest else context.prec  # the number of leading zeros after the result's point
    if context.prec <= SHORT_DIGITS or near > context.prec // 2:
        if rest and near > context.prec // 2:  # two terms of the series are enough
            return context.subtract(rest, context.divide(context.multiply(rest, rest), Decimal(2)))
        return value.ln(context)
    exponent = value.adjusted() if near <= 1 else 0
    bits = _bits(context.prec + max(near, 0)) + exponent.bit_length()
    wide = Context(prec=int(bits / _BITS_PER_DIGIT) + 2, Emin=context.Emin, Emax=context.Emax)
    mantissa = int(wide.multiply(wide.scaleb(value, -exponent), Decimal(1 << bits)))
    return context.divide(Decimal(_ln(mantissa, bits) + exponent * _ln_10(bits)), Decimal(1 << bits))


def exp(value: Decimal, context: Context) -> Decimal:
    """Compute e^x to the context's precision, for x up to a few thousand."""
    if context.prec <= SHORT_DIGITS:
        return value.exp(context)
    bits = _bits(context.prec) + 16
    wide = Context(prec=int(bits / _BITS_PER_DIGIT) + 8, Emin=context.Emin, Emax=context.Emax)
    tens, rest = divmod(int(wide.multiply(value, Decimal(1 << bits))), _ln_10(bits))
    return context.scaleb(context.divide(Decimal(_exp(rest, bits)), Decimal(1 << bits)), tens)


def _bits(digits: int) -> int:
    return int(digits * _BITS_PER_DIGIT) + GUARD_BITS


def _ln(value: int, bits: int) -> int:
    """Compute a fixed-point logarithm: take _HALVINGS square roots, then sum the series 2 artanh((x - 1) / (x + 1))."""
    for _ in range(_HALVINGS):
        value = math.isqrt(value << bits)
    one = 1 << bits
    power = (abs(value - one) << bits) // (value + one)
    square = power * power >> bits
    total = 0
    divisor = 1
    while power:
        total += power // divisor
        power = power * square >> bits
        divisor = divisor + 2
    return (total if value >= one else -total) << _HALVINGS + 1


@lru_cache(maxsize=16)
def _ln_10(bits: int) -> int:
    return _ln(10 << bits, bits)


def _exp(value: int, bits: int) -> int:
    """Compute a fixed-point e^x: sum the series for x / 2^_HALVINGS, then square the result _HALVINGS times."""
    term = total = 1 << bits
    value >>= _HALVINGS
    count = 1
    while term:
        term = (term * value >> bits) // count
        total = total + term
        count = count + 1
    for _ in range(_HALVINGS):
        total = total * total >> bits
    return total
