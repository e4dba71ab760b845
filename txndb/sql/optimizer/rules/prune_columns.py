"""Column pruning: each scan records which of its columns the plan reads, so that an index may cover them.

Projections also drop unused expressions, unless they are volatile. Here the index on (dept, salary) covers the query:

    SELECT id, salary FROM emp WHERE dept = 3 AND salary > 100
"""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from txndb.sql.large_values import paced
from txndb.sql.plan.expr import Expr, columns_of, is_volatile
from txndb.sql.plan.logical import (
    Aggregation,
    Apply,
    ApplyKind,
    Logical,
    Project,
    Recursive,
    Scan,
    SetOp,
    Shared,
    VirtualScan,
    exprs_of,
    is_volatile_plan,
)


def prune_columns(plan: Logical) -> Logical:
    """Prune the columns that do not contribute to the root's output."""
    return _prune(plan, {column.id for column in plan.columns})


def _used_columns(exprs: Iterable[Expr]) -> set[int]:
    return {i for expr in paced(list(exprs)) for i in columns_of(expr)}


def _prune(node: Logical, needed: set[int]) -> Logical:
    match node:
        case Scan() | VirtualScan():
            return msgspec.structs.replace(
                node, needed=frozenset(needed & {column.id for column in node.columns})
            )
        case Project():
            return _prune_projection(node, needed)
        case Aggregation():
            return node.with_inputs((_prune(node.input, _used_columns(exprs_of(node))),))
        case SetOp() | Shared() | Recursive():
            return node.with_inputs(
                tuple(_prune(branch, {column.id for column in branch.columns}) for branch in node.inputs())
            )
        case Apply() if _is_unread(node, needed):
            return _prune(node.input, needed)
        case Apply():
            outer = {column.id for column, _ in node.outer}
            read = {column.id for column in node.subplan.columns}
            if node.kind == ApplyKind.LATERAL and isinstance(node.subplan, Apply):  # a group of subqueries
                read &= needed
            subplan = _prune(node.subplan, read)
            return node.with_inputs((_prune(node.input, needed | outer), subplan))
    needed_below = needed | _used_columns(exprs_of(node))
    return node.with_inputs(tuple(_prune(child, needed_below) for child in node.inputs()))


def _prune_projection(node: Project, needed: set[int]) -> Logical:
    outputs = [
        (column, expr)
        for column, expr in zip(node.columns, node.exprs, strict=True)
        if column.id in needed or is_volatile(expr)
    ]
    below = _prune(node.input, _used_columns(expr for _, expr in outputs))
    return Project(tuple(column for column, _ in outputs), below, tuple(expr for _, expr in outputs))


def _is_unread(node: Apply, needed: set[int]) -> bool:
    """Whether a subquery's value is unused. As in PostgreSQL, it then does not run: it may be expensive, or fail."""
    has_value = not node.kind.is_lateral and not node.first
    return has_value and node.columns[-1].id not in needed and not is_volatile_plan(node.subplan)
