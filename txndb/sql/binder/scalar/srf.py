"""Set-returning functions in target lists, GROUP BY and ORDER BY.

`SELECT a, unnest(b) FROM t` yields one row for each row of the function, and none if it has none. Several functions
advance in lockstep, and the shorter results are padded with NULL. A nested call runs before the call that contains it.
They run after grouping and window functions, except that those in GROUP BY run before grouping.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial

import msgspec

from txndb.sql.binder.scope import BindContext, Scope
from txndb.sql.plan.expr import Col, Expr, MakeArray, SetCall, is_volatile, transform, walk
from txndb.sql.plan.logical import Apply, ApplyKind, FunctionScan, Join, JoinKind, Logical, ValuesRows
from txndb.sql.types.core import SqlType, row_type

Results = Sequence[tuple[SqlType, str]]


def call_of(maker: str, args: tuple[Expr, ...], results: Results, position: int) -> SetCall:
    """Build a set-returning call. Its value is its only column, or a row of all its columns."""
    type_ = results[0][0] if len(results) == 1 else row_type(results)
    return SetCall(type_, maker, args, tuple(results), position)


def contains_set(expr: Expr) -> bool:
    """Whether an expression contains a set-returning function."""
    return any(isinstance(node, SetCall) for node in walk(expr))


def add_sets(st: BindContext, plan: Logical, exprs: list[Expr]) -> tuple[Logical, list[Expr]]:
    """Add operators for the set-returning functions in `exprs`. Return the plan and the rewritten `exprs`."""
    while any(map(contains_set, exprs)):
        calls = _innermost(exprs)
        plan, made = _advanced(st, plan, calls)

        exprs = transform_all(exprs, partial(_value_of, calls, made))
    return plan, exprs


def transform_all(exprs: list[Expr], change: Callable[[Expr], Expr | None]) -> list[Expr]:
    """Apply `transform` to each expression. An object that is listed twice yields the same result object twice.

    So a select list item that is also a sort key is still recognized as one expression.
    """
    made = {id(expr): transform(expr, change) for expr in exprs}
    return [made[id(expr)] for expr in exprs]


def _value_of(calls: list[SetCall], values: list[Expr], node: Expr) -> Expr | None:
    return values[calls.index(node)] if isinstance(node, SetCall) and node in calls else None


def _innermost(exprs: list[Expr]) -> list[SetCall]:
    calls: list[SetCall] = []
    for expr in exprs:
        for node in walk(expr):
            inner = isinstance(node, SetCall) and not any(map(contains_set, node.args))
            if inner and (node not in calls or is_volatile(node)):
                assert isinstance(node, SetCall)
                calls.append(node)
    return calls


def _advanced(st: BindContext, plan: Logical, calls: list[SetCall]) -> tuple[Logical, list[Expr]]:
    """Join each row of `plan` with the rows of these calls. Also return the value of each call."""
    args = tuple(arg for call in calls for arg in call.args)
    columns = [[st.new_col(type_, name) for type_, name in call.results] for call in calls]
    lockstep = tuple((call.maker, len(call.args), len(call.results)) for call in calls)
    all_columns = tuple(column for some in columns for column in some)
    scan = FunctionScan(all_columns, calls[0].maker, args, lockstep=lockstep if len(calls) > 1 else ())
    values: list[Expr] = []
    for call, some in zip(calls, columns, strict=True):
        names = tuple(name for _, name in call.results)
        values.append(some[0] if len(some) == 1 else MakeArray(call.type, tuple(some), names))
    return join_function_scan(st, plan, scan), values


def join_function_scan(st: BindContext, plan: Logical, scan: FunctionScan) -> Logical:
    """Join each row of `plan` with the rows of a function scan, whose arguments may read its columns."""
    lateral = Scope()

    def outer_param(node: Expr) -> Expr | None:
        return lateral.outer_param(st, node) if isinstance(node, Col) else None

    scan = msgspec.structs.replace(scan, args=tuple(transform(arg, outer_param) for arg in scan.args))
    width = (*plan.columns, *scan.columns)
    if lateral.outer:
        return Apply(width, plan, scan, ApplyKind.LATERAL, tuple(lateral.outer.values()))
    if isinstance(plan, ValuesRows) and plan.rows == ((),):
        return scan  # a SELECT without FROM
    return Join(width, JoinKind.INNER, plan, scan, (), keeps_order=True)
