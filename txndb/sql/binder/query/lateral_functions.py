"""Keeps a volatile function in FROM from running for each row of an item to which its results are joined.

    FROM batches b, unnest(b.tasks) t, send(b.messages) m WHERE t.place = m.place
    => FROM batches b, send(b.messages) m, unnest(b.tasks) t WHERE t.place = m.place

The function sends a batch's messages once, and not once for each task. PostgreSQL chooses that order for such an
equality, and applications rely on it. The function stays behind all other items, because a join with one of those may
remove rows for which it must not run.
"""

from __future__ import annotations

from collections.abc import Sequence

from txndb.sql.plan.expr import Call, Expr, columns_of, conjuncts
from txndb.sql.plan.logical import (
    Apply,
    ApplyKind,
    Filter,
    FunctionScan,
    Join,
    JoinKind,
    Logical,
    Project,
    is_volatile_plan,
)


def with_functions_placed(plan: Logical, conditions: Sequence[Expr] = ()) -> Logical:
    """Move the functions of a FROM clause's plan. `conditions` apply to its rows."""
    if isinstance(plan, Filter | Join):
        conditions = [*conditions, *plan.conditions]
    if not (inputs := _joined_inputs(plan)):
        return plan
    for at in inputs:
        plan = _with_input(plan, at, with_functions_placed(plan.inputs()[at], conditions))
    if isinstance(plan, Apply) and plan.kind is ApplyKind.LATERAL and _is_volatile_function(plan.subplan):
        return _lowered(plan, plan.input, _columns_joined_to(plan.subplan, conditions)) or plan
    return plan


def _is_volatile_function(plan: Logical) -> bool:
    while isinstance(plan, Project):
        plan = plan.input
    return isinstance(plan, FunctionScan) and is_volatile_plan(plan)


def _joined_inputs(plan: Logical) -> tuple[int, ...]:
    """Return the positions of those inputs of a filter or join whose columns it passes on, without adding NULLs."""
    if isinstance(plan, Join):
        return {JoinKind.INNER: (0, 1), JoinKind.LEFT: (0,)}.get(plan.kind, ())
    return (0,) if isinstance(plan, Filter | Apply) else ()


def _with_input(plan: Logical, at: int, new: Logical) -> Logical:
    inputs = plan.inputs()
    return plan if new is inputs[at] else plan.with_inputs((*inputs[:at], new, *inputs[at + 1 :]))


def _columns_joined_to(function: Logical, conditions: Sequence[Expr]) -> set[int]:
    """Return the ids of the other columns in equalities that read the function's results."""
    results = {column.id for column in function.columns}
    equalities = (one for one in conjuncts(*conditions) if isinstance(one, Call) and one.name == "=")
    read = (columns_of(equality).keys() for equality in equalities)
    return {id_ for ids in read if not results.isdisjoint(ids) for id_ in ids} - results


def _lowered(call: Apply, rows: Logical, joined_ids: set[int]) -> Logical | None:
    """Return `rows` with the function applied before the joined items that it does not read, if there are any."""
    for at in _joined_inputs(rows):
        below = rows.inputs()[at]
        if all(column in below.columns for column, _ in call.outer):
            lowered = _lowered(call, below, joined_ids)
            added_ids = {column.id for column in rows.columns} - {column.id for column in below.columns}
            if lowered is None and not joined_ids.isdisjoint(added_ids):
                lowered = call.with_inputs((below, call.subplan))
            return None if lowered is None else _with_input(rows, at, lowered)
    return None
