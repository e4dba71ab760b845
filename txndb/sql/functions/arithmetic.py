"""The arithmetic operators of numbers and money, and the functions behind operators, such as `int4pl`."""

from __future__ import annotations

import math
import operator as op
from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from itertools import product
from typing import Final

from txndb.sql.functions import comparison
from txndb.sql.functions.definition import Builtin, Function, Implementation, Operator, Revision, identity
from txndb.sql.types import arithmetic, casts
from txndb.sql.types.core import BOOL, FLOAT4, FLOAT8, INT2, INT4, INT8, MONEY, NUMERIC, TEXT, SqlType
from txndb.sql.types.numeric import decimals, money, numericmath

_RANGE_CHECKS: Final = {INT2: casts.int2_of, INT4: casts.int4_of, INT8: casts.int8_of}
POWER_REVISION: Final = Revision(
    lambda postgres: postgres.keeps_digits_of_powers, partial(numericmath.power, keeps_digits=True)
)


def range_checked(fn: Implementation, result: SqlType) -> Implementation:
    """Wrap an integer function so that it raises 22003 if its result does not fit the type."""
    check = _RANGE_CHECKS[result]
    return lambda *args: check(fn(*args))


def _checked_operator(symbol: str, args: tuple[SqlType, ...], fn: Implementation, source: str) -> Operator:
    """Declare an integer operator that raises 22003 on overflow.

    The range check is inlined in its Python `source`, so compiled expressions call a function only to raise the error.
    """
    result = max(args, key=lambda t: t.length)
    limit = 2 ** (8 * result.length - 1)
    source = f"(_t if {-limit} <= (_t := {source}) <= {limit - 1} else {result.name}_overflow())"
    return Operator(symbol, args, result, range_checked(fn, result), source=source)


def _integers() -> Iterator[Operator]:
    for pair in product(_RANGE_CHECKS, repeat=2):
        for symbol, fn in (("+", op.add), ("-", op.sub), ("*", op.mul)):
            yield _checked_operator(symbol, pair, fn, f"{{0}} {symbol} {{1}}")
        wider = max(pair, key=lambda t: t.length)
        divide = f"{wider.name}_div"
        yield Operator("/", pair, wider, getattr(arithmetic, divide), source=divide + "({0}, {1})")
    for t in _RANGE_CHECKS:
        yield Operator("%", (t, t), t, arithmetic.int_mod, source="int_mod({0}, {1})")
        yield Operator("&", (t, t), t, op.and_, source="({0} & {1})")
        yield Operator("|", (t, t), t, op.or_, source="({0} | {1})")
        yield Operator("#", (t, t), t, op.xor, source="({0} ^ {1})")
        yield Operator("~", (t,), t, op.invert, source="(~{0})")
        yield Operator("<<", (t, INT4), t, arithmetic.shifter(8 * t.length, True))
        yield Operator(">>", (t, INT4), t, arithmetic.shifter(8 * t.length, False))
        yield Operator("+", (t,), t, op.pos, source="{0}")
        yield _checked_operator("-", (t,), op.neg, "-{0}")
        yield _checked_operator("@", (t,), abs, "abs({0})")


def _floats_and_numerics() -> Iterator[Operator]:
    for symbol, word, float_fn, numeric_fn in (
        ("+", "add", arithmetic.float_add, decimals.add),
        ("-", "sub", arithmetic.float_sub, decimals.subtract),
        ("*", "mul", arithmetic.float_mul, decimals.multiply),
        ("/", "div", arithmetic.float_div, decimals.divide),
    ):
        for pair in ((FLOAT8, FLOAT8), (FLOAT4, FLOAT8), (FLOAT8, FLOAT4)):
            yield Operator(symbol, pair, FLOAT8, float_fn, source=f"float_{word}({{0}}, {{1}})")
        yield Operator(symbol, (FLOAT4, FLOAT4), FLOAT4, arithmetic.single(float_fn))
        yield Operator(
            symbol, (NUMERIC, NUMERIC), NUMERIC, numeric_fn, source=f"numeric_{word}({{0}}, {{1}})"
        )
    for t in (FLOAT4, FLOAT8):
        yield Operator("-", (t,), t, op.neg, source="(-{0})")
        yield Operator("+", (t,), t, op.pos, source="{0}")
        yield Operator("@", (t,), t, abs, source="abs({0})")
    yield Operator("^", (FLOAT8, FLOAT8), FLOAT8, arithmetic.float_power, source="float_power({0}, {1})")
    yield Operator("|/", (FLOAT8,), FLOAT8, numericmath.float_sqrt)
    yield Operator("||/", (FLOAT8,), FLOAT8, math.cbrt)
    yield Operator("%", (NUMERIC, NUMERIC), NUMERIC, decimals.modulo, source="numeric_mod({0}, {1})")
    yield Operator("^", (NUMERIC, NUMERIC), NUMERIC, numericmath.power, revision=POWER_REVISION)
    yield Operator("-", (NUMERIC,), NUMERIC, decimals.negate, source="numeric_neg({0})")
    yield Operator("+", (NUMERIC,), NUMERIC, identity, source="{0}")
    yield Operator("@", (NUMERIC,), NUMERIC, decimals.absolute, source="{0}.copy_abs()")


def _money() -> Iterator[Function]:
    yield Function("cash_words", (MONEY,), TEXT, money.in_words)
    yield Operator("+", (MONEY, MONEY), MONEY, money.add)
    yield Operator("-", (MONEY, MONEY), MONEY, money.subtract)
    yield Operator("/", (MONEY, MONEY), FLOAT8, money.ratio)
    for t in (INT2, INT4, INT8, FLOAT4, FLOAT8):
        yield Operator("/", (MONEY, t), MONEY, money.divide)
        yield Operator("*", (MONEY, t), MONEY, money.multiply)
        yield Operator("*", (t, MONEY), MONEY, money.multiply)


def _as_functions(operators: list[Operator]) -> Iterator[Function]:
    words = comparison.WORDS | {"+": "pl", "-": "mi", "*": "mul", "/": "div"}
    for one in operators:
        t = one.arg_types[0]
        if one.name in words and one.arg_types == (t, t) and t in (BOOL, INT2, INT4, INT8, FLOAT4, FLOAT8):
            yield Function(t.name + words[one.name], (t, t), one.result, one.fn, source=one.source)


_NUMERIC_OPERATORS: Final = [replace(one, never_null=True) for one in (*_integers(), *_floats_and_numerics())]
BUILTINS: Final[tuple[Builtin, ...]] = (
    *_NUMERIC_OPERATORS,
    *_money(),
    *_as_functions(comparison.OPERATORS + _NUMERIC_OPERATORS),
)
