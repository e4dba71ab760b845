"""The general-purpose aggregates. The executor handles DISTINCT, FILTER and ORDER BY."""

from __future__ import annotations

import operator as op
from collections.abc import Callable, Iterator
from decimal import Decimal
from functools import partial
from typing import Final

from txndb.primitives.datum import Datum
from txndb.sql.functions.definition import (
    Aggregate,
    Builtin,
    Generic,
    Implementation,
    Types,
    added,
    reduction,
    skip_null,
)
from txndb.sql.types.arithmetic import float_add
from txndb.sql.types.casts import int8_of
from txndb.sql.types.core import (
    ANY,
    ANYARRAY,
    ANYELEMENT,
    ANYENUM,
    BOOL,
    BYTEA,
    DEFINITIONS,
    FLOAT4,
    FLOAT8,
    INT2,
    INT4,
    INT8,
    INTERVAL,
    MONEY,
    NUMERIC,
    RECORD,
    TEXT,
    type_by_oid,
)
from txndb.sql.types.datetime import interval
from txndb.sql.types.numeric import decimals, money
from txndb.sql.types.numeric.floats import to_single
from txndb.sql.types.ordering import sort_key
from txndb.sql.types.text.strings import join


def _sum_step(state: int | None, value: int) -> int:
    return value if state is None else state + value


def _sum_floats(state: float | None, value: float) -> float:
    return value if state is None else float_add(state, value)


def _sums() -> Iterator[Aggregate]:
    add = skip_null(op.add)
    for t in (INT2, INT4):
        yield Aggregate(
            "sum", (t,), INT8, _sum_step, final=lambda state: state and int8_of(state), combine=add
        )
    yield Aggregate(
        "sum", (INT8,), NUMERIC, _sum_step, final=lambda s: s if s is None else Decimal(s), combine=add
    )
    add = skip_null(float_add)
    yield Aggregate("sum", (FLOAT8,), FLOAT8, _sum_floats, combine=add)
    yield Aggregate("sum", (FLOAT4,), FLOAT4, skip_null(lambda a, b: to_single(float_add(a, b))), combine=add)
    yield Aggregate("sum", (MONEY,), MONEY, skip_null(money.add))
    yield reduction("sum", NUMERIC, decimals.add)
    yield reduction("sum", INTERVAL, interval.add)


def _average_integers(state: list[Datum], value: int) -> list[Datum]:
    state[0] += 1
    state[1] += value
    return state


def _averages() -> Iterator[Aggregate]:
    """Declare the overloads of avg. Their state is [count, sum]."""

    def step(add: Callable[[Datum, Datum], Datum]) -> Implementation:
        return lambda state, value: [state[0] + 1, add(state[1], value)]

    def combine(add: Callable[[Datum, Datum], Datum]) -> Implementation:
        return lambda a, b: [a[0] + b[0], add(a[1], b[1])]

    def final(divide: Callable[[Datum, int], Datum]) -> Implementation:
        return lambda state: divide(state[1], state[0]) if state[0] else None

    exact = partial(Aggregate, "avg", final=final(lambda a, b: decimals.divide(Decimal(a), Decimal(b))))
    for t in (INT2, INT4, INT8):
        yield exact((t,), NUMERIC, _average_integers, init=lambda: [0, 0], combine=combine(op.add))
    add = decimals.add
    yield exact((NUMERIC,), NUMERIC, step(add), init=lambda: [0, decimals.ZERO], combine=combine(add))
    inexact = partial(
        Aggregate, "avg", init=lambda: [0, 0.0], final=final(op.truediv), combine=combine(op.add)
    )
    for t in (FLOAT4, FLOAT8):
        yield inexact((t,), FLOAT8, step(float_add))
    spans = step(skip_null(interval.add))
    yield Aggregate("avg", (INTERVAL,), INTERVAL, spans, init=lambda: [0, None], final=final(interval.divide))


def _extreme_step(smallest: bool, types: Types) -> Implementation:
    key = sort_key(types[0])

    def natural(state: Datum, value: Datum) -> Datum:
        return value if state is None or (value < state if smallest else value > state) else state

    def keyed(state: Datum, value: Datum) -> Datum:
        if state is None or key is None:
            return value
        # The later one wins among equal values that are written differently, such as 1.0 and 1.00.
        return state if (key(state) < key(value) if smallest else key(state) > key(value)) else value

    return natural if key is None else keyed


def _extremes(name: str, smallest: bool) -> Iterator[Aggregate]:
    step = Generic(partial(_extreme_step, smallest))
    combine = Generic(lambda types: skip_null(step(types)))
    ordered = [oid for oid, one in DEFINITIONS.items() if one.extremes]
    for t in (ANYARRAY, ANYENUM, *map(type_by_oid, ordered)):
        yield Aggregate(name, (t,), t, step, combine=combine)
    # These have no `combine`, so that they are not pushed down to nodes that may lack them.
    yield from added(18, *(Aggregate(name, (t,), t, step) for t in (BYTEA, RECORD)))


def _string_step(state: list[Datum] | None, value: Datum, delimiter: Datum) -> list[Datum] | None:
    if value is None:
        return state
    if state is None:
        return [value]
    if delimiter is not None:
        state.append(delimiter)
    state.append(value)
    return state


_string_agg = partial(Aggregate, "string_agg", step=_string_step, strict=False)
BUILTINS: Final[tuple[Builtin, ...]] = (
    *_sums(),
    *_averages(),
    *_extremes("min", True),
    *_extremes("max", False),
    Aggregate("count", (), INT8, lambda state: state + 1, init=int, combine=op.add),
    Aggregate("count", (ANY,), INT8, lambda state, _: state + 1, init=int, combine=op.add),
    *added(16, Aggregate("any_value", (ANYELEMENT,), ANYELEMENT, skip_null(lambda first, _: first))),
    reduction("bool_and", BOOL, op.and_),
    reduction("every", BOOL, op.and_),
    reduction("bool_or", BOOL, op.or_),
    *(reduction("bit_and", t, op.and_) for t in (INT2, INT4, INT8)),
    *(reduction("bit_or", t, op.or_) for t in (INT2, INT4, INT8)),
    *(reduction("bit_xor", t, op.xor) for t in (INT2, INT4, INT8)),
    _string_agg((TEXT, TEXT), TEXT, final=lambda state: state and join("", state)),
    _string_agg((BYTEA, BYTEA), BYTEA, final=lambda state: state and join(b"", state)),
)
