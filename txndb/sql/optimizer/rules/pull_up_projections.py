"""Projections move above joins, so that the tables of views and subqueries join the search for an order.

On the nullable side of an outer join only plain columns move, because an expression must become NULL with its row.

    SELECT x.label FROM (SELECT upper(name) AS label, id FROM emp) x JOIN dept d ON d.boss = x.id WHERE d.id = 1
"""

from __future__ import annotations

from msgspec.structs import replace

from txndb.sql.optimizer.conditions import may_fail, substitute
from txndb.sql.optimizer.rules.prune_columns import prune_columns
from txndb.sql.optimizer.rules.push_filters import push
from txndb.sql.plan import logical as lo
from txndb.sql.plan.expr import Aggregate, Col, columns_of, is_volatile


def pull_up_projections(plan: lo.Logical) -> lo.Logical:
    """Pull projections up as far as possible."""
    pulled = lo.transform_up(plan, _visit)
    return plan if pulled is plan else prune_columns(pulled)


def _visit(node: lo.Logical) -> lo.Logical:
    match node:
        case lo.Join():
            return _join(node)
        case lo.Filter(input=lo.Project() as below) if not any(map(is_volatile, node.conditions)):
            return push(below, list(node.conditions))
        case lo.Aggregation(input=lo.Project() as below) if _only_renames(below):
            made = below.definitions()
            calls = tuple(
                one for call in node.aggregates if isinstance(one := substitute(call, made), Aggregate)
            )
            keys = tuple(substitute(key, made) for key in node.keys)
            return replace(node, input=below.input, keys=keys, aggregates=calls)
    return node


def _only_renames(node: lo.Project) -> bool:
    return all(isinstance(expr, Col) for expr in node.exprs)


def _join(node: lo.Join) -> lo.Logical:
    for at, side in enumerate(node.inputs()):
        if isinstance(side, lo.Project) and _may_move(node, side, is_left=at == 0):
            made = side.definitions()
            left, right = (side.input, node.right) if at == 0 else (node.left, side.input)
            conditions = [substitute(condition, made) for condition in node.conditions]
            below = _join(lo.make_join(node.kind, left, right, conditions, keeps_order=node.keeps_order))
            return _merged(lo.project(below, node.columns, made))
    return node


def _may_move(join: lo.Join, side: lo.Project, *, is_left: bool) -> bool:
    has_tables = isinstance(side.input, lo.Scan | lo.Join | lo.Filter | lo.Barrier | lo.Project)
    if join.kind in ("FULL", "RIGHT" if is_left else "LEFT") or not has_tables:
        return _only_renames(side)
    made = side.definitions()
    read = (made[i] for condition in join.conditions for i in columns_of(condition) if i in made)
    # In another join order, a condition might meet rows that the joins below would have removed.
    return not any(map(is_volatile, side.exprs)) and (
        isinstance(side.input, lo.Scan) or not any(map(may_fail, read))
    )


def _merged(node: lo.Project) -> lo.Project:
    """Merge two projections if that repeats no computation."""
    below = node.input
    if not isinstance(below, lo.Project):
        return node
    made = below.definitions()
    computed = (expr for expr in node.exprs if not isinstance(expr, Col))
    if all(isinstance(made[i], Col) for expr in computed for i in columns_of(expr)):
        return lo.Project(node.columns, below.input, tuple(substitute(expr, made) for expr in node.exprs))
    return node
