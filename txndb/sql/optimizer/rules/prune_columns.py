"""Column pruning: each scan records which of its columns the plan reads, so that an index may cover them.

Projections also drop unused expressions, unless they are volatile. Here the index on (dept, salary) covers the query:

    SELECT id, salary FROM emp WHERE dept = 3 AND salary > 100
"""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from txndb.sql.plan.expr import Expr, columns_of, is_volatile
from txndb.sql.plan.logical import (
    Aggregation,
    Apply,
    Logical,
    Project,
    Recursive,
    Scan,
    SetOp,
    Shared,
    exprs_of,
    is_volatile_plan,
)


def prune_columns(plan: Logical) -> Logical:
    """Prune the columns that do not contribute to the root's output."""
    return _prune(plan, {c.id for c in plan.columns})


def _used(exprs: Iterable[Expr]) -> set[int]:
    return {i for e in exprs for i in columns_of(e)}


def _prune(node: Logical, needed: set[int]) -> Logical:
    match node:
        case Scan():
            return msgspec.structs.replace(node, needed=frozenset(needed & {c.id for c in node.columns}))
        case Project():
            return _project(node, needed)
        case Aggregation():
            return node.with_inputs((_prune(node.input, _used(exprs_of(node))),))
        case SetOp() | Shared() | Recursive():
            return node.with_inputs(tuple(_prune(i, {c.id for c in i.columns}) for i in node.inputs()))
        case Apply() if _is_unread(node, needed):
            return _prune(node.input, needed)
        case Apply():
            outer = {c.id for c, _ in node.outer}
            read = {c.id for c in node.subplan.columns}
            if node.kind == "lateral" and isinstance(node.subplan, Apply):  # a group of subqueries
                read &= needed
            subplan = _prune(node.subplan, read)
            return node.with_inputs((_prune(node.input, needed | outer), subplan))
    below = needed | _used(exprs_of(node))
    return node.with_inputs(tuple(_prune(one, below) for one in node.inputs()))


def _project(node: Project, needed: set[int]) -> Logical:
    kept = [(c, e) for c, e in zip(node.columns, node.exprs, strict=True) if c.id in needed or is_volatile(e)]
    below = _prune(node.input, _used(e for _, e in kept))
    return Project(tuple(c for c, _ in kept), below, tuple(e for _, e in kept))


def _is_unread(node: Apply, needed: set[int]) -> bool:
    """Whether a subquery's value is unused. As in PostgreSQL, it then does not run: it may be expensive, or fail."""
    has_value = not node.kind.startswith("lateral") and not node.first
    return has_value and node.columns[-1].id not in needed and not is_volatile_plan(node.subplan)
