"""The NUMERIC type. Values are `Decimal`s, and arithmetic follows PostgreSQL 15 (utils/adt/numeric.c).

Invariants:
1. A finite value has an exponent <= 0. Its negation is PostgreSQL's display scale, the number of digits shown after the
   point. There is no negative zero.
2. Rounding is half away from zero. Addition and multiplication are exact. Division keeps at least 16 significant
   digits, by the rule of PostgreSQL's `select_div_scale`, which counts in base-10000 digits.
3. NaN equals NaN and is greater than every other value. Positive and negative infinity are valid values.

This module uses its own decimal contexts, so the interpreter's default context (28 digits) never affects a result.
"""

from __future__ import annotations

import math
import re
from decimal import (
    ROUND_CEILING,
    ROUND_DOWN,
    ROUND_FLOOR,
    ROUND_HALF_UP,
    Context,
    Decimal,
    DivisionByZero,
    InvalidOperation,
    Overflow,
)
from typing import Final, NoReturn

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.types.whitespace import as_keyword
from txndb.text.deferred_pattern import DeferredPattern

VARLENA_HEADER_BYTES: Final = 4
"""PostgreSQL adds this to the length or precision kept in a typmod."""
DIGITS_BEFORE_POINT_MAX: Final = 131_072
SCALE_MAX: Final = 16_383
_SCALE_HALF: Final = SCALE_MAX // 2
RESULT_SCALE_MAX: Final = 1000
SIGNIFICANT_DIGITS_MIN: Final = 16

_EXACT: Final = Context(
    prec=2 * (DIGITS_BEFORE_POINT_MAX + SCALE_MAX),
    rounding=ROUND_HALF_UP,
    Emin=-999_999,
    Emax=DIGITS_BEFORE_POINT_MAX - 1,
    traps=[Overflow, DivisionByZero],
)
PLAIN_BITS: Final = 20_000
_SCALED: Final = Context(
    prec=2 * _EXACT.prec, rounding=ROUND_HALF_UP, Emin=-999_999, Emax=999_999, traps=[DivisionByZero]
)
"""The context for intermediate results, which may exceed the NUMERIC format."""
wide_add: Final = _SCALED.add
wide_subtract: Final = _SCALED.subtract
wide_multiply: Final = _SCALED.multiply
_add = _EXACT.add
_sub = _EXACT.subtract
_mul = _EXACT.multiply
_quantize = Decimal.quantize
ZERO: Final = Decimal(0)
ONE: Final = Decimal(1)
_TWO: Final = Decimal(2)
NAN: Final = Decimal("NaN")
INFINITY: Final = Decimal("Infinity")
_QUANTA: Final = tuple(Decimal(1).scaleb(-scale) for scale in range(64))
# The quantifiers are possessive, so that a long text with an invalid end is rejected without backtracking.
_TEXT: Final = DeferredPattern(
    r"\s*+([+-]?(?:[0-9]++(?>\.[0-9]*+)?+|\.[0-9]++)(?:[eE][+-]?[0-9]++)?)\s*+\Z", re.ASCII
)
_PLAIN: Final = re.compile(r"-?[0-9]+(?:\.[0-9]+)?\Z", re.ASCII)
_PLAIN_CHARACTERS_MAX: Final = 1000
_SPECIAL: Final = re.compile(r"nan|[+-]?inf(inity)?")


def overflow() -> NoReturn:
    """Raise 22003 for a result that has more digits than NUMERIC can hold."""
    raise sql_error(SqlState.NUMERIC_VALUE_OUT_OF_RANGE, "value overflows numeric format")


def division_by_zero() -> NoReturn:
    raise sql_error(SqlState.DIVISION_BY_ZERO, "division by zero")


def quantum(scale: int) -> Decimal:
    """Return 10^-scale, such as 0.01 for 2. Passing it to `Decimal.quantize` rounds to `scale` decimal places."""
    return _QUANTA[scale] if 0 <= scale < 64 else Decimal((0, (1,), -scale))


def round_to(value: Decimal, scale: int, rounding: str = ROUND_HALF_UP) -> Decimal:
    """Round to `scale` digits after the point; a negative scale rounds before it. The scale of the result is >= 0."""
    if not value.is_finite():
        return value
    result = _quantize(value, quantum(scale), rounding, _SCALED)
    if scale < 0:
        result = _quantize(result, ONE, ROUND_DOWN, _SCALED)
    if not result:
        return result.copy_abs()
    if result.adjusted() >= DIGITS_BEFORE_POINT_MAX:
        overflow()
    return result


def scale_of(value: Decimal) -> int:
    """The display scale of a finite value."""
    exponent = value.as_tuple().exponent
    return -exponent if isinstance(exponent, int) else 0


def parse_numeric(text: str) -> Decimal:
    """Return the value of a NUMERIC literal. Raise 22P02 when malformed."""
    if len(text) < _PLAIN_CHARACTERS_MAX and _PLAIN.match(text):
        value = Decimal(text)
        return value if value else value.copy_abs()
    match = _TEXT.match(text)
    if match is None:
        word = as_keyword(text)
        if not _SPECIAL.fullmatch(word):
            raise sql_error(
                SqlState.INVALID_TEXT_REPRESENTATION, f'invalid input syntax for type numeric: "{text}"'
            )
        return NAN if word == "nan" else Decimal(word)
    if has_too_many_digits(match[1]):
        overflow()
    try:
        return normalize(Decimal(match[1]))
    except InvalidOperation:  # the exponent alone has too many digits
        overflow()


def has_too_many_digits(text: str) -> bool:
    """Return whether a number is far too long. Converting it to find out would take ten bytes for each digit."""
    return len(text.lstrip("+-0.")) > 2 * (DIGITS_BEFORE_POINT_MAX + SCALE_MAX)


def normalize(value: Decimal) -> Decimal:
    """Give a Decimal an exponent of at most 0 and no negative zero (invariant 1)."""
    if not value.is_finite():
        return value
    if value.adjusted() >= DIGITS_BEFORE_POINT_MAX and value:
        overflow()
    exponent = value.as_tuple().exponent
    if isinstance(exponent, int) and (exponent > 0 or exponent < -SCALE_MAX):
        value = _quantize(value, quantum(0 if exponent > 0 else SCALE_MAX), ROUND_HALF_UP, _EXACT)
    return value if value else value.copy_abs()


def format_numeric(value: Decimal) -> str:
    """The text form, never in scientific notation."""
    text = str(value)
    if "E" in text:
        return f"{value:f}"
    return text


def numeric_precision_scale(typmod: int) -> tuple[int, int]:
    """Precision and scale of NUMERIC's modifier; the scale may be negative. `typmod` must not be -1."""
    packed = typmod - VARLENA_HEADER_BYTES
    scale = packed & 0x7FF
    return packed >> 16 & 0xFFFF, scale - 0x800 if scale >= 0x400 else scale


def greatest_common(a: Decimal, b: Decimal) -> Decimal:
    """Return the greatest common divisor, also of values with a fraction."""
    if not (a.is_finite() and b.is_finite()):
        return NAN
    scale = max(scale_of(a), scale_of(b))
    small, large = sorted((a.copy_abs(), b.copy_abs()))
    # Euclid's first step is taken in decimals, which divide long numbers much faster than integers do.
    rest = _SCALED.remainder(large, small) if small else ZERO
    if not rest:
        return round_to(small or large, scale)
    return from_digits(math.gcd(*(_to_int(one.scaleb(scale, _SCALED)) for one in (small, rest))), scale)


def least_common(a: Decimal, b: Decimal) -> Decimal:
    """Return the least common multiple."""
    common = greatest_common(a, b)
    if common.is_nan() or not common:
        return common
    return round_to(multiply(_SCALED.divide_int(a, common), b).copy_abs(), scale_of(common))


def apply_numeric_typmod(value: Decimal, typmod: int) -> Decimal:
    """Round to NUMERIC(p,s)'s scale; 22003 when too large."""
    if typmod < 0 or value.is_nan():
        return value
    precision, scale = numeric_precision_scale(typmod)
    if value.is_infinite():
        detail = f"A field with precision {precision}, scale {scale} cannot hold an infinite value."
        raise sql_error(SqlState.NUMERIC_VALUE_OUT_OF_RANGE, "numeric field overflow", detail=detail)
    if value and value.adjusted() > precision - scale:
        _field_overflow(precision, scale)
    result = round_to(value, scale)
    if result and result.adjusted() >= precision - scale:
        _field_overflow(precision, scale)
    return result


def _field_overflow(precision: int, scale: int) -> NoReturn:
    digits = precision - scale
    bound = f"10^{digits}" if digits else "1"
    detail = f"A field with precision {precision}, scale {scale} must round to an absolute value less than {bound}."
    raise sql_error(SqlState.NUMERIC_VALUE_OUT_OF_RANGE, "numeric field overflow", detail=detail)


def add(a: Decimal, b: Decimal) -> Decimal:
    try:
        return _add(a, b)
    except Overflow:
        overflow()


def subtract(a: Decimal, b: Decimal) -> Decimal:
    try:
        return _sub(a, b)
    except Overflow:
        overflow()


def multiply(a: Decimal, b: Decimal) -> Decimal:
    try:
        result = _mul(a, b)
    except Overflow:
        overflow()
    return normalize(result) if not result or result.adjusted() < -_SCALE_HALF else result


def product(first: int, end: int) -> Decimal:
    """Return the product of the integers in `range(first, end)`, as for a factorial.

    The range is split in half recursively, because multiplication is fastest when both factors are of similar size.
    """
    if end - first < 8:
        return Decimal(math.prod(range(first, end)))
    middle = (first + end) // 2
    return _mul(product(first, middle), product(middle, end))


def negate(value: Decimal) -> Decimal:
    return value.copy_negate() if value and value == value else value


def absolute(value: Decimal) -> Decimal:
    return value.copy_abs()


def _leading_group(value: Decimal) -> tuple[int, int]:
    """Return the weight and value of a number's first digit in base 10000, in which PostgreSQL stores NUMERIC.

    The weight is that digit's power of 10000, so 123456 gives (1, 12). Zero gives (0, 0).
    """
    if not value:
        return 0, 0
    weight = value.adjusted() // 4
    return weight, abs(int(value.scaleb(-4 * weight, _SCALED)))


def division_scale(a: Decimal, b: Decimal) -> int:
    """The display scale of a quotient: at least 16 significant digits, and no less than either input's scale."""
    weight_a, first_a = _leading_group(a)
    weight_b, first_b = _leading_group(b)
    weight = weight_a - weight_b - (1 if first_a <= first_b else 0)
    scale = max(SIGNIFICANT_DIGITS_MIN - weight * 4, scale_of(a), scale_of(b), 0)
    return min(scale, RESULT_SCALE_MAX)


def quotient(a: Decimal, b: Decimal, scale: int) -> Decimal:
    """a / b rounded half away from zero to `scale` digits; both finite, b not zero."""
    return normalize(wide_quotient(a, b, scale))


def wide_quotient(a: Decimal, b: Decimal, scale: int) -> Decimal:
    """Like `quotient`, for an intermediate result that may exceed the NUMERIC format."""
    # One more digit, truncated, decides the rounding exactly.
    result = _SCALED.divide_int(a.scaleb(scale + 1, _SCALED), b)
    return _quantize(result.scaleb(-scale - 1, _SCALED), quantum(scale), ROUND_HALF_UP, _SCALED)


def divide(a: Decimal, b: Decimal) -> Decimal:
    if not (a.is_finite() and b.is_finite()):
        return _special_quotient(a, b)
    if not b:
        division_by_zero()
    return quotient(a, b, division_scale(a, b))


def _special_quotient(a: Decimal, b: Decimal) -> Decimal:
    if a.is_nan() or b.is_nan() or (a.is_infinite() and b.is_infinite()):
        return NAN
    if not b:
        division_by_zero()
    if b.is_infinite():
        return ZERO
    return a if b > 0 else a.copy_negate()


def modulo(a: Decimal, b: Decimal) -> Decimal:
    """The remainder with the sign of the dividend."""
    if not b and not a.is_nan():
        division_by_zero()
    if b.is_nan() or not a.is_finite():
        return NAN
    if b.is_infinite():
        return a
    return normalize(_SCALED.remainder(a, b))


def integer_quotient(a: Decimal, b: Decimal) -> Decimal:
    """div(a, b): the quotient truncated to an integer."""
    if not (a.is_finite() and b.is_finite()):
        return _special_quotient(a, b)
    if not b:
        division_by_zero()
    return normalize(_SCALED.divide_int(a, b))


def is_integral(value: Decimal) -> bool:
    """Whether a finite value has no fraction."""
    return value == _quantize(value, ONE, ROUND_DOWN, _SCALED)


def is_odd(value: Decimal) -> bool:
    """Whether a finite value is an odd integer."""
    return _SCALED.remainder(value.copy_abs(), _TWO) == ONE


def ceiling(value: Decimal) -> Decimal:
    return round_to(value, 0, ROUND_CEILING)


def floor(value: Decimal) -> Decimal:
    return round_to(value, 0, ROUND_FLOOR)


def _clamped(digits: int) -> int:
    return max(-DIGITS_BEFORE_POINT_MAX - 1, min(SCALE_MAX, digits))


def round_sql(value: Decimal, digits: int = 0) -> Decimal:
    return round_to(value, _clamped(digits))


def truncate_sql(value: Decimal, digits: int = 0) -> Decimal:
    return round_to(value, _clamped(digits), ROUND_DOWN)


def sign(value: Decimal) -> Decimal:
    if value.is_nan():
        return value
    if not value:
        return ZERO
    return ONE if value > 0 else Decimal(-1)


def compare(a: Decimal, b: Decimal) -> int:
    """Compare two values, and return -1, 0 or 1. NaN equals itself and is greater than all other values."""
    if a.is_nan() or b.is_nan():
        return a.is_nan() - b.is_nan()
    return (a > b) - (a < b)


def eq(a: Decimal, b: Decimal) -> bool:
    return a == b or (a != a and b != b)


def ne(a: Decimal, b: Decimal) -> bool:
    return not (a == b or (a != a and b != b))


def lt(a: Decimal, b: Decimal) -> bool:
    if a != a or b != b:
        return a == a
    return a < b


def le(a: Decimal, b: Decimal) -> bool:
    if a != a or b != b:
        return b != b
    return a <= b


def gt(a: Decimal, b: Decimal) -> bool:
    return a > b if a == a and b == b else b == b


def ge(a: Decimal, b: Decimal) -> bool:
    return a >= b if a == a and b == b else a != a


def sort_key(value: Decimal) -> tuple[bool, Decimal]:
    """A key under which plain tuple comparison is NUMERIC's order."""
    return (True, ZERO) if value != value else (False, value)


def from_float(value: float, digits: int = 15) -> Decimal:
    """Cast FLOAT8 to NUMERIC, keeping 15 significant digits."""
    return NAN if value != value else normalize(Decimal(f"{value:.{digits}g}"))


def from_float4(value: float) -> Decimal:
    """Cast FLOAT4 to NUMERIC, keeping 6 significant digits."""
    return from_float(value, 6)


def to_int(value: Decimal, low: int, high: int, type_name: str) -> int:
    """Round to an integer. If it is out of bounds, raise 22003 with the type's SQL name."""
    if not value.is_finite():
        what = "NaN" if value.is_nan() else "infinity"
        raise sql_error(SqlState.FEATURE_NOT_SUPPORTED, f"cannot convert {what} to {type_name}")
    # Twenty digits before the point are more than any integer type has.
    result = int(_quantize(value, ONE, ROUND_HALF_UP, _EXACT)) if value.adjusted() < 20 else high + 1
    if not low <= result <= high:
        raise sql_error(SqlState.NUMERIC_VALUE_OUT_OF_RANGE, f"{type_name} out of range")
    return result


def to_float(value: Decimal) -> float:
    result = float(value)
    if (result in (float("inf"), float("-inf")) and value.is_finite()) or (result == 0 and value):
        raise sql_error(
            SqlState.NUMERIC_VALUE_OUT_OF_RANGE,
            f'"{format_numeric(value)}" is out of range for type double precision',
        )
    return result


def trim_scale(value: Decimal) -> Decimal:
    """Remove the trailing zeros after the decimal point."""
    if not value.is_finite():
        return value
    return normalize(value.normalize(_EXACT))


def scale_or_null(value: Decimal) -> int | None:
    """scale(x): NULL for NaN and the infinities."""
    return scale_of(value) if value.is_finite() else None


def square_root(value: Decimal, scale: int) -> Decimal:
    """The square root rounded to `scale` digits; `value` is finite and not negative."""
    result = round_to(_root(value, max(value.adjusted() // 2, 0) + scale + 12), scale)
    # The root was rounded twice, which may have made it one unit too large.
    boundary = _SCALED.subtract(result, _SCALED.multiply(quantum(scale + 1), Decimal(5)))
    if result and _SCALED.multiply(boundary, boundary) > value:
        return _SCALED.subtract(result, quantum(scale))
    return result


def _root(value: Decimal, digits: int) -> Decimal:
    """Compute a square root to about `digits` significant digits.

    Above 2000 digits, a root of half the precision is refined by one Newton step, because `Decimal.sqrt` takes
    quadratic time.
    """
    context = Context(prec=digits, rounding=ROUND_HALF_UP, Emin=-999_999, Emax=999_999)
    value = context.plus(value)  # more digits would only slow the division
    if digits <= 2000 or not value:
        return value.sqrt(context)
    guess = _root(value, digits // 2 + 4)
    return context.divide(context.add(guess, context.divide(value, guess)), _TWO)


def from_digits(digits: int, scale: int) -> Decimal:
    """Return `digits * 10**-scale` with exactly `scale` decimal places. For example, (1500, 3) gives 1.500."""
    try:
        return _of_int(digits).scaleb(-scale, _EXACT)
    except Overflow:
        overflow()


def _of_int(number: int) -> Decimal:
    """Convert an int to a Decimal. A long number is split in half recursively, because `Decimal()` takes quadratic
    time.
    """
    half = number.bit_length() // 2
    if half < PLAIN_BITS:
        return Decimal(number)
    high = _SCALED.multiply(_of_int(number >> half), _SCALED.power(_TWO, half))
    return _SCALED.add(high, _of_int(number & ((1 << half) - 1)))


def _to_int(number: Decimal) -> int:
    """Convert a non-negative whole Decimal to an int.

    A long number is split in half recursively, because `int()` takes quadratic time.
    """
    half = number.adjusted() // 2
    if 3 * half < PLAIN_BITS or not number:
        return int(number)
    high = number.scaleb(-half, _SCALED).to_integral_value(ROUND_DOWN, _SCALED)
    low = _SCALED.subtract(number, high.scaleb(half, _SCALED))
    return _to_int(high) * int(10**half) + _to_int(low)
