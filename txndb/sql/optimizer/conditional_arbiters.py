"""Decides on the arbiters of ON CONFLICT that depend on the values of an execution (`binder.modify.arbiters`)."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from txndb.sql.binder.modify.arbiters import ConditionalArbiter, no_arbiter
from txndb.sql.optimizer.context import PlanContext
from txndb.sql.optimizer.values import Decision
from txndb.sql.plan.physical import NO_INDEX, InsertPlan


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
            rejected.add(arbiter.index_id)
    if values.is_deciding and rejected.issuperset(plan.conflict.arbiters):
        raise no_arbiter()
    arbiters = tuple(index_id for index_id in plan.conflict.arbiters if index_id not in rejected)
    return replace(plan, conflict=replace(plan.conflict, arbiters=arbiters or NO_INDEX))
