"""The mathematical functions."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from decimal import Decimal
from functools import partial
from typing import Final

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.functions.arithmetic import POWER_REVISION, range_checked
from txndb.sql.functions.definition import Builtin, Function, Implementation, added
from txndb.sql.types.arithmetic import float_div, float_mul, float_power, int_mod
from txndb.sql.types.casts import int4_of
from txndb.sql.types.core import FLOAT4, FLOAT8, INT2, INT4, INT8, NUMERIC
from txndb.sql.types.numeric import decimals, numericmath

FACTORIAL_MAX: Final = 32_177
"""The factorial of a larger number does not fit in a NUMERIC."""
_DEGREE: Final = math.pi / 180


def _rounding(to_integer: Callable[[float], int]) -> Callable[[float], float]:
    return lambda value: math.copysign(to_integer(value), value) if math.isfinite(value) else value


def _checked(fn: Callable[[float], float], value: float) -> float:
    """Call a trigonometric function, with PostgreSQL's treatment of domain errors and overflow."""
    try:
        return fn(value)
    except OverflowError:  # Only sinh and cosh overflow.
        return math.copysign(math.inf, value) if fn is math.sinh else math.inf
    except ValueError:
        raise sql_error(SqlState.NUMERIC_VALUE_OUT_OF_RANGE, "input is out of range") from None


def _cot(value: float) -> float:
    tangent = math.tan(value)
    return math.copysign(math.inf, tangent) if tangent == 0 else 1 / tangent


def _atanh(value: float) -> float:
    return math.copysign(math.inf, value) if abs(value) == 1 else math.atanh(value)


# The functions in degrees scale their results as PostgreSQL's float.c does, so that sin 30°, cos 60°, tan 45° and their
# inverses are exact.


def _sine_below_30(x: float) -> float:
    return math.sin(x * _DEGREE) / math.sin(30 * _DEGREE) / 2


def _cosine_below_60(x: float) -> float:
    return 1 - (1 - math.cos(x * _DEGREE)) / (1 - math.cos(60 * _DEGREE)) / 2


def _sind_cosd(degrees: float) -> tuple[float, float]:
    """Return the sine and the cosine, computed in the first quadrant."""
    x = math.fmod(degrees, 360.0)
    sine_sign = 1
    cosine_sign = 1
    if x < 0:
        x = -x
        sine_sign = -1
    if x > 180:
        x = 360 - x
        sine_sign = -sine_sign
    if x > 90:
        x = 180 - x
        cosine_sign = -1
    sine = _sine_below_30(x) if x <= 30 else _cosine_below_60(90 - x)
    cosine = _cosine_below_60(x) if x <= 60 else _sine_below_30(90 - x)
    return sine_sign * sine, cosine_sign * cosine


def _tangent(direction: int, degrees: float) -> float:
    """Return the tangent if `direction` is 1 and the cotangent if it is -1, never as a negative zero."""
    above, below = _sind_cosd(degrees)[::direction]
    above_45, below_45 = _sind_cosd(45)[::direction]
    if below == 0:
        return above * math.copysign(math.inf, below)
    return above / below / (above_45 / below_45) or 0.0


def _asind(x: float) -> float:
    if x < 0:
        return -_asind(-x)
    return math.asin(x) / math.asin(0.5) * 30 if x <= 0.5 else 90 - math.acos(x) / math.acos(0.5) * 60


def _acosd(x: float) -> float:
    return 90 - _asind(x) if x <= 0.5 else math.acos(x) / math.acos(0.5) * 60


def _gamma(fn: Callable[[float], float], value: float) -> float:
    """Call `math.gamma` or `math.lgamma`. As in PostgreSQL, a pole counts as an overflow."""
    try:
        result = fn(value)
    except (OverflowError, ValueError):
        raise sql_error(SqlState.NUMERIC_VALUE_OUT_OF_RANGE, "value out of range: overflow") from None
    if result == 0 and fn is math.gamma:
        raise sql_error(SqlState.NUMERIC_VALUE_OUT_OF_RANGE, "value out of range: underflow")
    return result


def factorial(value: int) -> Decimal:
    if value < 0:
        raise sql_error(SqlState.NUMERIC_VALUE_OUT_OF_RANGE, "factorial of a negative number is undefined")
    if value > FACTORIAL_MAX:
        raise sql_error(SqlState.NUMERIC_VALUE_OUT_OF_RANGE, "value overflows numeric format")
    return decimals.product(1, value + 1)


def _width_bucket(
    fraction: Callable[[Datum, Datum, Datum, int], int],
) -> Callable[[Datum, Datum, Datum, int], int]:
    """Build `width_bucket` for one numeric type.

    `fraction(operand, low, high, count)` does the type-specific arithmetic: it returns the 0-based bucket of an operand
    that lies within the bounds.
    """

    def width_bucket(operand: Datum, low: Datum, high: Datum, count: int) -> int:
        if count <= 0:
            raise sql_error(
                SqlState.INVALID_ARGUMENT_FOR_WIDTH_BUCKET_FUNCTION, "count must be greater than zero"
            )
        if operand != operand or low != low or high != high:
            raise sql_error(
                SqlState.INVALID_ARGUMENT_FOR_WIDTH_BUCKET_FUNCTION,
                "operand, lower bound, and upper bound cannot be NaN",
            )
        if math.inf in (abs(low), abs(high)):
            raise sql_error(
                SqlState.INVALID_ARGUMENT_FOR_WIDTH_BUCKET_FUNCTION, "lower and upper bounds must be finite"
            )
        if low == high:
            raise sql_error(
                SqlState.INVALID_ARGUMENT_FOR_WIDTH_BUCKET_FUNCTION, "lower bound cannot equal upper bound"
            )
        if operand < low if low < high else operand > low:
            return 0
        if operand >= high if low < high else operand <= high:
            return int4_of(count + 1)
        return min(fraction(operand, low, high, count), count - 1) + 1

    return width_bucket


def _float_fraction(operand: float, low: float, high: float, count: int) -> int:
    if math.isinf(high - low):
        operand = operand / 2
        low = low / 2
        high = high / 2
    return int(count * ((operand - low) / (high - low)))


def _numeric_fraction(operand: Decimal, low: Decimal, high: Decimal, count: int) -> int:
    above = decimals.multiply(decimals.subtract(operand, low), Decimal(count))
    return int(decimals.integer_quotient(above, decimals.subtract(high, low)))


_TRIGONOMETRIC: Final[dict[str, Callable[[float], float]]] = {
    **{fn.__name__: fn for fn in (math.sin, math.cos, math.tan, math.asin, math.acos, math.atan)},
    **{fn.__name__: fn for fn in (math.sinh, math.cosh, math.tanh, math.asinh, math.acosh)},
    "cot": _cot,
    "atanh": _atanh,
    "sind": lambda degrees: _sind_cosd(degrees)[0],
    "cosd": lambda degrees: _sind_cosd(degrees)[1],
    "tand": partial(_tangent, 1),
    "cotd": partial(_tangent, -1),
    "asind": _asind,
    "acosd": _acosd,
    "atand": lambda value: math.atan(value) / math.atan(1) * 45,
}


def _unary(
    name: str, for_float: Implementation, for_numeric: Implementation, *aliases: str
) -> Iterator[Function]:
    yield Function(name, (FLOAT8,), FLOAT8, for_float, aliases=aliases)
    yield Function(name, (NUMERIC,), NUMERIC, for_numeric, aliases=aliases)


BUILTINS: Final[tuple[Builtin, ...]] = (
    *(Function(name, (FLOAT8,), FLOAT8, partial(_checked, fn)) for name, fn in _TRIGONOMETRIC.items()),
    Function("atan2", (FLOAT8, FLOAT8), FLOAT8, math.atan2),
    Function("atan2d", (FLOAT8, FLOAT8), FLOAT8, lambda y, x: math.atan2(y, x) / math.atan(1) * 45),
    Function("degrees", (FLOAT8,), FLOAT8, lambda value: float_div(value, _DEGREE)),
    Function("radians", (FLOAT8,), FLOAT8, lambda value: float_mul(value, _DEGREE)),
    Function("pi", (), FLOAT8, lambda: math.pi),
    *added(16, *(Function(fn.__name__, (FLOAT8,), FLOAT8, fn) for fn in (math.erf, math.erfc))),
    *added(
        18,
        *(Function(fn.__name__, (FLOAT8,), FLOAT8, partial(_gamma, fn)) for fn in (math.gamma, math.lgamma)),
    ),
    *(Function("abs", (t,), t, range_checked(abs, t)) for t in (INT2, INT4, INT8)),
    *added(15, *(Function(f"{t.name}abs", (t,), t, range_checked(abs, t)) for t in (INT2, INT4, INT8))),
    *(Function("mod", (t, t), t, int_mod, source="int_mod({0}, {1})") for t in (INT2, INT4, INT8)),
    *(Function("gcd", (t, t), t, range_checked(math.gcd, t)) for t in (INT4, INT8)),
    *(Function("lcm", (t, t), t, range_checked(math.lcm, t)) for t in (INT4, INT8)),
    *(Function("abs", (t,), t, abs, source="abs({0})") for t in (FLOAT4, FLOAT8)),
    Function("abs", (NUMERIC,), NUMERIC, decimals.absolute),
    Function("mod", (NUMERIC, NUMERIC), NUMERIC, decimals.modulo),
    Function("div", (NUMERIC, NUMERIC), NUMERIC, decimals.integer_quotient),
    Function("gcd", (NUMERIC, NUMERIC), NUMERIC, decimals.greatest_common),
    Function("lcm", (NUMERIC, NUMERIC), NUMERIC, decimals.least_common),
    Function("factorial", (INT8,), NUMERIC, factorial),
    *_unary("sign", lambda value: float((value > 0) - (value < 0)), decimals.sign),
    *_unary("ceil", _rounding(math.ceil), decimals.ceiling, "ceiling"),
    *_unary("floor", _rounding(math.floor), decimals.floor),
    *_unary("round", _rounding(round), decimals.round_sql),
    *_unary("trunc", _rounding(math.trunc), decimals.truncate_sql),
    Function("round", (NUMERIC, INT4), NUMERIC, decimals.round_sql),
    Function("trunc", (NUMERIC, INT4), NUMERIC, decimals.truncate_sql),
    *_unary("sqrt", numericmath.float_sqrt, numericmath.sqrt),
    *_unary("exp", numericmath.float_exp, numericmath.exp),
    *_unary("ln", numericmath.float_ln, numericmath.ln),
    *_unary("log", numericmath.float_log10, numericmath.log10, "log10"),
    Function("log", (NUMERIC, NUMERIC), NUMERIC, numericmath.log),
    Function("cbrt", (FLOAT8,), FLOAT8, math.cbrt),
    Function("power", (FLOAT8, FLOAT8), FLOAT8, float_power, aliases=("pow",)),
    Function(
        "power", (NUMERIC, NUMERIC), NUMERIC, numericmath.power, aliases=("pow",), revision=POWER_REVISION
    ),
    Function("scale", (NUMERIC,), INT4, decimals.scale_or_null),
    Function("min_scale", (NUMERIC,), INT4, lambda value: decimals.scale_or_null(decimals.trim_scale(value))),
    Function("trim_scale", (NUMERIC,), NUMERIC, decimals.trim_scale),
    Function("width_bucket", (FLOAT8, FLOAT8, FLOAT8, INT4), INT4, _width_bucket(_float_fraction)),
    Function("width_bucket", (NUMERIC, NUMERIC, NUMERIC, INT4), INT4, _width_bucket(_numeric_fraction)),
)
