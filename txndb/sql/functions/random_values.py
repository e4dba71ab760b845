"""The functions that draw random numbers, and random elements of arrays. `setseed` makes them repeatable."""

from __future__ import annotations

import math
from decimal import Decimal
from functools import partial
from typing import Final

from txndb.encoding.values import with_bounds
from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.functions.definition import Builtin, Function, added
from txndb.sql.functions.seeded_random import set_seed
from txndb.sql.large_values import PART_BYTES, paced
from txndb.sql.types.context import EvalContext
from txndb.sql.types.core import ANYARRAY, FLOAT8, INT4, INT8, NUMERIC, VOID
from txndb.sql.types.numeric import decimals
from txndb.sql.types.ordering import lower_bounds

_BITS_PER_DRAW: Final = 52
_DIGITS_PER_DRAW: Final = 15


def _up_to(ctx: EvalContext, highest: int) -> int:
    """Draw an integer from 0 to `highest`. Results above it are drawn again, so that all are equally likely."""
    while True:
        drawn = 0
        for left in range(highest.bit_length(), 0, -_BITS_PER_DRAW):
            bits = min(left, _BITS_PER_DRAW)
            drawn = drawn << bits | int(ctx.random.next_number() * (1 << bits))
        if drawn <= highest:
            return drawn


def _check_order(low: int | Decimal, high: int | Decimal) -> None:
    if low > high:
        raise sql_error(
            SqlState.INVALID_PARAMETER_VALUE, "lower bound must be less than or equal to upper bound"
        )


def _integer(ctx: EvalContext, low: int, high: int) -> int:
    _check_order(low, high)
    return low + _up_to(ctx, high - low)


def _numeric(ctx: EvalContext, low: Decimal, high: Decimal) -> Decimal:
    """Draw a number with the larger scale of the bounds. It is built as text, because it may have 100,000 digits."""
    for side, bound in (("lower", low), ("upper", high)):
        if not bound.is_finite():
            what = "NaN" if bound.is_nan() else "infinity"
            raise sql_error(SqlState.INVALID_PARAMETER_VALUE, f"{side} bound cannot be {what}")
    _check_order(low, high)
    width = decimals.subtract(high, low)
    digits = decimals.format_numeric(width).replace(".", "").lstrip("0") or "0"
    pieces = range(_DIGITS_PER_DRAW, len(digits), _DIGITS_PER_DRAW)
    while True:
        head = _up_to(ctx, int(digits[:_DIGITS_PER_DRAW]))
        tail = "".join(
            str(_up_to(ctx, 10**_DIGITS_PER_DRAW - 1)).zfill(_DIGITS_PER_DRAW) for _ in paced(pieces)
        )
        tail = tail[: max(len(digits) - _DIGITS_PER_DRAW, 0)]
        offset = Decimal(f"{head}{tail}e-{decimals.scale_of(width)}")
        if offset <= width:
            return decimals.add(low, offset)


def _normal(ctx: EvalContext, mean: float = 0.0, deviation: float = 1.0) -> float:
    """Draw from a normal distribution by the Box-Muller transform."""
    radius = math.sqrt(-2 * math.log(1 - ctx.random.next_number()))
    return deviation * (radius * math.sin(2 * math.pi * (1 - ctx.random.next_number()))) + mean


def _chosen(ctx: EvalContext, array: list[Datum], count: int) -> list[Datum]:
    """Return `count` items of an array's first dimension in random order, by the Fisher-Yates shuffle."""
    items = list(paced(array, PART_BYTES))
    for at in paced(range(count)):
        other = at + _up_to(ctx, len(items) - 1 - at)
        items[at], items[other] = items[other], items[at]
    return items[:count]


def _shuffle(ctx: EvalContext, array: list[Datum]) -> list[Datum]:
    return array if len(array) < 2 else with_bounds(_chosen(ctx, array, len(array)), lower_bounds(array))


def _sample(ctx: EvalContext, array: list[Datum], count: int) -> list[Datum]:
    if not 0 <= count <= len(array):
        raise sql_error(SqlState.INVALID_PARAMETER_VALUE, f"sample size must be between 0 and {len(array)}")
    return with_bounds(_chosen(ctx, array, count), (1, *lower_bounds(array)[1:])) if count else []


_random = partial(Function, needs="rand")
BUILTINS: Final[tuple[Builtin, ...]] = (
    _random("random", (), FLOAT8, lambda ctx: ctx.random.next_number()),
    _random("setseed", (FLOAT8,), VOID, set_seed),
    *added(
        16,
        _random("random_normal", (FLOAT8, FLOAT8), FLOAT8, _normal, optional=2, parameters="mean=0 stddev"),
        _random("array_shuffle", (ANYARRAY,), ANYARRAY, _shuffle),
        _random("array_sample", (ANYARRAY, INT4), ANYARRAY, _sample),
    ),
    *added(
        17,
        _random("random", (INT4, INT4), INT4, _integer, parameters="min max"),
        _random("random", (INT8, INT8), INT8, _integer),
        _random("random", (NUMERIC, NUMERIC), NUMERIC, _numeric),
    ),
)
