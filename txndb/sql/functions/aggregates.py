"""Aggregate functions: state, step, final and combine of each, with PostgreSQL's result types.

A state starts as `init()`, takes the arguments of each row by `step(state, *args) -> state` (strict ones never see
NULL) and ends in `final(state)`. `combine(a, b)` joins two partial states of disjoint rows where the result does not
depend on their order. States are None, numbers, strings, bytes and lists of these, so that partial ones can travel.
DISTINCT, FILTER and ORDER BY are the executor's.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Sequence
from decimal import Decimal
from functools import lru_cache
from typing import Any, Final

import msgspec

from txndb.errors import sql_error
from txndb.sql.functions import arrays, json, json_build, regression
from txndb.sql.functions.ordered_sets import ordered_sets
from txndb.sql.functions.resolve import AmbiguousError, bind_polymorphic, choose, concrete
from txndb.sql.functions.scalar import missing, not_unique
from txndb.sql.types import bits as bitstrings
from txndb.sql.types.arithmetic import float_add, int8_overflow
from txndb.sql.types.builtin import DEFINITIONS
from txndb.sql.types.core import MULTIRANGES, SqlType
from txndb.sql.types.datetime import interval
from txndb.sql.types.nested import multiranges, ranges
from txndb.sql.types.numeric import decimals, money
from txndb.sql.types.ordering import sort_key
from txndb.sql.types.textio import to_single


class Aggregate(msgspec.Struct, frozen=True):
    """A resolved aggregate. `arg_types` are what the arguments must be coerced to."""

    name: str
    result: SqlType
    arg_types: tuple[SqlType, ...]
    init: Callable[[], Any]
    step: Callable[..., Any]
    final: Callable[[Any], Any]
    combine: Callable[[Any, Any], Any] | None = None
    strict: bool = True
    prepare: str = ""
    """A function of the call's arguments that gives the one argument of `step`."""


class AggregateRow(msgspec.Struct, frozen=True):
    """One overload; `build` makes the functions (init, step, final, combine) from the actual argument types."""

    args: tuple[int, ...]
    result: int
    init: Callable[[], Any]
    step: Callable[..., Any]
    final: Callable[[Any], Any]
    combine: Callable[[Any, Any], Any] | None = None
    strict: bool = True
    build: Callable[[tuple[SqlType, ...]], tuple[Callable[..., Any], Callable[..., Any]]] | None = None
    prepare: str = ""


def _nothing() -> None:
    return None


def _zero() -> int:
    return 0


def _same(state: Any) -> Any:
    return state


def _count_row(state: int) -> int:
    return state + 1


def _count_value(state: int, value: Any) -> int:
    return state + 1


def _plus(a: Any, b: Any) -> Any:
    return a + b


def _either(join: Callable[[Any, Any], Any]) -> Callable[[Any, Any], Any]:
    """Join two states of which either may be None (no rows yet)."""

    def joined(a: Any, b: Any) -> Any:
        if a is None:
            return b
        return a if b is None else join(a, b)

    return joined


def _sum_step(state: Any, value: Any) -> Any:
    return value if state is None else state + value


def _sum_final_int8(state: int | None) -> int | None:
    if state is not None and not -(2**63) <= state < 2**63:
        int8_overflow()
    return state


def _sum_final_numeric(state: int | None) -> Decimal | None:
    return None if state is None else Decimal(state)


def _float_step(state: float | None, value: float) -> float:
    return value if state is None else float_add(state, value)


def _single_step(state: float | None, value: float) -> float:
    return value if state is None else to_single(float_add(state, value))


def _pair() -> list[Any]:
    return [0, 0]


def _average_step(state: list[Any], value: Any) -> list[Any]:
    state[0] += 1
    state[1] += value
    return state


def _join_pairs(a: list[Any], b: list[Any]) -> list[Any]:
    return [a[0] + b[0], a[1] + b[1]]


def _average_final_int(state: list[Any]) -> Decimal | None:
    return decimals.divide(Decimal(state[1]), Decimal(state[0])) if state[0] else None


def _numeric_pair() -> list[Any]:
    return [0, decimals.ZERO]


def _average_step_numeric(state: list[Any], value: Decimal) -> list[Any]:
    state[0] += 1
    state[1] = decimals.add(state[1], value)
    return state


def _join_numeric_pairs(a: list[Any], b: list[Any]) -> list[Any]:
    return [a[0] + b[0], decimals.add(a[1], b[1])]


def _float_pair() -> list[Any]:
    return [0, 0.0]


def _average_step_float(state: list[Any], value: float) -> list[Any]:
    state[0] += 1
    state[1] = float_add(state[1], value)
    return state


def _average_final_float(state: list[Any]) -> float | None:
    return state[1] / state[0] if state[0] else None


def _average_step_interval(state: list[Any], value: interval.Interval) -> list[Any]:
    return [state[0] + 1, value if state[1] is None else interval.add(state[1], value)]


def _average_final_interval(state: list[Any]) -> interval.Interval | None:
    return interval.divide(state[1], state[0]) if state[0] else None


def _extreme(
    smallest: bool,
) -> Callable[[tuple[SqlType, ...]], tuple[Callable[..., Any], Callable[..., Any]]]:
    """min or max of one type, by its order."""

    def build(arg_types: tuple[SqlType, ...]) -> tuple[Callable[..., Any], Callable[..., Any]]:
        key = sort_key(arg_types[0])

        def natural(state: Any, value: Any) -> Any:
            if state is None or (value < state if smallest else value > state):
                return value
            return state

        def keyed(state: Any, value: Any) -> Any:
            if state is None or key is None:
                return value
            # Of equal values with different texts (0 and -0, 1.0 and 1.00) the later one stays.
            keeps = key(state) < key(value) if smallest else key(state) > key(value)
            return state if keeps else value

        step = natural if key is None else keyed
        return step, _either(step)

    return build


def _and(state: bool | None, value: bool) -> bool:
    return value if state is None else state and value


def _or(state: bool | None, value: bool) -> bool:
    return value if state is None else state or value


def _string_step(state: list[Any] | None, value: Any, delimiter: Any) -> list[Any] | None:
    if value is None:
        return state
    if state is None:
        return [value]
    if delimiter is not None:
        state.append(delimiter)
    state.append(value)
    return state


def _join_text(state: list[str] | None) -> str | None:
    return None if state is None else "".join(state)


def _join_bytes(state: list[bytes] | None) -> bytes | None:
    return None if state is None else b"".join(state)


def _array_step(state: list[Any] | None, value: Any) -> list[Any]:
    if state is None:
        return [value]
    state.append(value)
    return state


# --- variance: exact sums for NUMERIC, Youngs and Cramer's update for FLOAT8


def _moments() -> list[Any]:
    return [0, decimals.ZERO, decimals.ZERO]


def _moments_step(state: list[Any], value: Any) -> list[Any]:
    number = Decimal(value) if isinstance(value, int) else value
    state[0] += 1
    state[1] = decimals.wide_add(state[1], number)
    state[2] = decimals.wide_add(state[2], decimals.wide_multiply(number, number))
    return state


def _join_moments(a: list[Any], b: list[Any]) -> list[Any]:
    return [a[0] + b[0], decimals.wide_add(a[1], b[1]), decimals.wide_add(a[2], b[2])]


def _deviation(sample: bool, root: bool) -> Callable[[list[Any]], Decimal | None]:
    """The final function of the NUMERIC ones, with numeric_stddev_internal's scales."""

    def final(state: list[Any]) -> Decimal | None:
        count, total, squares = state
        if count <= (1 if sample else 0):
            return None
        if not total.is_finite():
            return decimals.NAN
        number = Decimal(count)
        multiply = decimals.wide_multiply
        numerator = decimals.wide_subtract(multiply(number, squares), multiply(total, total))
        if numerator <= 0:
            return decimals.ZERO
        divisor = decimals.multiply(number, Decimal(count - 1 if sample else count))
        scale = decimals.division_scale(numerator, divisor)
        variance = decimals.wide_quotient(numerator, divisor, scale)
        return decimals.square_root(variance, scale) if root else decimals.normalize(variance)

    return final


def _float_moments() -> list[Any]:
    return [0, 0.0, 0.0]


def _float_moments_step(state: list[Any], value: float) -> list[Any]:
    count = state[0] + 1
    total = state[1] + value
    if count > 1:
        difference = value * count - total
        state[2] += difference * difference / (count * (count - 1))
        if math.isinf(total) or math.isinf(state[2]):
            if not (math.isinf(state[1]) or math.isinf(value)):
                raise sql_error("22003", "value out of range: overflow")
            state[2] = math.nan
    elif not math.isfinite(value):
        state[2] = math.nan
    state[0], state[1] = count, total
    return state


def _join_float_moments(a: list[Any], b: list[Any]) -> list[Any]:
    if not a[0] or not b[0]:
        return b if not a[0] else a
    count = a[0] + b[0]
    difference = a[1] / a[0] - b[1] / b[0]
    return [count, a[1] + b[1], a[2] + b[2] + a[0] * b[0] * difference * difference / count]


def _float_deviation(sample: bool, root: bool) -> Callable[[list[Any]], float | None]:
    def final(state: list[Any]) -> float | None:
        count, _, squares = state
        if count <= (1 if sample else 0):
            return None
        variance: float = squares / (count - 1 if sample else count)
        return math.sqrt(variance) if root else variance

    return final


Rows = Iterator[tuple[str, AggregateRow]]


def _sums_and_averages() -> Rows:
    for t in (21, 23):
        yield "sum", AggregateRow((t,), 20, _nothing, _sum_step, _sum_final_int8, _either(_plus))
    yield "sum", AggregateRow((20,), 1700, _nothing, _sum_step, _sum_final_numeric, _either(_plus))
    step = _either(decimals.add)
    yield "sum", AggregateRow((1700,), 1700, _nothing, step, _same, step)
    yield "sum", AggregateRow((701,), 701, _nothing, _float_step, _same, _either(float_add))
    yield "sum", AggregateRow((700,), 700, _nothing, _single_step, _same, _either(float_add))
    yield "sum", AggregateRow((money.MONEY,), money.MONEY, _nothing, _either(money.add), _same)
    step = _either(interval.add)
    yield "sum", AggregateRow((1186,), 1186, _nothing, step, _same, step)
    for t in (21, 23, 20):
        yield "avg", AggregateRow((t,), 1700, _pair, _average_step, _average_final_int, _join_pairs)
    yield (
        "avg",
        AggregateRow(
            (1700,), 1700, _numeric_pair, _average_step_numeric, _average_final_int, _join_numeric_pairs
        ),
    )
    for t in (700, 701):
        yield (
            "avg",
            AggregateRow((t,), 701, _float_pair, _average_step_float, _average_final_float, _join_pairs),
        )
    yield (
        "avg",
        AggregateRow((1186,), 1186, lambda: [0, None], _average_step_interval, _average_final_interval),
    )


_ORDERED: Final = (
    *(18, 20, 21, 23, 25, 26, 700, 701, 1042, 1082, 1114, 1184, 1186, 1700, 2277, 3500),
    *(oid for oid, d in DEFINITIONS.items() if d.ordered and d.extremes),
)


def _others() -> Rows:
    yield "count", AggregateRow((), 20, _zero, _count_row, _same, _plus)
    yield "count", AggregateRow((2276,), 20, _zero, _count_value, _same, _plus)
    for name, smallest in (("min", True), ("max", False)):
        for t in _ORDERED:
            if t != 18:
                yield name, AggregateRow((t,), t, _nothing, _and, _same, None, True, _extreme(smallest))
    for name in ("bool_and", "every"):
        yield name, AggregateRow((16,), 16, _nothing, _and, _same, _either(_and))
    yield "bool_or", AggregateRow((16,), 16, _nothing, _or, _same, _either(_or))
    for t in (20, 21, 23):
        for name, bits in (("bit_and", int.__and__), ("bit_or", int.__or__), ("bit_xor", int.__xor__)):
            yield name, AggregateRow((t,), t, _nothing, _either(bits), _same, _either(bits))
    yield "string_agg", AggregateRow((25, 25), 25, _nothing, _string_step, _join_text, None, False)
    yield "string_agg", AggregateRow((17, 17), 17, _nothing, _string_step, _join_bytes, None, False)
    yield "array_agg", AggregateRow((2776,), 2277, _nothing, _array_step, _same, None, False)
    yield "array_agg", AggregateRow((2277,), 2277, _nothing, _array_step, arrays.accumulated, None, False)
    names = (
        ("variance", True, False),
        ("var_samp", True, False),
        ("var_pop", False, False),
        ("stddev", True, True),
        ("stddev_samp", True, True),
        ("stddev_pop", False, True),
    )
    for name, sample, root in names:
        for t in (21, 23, 20, 1700):
            final = _deviation(sample, root)
            yield name, AggregateRow((t,), 1700, _moments, _moments_step, final, _join_moments)
        for t in (700, 701):
            row = AggregateRow(
                (t,),
                701,
                _float_moments,
                _float_moments_step,
                _float_deviation(sample, root),
                _join_float_moments,
            )
            yield name, row


def _ordered() -> Rows:
    for name, args, result, step, final in ordered_sets():
        yield name, AggregateRow(args, result, _nothing, step, final)


def _of_pairs() -> Rows:
    for name, final in regression.FINALS.items():
        result = 20 if name == "regr_count" else 701
        yield name, AggregateRow((701, 701), result, regression.start, regression.step, final)
    for name, combine in (
        ("bit_and", bitstrings.both),
        ("bit_or", bitstrings.either),
        ("bit_xor", bitstrings.unlike),
    ):
        step = _either(combine)
        yield name, AggregateRow((bitstrings.BIT,), bitstrings.BIT, _nothing, step, _same, step)


def _of_ranges() -> Rows:
    for oid, one in MULTIRANGES.items():
        for taken, common in ((one, _either(ranges.intersection)), (oid, _either(multiranges.intersection))):
            yield "range_intersect_agg", AggregateRow((taken,), taken, _nothing, common, _same)
            yield (
                "range_agg",
                AggregateRow((taken,), oid, _nothing, _array_step, lambda s: s and multiranges.make(s)),
            )


def _of_json() -> Rows:
    for oid, name in ((json.JSON, "json"), (json.JSONB, "jsonb")):
        for args, suffix, finish, prepare in (
            ((2283,), "agg", json_build.array_of_items, "json_agg_transfn"),
            ((2276, 2276), "object_agg", json_build.object_of_pairs, "json_object_agg_transfn"),
        ):
            row = AggregateRow(args, oid, _nothing, _array_step, finish(oid == json.JSONB), strict=False)
            yield f"{name}_{suffix}", msgspec.structs.replace(row, prepare=prepare)


def _collect() -> dict[str, list[AggregateRow]]:
    table: dict[str, list[AggregateRow]] = {}
    for section in (_sums_and_averages(), _others(), _ordered(), _of_pairs(), _of_ranges(), _of_json()):
        for name, row in section:
            table.setdefault(name, []).append(row)
    return table


_AGGREGATES: Final = _collect()


def is_aggregate(name: str) -> bool:
    """Whether a function name is an aggregate's."""
    return name in _AGGREGATES


@lru_cache(maxsize=1024)
def _resolve(name: str, actual: tuple[SqlType, ...]) -> Aggregate:
    rows = [row for row in _AGGREGATES.get(name, ()) if len(row.args) == len(actual)]
    oids = tuple(t.oid for t in actual)
    row = next((r for r in rows if r.args == oids), None)
    if row is None:
        try:
            row = choose(rows, oids)
        except AmbiguousError:
            raise not_unique(name, actual) from None
    if row is None:
        raise missing(name, actual)
    element = bind_polymorphic(row.args, actual)
    arg_types = tuple(concrete(oid, element, have) for oid, have in zip(row.args, actual, strict=True))
    result = concrete(row.result, element)
    step, combine = row.step, row.combine
    if row.build is not None:
        step, combine = row.build(arg_types)
    return Aggregate(name, result, arg_types, row.init, step, row.final, combine, row.strict, row.prepare)


def resolve_aggregate(name: str, arg_types: Sequence[SqlType]) -> Aggregate:
    """The aggregate a call means; `count(*)` is count with no arguments. 42883 and 42725 as for functions."""
    return _resolve(name, tuple(arg_types))


def all_aggregates() -> dict[str, list[AggregateRow]]:
    """The overloads by name, for pg_proc."""
    return _AGGREGATES
