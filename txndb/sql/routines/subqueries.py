"""Plans and builds the operators of subqueries that run inside an expression (`binder.scalar.inline_subqueries`)."""

from __future__ import annotations

from typing import NamedTuple
from weakref import WeakKeyDictionary

from msgspec.structs import replace

from txndb.sql.binder.scalar.inline_subqueries import InlineQuery
from txndb.sql.catalog.snapshot import CacheInputs
from txndb.sql.catalog.virtual import session_of
from txndb.sql.executor.build import Builder
from txndb.sql.executor.context import ExecContext
from txndb.sql.executor.operators.apply import Apply
from txndb.sql.optimizer.context import PlanContext
from txndb.sql.optimizer.physical_planner import PhysicalPlanner
from txndb.sql.optimizer.rules import rewrite
from txndb.sql.plan.expr import OUTER_PARAM


class BuiltSubquery(NamedTuple):
    """The operator that runs a subquery, and the catalog entries that it was built from."""

    operator: Apply
    inputs: CacheInputs


class BuiltSubqueries(WeakKeyDictionary[InlineQuery, BuiltSubquery]):
    """A node's cache of the operators built for inline subqueries. An entry lasts as long as the plan with its
    subquery.
    """

    def operator_for(self, query: InlineQuery, x: ExecContext, *, outer_count: int) -> Apply:
        """Return a subquery's operator. `outer_count` parameters hold columns of enclosing queries."""
        built = self.get(query)
        if built is None or not built.inputs.unchanged_in(x.catalog):
            built = self[query] = _build(query, x, outer_count)
        return built.operator


def _build(query: InlineQuery, x: ExecContext, outer_count: int) -> BuiltSubquery:
    param_count = len(query.param_types)
    context = PlanContext(session_of(x.env).info, x.env, locking=x.locks_reads)
    context.settings = replace(context.settings, plan_cache_mode="force_generic_plan")
    context.outer_count = outer_count
    plan = PhysicalPlanner(context).plan(rewrite(query.plan, context.settings.disabled_rules))
    recording = x.catalog.recording(set())
    rows = Builder(recording, param_count, is_correlated=bool(query.outer)).root(plan)
    slots = [param_count + param - OUTER_PARAM for param in query.outer]
    operator = Apply(rows, rows, query.kind, None, slots, plan.width, forms=False, reruns=False)
    return BuiltSubquery(operator, CacheInputs(recording))
