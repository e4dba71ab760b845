"""Finds the properties of a logical plan that let a distributed query move fewer rows (rule U2)."""

from __future__ import annotations

from collections.abc import Iterator, Sequence, Set

from txndb.sql.columnar.conditions import reads_outer
from txndb.sql.columnar.expressions import is_constant
from txndb.sql.plan import logical as lo
from txndb.sql.plan.expr import Call, Col, Expr, Param, columns_of, conjuncts, transform

Sides = list[tuple[Expr, Expr]]
"""The operands of equalities, each with that of the left or outer input first."""


def needed_columns(plan: lo.Logical) -> dict[lo.Logical, frozenset[int]]:
    """Return, for each operator, a set with the ids of those of its columns that the operators above it read."""
    needed: dict[lo.Logical, frozenset[int]] = {}
    stack = [(plan, _all_columns(plan))]
    while stack:
        node, ids = stack.pop()
        if node in needed and ids <= needed[node]:
            continue
        ids = needed[node] = ids | needed.get(node, frozenset())
        read = frozenset[int]().union(*map(columns_of, lo.exprs_of(node)))
        if not isinstance(node, lo.Project | lo.Aggregation):
            read |= ids
        for below in node.inputs():
            is_subplan = isinstance(node, lo.Apply) and below is node.subplan
            reads_all = is_subplan or isinstance(node, lo.SetOp | lo.Shared)
            stack.append((below, _all_columns(below) if reads_all else read))
    return needed


def _all_columns(node: lo.Logical) -> frozenset[int]:
    return frozenset(column.id for column in node.columns)


def group_key_id(scan: lo.Scan) -> int:
    """Return the id of the first column of a table's primary key, which chooses a row's bucket in a group."""
    position = scan.table.primary.columns[0]
    pairs = zip(scan.table.columns, scan.columns, strict=True)
    return next(col.id for column, col in pairs if column.position == position)


def _operands(conditions: Sequence[Expr]) -> Iterator[tuple[Expr, Expr]]:
    """Yield the operands of each equality, in both orders."""
    for condition in conjuncts(*conditions):
        if isinstance(condition, Call) and condition.operator and condition.name == "=":
            first, second = condition.args
            yield first, second
            yield second, first


def join_equalities(conditions: Sequence[Expr], left_ids: Set[int], right_ids: Set[int]) -> Sides:
    """Return the equalities between the two inputs of a join."""
    return [
        (left, right)
        for left, right in _operands(conditions)
        if _reads_only(left, left_ids) and _reads_only(right, right_ids)
    ]


def _reads_only(expr: Expr, ids: Set[int]) -> bool:
    columns = columns_of(expr).keys()
    return bool(columns) and columns <= ids


def correlated_lookup(node: lo.Apply) -> tuple[lo.Logical, Sides] | None:
    """Recognize a subquery that filters an uncorrelated input by the outer row, and then only projects and aggregates.

    Return that input, and the equalities between it and the outer row.
    """
    outer: dict[int, Col] = {index: column for column, index in node.outer}
    conditions: Sequence[Expr] = ()
    below = node.subplan
    while lo.outer_params(below) & outer.keys():
        if not isinstance(below, lo.Filter | lo.Project | lo.Aggregation):
            return None
        conditions = below.conditions if isinstance(below, lo.Filter) else ()
        below = below.input
    if below is node.subplan:
        return None
    sides = []
    for mine, theirs in _operands(conditions):
        if columns_of(mine) or reads_outer(theirs) or not columns_of(theirs):
            continue
        over_columns = transform(
            mine, lambda part: outer.get(part.index) if isinstance(part, Param) else None
        )
        if columns_of(over_columns):
            sides.append((over_columns, theirs))
    return below, sides


def correlated_sets(plan: lo.Logical) -> set[int]:
    """Return the ids of the columns that hold the results of correlated IN subqueries."""
    return {
        node.columns[-1].id
        for node in lo.walk_plan(plan)
        if isinstance(node, lo.Apply) and node.kind == lo.ApplyKind.SET and node.outer
    }


def rank_limits(plan: lo.Logical) -> dict[lo.Logical, Expr]:
    """Find the windows that only rank all rows, and of which a filter keeps the first. Return the limit of each."""
    limits: dict[lo.Logical, Expr] = {}
    for node in lo.walk_plan(plan):
        if not (isinstance(node, lo.Filter) and isinstance(window := node.input, lo.Window)):
            continue
        call = window.calls[0]
        if (
            len(window.calls) > 1
            or call.name not in ("rank", "row_number")
            or call.partition
            or not call.order
        ):
            continue
        for condition in node.conditions:
            match condition:
                case Call(name="<=" | "<", operator=True, args=(Col() as rank, limit)) if (
                    rank.id == window.columns[-1].id
                    and is_constant(limit)
                    and limit.type.kind == rank.type.kind
                ):
                    limits[window] = limit
    return limits
