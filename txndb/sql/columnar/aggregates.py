"""Translates aggregates and window functions.

Each aggregate is computed from a few of DuckDB's: count, sum, min, max, bool_and and bool_or. All of these can be
computed in parts, on the nodes that hold the ranges, and then be combined.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from txndb.exceptions import ColumnarError
from txndb.sql.columnar import values as v
from txndb.sql.columnar.calls import INTEGERS
from txndb.sql.columnar.expressions import Expressions
from txndb.sql.columnar.values import Value
from txndb.sql.plan.expr import Aggregate, Expr, WindowCall
from txndb.sql.types.core import BPCHAR, FLOAT8, INT8, NUMERIC
from txndb.sql.types.representations import ValueKind

Accumulate = Callable[[str, str], str]
"""A callback that takes the name of a DuckDB aggregate and the SQL of its argument, and returns the result's SQL."""

ROWS_MAX: Final = 1 << 48
"""An upper bound on the rows that a query aggregates, used to bound counts and sums. More would take months."""
SCALES: Final = 1024
_RANKS: Final = ("row_number", "rank", "dense_rank")


def aggregate(given: Expressions, call: Aggregate | WindowCall, accumulate: Accumulate) -> Value:
    """Translate an aggregate whose result does not depend on the order of its rows."""
    is_distinct = isinstance(call, Aggregate) and call.distinct
    if len(call.args) > 1 or (isinstance(call, Aggregate) and call.order_by) or call.spec.combine is None:
        raise ColumnarError(f"the aggregate {call.name} is not supported")
    value = given.value(call.args[0]) if call.args else v.literal(1)
    if call.filter is not None:
        condition = given.value(call.filter).sql
        value = value._replace(sql=f"(CASE WHEN {condition} THEN {value.sql} END)")
    if call.name == "count":
        return Value(accumulate("count", value.key if is_distinct else value.sql), INT8, ROWS_MAX)
    if call.name in ("bool_and", "every", "bool_or"):
        return v.boolean(accumulate(call.name.replace("every", "bool_and"), value.sql))
    if call.name in ("min", "max") and value.type.oid != BPCHAR.oid:
        return _extreme(call.name, value, accumulate)
    if call.name in ("sum", "avg") and (value.is_plain or not is_distinct):
        if call.type.oid == FLOAT8.oid:
            return _float_sum(call.name, value, accumulate)
        if value.type.oid in INTEGERS or value.type.oid == NUMERIC.oid:
            return _exact_sum(call, value, accumulate)
    raise ColumnarError(f"the aggregate {call.name}({value.type.base}) is not supported")


def _extreme(name: str, value: Value, accumulate: Accumulate) -> Value:
    if not value.display_scale:
        return value._replace(
            sql=accumulate(name, value.sql if value.type.kind == ValueKind.FLOAT else value.sort_key)
        )
    both = accumulate(name, f"(CAST({value.sql} AS HUGEINT) * {SCALES} + {value.display_scale})")
    scale = f"CAST({both} & {SCALES - 1} AS BIGINT)"
    return value._replace(sql=f"(({both} - {scale}) // {SCALES})", display_scale=scale)


def _exact_sum(call: Aggregate | WindowCall, value: Value, accumulate: Accumulate) -> Value:
    scale = value.display_scale and accumulate(
        "max", f"(CASE WHEN {value.sql} IS NOT NULL THEN {value.display_scale} END)"
    )
    total = Value(accumulate("sum", value.sql), NUMERIC, value.bound * ROWS_MAX, value.scale, scale)
    if call.name == "avg":
        return v.divide(total, Value(f"nullif({accumulate('count', value.sql)}, 0)", NUMERIC, ROWS_MAX))
    return v.as_integer(total, INT8) if call.type.oid == INT8.oid else total


def _float_sum(name: str, value: Value, accumulate: Accumulate) -> Value:
    total = v.as_float(accumulate("sum", value.sql), value.bound * ROWS_MAX, value.scale)
    if name == "avg":
        count = Value(f"CAST(nullif({accumulate('count', value.sql)}, 0) AS DOUBLE)", FLOAT8, ROWS_MAX)
        return v.float_arithmetic("/", total, count)
    # DuckDB starts a sum at +0, but a sum of negative zeros must be -0.
    is_negative = accumulate("bool_and", f"signbit({value.sql})")
    return total._replace(sql=f"(CASE WHEN {is_negative} THEN -abs({total.sql}) ELSE {total.sql} END)")


# --- windows


def sort_item(value: Value, descending: bool, nulls_first: bool) -> tuple[str, str]:
    """Return a sort key and its direction."""
    return value.sort_key, f"{'DESC' if descending else 'ASC'} NULLS {'FIRST' if nulls_first else 'LAST'}"


def count_of(given: Expressions, expr: Expr, least: int) -> str | None:
    """Return the SQL of a DuckDB parameter for a constant row count or offset, or None if the constant is NULL.

    Raise `ColumnarError` if it is below `least` or does not fit in 31 bits.
    """
    number = given.constant(expr)
    if number is not None and not least <= number < 1 << 31:
        raise ColumnarError("a row count or offset is out of range")
    return None if number is None else given.parameter(number, INT8).sql


def _frame(given: Expressions, call: WindowCall) -> str:
    frame = call.frame
    bounds = []
    for kind, offset in ((frame.start, frame.first), (frame.end, frame.last)):
        if offset is not None and frame.mode == "RANGE":
            raise ColumnarError("a RANGE frame with an offset is not supported")
        amount = "" if offset is None else count_of(given, offset, 0) or v.FAILS
        bounds.append("CURRENT ROW" if kind == "current" else f"{amount} {kind}")
    if frame.exclude:
        raise ColumnarError("a window frame with EXCLUDE is not supported")
    return f"{frame.mode} BETWEEN {bounds[0]} AND {bounds[1]}"


def window(given: Expressions, call: WindowCall, over: str, define: Callable[[str], str]) -> Value:
    """Translate a window function call. `over` is the SQL of its PARTITION BY and ORDER BY.

    `define` adds an SQL expression as a column of the DuckDB query, and returns the column's name.
    """
    framed = f"{over} {_frame(given, call)}"
    if call.spec is not None:
        return aggregate(
            given, call, lambda function, argument: define(f"{function}({argument}) OVER ({framed})")
        )
    if call.name in _RANKS:
        return Value(define(f"{call.name}() OVER ({over})"), INT8, ROWS_MAX)
    if call.name in ("percent_rank", "cume_dist"):
        return v.as_float(define(f"{call.name}() OVER ({over})"), 1, 2 * v.FLOAT_PRECISION)
    if call.name == "ntile":
        groups = count_of(given, call.args[0], 1) or "CAST(NULL AS BIGINT)"
        return Value(define(f"ntile({groups}) OVER ({over})"), call.type, (1 << 31) - 1)
    value = given.value(call.args[0])
    if call.name == "first_value":
        # DuckDB's own first_value ignores the frame if the window has neither partitions nor an order.
        return value.mapped(lambda sql: define(f"nth_value({sql}, 1) OVER ({framed})"))
    if call.name == "last_value":
        return value.mapped(lambda sql: define(f"last_value({sql}) OVER ({framed})"))
    if call.name not in ("lag", "lead"):
        raise ColumnarError(f"the window function {call.name} is not supported")
    offset = count_of(given, call.args[1], 0) or v.FAILS if call.args[1:] else "1"
    default = (
        given.value(call.args[2])
        if call.args[2:]
        else given.parameter(None, call.type)._replace(scale=value.scale)
    )

    def shifted(parts: list[str]) -> str:
        found = define(f"{call.name}({parts[0]}, {offset}) OVER ({over})")
        exists = define(f"{call.name}(1, {offset}) OVER ({over})")
        return (
            f"(CASE WHEN {exists} IS NULL THEN {define(parts[1])} ELSE {found} END)"
            if call.args[2:]
            else found
        )

    return v.one_of([value, default], call.type, shifted)
