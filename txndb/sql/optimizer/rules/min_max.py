"""min and max of an indexed column read one end of the index, as `ORDER BY column LIMIT 1` does.

SELECT min(id), max(id) FROM emp
"""

from __future__ import annotations

from functools import reduce
from typing import Final

from txndb.sql.optimizer.conditions import as_column
from txndb.sql.optimizer.decorrelate import is_simple_aggregate
from txndb.sql.optimizer.properties import by_position, constant_columns, has_locks
from txndb.sql.optimizer.rules.push_filters import push
from txndb.sql.plan import logical as lo
from txndb.sql.plan.expr import Aggregate, Col, Const, IsTest
from txndb.sql.plan.logical import ApplyKind, JoinKind
from txndb.sql.types.core import BOOL, BPCHAR, INT8

AGGREGATES_MAX: Final = 8
"""The most aggregates in a query for which this rule applies, because each gets a scan of its own."""


def min_max(plan: lo.Logical) -> lo.Logical:
    """Rewrite each aggregation without GROUP BY whose aggregates are all min or max of an indexed column."""
    return lo.transform_up(plan, _visit)


def _visit(node: lo.Logical) -> lo.Logical:
    if isinstance(node, lo.Apply) and node.kind == ApplyKind.SCALAR:
        return _without_aggregation(node)
    if not isinstance(node, lo.Aggregation) or node.keys or not 0 < len(node.aggregates) <= AGGREGATES_MAX:
        return node
    ends: list[lo.Logical] = []
    for result_column, call in zip(node.columns, node.aggregates, strict=True):
        column = _indexed_argument(call, node.input)
        if column is None:
            return node
        rows = push(node.input, [IsTest(BOOL, column, "NULL", negated=True)])
        order = lo.SortItem(column, descending=call.name == "max", nulls_first=call.name == "max")
        first = lo.Limit(rows.columns, lo.Sort(rows.columns, rows, (order,)), Const(INT8, 1), None)
        ends.append(lo.Aggregation((result_column,), first, (), (call,)))
    return reduce(lambda left, right: lo.make_join(JoinKind.INNER, left, right, ()), ends)


def _indexed_argument(call: Aggregate, rows: lo.Logical) -> Col | None:
    if call.name not in ("min", "max") or call.filter or call.order_by or not is_simple_aggregate(call):
        return None
    scan = rows.input if isinstance(rows, lo.Barrier) else rows
    column = as_column(call.args[0])
    if not isinstance(scan, lo.Scan) or has_locks(scan) or column is None or column.type.oid == BPCHAR.oid:
        return None
    fixed = constant_columns(scan.filters).keys() - {column.id}
    scans = (scan,) if scan.child_scans is None else scan.child_scans.examples
    return column if all(_has_index(child, column, fixed) for child in scans) else None


def _has_index(scan: lo.Scan, column: Col, fixed: set[int]) -> bool:
    """Whether an index has the column first, apart from columns with a fixed value."""
    columns = by_position(scan)
    return any(
        next((columns[p] for p in index.columns if columns[p].id not in fixed), None) == column
        for index in (scan.table.primary, *scan.table.indexes)
        if index.finds_by_key and index.where < 0
    )


def _without_aggregation(node: lo.Apply) -> lo.Logical:
    """Simplify a scalar subquery that computes min or max over `LIMIT 1`, by dropping the aggregation.

    The result is the same: without a row, the subquery gives NULL, as min and max do.
    """
    match lo.as_projection(node.subplan):
        case lo.Project(
            columns=(result_column,),
            exprs=(Col(),),
            input=lo.Aggregation(keys=(), aggregates=(call,), input=lo.Limit(limit=Const(value=1)) as first),
        ) if call.name in ("min", "max") and call.filter is None and is_simple_aggregate(call):
            return node.with_inputs((node.input, lo.Project((result_column,), first, call.args)))
    return node
