"""LATERAL and scalar subqueries become joins. An aggregate subquery is grouped by the columns that correlate it.

A subquery with LIMIT stays as it is, and so does a scalar one that might return several rows.

    SELECT d.title, (SELECT count(*) FROM emp e WHERE e.dept = d.id) FROM dept d
"""

from __future__ import annotations

from typing import Final

from txndb.sql.optimizer.conditions import as_column, join_pair, may_fail, substitute
from txndb.sql.optimizer.decorrelate import Correlation, can_fail
from txndb.sql.optimizer.properties import has_own_order, ids_of, matches_once
from txndb.sql.optimizer.rules.push_filters import push_filters
from txndb.sql.plan import logical as lo
from txndb.sql.plan.expr import Case, Coalesce, Col, Const, Expr, is_volatile
from txndb.sql.plan.logical import ApplyKind, JoinKind

JOINS_MAX: Final = 20
"""The most subqueries of one statement that are turned into joins. The limit bounds the planning time."""


def lateral_joins(plan: lo.Logical) -> lo.Logical:
    """Turn correlated subqueries into joins, and then repeat predicate pushdown."""
    count = 0

    def visit(node: lo.Logical) -> lo.Logical:
        nonlocal count
        if isinstance(node, lo.Apply) and node.outer and count < JOINS_MAX and (join := _as_join(node)):
            count += 1
            return join
        return node

    plan = lo.transform_up(plan, visit)
    return push_filters(plan) if count else plan


def _as_join(node: lo.Apply) -> lo.Logical | None:
    if node.kind not in (ApplyKind.SCALAR, ApplyKind.LATERAL, ApplyKind.LATERAL_LEFT):
        return None
    projection = lo.as_projection(node.subplan)
    if isinstance(projection.input, lo.Aggregation) and not projection.input.keys:
        return _as_grouped_join(node, projection, projection.input)
    if node.kind != ApplyKind.SCALAR and (joined := _as_join_below_projection(node, projection)):
        return joined
    decorrelated = Correlation(node).for_join(projection)
    if decorrelated is None or (node.kind == ApplyKind.SCALAR and not matches_once(*decorrelated)):
        return None
    join = _join(node, JoinKind.INNER if node.kind == ApplyKind.LATERAL else JoinKind.LEFT, *decorrelated)
    return lo.project(
        join,
        node.columns,
        {node.columns[-1].id: projection.columns[0]} if node.kind == ApplyKind.SCALAR else None,
    )


def _as_join_below_projection(node: lo.Apply, projection: lo.Project) -> lo.Logical | None:
    """Turn a LATERAL subquery whose results read the outer row into a join, and compute those results above it.

    Each result is guarded by one of the join's equalities. It is therefore NULL for an unmatched row, and cannot fail
    for rows that do not match, wherever later rules move it.
    """
    correlation = Correlation(node)
    if lo.is_volatile_plan(projection):
        return None
    while isinstance(below := projection.input, lo.Project) and not any(
        expr.children() for expr in projection.exprs
    ):
        exprs = tuple(substitute(expr, below.definitions()) for expr in projection.exprs)
        projection = lo.Project(projection.columns, below.input, exprs)
    if not any(map(correlation.is_correlated, projection.exprs)):
        return None
    if (decorrelated := correlation.for_join(projection.input)) is None:
        return None
    rows, conditions = decorrelated
    guard = next(
        (
            condition
            for condition in conditions
            if (pair := join_pair(condition, ids_of(rows))) and as_column(pair[1])
        ),
        None,
    )
    if guard is None:
        return None
    computed = {
        column.id: expr
        if isinstance(expr, Col)
        else Case(expr.type, ((guard, correlation.over_input(expr)),), Const(expr.type, None))
        for column, expr in zip(projection.columns, projection.exprs, strict=True)
    }
    kind = JoinKind.INNER if node.kind == ApplyKind.LATERAL else JoinKind.LEFT
    return lo.project(_join(node, kind, rows, conditions), node.columns, computed)


def _join(node: lo.Apply, kind: JoinKind, right: lo.Logical, conditions: list[Expr]) -> lo.Join:
    return lo.make_join(kind, node.input, right, conditions, keeps_order=has_own_order(node.input))


def _as_grouped_join(
    node: lo.Apply, projection: lo.Project, aggregation: lo.Aggregation
) -> lo.Logical | None:
    """Turn a correlated aggregate subquery into a LEFT JOIN with the same aggregates, grouped by the correlation
    columns.

    An outer row without a matching group gets the aggregates of an empty input: 0 for count, and otherwise NULL. Return
    None if the rewrite is not possible.
    """
    correlation = Correlation(node)
    decorrelated = correlation.for_join(aggregation.input)
    if (
        decorrelated is None
        or any(map(correlation.is_correlated, aggregation.aggregates))
        or any(map(is_volatile, projection.exprs))
    ):
        return None
    rows, conditions = decorrelated
    pairs = [join_pair(condition, ids_of(rows)) for condition in conditions]
    sides = [pair and as_column(pair[1]) for pair in pairs]
    keys = tuple(dict.fromkeys(side for side in sides if isinstance(side, Col)))
    groups = lo.Aggregation((*keys, *aggregation.columns), rows, keys, aggregation.aggregates)
    if not all(sides) or can_fail(groups) or (node.may_fail and any(map(may_fail, projection.exprs))):
        return None
    counts: dict[int, Expr] = {
        column.id: Coalesce(column.type, (column, Const(column.type, 0)))
        for column, call in zip(aggregation.columns, aggregation.aggregates, strict=True)
        if call.name == "count"
    }
    result_columns = node.columns[len(node.input.columns) :]
    exprs = (correlation.over_input(substitute(expr, counts)) for expr in projection.exprs)
    computed = {column.id: expr for column, expr in zip(result_columns, exprs, strict=True)}
    return lo.project(_join(node, JoinKind.LEFT, groups, conditions), node.columns, computed)
