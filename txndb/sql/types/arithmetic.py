"""Arithmetic and comparison of integers, floats and dates, with PostgreSQL's errors.

An integer result that does not fit its type raises 22003. Division truncates toward zero, and the remainder has the
sign of the dividend. Float overflow and underflow are errors. NaN equals NaN and is greater than every other float.

Operators are compiled from templates of Python source, which call these functions. An operation that needs no check is
written directly in its template, and has no function here.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Final, NoReturn

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.types.casts import int2_of, int4_of, int8_of
from txndb.sql.types.context import EvalContext
from txndb.sql.types.datetime import calendar
from txndb.sql.types.datetime.interval import (
    Interval,
    add_to_timestamp,
    add_to_timestamptz,
    negate,
)
from txndb.sql.types.numeric.decimals import division_by_zero
from txndb.sql.types.numeric.floats import to_single


def int2_overflow() -> NoReturn:
    raise sql_error(SqlState.NUMERIC_VALUE_OUT_OF_RANGE, "smallint out of range")


def int4_overflow() -> NoReturn:
    raise sql_error(SqlState.NUMERIC_VALUE_OUT_OF_RANGE, "integer out of range")


def int8_overflow() -> NoReturn:
    raise sql_error(SqlState.NUMERIC_VALUE_OUT_OF_RANGE, "bigint out of range")


def int_divider(check: Callable[[int], int]) -> Callable[[int, int], int]:
    """Return the division function for one integer type. `check` raises if a quotient does not fit that type."""

    def divide(a: int, b: int) -> int:
        if a >= 0 and b > 0:
            return a // b
        if b == 0:
            division_by_zero()
        quotient = abs(a) // abs(b)
        return check(quotient if (a < 0) == (b < 0) else -quotient)

    return divide


int2_div: Final = int_divider(int2_of)
int4_div: Final = int_divider(int4_of)
int8_div: Final = int_divider(int8_of)


def int_mod(a: int, b: int) -> int:
    """Return the remainder, which has the sign of the dividend."""
    if a >= 0 and b > 0:
        return a % b
    if b == 0:
        division_by_zero()
    remainder = abs(a) % abs(b)
    return remainder if a >= 0 else -remainder


def shifter(bits: int, left: bool) -> Callable[[int, int], int]:
    """Return the `<<` or `>>` function for an integer type that is `bits` wide.

    The shift count is taken modulo 64 for BIGINT and modulo 32 for the smaller types. A result that does not fit wraps
    around.
    """
    mask = 63 if bits == 64 else 31
    half = 1 << bits - 1
    full = 1 << bits

    def shift(value: int, count: int) -> int:
        result = value << (count & mask) if left else value >> (count & mask)
        return (result + half) % full - half

    return shift


def _float_checked(result: float, a: float, b: float) -> float:
    if math.isinf(result) and not (math.isinf(a) or math.isinf(b)):
        raise sql_error(SqlState.NUMERIC_VALUE_OUT_OF_RANGE, "value out of range: overflow")
    return result


def float_add(a: float, b: float) -> float:
    return _float_checked(a + b, a, b)


def float_sub(a: float, b: float) -> float:
    return _float_checked(a - b, a, b)


def float_mul(a: float, b: float) -> float:
    result = a * b
    if result == 0 and a != 0 and b != 0:
        raise sql_error(SqlState.NUMERIC_VALUE_OUT_OF_RANGE, "value out of range: underflow")
    return _float_checked(result, a, b)


def float_div(a: float, b: float) -> float:
    if b == 0:
        if a != a:
            return a
        division_by_zero()
    result = a / b
    if result == 0 and a != 0 and not math.isinf(b):
        raise sql_error(SqlState.NUMERIC_VALUE_OUT_OF_RANGE, "value out of range: underflow")
    return _float_checked(result, a, a)


def single(operation: Callable[[float, float], float]) -> Callable[[float, float], float]:
    """Wrap a FLOAT8 operation so that its result is rounded to FLOAT4."""
    return lambda a, b: to_single(operation(a, b))


def float_power(a: float, b: float) -> float:
    """a ^ b with PostgreSQL's special cases."""
    if a != a:
        return 1.0 if b == 0 else a
    if b != b:
        return 1.0 if a == 1 else b
    if a == 0 and b < 0:
        raise sql_error(
            SqlState.INVALID_ARGUMENT_FOR_POWER_FUNCTION, "zero raised to a negative power is undefined"
        )
    if a < 0 and not math.isinf(b) and b != math.floor(b):
        raise sql_error(
            SqlState.INVALID_ARGUMENT_FOR_POWER_FUNCTION,
            "a negative number raised to a non-integer power yields a complex result",
        )
    try:
        result = math.pow(a, b)
    except OverflowError:
        raise sql_error(SqlState.NUMERIC_VALUE_OUT_OF_RANGE, "value out of range: overflow") from None
    if result == 0 and a != 0 and not math.isinf(a) and not math.isinf(b):
        raise sql_error(SqlState.NUMERIC_VALUE_OUT_OF_RANGE, "value out of range: underflow")
    return result


def float_eq(a: float, b: float) -> bool:
    return a == b or (a != a and b != b)


def float_ne(a: float, b: float) -> bool:
    return not (a == b or (a != a and b != b))


def float_lt(a: float, b: float) -> bool:
    return a < b or (b != b and a == a)


def float_le(a: float, b: float) -> bool:
    return a <= b or b != b


def float_gt(a: float, b: float) -> bool:
    return float_lt(b, a)


def float_ge(a: float, b: float) -> bool:
    return float_le(b, a)


def float_sort_key(value: float) -> tuple[bool, float]:
    """A key under which plain tuple comparison is FLOAT8's order."""
    return (True, 0.0) if value != value else (False, value)


def date_add(days: int, count: int) -> int:
    if calendar.is_infinite_date(days):
        return days
    return calendar.checked_date(days + count)


def date_sub(days: int, count: int) -> int:
    return date_add(days, -count)


def date_diff(a: int, b: int) -> int:
    if calendar.is_infinite_date(a) or calendar.is_infinite_date(b):
        raise sql_error(SqlState.DATETIME_FIELD_OVERFLOW, "cannot subtract infinite dates")
    return a - b


def date_add_interval(days: int, span: Interval) -> int:
    return add_to_timestamp(calendar.date_to_timestamp(days), span)


def date_sub_interval(days: int, span: Interval) -> int:
    return timestamp_sub_interval(calendar.date_to_timestamp(days), span)


def timestamp_sub_interval(stamp_us: int, span: Interval) -> int:
    return add_to_timestamp(stamp_us, negate(span))


def timestamptz_add_interval(ctx: EvalContext, stamp_us: int, span: Interval) -> int:
    return add_to_timestamptz(stamp_us, span, ctx.zone)


def timestamptz_sub_interval(ctx: EvalContext, stamp_us: int, span: Interval) -> int:
    return add_to_timestamptz(stamp_us, negate(span), ctx.zone)


_BEYOND_TIMESTAMPS: Final = calendar.TIMESTAMP_END + 2 * calendar.DAY_US
"""A stand-in for dates beyond the timestamp range: above every finite timestamp in every zone, but below infinity."""


def date_as_timestamp(days: int) -> int:
    """Convert a date so that it can be compared with timestamps. This never raises a range error."""
    if calendar.is_infinite_date(days):
        return calendar.INFINITY if days > 0 else calendar.MINUS_INFINITY
    return min(days * calendar.DAY_US, _BEYOND_TIMESTAMPS)


def date_as_timestamptz(ctx: EvalContext, days: int) -> int:
    """Convert a date to midnight in the session's zone, for comparison with TIMESTAMPTZ values. This never raises a
    range error.
    """
    return timestamp_as_timestamptz(ctx, date_as_timestamp(days))


def timestamp_as_timestamptz(ctx: EvalContext, local_us: int) -> int:
    """Convert a local time so that it can be compared with TIMESTAMPTZ values. This never raises a range error."""
    if calendar.is_infinite(local_us):
        return local_us
    return local_us - ctx.zone.offset_of_local(local_us) * calendar.SECOND_US
