"""A LEFT JOIN is removed if nothing reads its right side, and no left row can match more than once.

SELECT e.name FROM emp e LEFT JOIN dept d ON d.id = e.dept
"""

from __future__ import annotations

from txndb.sql.optimizer.properties import has_locks, ids_of, matches_once
from txndb.sql.optimizer.rules.prune_columns import prune_columns
from txndb.sql.plan import logical as lo
from txndb.sql.plan.expr import columns_of, is_volatile
from txndb.sql.plan.logical import JoinKind


def remove_joins(plan: lo.Logical) -> lo.Logical:
    """Remove needless joins. Pruning the columns that they read may make further ones needless."""
    while (smaller := _visit(plan, ids_of(plan))) is not plan:
        plan = prune_columns(smaller)
    return plan


def _visit(node: lo.Logical, needed: set[int]) -> lo.Logical:
    if isinstance(node, lo.Join) and _is_needless(node, needed):
        return _visit(node.left, needed)
    needed = needed.union(*map(columns_of, lo.exprs_of(node)))
    inputs = tuple(
        _visit(child, ids_of(child) if _reads_whole(node, child) else needed) for child in node.inputs()
    )
    return (
        node if all(a is b for a, b in zip(inputs, node.inputs(), strict=True)) else node.with_inputs(inputs)
    )


def _reads_whole(node: lo.Logical, below: lo.Logical) -> bool:
    """Whether the operator reads all columns of this input, by position, so that none of them may be removed."""
    return isinstance(node, lo.SetOp | lo.Shared | lo.Recursive) or (
        isinstance(node, lo.Apply) and below is node.subplan
    )


def _is_needless(join: lo.Join, needed: set[int]) -> bool:
    return (
        join.kind == JoinKind.LEFT
        and needed.isdisjoint(ids_of(join.right))
        and matches_once(join.right, join.conditions)
        and not (
            has_locks(join.right) or lo.is_volatile_plan(join.right) or any(map(is_volatile, join.conditions))
        )
    )
