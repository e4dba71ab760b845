"""Planning of Append: each table of a partition or inheritance hierarchy is read through its own best index."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from heapq import nlargest
from typing import Final

from msgspec.structs import replace

from txndb.sql.binder.query.current_of import cursor_key_in_child
from txndb.sql.binder.query.inheritance import stored_row
from txndb.sql.optimizer import costs
from txndb.sql.optimizer.access_paths import access_paths
from txndb.sql.optimizer.conditions import equality
from txndb.sql.optimizer.context import PlanContext, Wanted, above
from txndb.sql.optimizer.key_limits import with_child_key
from txndb.sql.optimizer.partition_pruning import Pruning
from txndb.sql.optimizer.rules.fold_constants import fold
from txndb.sql.plan.expr import Const, Expr, columns_of
from txndb.sql.plan.logical import Scan
from txndb.sql.plan.physical import AppendRows, FilterRows, Physical, ProjectRows
from txndb.sql.types.core import TEXT

ESTIMATED_TABLES_MAX: Final = 3


def plan_append(context: PlanContext, scan: Scan, wanted: Wanted) -> Physical:
    """Plan the scan of a partitioned table or inheritance hierarchy, as the concatenation of its children's scans.

    Rows have the column layout of `scan.table`, with NULL in unused columns. The wanted order is requested from each
    child.
    """
    assert scan.child_scans is not None
    tables = scan.child_scans
    pruning = _pruning(context, scan)
    if pruning is not None and all(isinstance(value, Const) for value in pruning.values):
        remaining_ids = set(
            pruning.partitions([value.value for value in pruning.values if isinstance(value, Const)])
        )
        tables = tuple(child for child in tables if child.table.id in remaining_ids)
        if not scan.has_moved_partitions:
            pruning = None
    child_plans = _plan_children(context, scan, tables, wanted)
    count = len(child_plans)
    if pruning is not None:
        prune = pruning.partitions
        count = int(
            context.estimator.values.estimate(pruning.values, lambda *values: len(prune(values)), 1.0, 4.0)
        )
    scanned = sorted(child_plans, key=lambda child: -child.rows)[:count]
    total_rows = sum(context.statistics(child.table).rows for child in tables)
    context.estimator.add_scan(scan, replace(context.statistics(scan.table), rows=total_rows))
    return AppendRows(
        layout=_layout(scan),
        width=scan.table.next_position,
        nonnull=frozenset.intersection(*(child.nonnull for child in child_plans))
        if child_plans
        else frozenset(),
        rows=max(1.0, sum(child.rows for child in scanned)),
        startup_cost=scanned[0].startup_cost if scanned else 0.0,
        cost=sum(child.cost for child in scanned),
        table=scan.table,
        alias=scan.alias,
        child_plans=child_plans,
        table_ids=tuple(child.table.id for child in tables),
        pruning=pruning,
    )


def _plan_children(
    context: PlanContext, scan: Scan, tables: Sequence[Scan], wanted: Wanted
) -> tuple[Physical, ...]:
    """Plan the scan of each child table. Only the largest tables keep their parameter-dependent estimates (`Probe`),
    because these are evaluated on every execution.
    """
    largest = nlargest(ESTIMATED_TABLES_MAX, tables, key=lambda child: context.statistics(child.table).rows)
    estimates = context.estimator.values.estimates
    plans = []
    for child in tables:
        estimate_count = len(estimates)
        plans.append(_plan_child(context, scan, child, wanted))
        if child not in largest:
            del estimates[estimate_count:]
    return tuple(plans)


def _pruning(context: PlanContext, scan: Scan) -> Pruning | None:
    if scan.has_moved_partitions:
        return Pruning(scan.table.id, scan.levels, scan.filters)
    if not scan.child_scans or context.penalty("partition_pruning"):
        return None
    pruning = Pruning(scan.table.id, scan.levels, scan.filters)
    return pruning if pruning.prunes else None


def _layout(scan: Scan) -> dict[int, int]:
    return {col.id: column.position for column, col in zip(scan.table.columns, scan.columns, strict=True)}


def _plan_child(context: PlanContext, scan: Scan, child: Scan, wanted: Wanted) -> Physical:
    oid, stored = scan.columns[-2:]
    layout = _layout(scan)
    filters = [with_child_key(condition, scan, child) for condition in scan.filters]
    filters += [equality(*pair) for pair in cursor_key_in_child(scan.filters, child)]
    late_filters = tuple(
        condition
        for condition in filters
        if not columns_of(condition) or columns_of(condition).keys() & {oid.id, stored.id}
    )
    needed = set(layout if scan.needed is None else scan.needed).union(*map(columns_of, late_filters))
    child = replace(
        child,
        filters=tuple(condition for condition in filters if condition not in late_filters),
        needed=None if stored.id in needed else frozenset(needed - {oid.id}),
        lock=scan.lock,
        wait_policy=scan.wait_policy,
        expressions=tuple((col, fold(expr)) for col, expr in child.expressions),
    )
    below = access_paths(context, child).best(replace(wanted, nearest=None) if late_filters else wanted)
    cells = _output_exprs(scan, needed)
    cells[-2] = Const(oid.type, child.table.id)
    if stored.id in needed:
        cells[-1] = stored_row(child.table, child.columns)
    fields = above(below, costs.ROW, layout=layout, width=len(cells), nonnull=below.nonnull & needed)
    projection = ProjectRows(exprs=tuple(cells), **fields)
    return FilterRows(conditions=late_filters, **above(projection)) if late_filters else projection


def _output_exprs(scan: Scan, needed: Collection[int]) -> list[Expr]:
    by_position = {
        column.position: col
        for column, col in zip(scan.table.columns, scan.columns, strict=True)
        if col.id in needed
    }
    return [by_position.get(position, Const(TEXT, None)) for position in range(scan.table.next_position)]
