"""Moves projections above joins, so that the tables inside views and subqueries take part in join reordering.

From the nullable side of an outer join, only plain columns can move, because an expression there must become NULL for
unmatched rows. A correlated subquery also moves above the join unless the join reads its value, and then runs only for
the rows that the join keeps.

    SELECT x.label FROM (SELECT upper(name) AS label, id FROM emp) x JOIN dept d ON d.boss = x.id WHERE d.id = 1
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from txndb.sql.optimizer.conditions import may_fail, substitute
from txndb.sql.optimizer.properties import has_locks
from txndb.sql.optimizer.rules.prune_columns import prune_columns
from txndb.sql.optimizer.rules.push_filters import push
from txndb.sql.plan import logical as lo
from txndb.sql.plan.expr import Aggregate, Col, Expr, columns_of, is_volatile
from txndb.sql.plan.logical import JoinKind


def pull_up_projections(plan: lo.Logical) -> lo.Logical:
    """Pull projections up as far as possible."""
    pulled = lo.transform_up(plan, _visit)
    return plan if pulled is plan else prune_columns(pulled)


def _visit(node: lo.Logical) -> lo.Logical:
    match node:
        case lo.Join():
            return _pull_above_join(node)
        case lo.Filter(input=lo.Project() as below) if not any(map(is_volatile, node.conditions)):
            return push(below, list(node.conditions))
        case lo.Aggregation(input=lo.Project() as below) if _only_renames(below):
            definitions = below.definitions()
            calls = tuple(
                rewritten
                for call in node.aggregates
                if isinstance(rewritten := substitute(call, definitions), Aggregate)
            )
            keys = tuple(substitute(key, definitions) for key in node.keys)
            return replace(node, input=below.input, keys=keys, aggregates=calls)
    return node


def _only_renames(node: lo.Project) -> bool:
    return all(isinstance(expr, Col) for expr in node.exprs)


def _pull_above_join(node: lo.Join) -> lo.Logical:
    for side_index, side in enumerate(node.inputs()):
        if isinstance(side, lo.Project) and _may_move(node, side, is_left=side_index == 0):
            definitions = side.definitions()
            conditions = [substitute(condition, definitions) for condition in node.conditions]
            return _merge_projections(
                lo.project(_join_below(node, side_index, side.input, conditions), node.columns, definitions)
            )
        if isinstance(side, lo.Apply) and _subquery_may_move(node, side, is_left=side_index == 0):
            below = _join_below(node, side_index, side.input, node.conditions)
            return lo.project(side.with_inputs((below, side.subplan)), node.columns)
    return node


def _join_below(node: lo.Join, side_index: int, side: lo.Logical, conditions: Sequence[Expr]) -> lo.Logical:
    """Replace one input of a join with `side`, and pull the projections of the new join above it."""
    left, right = (side, node.right) if side_index == 0 else (node.left, side)
    return _pull_above_join(lo.make_join(node.kind, left, right, conditions, keeps_order=node.keeps_order))


def _is_movable_subquery(node: lo.Logical) -> bool:
    if not isinstance(node, lo.Apply) or not node.outer or node.kind.is_lateral:
        return False
    return not lo.is_volatile_plan(node.subplan) and not has_locks(node.subplan)


def _subquery_may_move(join: lo.Join, side: lo.Apply, *, is_left: bool) -> bool:
    is_preserved = (
        join.kind not in (JoinKind.FULL, JoinKind.RIGHT)
        if is_left
        else join.kind in (JoinKind.INNER, JoinKind.RIGHT)
    )
    is_read = any(side.columns[-1].id in columns_of(condition) for condition in join.conditions)
    return is_preserved and not is_read and _is_movable_subquery(side)


def _may_move(join: lo.Join, side: lo.Project, *, is_left: bool) -> bool:
    has_tables = isinstance(side.input, lo.Scan | lo.Join | lo.Filter | lo.Barrier | lo.Project)
    has_tables |= _is_movable_subquery(side.input)
    if join.kind in (JoinKind.FULL, JoinKind.RIGHT if is_left else JoinKind.LEFT) or not has_tables:
        return _only_renames(side)
    definitions = side.definitions()
    read_exprs = (
        definitions[column_id]
        for condition in join.conditions
        for column_id in columns_of(condition)
        if column_id in definitions
    )
    # In another join order, a condition might meet rows that the joins below would have removed.
    return not any(map(is_volatile, side.exprs)) and (
        isinstance(side.input, lo.Scan) or not any(map(may_fail, read_exprs))
    )


def _merge_projections(node: lo.Project) -> lo.Project:
    """Merge two projections if that repeats no computation."""
    below = node.input
    if not isinstance(below, lo.Project):
        return node
    definitions = below.definitions()
    computed = (expr for expr in node.exprs if not isinstance(expr, Col))
    if all(isinstance(definitions[column_id], Col) for expr in computed for column_id in columns_of(expr)):
        return lo.Project(
            node.columns, below.input, tuple(substitute(expr, definitions) for expr in node.exprs)
        )
    return node
