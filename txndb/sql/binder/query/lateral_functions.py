"""Keeps a volatile function in FROM from running for each row of another function, to which its results are joined.

    FROM batches b, unnest(b.tasks) t, send(b.messages) m WHERE t.place = m.place
    => FROM batches b, send(b.messages) m, unnest(b.tasks) t
       WHERE EXISTS (SELECT FROM unnest(b.tasks)) AND t.place = m.place

The function sends a batch's messages once, and not once for each task. PostgreSQL chooses that order for such an
equality, and applications rely on it. The function must not run for further batches. So it passes no table, and no
function whose rows another condition restricts.
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from txndb.sql.binder.scope import BindContext
from txndb.sql.plan.expr import Call, Expr, columns_of, conjuncts
from txndb.sql.plan.logical import (
    Apply,
    ApplyKind,
    Filter,
    FunctionScan,
    Join,
    Logical,
    Project,
    is_volatile_plan,
)
from txndb.sql.types.core import BOOL


def with_functions_placed(st: BindContext, plan: Logical, conditions: Sequence[Expr] = ()) -> Logical:
    """Move the functions of a FROM clause's plan. `conditions` apply to its rows."""
    if isinstance(plan, Filter | Join):
        conditions = [*conditions, *conjuncts(*plan.conditions)]
        inputs = tuple(with_functions_placed(st, one, conditions) for one in plan.inputs())
    elif isinstance(plan, Apply):
        inputs = (with_functions_placed(st, plan.input, conditions), plan.subplan)
    else:
        return plan
    if any(new is not old for new, old in zip(inputs, plan.inputs(), strict=True)):
        plan = plan.with_inputs(inputs)
    if isinstance(plan, Apply) and plan.kind is ApplyKind.LATERAL and _is_volatile_function(plan.subplan):
        return _lowered(st, plan, conditions)
    return plan


def _is_volatile_function(plan: Logical) -> bool:
    while isinstance(plan, Project):
        plan = plan.input
    return isinstance(plan, FunctionScan) and is_volatile_plan(plan)


def _lowered(st: BindContext, call: Apply, conditions: Sequence[Expr]) -> Logical:
    """Exchange a call with the function directly before it, if that is allowed."""
    other = call.input
    if not (
        isinstance(other, Apply) and other.kind is ApplyKind.LATERAL and _may_pass(call, other, conditions)
    ):
        return call
    has_rows = st.new_col(BOOL, "exists", nullable=False)
    copy = replace(other.subplan, columns=tuple(st.new_col(c.type, c.name) for c in other.subplan.columns))
    tested = Apply((*other.input.columns, has_rows), other.input, copy, ApplyKind.EXISTS, other.outer)
    called = call.with_inputs((Filter(tested.columns, tested, (has_rows,)), call.subplan))
    return other.with_inputs((called, other.subplan))


def _may_pass(call: Apply, other: Apply, conditions: Sequence[Expr]) -> bool:
    """Whether `other` is a function without effects that the call does not read, and is only joined to its results."""
    if not isinstance(other.subplan, FunctionScan) or is_volatile_plan(other.subplan):
        return False
    other_ids = {column.id for column in other.subplan.columns}
    result_ids = {column.id for column in call.subplan.columns}
    relevant = [condition for condition in conditions if not other_ids.isdisjoint(columns_of(condition))]
    return (
        other_ids.isdisjoint(column.id for column, _ in call.outer)
        and any(isinstance(condition, Call) and condition.name == "=" for condition in relevant)
        and not any(result_ids.isdisjoint(columns_of(condition)) for condition in relevant)
    )
