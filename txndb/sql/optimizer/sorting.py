"""Planning of sorts and limits."""

from __future__ import annotations

from collections.abc import Sequence
from math import inf
from typing import Final

from msgspec.structs import replace

from txndb.primitives.datum import Datum
from txndb.sql.binder.scalar.calls import has_side_effects
from txndb.sql.optimizer import costs
from txndb.sql.optimizer.context import ALL_ROWS, Chooser, Order, PlanContext, Wanted, above
from txndb.sql.optimizer.nearest import nearest_search
from txndb.sql.optimizer.properties import has_own_order
from txndb.sql.plan import logical as lo
from txndb.sql.plan import physical as ph
from txndb.sql.plan.expr import Col, Const, Expr, is_volatile
from txndb.sql.plan.logical import JoinKind
from txndb.sql.types.core import BOOL, BPCHAR, INT8

LIMIT_DEFAULT: Final = 50.0


def as_order(context: PlanContext, items: Sequence[lo.SortItem], rows: ph.Physical) -> Order:
    """Return the leading ORDER BY items that an index scan of `rows` might provide, as (column id,
    descending) pairs.
    """
    order = []
    for item in items:
        column = context.estimator.column(item.expr)
        if column is None or BPCHAR.oid in (column.type.oid, item.expr.type.oid):
            break
        if item.nulls_first != item.descending and column.id not in rows.nonnull:
            break
        order.append((column.id, item.descending))
    return tuple(order)


def common_prefix(a: Order, b: Order) -> Order:
    """Return the leading keys that two orders share."""
    return a[
        : next(
            (at for at, (key_a, key_b) in enumerate(zip(a, b, strict=False)) if key_a != key_b),
            min(len(a), len(b)),
        )
    ]


def sort_costs(
    context: PlanContext, rows: float, startup: float, cost: float, presorted: Order, fraction: float
) -> tuple[float, float]:
    """Return the startup and total cost of sorting the rows of a plan, which are in the order `presorted` already."""
    if not presorted or context.penalty("incremental_sort"):
        total = cost + costs.of_sort(rows, rows * fraction) + context.penalty("sort")
        return total, total
    groups = context.estimator.groups([Col(INT8, column) for column, _ in presorted], rows)
    run = cost - startup + costs.of_sort(rows, rows / groups)
    return startup + run / groups, startup + run


def cost_with_sort(context: PlanContext, plan: ph.Physical, wanted: Wanted) -> float:
    """Return the cost of the wanted rows, including a sort for the part of their order that the plan lacks."""
    if len(plan.ordering) == len(wanted.order):
        return wanted.cost_of(plan)
    startup, total = sort_costs(
        context, plan.rows, plan.startup_cost, plan.cost, plan.ordering, wanted.fraction
    )
    return costs.for_fraction(startup, total, wanted.fraction)


def sort_rows(
    context: PlanContext, below: ph.Physical, items: Sequence[lo.SortItem], fraction: float = 1.0
) -> ph.Physical:
    """Add a sort by `items`, unless the input is fully sorted. `below.ordering` must be a prefix of `items`."""
    if len(below.ordering) == len(items):
        return below
    presorted = () if context.penalty("incremental_sort") else below.ordering
    startup, total = sort_costs(context, below.rows, below.startup_cost, below.cost, presorted, fraction)
    fields = above(below, startup_cost=startup, cost=total, ordering=as_order(context, items, below))
    return ph.SortRows(items=tuple(items), presorted=len(presorted), **fields)


def plan_sort(context: PlanContext, choose: Chooser, node: lo.Sort, wanted: Wanted) -> ph.Physical:
    """Choose between sorting the cheapest plan and using a plan that provides the order, or a prefix of it."""
    cheapest = choose(node.input, ALL_ROWS)
    best = sort_rows(context, cheapest, node.items, wanted.fraction)
    if order := as_order(context, node.items, cheapest):
        below = choose(node.input, Wanted(order, wanted.fraction))
        presorted_plan = sort_rows(context, below, node.items, wanted.fraction)
        if (
            not below.ordering
            and wanted.fraction < 1.0
            and (append := _of_ordered_children(below, node.items))
        ):
            # Each table is asked for as many rows as the whole.
            count = append.scanned_count
            cost = costs.for_fraction(
                append.startup_cost * count, append.cost, min(1.0, wanted.fraction * count)
            )
            presorted_plan = replace(presorted_plan, startup_cost=cost, cost=cost)
        context.has_choices |= bool(below.ordering) and below.rows > 1
        best = presorted_plan if wanted.cost_of(presorted_plan) <= wanted.cost_of(best) else best
    return replace(best, ordering=common_prefix(order, wanted.order))


def _of_ordered_children(below: ph.Physical, items: Sequence[lo.SortItem]) -> ph.AppendRows | None:
    """Return the Append that makes a plan's rows, if the rows of each of its tables are sorted by all the items."""
    if isinstance(below, ph.ProjectRows):
        return _of_ordered_children(below.input, items)
    if not isinstance(below, ph.AppendRows) or not below.samples:
        return None
    return below if all(len(child.ordering) == len(items) for child in below.samples) else None


def plan_limit(context: PlanContext, choose: Chooser, node: lo.Limit, wanted: Wanted) -> ph.Physical:
    """Plan the input for the fraction of its rows that the limit lets through."""
    bounds = tuple(bound for bound in (node.limit, node.offset) if bound is not None)
    # This estimate comes first, because it may show that the plan is only a draft.
    count = (
        inf
        if node.limit is None
        else context.estimator.values.estimate(node.expected_bounds or bounds, _rows_read, LIMIT_DEFAULT, 1.0)
    )
    rows = choose(node.input, ALL_ROWS).rows
    count = min(rows, count)
    inner = Wanted(wanted.order if has_own_order(node.input) else (), count / rows * wanted.fraction)
    below = choose(node.input, inner)
    if node.limit is not None and node.offset is not None:
        returned = context.estimator.values.estimate((node.limit,), _rows_read, LIMIT_DEFAULT, 1.0)
        without_offset = replace(inner, fraction=min(count, returned) / rows * wanted.fraction)
        skipper = choose(node.input, without_offset)
        if _skips_entries(skipper) and without_offset.cost_of(skipper) + count * costs.ENTRY < inner.cost_of(
            below
        ):
            below = skipper
    if node.limit is not None and not any(map(is_volatile, bounds)):  # each operator evaluates them again
        if isinstance(sort := node.input, lo.Sort) and (search := nearest_search(sort, bounds)):
            below = sort_rows(context, choose(sort.input, Wanted(nearest=search)), sort.items, inner.fraction)
        below = push_limit(below, bounds)
    estimates = {"rows": count, "cost": costs.for_fraction(below.startup_cost, below.cost, count / rows)}
    # Project only the rows that are returned, unless side effects must also happen for those that OFFSET skips.
    if isinstance(below, ph.ProjectRows) and (node.offset is None or not has_side_effects(below.exprs)):
        limited = ph.LimitRows(limit=node.limit, offset=node.offset, **above(below.input, **estimates))
        return replace(below, input=limited, **estimates)
    return ph.LimitRows(limit=node.limit, offset=node.offset, **above(below, **estimates))


def plan_first_ranks(
    context: PlanContext, choose: Chooser, rows: lo.Logical, items: tuple[lo.SortItem, ...], last_rank: Expr
) -> ph.Physical:
    """Plan rows that are sorted by `items` up to the number `last_rank`, and the peers of that row."""
    all_count = choose(rows, ALL_ROWS).rows
    bounds = last_rank.children() or (last_rank,)
    count = min(all_count, context.estimator.values.estimate(bounds, _rows_read, LIMIT_DEFAULT, 1.0))
    below = choose(rows, Wanted((), count / all_count))
    cost = costs.for_fraction(below.startup_cost, below.cost, count / all_count)
    ties = tuple(item.expr for item in items) or (Const(BOOL, True),)
    return ph.LimitRows(limit=last_rank, offset=None, ties=ties, **above(below, rows=count, cost=cost))


def _skips_entries(plan: ph.Physical) -> bool:
    """Whether an OFFSET above the plan passes over index entries without fetching their rows."""
    if isinstance(plan, ph.ProjectRows) and not has_side_effects(plan.exprs):
        plan = plan.input
    return isinstance(plan, ph.IndexScan) and not (plan.filters or plan.lock or plan.wait_policy)


def _rows_read(limit: Datum, offset: Datum = None) -> float:
    return 1e18 if limit is None else max(1.0, float(limit + (offset or 0)))


def may_skip(targets: tuple[lo.LockTarget, ...]) -> bool:
    """Whether any target uses SKIP LOCKED, in which case a LIMIT does not bound the number of rows to read."""
    return any(target.wait_policy == "SKIP LOCKED" for target in targets)


def push_limit(node: ph.Physical, bounds: tuple[Expr, ...]) -> ph.Physical:
    """Push a limit, the sum of `bounds`, down into scans and sorts."""
    match node:
        case ph.SortRows() if _of_ordered_children(node.input, node.items):
            return replace(node, limit=bounds, input=push_limit(node.input, bounds))
        case ph.AppendRows():
            return replace(node, planner=node.planner.with_limit(bounds))
        case ph.SetOperation(op="UNION", all=True):
            return replace(node, left=push_limit(node.left, bounds), right=push_limit(node.right, bounds))
        case ph.ClaimedRows() if not may_skip(node.targets):
            return replace(node, limit=bounds, input=push_limit(node.input, bounds))
        case ph.IndexScan() | ph.SortRows() | ph.ClaimedRows():
            return replace(node, limit=bounds)
        case ph.ProjectRows():
            return replace(node, input=push_limit(node.input, bounds))
        case ph.LookupJoin(kind=JoinKind.LEFT) | ph.HashJoin(kind=JoinKind.LEFT):
            return replace(node, left=push_limit(node.left, bounds))
    return node
