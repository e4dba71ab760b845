"""sqrt, exp, ln, log and power of NUMERIC and FLOAT8, with PostgreSQL's result scales and domain errors.

NUMERIC results are computed with guard digits beyond the scale that PostgreSQL's numeric.c chooses for them, then
rounded half away from zero.
"""

from __future__ import annotations

import math
from decimal import ROUND_HALF_UP, Context, Decimal
from typing import Final, NoReturn

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.types.numeric import decimals, longmath
from txndb.sql.types.numeric.decimals import (
    INFINITY,
    NAN,
    ONE,
    RESULT_SCALE_MAX,
    SIGNIFICANT_DIGITS_MIN,
    ZERO,
    scale_of,
)

_GUARD_DIGITS: Final = 12
_LOG10_E: Final = 0.434294481903252
_EXPONENT_END: Final = 6000
"""exp() overflows above this exponent, and is 0 below its negative."""
_INTEGER_EXPONENT_END: Final = 2**31


def _negative_sqrt() -> NoReturn:
    raise sql_error(
        SqlState.INVALID_ARGUMENT_FOR_POWER_FUNCTION, "cannot take square root of a negative number"
    )


def float_sqrt(value: float) -> float:
    if value < 0:
        _negative_sqrt()
    return math.sqrt(value)


def float_exp(value: float) -> float:
    try:
        result = math.exp(value)
    except OverflowError:
        raise sql_error(SqlState.NUMERIC_VALUE_OUT_OF_RANGE, "value out of range: overflow") from None
    if result == 0 and not math.isinf(value):
        raise sql_error(SqlState.NUMERIC_VALUE_OUT_OF_RANGE, "value out of range: underflow")
    return result


def _logged(value: float | Decimal) -> None:
    if value <= 0:
        raise sql_error(
            SqlState.INVALID_ARGUMENT_FOR_LOGARITHM,
            f"cannot take logarithm of {'a negative number' if value else 'zero'}",
        )


def float_ln(value: float) -> float:
    _logged(value)
    return math.log(value)


def float_log10(value: float) -> float:
    _logged(value)
    return math.log10(value)


def _bounded_scale(scale: int, *least: int) -> int:
    return min(max(scale, 0, *least), RESULT_SCALE_MAX)


def _precise(digits: int) -> Context:
    return Context(
        prec=max(digits, 1) + _GUARD_DIGITS, rounding=ROUND_HALF_UP, Emin=-999_999_999, Emax=999_999_999
    )


def _weight(value: Decimal) -> int:
    """Return the power of 10000 of a number's leading digit, which PostgreSQL calls its weight. For 123456 it is 1."""
    return value.adjusted() // 4


def sqrt(value: Decimal) -> Decimal:
    if value.is_nan():
        return value
    if value < 0:
        _negative_sqrt()
    if value.is_infinite():
        return value
    # numeric_sqrt estimates the result's decimal weight from the base-10000 weight, in C integer division
    result_weight = int((_weight(value) + 1) * 4 / 2) - 1 if value else 1
    scale = _bounded_scale(SIGNIFICANT_DIGITS_MIN - result_weight, scale_of(value))
    return decimals.square_root(value, scale)


def exp(value: Decimal) -> Decimal:
    if not value.is_finite():
        return ZERO if value.is_infinite() and value < 0 else value
    weight = int(max(-2000.0, min(2000.0, float(value) * _LOG10_E)))
    scale = _bounded_scale(SIGNIFICANT_DIGITS_MIN - weight, scale_of(value))
    if abs(value) >= _EXPONENT_END:
        return _beyond(value, scale)
    exact = longmath.exp(value, _precise(scale + max(int(float(value) * _LOG10_E), 0) + 2))
    return decimals.round_to(exact, scale)


def _beyond(exponent: Decimal, scale: int) -> Decimal:
    """Handle e^exponent for an exponent beyond PostgreSQL's limits: raise overflow if it is positive, else
    return zero.
    """
    if exponent > 0:
        decimals.overflow()
    return decimals.round_to(ZERO, scale)


def _ln_weight(value: Decimal) -> int:
    """Estimate the power of ten of the leading digit of ln(value), which determines the scale of the result.

    This follows `estimate_ln_dweight` in PostgreSQL's numeric.c.
    """
    if value <= 0:
        return 0
    if Decimal("0.9") <= value <= Decimal("1.1"):
        rest = decimals.subtract(value, ONE)
        if not rest:
            return 0
        weight = _weight(rest)
        first = int(abs(rest).scaleb(-4 * weight))
        return weight * 4 + int(math.log10(first))
    estimate = abs(float(value.ln(Context(prec=17))))
    return int(math.log10(estimate))


def ln(value: Decimal) -> Decimal:
    if value.is_nan():
        return value
    _logged(value)
    if value.is_infinite():
        return value
    scale = _bounded_scale(SIGNIFICANT_DIGITS_MIN - _ln_weight(value), scale_of(value))
    return decimals.round_to(longmath.ln(value, _precise(scale + 8)), scale)


def log10(value: Decimal) -> Decimal:
    return log(Decimal(10), value)


def log(base: Decimal, value: Decimal) -> Decimal:
    if base.is_nan() or value.is_nan():
        return NAN
    _logged(base)
    _logged(value)
    if base.is_infinite():
        return NAN if value.is_infinite() else ZERO
    if value.is_infinite():
        return INFINITY
    weight = _ln_weight(value) - _ln_weight(base)
    scale = _bounded_scale(SIGNIFICANT_DIGITS_MIN - weight, scale_of(base), scale_of(value))
    context = _precise(scale + max(weight, 0) + 20)
    divisor = longmath.ln(base, context)
    if not divisor:
        decimals.division_by_zero()
    return decimals.round_to(context.divide(longmath.ln(value, context), divisor), scale)


def power(base: Decimal, exponent: Decimal, *, keeps_digits: bool = False) -> Decimal:
    """With `keeps_digits`, the scale depends on the size of the result even if the exponent is an integer."""
    if not (base.is_finite() and exponent.is_finite()):
        return _special_power(base, exponent)
    integral = decimals.is_integral(exponent)
    if not base and exponent < 0:
        _zero_to_negative()
    if base < 0 and not integral:
        _complex_power()
    if integral and -_INTEGER_EXPONENT_END <= exponent < _INTEGER_EXPONENT_END:
        return _integer_power(base, exponent, keeps_digits=keeps_digits)
    if not base:
        return decimals.round_to(ZERO, SIGNIFICANT_DIGITS_MIN)
    magnitude = base.copy_abs()
    # Use the same low precision as numeric.c, because it affects the scale of the result.
    rough_scale = max(8 - _ln_weight(magnitude), 0)
    rough = decimals.round_to(longmath.ln(magnitude, _precise(rough_scale + 8)), rough_scale)
    logarithm = decimals.wide_multiply(rough, exponent)
    if abs(logarithm) >= _EXPONENT_END + 1:  # The estimate may be slightly too large.
        return _beyond(logarithm, RESULT_SCALE_MAX)
    weight = int(float(decimals.round_to(logarithm, rough_scale)) * _LOG10_E)
    scale = _bounded_scale(SIGNIFICANT_DIGITS_MIN - weight, scale_of(base), scale_of(exponent))
    context = _precise(scale + max(weight, 0) + 20)
    logarithm = context.multiply(longmath.ln(magnitude, context), exponent)
    if abs(logarithm) >= _EXPONENT_END:
        return _beyond(logarithm, RESULT_SCALE_MAX)
    result = longmath.exp(logarithm, context)
    odd = base < 0 and decimals.is_odd(exponent)
    return decimals.round_to(result.copy_negate() if odd else result, scale)


def _zero_to_negative() -> NoReturn:
    raise sql_error(
        SqlState.INVALID_ARGUMENT_FOR_POWER_FUNCTION, "zero raised to a negative power is undefined"
    )


def _complex_power() -> NoReturn:
    raise sql_error(
        SqlState.INVALID_ARGUMENT_FOR_POWER_FUNCTION,
        "a negative number raised to a non-integer power yields a complex result",
    )


def _rough_log10(value: Decimal) -> float:
    """Estimate a logarithm from four digits of base 10000, as PostgreSQL does. Its rounding affects a power's scale."""
    shift = (value.adjusted() // 4 - 3) * 4
    leading = int(_precise(40).scaleb(value.copy_abs(), -shift))
    while leading % 10_000 == 0:
        leading //= 10_000
        shift += 4
    return math.log10(leading) + shift


def _integer_power(base: Decimal, whole: Decimal, *, keeps_digits: bool) -> Decimal:
    exponent = int(whole)
    if keeps_digits:
        rough_weight = int(exponent * _rough_log10(base)) if base else 0
        scale = _bounded_scale(SIGNIFICANT_DIGITS_MIN - rough_weight, scale_of(base), scale_of(whole))
    else:
        scale = _bounded_scale(SIGNIFICANT_DIGITS_MIN, scale_of(base))
    if not base or exponent == 0:
        return decimals.round_to(ONE if exponent == 0 else ZERO, scale)
    first_digits = _precise(10).scaleb(base.copy_abs(), -base.adjusted())
    weight = exponent * (base.adjusted() + math.log10(first_digits))
    if weight > decimals.DIGITS_BEFORE_POINT_MAX:
        decimals.overflow()
    if weight + 1 < -scale:
        return decimals.round_to(ZERO, scale)
    context = _precise(scale + max(int(weight), 0) + 20)
    return decimals.round_to(context.power(base, exponent), scale)


def _special_power(base: Decimal, exponent: Decimal) -> Decimal:
    """Powers with NaN or an infinity, as POSIX pow()."""
    if exponent == 0 or base == 1:
        return ONE
    if base.is_nan() or exponent.is_nan():
        return NAN
    if not base and exponent < 0:
        _zero_to_negative()
    if exponent.is_infinite():
        size = base.copy_abs()
        if size == 1:
            return ONE
        return INFINITY if (size > 1) == (exponent > 0) else ZERO
    if base < 0 and not decimals.is_integral(exponent):
        _complex_power()
    if exponent < 0:
        return ZERO
    return base if decimals.is_odd(exponent) else INFINITY
