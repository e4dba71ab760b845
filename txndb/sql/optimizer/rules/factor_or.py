"""Common factors move out of OR: `(a AND b) OR (a AND c)` becomes `a AND (b OR c)`, so that `a` can join or use an
index.

SELECT e.name FROM emp e, dept d WHERE (e.dept = d.id AND d.boss = e.id) OR (e.dept = d.id AND d.title = e.name)
"""

from __future__ import annotations

from msgspec.structs import replace

from txndb.sql.optimizer.conditions import all_of, may_fail
from txndb.sql.plan.expr import Expr, Or, conjuncts
from txndb.sql.plan.logical import Filter, Join, Logical, transform_up
from txndb.sql.types.core import BOOL


def factor_or(plan: Logical) -> Logical:
    """Factor the conditions of filters and joins."""
    return transform_up(plan, _visit)


def _visit(node: Logical) -> Logical:
    if not isinstance(node, Filter | Join):
        return node
    return replace(
        node,
        conditions=tuple(part for condition in conjuncts(*node.conditions) for part in _factors(condition)),
    )


def _factors(condition: Expr) -> list[Expr]:
    """Split a condition into equivalent conjuncts by factoring common terms out of OR. A term that may raise an error
    is not moved, because another term may guard it.
    """
    if not isinstance(condition, Or):
        return [condition]
    branches = [conjuncts(arg) for arg in condition.args]
    common = [
        term for term in branches[0] if all(term in other for other in branches[1:]) and not may_fail(term)
    ]
    if not common:
        return [condition]
    remainders = [[term for term in branch if term not in common] for branch in branches]
    return [*common, Or(BOOL, tuple(map(all_of, remainders)))] if all(remainders) else common
