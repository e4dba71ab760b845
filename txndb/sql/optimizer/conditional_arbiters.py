"""Decides on the arbiters of ON CONFLICT that depend on the values of an execution (`binder.modify.arbiters`)."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Final

from msgspec.structs import replace

from txndb.sql.binder.modify.arbiters import ConditionalArbiter, no_arbiter
from txndb.sql.optimizer.context import PlanContext
from txndb.sql.optimizer.values import Decision
from txndb.sql.plan.physical import InsertPlan

_NO_INDEX: Final = (0,)
"""The arbiters of a plan that handles no conflict. An empty tuple would stand for all indexes."""


def with_decided_arbiters(
    context: PlanContext, plan: InsertPlan, conditional: Sequence[ConditionalArbiter]
) -> InsertPlan:
    """Return the plan without the arbiters that do not apply, or raise 42P10 if none is left.

    A generic plan has none of the conditional arbiters, but it never runs.
    """
    assert plan.conflict is not None
    values = context.estimator.values
    context.has_choices = True
    rejected: set[int] = set()
    for arbiter in conditional:
        if not values.decide(
            Decision(arbiter, (*arbiter.target.exprs, *arbiter.index.exprs), arbiter.applies)
        ):
            rejected |= arbiter.index_ids
    if values.is_deciding and rejected.issuperset(plan.conflict.arbiters):
        raise no_arbiter()
    if plan.inheritance is not None:
        children = {
            table_id: _without(child, rejected) for table_id, child in plan.inheritance.children.items()
        }
        plan = replace(plan, inheritance=replace(plan.inheritance, children=children))
    return _without(plan, rejected)


def _without(plan: InsertPlan, index_ids: Collection[int]) -> InsertPlan:
    assert plan.conflict is not None
    arbiters = tuple(index_id for index_id in plan.conflict.arbiters if index_id not in index_ids)
    return replace(plan, conflict=replace(plan.conflict, arbiters=arbiters or _NO_INDEX))
