"""Moves LIMIT, with its ORDER BY, below operators that emit exactly one row for each input row.

These are projections, subqueries in the select list, and a LEFT JOIN to a unique key. They then run only for the rows
that are returned. The limit does not move below volatile expressions, or below a subquery or join whose result the sort
needs. As an exception, a subquery that gives the query vector of a nearest-neighbor search is evaluated first, so that
the scan can search for that vector.

    SELECT upper(e.name), d.title FROM emp e LEFT JOIN dept d ON d.id = e.dept ORDER BY e.hired LIMIT 3
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from txndb.sql.optimizer.conditions import substitute
from txndb.sql.optimizer.nearest import is_distance
from txndb.sql.optimizer.properties import has_locks, has_own_order, ids_of, matches_once
from txndb.sql.plan import logical as lo
from txndb.sql.plan.expr import Param, columns_of, is_volatile, walk
from txndb.sql.plan.logical import JoinKind

KEY_NODES_MAX: Final = 200
"""The most expression nodes that the sort keys may grow to.

Moving a sort below a projection substitutes the projection's expressions into the keys, which can multiply their size.
"""


def push_limits(plan: lo.Logical) -> lo.Logical:
    """Push each limit down."""
    return lo.transform_up(plan, _visit)


def _visit(node: lo.Logical) -> lo.Logical:
    if not isinstance(node, lo.Limit) or node.limit is None or any(map(is_volatile, lo.exprs_of(node))):
        return node
    below = node.input
    if isinstance(below, lo.Project) and not any(map(is_volatile, below.exprs)):
        return below.with_inputs((_visit(node.with_inputs((below.input,))),))
    items = below.items if isinstance(below, lo.Sort) else ()
    if any(is_volatile(item.expr) for item in items):
        return node
    return _push(node, items, below.input if isinstance(below, lo.Sort) else below)


def _push(limit: lo.Limit, items: tuple[lo.SortItem, ...], node: lo.Logical) -> lo.Logical:
    """Return the plan of `node`, sorted by `items` and limited."""
    sort_column_ids = {i for item in items for i in columns_of(item.expr)}
    match node:
        case lo.Project() if not any(map(is_volatile, node.exprs)):
            definitions = node.definitions()
            input_items = tuple(replace(item, expr=substitute(item.expr, definitions)) for item in items)
            if sum(1 for item in input_items for _ in walk(item.expr)) <= KEY_NODES_MAX:
                return node.with_inputs((_push(limit, input_items, node.input),))
        case lo.Apply(param=int(param)) if (
            items and is_distance(items[0].expr) and node.columns[-1].id in sort_column_ids
        ):
            if not lo.is_volatile_plan(node.subplan) and not has_locks(node.subplan):
                definitions = {node.columns[-1].id: Param(node.columns[-1].type, param)}
                input_items = tuple(replace(item, expr=substitute(item.expr, definitions)) for item in items)
                return replace(node, first=True).with_inputs(
                    (_push(limit, input_items, node.input), node.subplan)
                )
        case lo.Apply(first=False) if not node.kind.is_lateral and sort_column_ids <= ids_of(node.input):
            if not lo.is_volatile_plan(node.subplan) and not has_locks(node.subplan):
                return node.with_inputs((_push(limit, items, node.input), node.subplan))
        case lo.Join(kind=JoinKind.LEFT) if sort_column_ids <= ids_of(node.left) and matches_once(
            node.right, node.conditions
        ):
            if not lo.is_volatile_plan(node) and not has_locks(node.right):
                left = _push(limit, items, node.left)
                return lo.make_join(
                    JoinKind.LEFT, left, node.right, node.conditions, keeps_order=has_own_order(left)
                )
    return limit.with_inputs((lo.Sort(node.columns, node, items) if items else node,))
