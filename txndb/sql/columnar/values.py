"""Represents values in the SQL that is generated for DuckDB, and does exact arithmetic on them.

DuckDB never sees a NUMERIC or a date. It computes with txndb's internal representations: a numeric is an integer with a
scale, and a date is a number of days. Each value carries an upper bound on its magnitude, which decides between 64-bit
and 128-bit integers and shows where no overflow check is needed. Wherever the row executor would raise an error, the
generated SQL raises one too, and the statement then falls back to the row executor.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from txndb.exceptions import ColumnarError
from txndb.sql.types.core import BOOL, BPCHAR, FLOAT8, NUMERIC, SqlType
from txndb.sql.types.representations import ValueKind

TEXT_CHARACTERS_MAX: Final = 200_000
FAILS: Final = "error('the result is left to the row executor')"
QUOTIENT_SCALE: Final = 24
"""The least number of decimal places at which a NUMERIC quotient is held. It suits magnitudes from 1e-8 to 1e14."""
FLOAT_BITS_MAX: Final = 1000
"""Floats with no more binary digits than this on either side of the point neither overflow nor underflow."""
FLOAT_PRECISION: Final = 53


class Value(NamedTuple):
    """A DuckDB expression (`sql`) that computes a value of a txndb type, with what is known about its size
    and scale.
    """

    sql: str
    type: SqlType
    bound: int = 0
    """An upper bound on the absolute value of `sql`."""
    scale: int = 0
    """A numeric is `sql` divided by ten to this power. A float has at most this many binary digits after the point."""
    display_scale: str = ""
    """SQL for the number of decimal places that a numeric is shown with, if that may differ from `scale`, or else "".

    For example, a column with 1.5 and 2.25 is held at scale 2, but 1.5 must still print with one decimal place.
    """

    @property
    def own_scale(self) -> str:
        return self.display_scale or str(self.scale)

    @property
    def key(self) -> str:
        """An expression that DuckDB compares for equality as txndb compares the value."""
        if self.type.is_nondeterministic:
            raise ColumnarError("a nondeterministic collation is not supported")
        if self.type.oid == BPCHAR.oid:
            return f"rtrim({self.sql}, ' ')"
        return (
            f"({self.sql} + 0)" if self.type.kind == ValueKind.FLOAT else self.sql
        )  # DuckDB may change a key's -0 to 0

    @property
    def sort_key(self) -> str:
        if self.type.ordering:
            raise ColumnarError("ordering by an ICU collation is not supported")
        return self.key

    @property
    def is_plain(self) -> bool:
        """Whether values that compare equal are also identical, unlike the numerics 1.0 and 1.00, or the floats 0 and
        -0.
        """
        return not self.display_scale and self.key == self.sql

    def mapped(self, change: Callable[[str], str]) -> Value:
        """Return this value with `change` applied to its SQL, and to its `display_scale` SQL if it has any."""
        return self._replace(
            sql=change(self.sql), display_scale=self.display_scale and change(self.display_scale)
        )


def boolean(sql: str) -> Value:
    return Value(sql, BOOL)


def integer_type(bound: int) -> str:
    return "BIGINT" if bound < 1 << 63 else "HUGEINT"


def power_of_ten(exponent: str) -> str:
    """Return SQL that computes 10 to the power of `exponent`, or 1 if the exponent is negative."""
    return f"CAST('1' || repeat('0', {exponent}) AS HUGEINT)"


def nonzero(sql: str) -> str:
    """Wrap a divisor so that the query fails if it is zero, because DuckDB itself raises no error for that."""
    return f"(CASE WHEN {sql} = 0 THEN {FAILS} ELSE {sql} END)"


def _exactly(symbol: str, a: Value, b: Value, bound: int) -> str:
    wide = integer_type(max(bound, a.bound, b.bound))
    return f"(CAST({a.sql} AS {wide}) {symbol} CAST({b.sql} AS {wide}))"


def literal(number: int) -> Value:
    """Return an inline numeric literal, for a constant that the translator generates itself."""
    if number >= 1 << 126:
        raise ColumnarError("a number has more than 38 digits")
    return Value(str(number), NUMERIC, abs(number))


def at_scale(value: Value, scale: int) -> Value:
    """Return the same numeric, with its integer multiplied up to `scale` decimal places. `scale` must not be lower."""
    if scale == value.scale or value.type.kind != ValueKind.DECIMAL:
        return value
    factor = literal(10 ** (scale - value.scale))
    bound = value.bound * factor.bound
    return Value(_exactly("*", value, factor, bound), value.type, bound, scale, value.own_scale)


def aligned(values: Sequence[Value]) -> list[Value]:
    """Bring numerics to one scale. Other values stay as they are."""
    scale = max(value.scale for value in values)
    return [at_scale(value, scale) for value in values]


def one_of(values: Sequence[Value], type_: SqlType, choose: Callable[[list[str]], str]) -> Value:
    """Build a conditional expression, such as CASE, whose result is one of `values`. `choose` builds its SQL from the
    SQL of the alternatives.
    """
    values = aligned(values)
    is_ragged = any(value.display_scale for value in values)
    return Value(
        choose([value.sql for value in values]),
        type_,
        max(value.bound for value in values),
        max(value.scale for value in values),
        choose([value.own_scale for value in values]) if is_ragged else "",
    )


# --- integers and numerics


def as_integer(value: Value, type_: SqlType) -> Value:
    """Give a whole number the integer type `type_`, adding a run-time range check if its bound does not fit
    the type.
    """
    limit = 1 << 8 * type_.length - 1
    if value.bound < limit:
        return Value(value.sql, type_, value.bound)
    # A cast would not do, because DuckDB removes it from a comparison.
    sql = f"(CASE WHEN {value.sql} NOT BETWEEN {-limit} AND {limit - 1} THEN {FAILS} ELSE {value.sql} END)"
    return Value(sql, type_, limit)


def add(symbol: str, a: Value, b: Value) -> Value:
    """Add or subtract."""
    is_ragged = bool(a.display_scale or b.display_scale)
    display_scale = f"greatest({a.own_scale}, {b.own_scale})" if is_ragged else ""
    a, b = aligned((a, b))
    return Value(_exactly(symbol, a, b, a.bound + b.bound), a.type, a.bound + b.bound, a.scale, display_scale)


def multiply(a: Value, b: Value) -> Value:
    display_scale = f"({a.own_scale} + {b.own_scale})" if a.display_scale or b.display_scale else ""
    bound = a.bound * b.bound
    return Value(_exactly("*", a, b, bound), a.type, bound, a.scale + b.scale, display_scale)


def divide_whole(symbol: str, a: Value, b: Value) -> Value:
    """Return the quotient (//) or the remainder (%) of integers, truncated towards zero."""
    return Value(_exactly(symbol, a, b._replace(sql=nonzero(b.sql)), a.bound), a.type, a.bound)


def with_names(values: str, name: str, body: str) -> str:
    """Return SQL that evaluates `body` with `name` bound to a struct of `values`, to avoid repeating subexpressions."""
    return f"list_transform([{{{values}}}], lambda {name}: {body})[1]"


def _magnitude(sql: str, scale: int) -> str:
    """Return SQL that ranks a numeric's size as PostgreSQL does when it chooses the scale of a quotient.

    With the number written in base 10,000, the result is the exponent of its leading digit times 10,000, plus that
    digit.
    """
    digits = f"CAST(abs({sql}) AS VARCHAR)"
    exponent = f"(length({digits}) + {4000 - scale - 1})"
    first = f"CAST(left({digits} || '000', {exponent} % 4 + 1) AS BIGINT)"
    return f"(CASE WHEN {sql} = 0 THEN 0 ELSE ({exponent} // 4 - 1000) * 10000 + {first} END)"


def divide(a: Value, b: Value) -> Value:
    """Divide numerics, to the scale that `decimals.division_scale` chooses."""
    held = max(QUOTIENT_SCALE, a.scale, b.scale)
    operands = f"'a': CAST({a.sql} AS HUGEINT), 'b': CAST({b.sql} AS HUGEINT)"
    operands += f", 's': greatest({a.own_scale}, {b.own_scale})"
    weight = f"(({_magnitude('o.a', a.scale)} - {_magnitude('o.b', b.scale)} + 99999999) // 10000 - 10000)"
    scale = f"greatest(16 - 4 * {weight}, o.s)"
    shift = f"q.s + {b.scale - a.scale}"
    dividend = f"q.a * {power_of_ten(shift)}"
    divisor = f"q.b * {power_of_ten(f'-({shift})')}"
    quotient = f"(2 * {dividend} + sign(q.a) * abs({divisor})) // (2 * {divisor})"
    body = (
        f"CASE WHEN q.b = 0 THEN {FAILS} WHEN q.a = 0 THEN 0 * q.b WHEN q.s > {held} AND q.a + q.b IS NOT NULL "
        f"THEN {FAILS} ELSE {quotient} * {power_of_ten(f'{held} - q.s')} END"
    )
    sql = with_names(operands, "o", with_names(f"'a': o.a, 'b': o.b, 's': {scale}", "q", body))
    return Value(sql, NUMERIC, 1 << 127, held, with_names(operands, "o", scale))


def rounded(value: Value, scale: int) -> Value:
    """Round a numeric half away from zero."""
    if scale >= value.scale:
        return at_scale(value, scale)._replace(display_scale="")
    unit = literal(10 ** (value.scale - scale - 1))
    tenths = divide_whole("//", value, unit)._replace(bound=value.bound // unit.bound)
    wide = f"CAST({tenths.sql} AS {integer_type(tenths.bound + 5)})"
    return Value(f"(({wide} + 5 * sign({value.sql})) // 10)", NUMERIC, tenths.bound // 10 + 1, scale)


def numeric_text(value: Value) -> str:
    """Return SQL that formats a numeric as text such as '150E-2', which `Decimal` parses with the right
    scale (1.50).
    """
    digits = value.sql
    if value.display_scale:
        digits = f"({digits} // {power_of_ten(f'{value.scale} - {value.display_scale}')})"
    return f"(CAST({digits} AS VARCHAR) || 'E-' || CAST({value.own_scale} AS VARCHAR))"


# --- floats


def as_float(sql: str, bound: int, scale: int) -> Value:
    """Return a computed float. Raise `ColumnarError` if its bounds allow an overflow or underflow."""
    if max(bound.bit_length(), scale) > FLOAT_BITS_MAX:
        raise ColumnarError("floating-point arithmetic that may overflow or underflow is not supported")
    return Value(sql, FLOAT8, 2 * bound, scale)


def float_arithmetic(symbol: str, a: Value, b: Value) -> Value:
    if symbol == "/":
        scale = a.scale + b.bound.bit_length() + FLOAT_PRECISION
        return as_float(f"({a.sql} / {nonzero(b.sql)})", a.bound << b.scale, scale)
    sql = f"({a.sql} {symbol} {b.sql})"
    if symbol == "*":
        return as_float(sql, a.bound * b.bound, a.scale + b.scale)
    return as_float(sql, a.bound + b.bound, max(a.scale, b.scale))


def to_float(value: Value) -> Value:
    """Convert a number to the nearest double."""
    if value.type.kind == ValueKind.FLOAT:
        return value._replace(type=FLOAT8)
    if (
        value.bound < 1 << FLOAT_PRECISION and value.scale <= 15
    ):  # both are exact, so one division rounds correctly
        sql = f"(CAST(CAST({value.sql} AS BIGINT) AS DOUBLE) / {10**value.scale})"
    else:
        sql = f"CAST(CAST({value.sql} AS VARCHAR) || 'e-{value.scale}' AS DOUBLE)"
    return as_float(sql, value.bound, value.scale and 4 * value.scale + FLOAT_PRECISION)
