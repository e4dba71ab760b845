"""Derives a filter for each side of a join from an OR that spans both sides.

That is possible if every branch has a term on that side alone. Here it derives `d.id = 1 OR d.id = 3` and `e.id = 2 OR
e.id = 4`:

    SELECT e.name FROM emp e JOIN dept d ON e.dept = d.boss WHERE (d.id = 1 AND e.id = 2) OR (d.id = 3 AND e.id = 4)
"""

from __future__ import annotations

from txndb.sql.optimizer.conditions import all_of, may_fail
from txndb.sql.optimizer.properties import ids_of
from txndb.sql.optimizer.rules.push_filters import push
from txndb.sql.plan.expr import Expr, Or, columns_of, conjuncts
from txndb.sql.plan.logical import Join, JoinKind, Logical
from txndb.sql.types.core import BOOL


def or_restrictions(plan: Logical) -> Logical:
    """Add to each join input the filters that the join's OR conditions imply for it. The join keeps its conditions."""
    inputs = plan.inputs()
    if isinstance(plan, Join) and plan.kind != JoinKind.FULL:
        left, right = inputs
        if plan.kind in (JoinKind.INNER, JoinKind.RIGHT, JoinKind.SEMI):
            left = push(left, _implied_conditions(plan, left))
        if plan.kind != JoinKind.RIGHT:
            right = push(right, _implied_conditions(plan, right))
        inputs = left, right
    return plan.with_inputs(tuple(map(or_restrictions, inputs)))


def _implied_conditions(join: Join, side: Logical) -> list[Expr]:
    ids = ids_of(side)
    implied = (
        _restrict_to_columns(condition, ids) for condition in join.conditions if isinstance(condition, Or)
    )
    return [condition for condition in implied if condition is not None and columns_of(condition)]


def _restrict_to_columns(condition: Expr, ids: set[int]) -> Expr | None:
    """Return a condition on the columns `ids` that follows from the given one, if there is any. Terms without
    columns stay, because they may guard the others."""
    if columns_of(condition).keys() <= ids and not may_fail(condition):
        return condition
    if not isinstance(condition, Or):
        return None
    branches = [
        [implied for term in conjuncts(arg) if (implied := _restrict_to_columns(term, ids))]
        for arg in condition.args
    ]
    restricts = all(any(map(columns_of, terms)) for terms in branches)
    return Or(BOOL, tuple(map(all_of, branches))) if restricts else None
