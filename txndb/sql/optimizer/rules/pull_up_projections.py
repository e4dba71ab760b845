"""Projections move above joins, so that the tables of views and subqueries join the search for an order.

On the nullable side of an outer join only plain columns move, because an expression must become NULL with its row. A
correlated subquery moves too unless the join reads its value, and then runs only for the rows that the join keeps.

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
            conditions = [substitute(condition, made) for condition in node.conditions]
            return _merged(lo.project(_join_below(node, at, side.input, conditions), node.columns, made))
        if isinstance(side, lo.Apply) and _subquery_may_move(node, side, is_left=at == 0):
            below = _join_below(node, at, side.input, node.conditions)
            return lo.project(side.with_inputs((below, side.subplan)), node.columns)
    return node


def _join_below(node: lo.Join, at: int, side: lo.Logical, conditions: Sequence[Expr]) -> lo.Logical:
    """Return the join with `side` as its input number `at`, and with what can move pulled above it."""
    left, right = (side, node.right) if at == 0 else (node.left, side)
    return _join(lo.make_join(node.kind, left, right, conditions, keeps_order=node.keeps_order))


def _is_movable_subquery(node: lo.Logical) -> bool:
    if not isinstance(node, lo.Apply) or not node.outer or node.kind.startswith("lateral"):
        return False
    return not lo.is_volatile_plan(node.subplan) and not has_locks(node.subplan)


def _subquery_may_move(join: lo.Join, side: lo.Apply, *, is_left: bool) -> bool:
    is_output_as_it_is = join.kind not in ("FULL", "RIGHT") if is_left else join.kind in ("INNER", "RIGHT")
    is_read = any(side.columns[-1].id in columns_of(condition) for condition in join.conditions)
    return is_output_as_it_is and not is_read and _is_movable_subquery(side)


def _may_move(join: lo.Join, side: lo.Project, *, is_left: bool) -> bool:
    has_tables = isinstance(side.input, lo.Scan | lo.Join | lo.Filter | lo.Barrier | lo.Project)
    has_tables |= _is_movable_subquery(side.input)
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
