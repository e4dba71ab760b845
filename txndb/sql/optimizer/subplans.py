"""Planning of the subqueries that no rule has turned into joins."""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from txndb.sql.optimizer import costs
from txndb.sql.optimizer.conditions import join_pair
from txndb.sql.optimizer.context import ALL_ROWS, Chooser, PlanContext, Wanted, above, compact
from txndb.sql.optimizer.decorrelate import Correlation
from txndb.sql.optimizer.joins.methods import seeks
from txndb.sql.optimizer.properties import ids_of
from txndb.sql.optimizer.sorting import push_limit
from txndb.sql.plan import logical as lo
from txndb.sql.plan import physical as ph
from txndb.sql.plan.expr import Const, columns_of
from txndb.sql.plan.logical import ApplyKind
from txndb.sql.types.core import INT8


def plan_apply(context: PlanContext, choose: Chooser, node: lo.Apply, wanted: Wanted) -> ph.Physical:
    """Plan a subquery that runs for each row of the input, or once if it is not correlated."""
    input_ids = ids_of(node.input)
    prefix_length = next(
        (at for at, (column, _) in enumerate(wanted.order) if column not in input_ids), len(wanted.order)
    )
    below = choose(node.input, Wanted(wanted.order[:prefix_length], wanted.fraction))
    subplan = choose(node.subplan, ALL_ROWS)
    if node.kind == ApplyKind.EXISTS:
        first_row = Wanted((), 1.0 / subplan.rows)
        subplan = push_limit(choose(node.subplan, first_row), (Const(INT8, 1),))
        subplan = replace(subplan, cost=first_row.cost_of(subplan))
    result_columns = node.columns[len(node.input.columns) :]
    is_lateral = node.kind.is_lateral
    rows = below.rows * (subplan.rows if is_lateral else 1.0)
    subplan = compact(subplan, node.subplan.columns)
    keyed = (
        _hashed_subplan(choose, node, subplan)
        if node.kind in (ApplyKind.EXISTS, ApplyKind.SET) and node.outer
        else None
    )
    runs = context.estimator.groups([column for column, _ in node.outer], below.rows)
    subplan_cost = runs * (subplan.cost + costs.SUBPLAN)
    if keyed is not None:
        subplan_cost = min(subplan_cost, keyed.subplan.cost + below.rows * costs.HASH_PROBE)
    overrides: dict[str, Any] = {
        "layout": below.layout | {column.id: below.width + at for at, column in enumerate(result_columns)},
        "width": below.width + len(result_columns),
        "nonnull": below.nonnull | {result_columns[0].id}
        if node.kind in (ApplyKind.EXISTS, ApplyKind.ARRAY, ApplyKind.SET)
        else below.nonnull,
        "rows": rows,
        "startup_cost": below.startup_cost + (0.0 if node.outer else subplan_cost),
        "cost": below.cost + subplan_cost + rows * costs.ROW,
    }
    return ph.ApplyRows(
        subplan=subplan,
        kind=node.kind,
        outer=node.outer,
        may_fail=node.may_fail,
        reruns=bool(node.outer) and lo.is_volatile_plan(node.subplan),
        first=node.param if node.first else None,
        keyed=keyed,
        **above(below, **overrides),
    )


def _hashed_subplan(choose: Chooser, node: lo.Apply, per_row_plan: ph.Physical) -> ph.HashedSubPlan | None:
    """Return a hashed subplan that serves all outer rows, if possible. `per_row_plan` is the plan for one outer row."""
    decorrelated = Correlation(node).pull_up(node.subplan)
    if decorrelated is None:
        return None
    plan, conditions = decorrelated
    pairs = [pair for condition in conditions if (pair := join_pair(condition, ids_of(plan)))]
    if not pairs or len(pairs) < len(conditions):
        return None
    outer, inner = zip(*pairs, strict=True)
    columns = {column.id: column for column in node.subplan.columns} if node.kind == ApplyKind.SET else {}
    for key in inner:
        columns |= columns_of(key)
    subplan = compact(choose(plan, ALL_ROWS), tuple(columns.values()))
    return ph.HashedSubPlan(subplan, inner, outer, seeks(per_row_plan, {index for _, index in node.outer}))
