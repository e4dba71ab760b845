"""Adds the operators that evaluate subqueries to a plan.

It also handles subqueries in conditional branches, values that are computed once before a plan runs (init plans), and
aggregates in a subquery that belong to an enclosing query.

    FROM t WHERE EXISTS (SELECT FROM u WHERE u.a = t.a)
    => Filter(Apply(Scan(t), Project(Filter(Scan(u), u.a = $1)), "exists" as e, outer t.a as $1), e)
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from txndb.exceptions import SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.binder.scalar.inline_subqueries import inlined
from txndb.sql.binder.scope import BindContext, BindsExprs, Scope, Subquery
from txndb.sql.parse import ast
from txndb.sql.plan.expr import Call, Col, Expr, Param, SubqueryFailure, columns_of, transform
from txndb.sql.plan.logical import Apply, ApplyKind, Logical, Project, ValuesRows, is_volatile_plan

CHAIN_MAX: Final = 128
GROUP_MAX: Final = 40


def columns_read(exprs: BindsExprs, expr: Expr) -> list[Col]:
    """Return the current query's columns that an expression reads, directly or through its subqueries."""
    reads = {made: [column for column, _ in outer] for made, _, _, outer in exprs.applies}
    return [read for column in columns_of(expr).values() for read in reads.get(column, [column])]


def with_applies(st: BindContext, plan: Logical, applies: Sequence[Subquery]) -> Logical:
    """Put an `Apply` for each subquery over the plan.

    Planning recurses over the plan, so a chain of a thousand `Apply` nodes would exhaust the stack. Subqueries after
    the first `CHAIN_MAX` are therefore grouped under one lateral `Apply`, as in `t, LATERAL (SELECT (q1), (q2), …)`,
    which passes in the outer columns for the whole group. Uncorrelated subqueries get groups of their own, so that they
    still run only once.
    """
    for col, subplan, kind, outer in applies[:CHAIN_MAX]:
        may_fail = col.id in st.may_fail
        param = (
            st.new_outer()
            if kind in (ApplyKind.SCALAR, ApplyKind.ARRAY) and not outer and not may_fail
            else None
        )
        plan = Apply((*plan.columns, col), plan, subplan, kind, outer, param, may_fail=may_fail)
    for group in _groups(applies[CHAIN_MAX:]):
        row = with_applies(st, ValuesRows((), ((),)), [(col, sub, kind, ()) for col, sub, kind, _ in group])
        outer = tuple(pair for *_, pairs in group for pair in pairs)
        plan = Apply((*plan.columns, *row.columns), plan, row, ApplyKind.LATERAL, outer)
    return plan


def _groups(applies: Sequence[Subquery]) -> list[list[Subquery]]:
    """Divide subqueries into groups. A subquery that reads the value of another comes in a later group."""
    uncorrelated = [one for one in applies if not one[3]]
    groups = [uncorrelated[at : at + GROUP_MAX] for at in range(0, len(uncorrelated), GROUP_MAX)]
    group: list[Subquery] = []
    for one in applies:
        if not one[3]:
            continue
        if len(group) in (0, GROUP_MAX) or any(read == col for read, _ in one[3] for col, *_ in group):
            groups.append(group := [])
        group.append(one)
    return groups


# --- branches


def guard_subqueries(exprs: BindsExprs, expr: Expr, first: int) -> Expr:
    """Rewrite an expression so that the subqueries `applies[first:]` have no effect unless their value is read.

    In `CASE WHEN c THEN (SELECT ...) END`, the subquery must not fail for rows where `c` is false. It stays an `Apply`,
    which can serve many rows at once, but an error is kept as its value and raised only when that value is read. If any
    of the subqueries is volatile, they all run inside the expression instead.
    """
    if any(is_volatile_plan(plan) for _, plan, _, _ in exprs.applies[first:]):
        return inlined(exprs.st, exprs.applies, expr, first)
    made = {column.id for column, *_ in exprs.applies[first:]} - exprs.st.may_fail
    exprs.st.may_fail |= made
    return (
        transform(expr, lambda e: reached(e) if isinstance(e, Col) and e.id in made else None)
        if made
        else expr
    )


def reached(column: Col) -> Expr:
    """Return an expression that reads a subquery's result column, and raises the error if the subquery failed."""
    return Call(column.type, "reached", (column,), _raise_if_failed)


def _raise_if_failed(value: Datum) -> Datum:
    if isinstance(value, SubqueryFailure):
        raise value.error()
    return value


# --- init plans


class InitPlans:
    """Values that are computed once, before the plan that reads them as parameters runs."""

    def __init__(self) -> None:
        self._values: list[tuple[Col, Logical, int]] = []

    def value(self, exprs: BindsExprs, expr: Expr) -> Param:
        """Arrange for `expr` to be computed once, and return the parameter that will hold its value.

        `expr` may use the subqueries that `exprs` has collected, but no column of the query.
        """
        st = exprs.st
        plan = Project((st.new_col(expr.type, "value"),), exprs.take_applies(ValuesRows((), ((),))), (expr,))
        param = Param(expr.type, st.new_outer())
        self._values.append((st.new_col(expr.type, "value"), plan, param.index))
        return param

    def around(self, plan: Logical) -> Logical:
        """Put the init plans over `plan`. Each adds a column."""
        for column, subplan, param in self._values:
            plan = Apply((*plan.columns, column), plan, subplan, ApplyKind.SCALAR, (), param, first=True)
        return plan


# --- aggregates of an enclosing query


def outer_aggregate(
    scope: Scope, node: ast.FunctionCall, new_binder: Callable[[], BindsExprs]
) -> Param | None:
    """Bind an aggregate that belongs to an enclosing query, and return it as a parameter, or else return None. An
    aggregate belongs to the innermost query whose columns it reads."""
    if scope.parent is None or (node.star and node.filter is None):
        return None
    probe = new_binder()
    below = _innermost_read(probe, _aggregated_parts(node))
    if below is None:
        return None
    if below.host is None:
        message = "aggregate functions are not allowed in FROM clause of their own query level"
        raise sql_error(SqlState.GROUPING_ERROR, message, position=node.pos)
    value = below.host.bind(node)
    column = probe.st.new_col(value.type, node.name[-1])
    below.host.for_subqueries[column] = value
    below.host.positions[column.id] = node.pos
    return below.outer_param(probe.st, column)


def belongs_to_outer_query(
    scope: Scope, node: ast.FunctionCall, new_binder: Callable[[], BindsExprs]
) -> bool:
    """Whether an aggregate reads only columns of enclosing queries."""
    return scope.parent is not None and _innermost_read(new_binder(), _aggregated_parts(node)) is not None


def _aggregated_parts(node: ast.FunctionCall) -> list[ast.Expr]:
    parts = [*(() if node.within else node.args), *(key.expr for key in (*node.within, *node.order_by))]
    return parts if node.filter is None else [*parts, node.filter]


def _innermost_read(probe: BindsExprs, parts: list[ast.Expr]) -> Scope | None:
    """Find the innermost enclosing query whose columns the expressions `parts` read, by binding them on trial.

    Return the scope of the subquery directly inside that query. Return None if they read a column of the current query,
    or no column. The scopes are left unchanged.
    """
    scopes = list(probe.scope.enclosing_scopes())
    saved = [dict(scope.outer) for scope in scopes]
    for scope in scopes:
        scope.outer.clear()
    st = probe.st
    saved_flags = st.inlining, st.calls, st.shares_snapshot
    st.inlining = None  # An argument counts even if its function ignores it.
    try:
        if any(columns_read(probe, probe.bind(part)) for part in parts):
            return None
        return next((scope for scope in scopes if scope.outer), None)
    except SqlError:
        return None  # binding the aggregate reports the error
    finally:
        st.inlining, st.calls, st.shares_snapshot = saved_flags
        for scope, outer in zip(scopes, saved, strict=True):
            scope.outer.clear()
            scope.outer.update(outer)
