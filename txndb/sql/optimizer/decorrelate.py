"""Decorrelation: separates a subquery from the conditions that refer to the outer row.

`EXISTS (SELECT … FROM b WHERE b.k = a.k AND …)` asks for each row of a whether b has its key. Without the equality the
subquery does not depend on that row, so it can be one side of a join, or be hashed once for all outer rows.
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from txndb.sql.optimizer.conditions import join_pair, may_fail, split
from txndb.sql.optimizer.properties import has_locks, ids_of
from txndb.sql.plan import logical as lo
from txndb.sql.plan.expr import Aggregate, Col, Expr, Param, columns_of, conjuncts, transform, walk
from txndb.sql.plan.logical import ApplyKind, JoinKind
from txndb.sql.types.representations import ValueKind


class Correlation:
    """Extracts from one subquery the conditions that refer to the outer row, which is the input row of its `Apply`."""

    def __init__(self, node: lo.Apply) -> None:
        self._outer_columns = {index: column for column, index in node.outer}
        self._ignores_duplicates = node.kind in (ApplyKind.EXISTS, ApplyKind.SET)
        self._pulled: list[Expr] = []

    def over_input(self, expr: Expr) -> Expr:
        """Replace the subquery's parameters with the columns that they stand for."""
        return transform(
            expr, lambda node: self._outer_columns.get(node.index) if isinstance(node, Param) else None
        )

    def pull_up(self, plan: lo.Logical) -> tuple[lo.Logical, list[Expr]] | None:
        """Remove the correlated conditions from a subquery's plan, and return the new plan and those conditions.

        The conditions are rewritten over the outer query's columns, for use in a join, and the new plan also outputs
        the inner columns that they read. Return None if the plan refers to the outer row in any other way, is volatile,
        or takes locks.
        """
        if lo.is_volatile_plan(plan) or has_locks(plan):
            return None
        self._pulled = []
        rest = self._visit(plan)
        if rest is None or lo.outer_params(rest) & self._outer_columns.keys():
            return None
        return rest, [self.over_input(condition) for condition in self._pulled]

    def for_join(self, plan: lo.Logical) -> tuple[lo.Logical, list[Expr]] | None:
        """Like `pull_up`, but return None unless the result can be one side of a join.

        That requires an equality, and expressions that cannot raise errors: a join reads rows that no outer row asks
        for, computes its keys before the conditions that guard them, and may run before other joins.
        """
        pulled_up = self.pull_up(plan)
        if pulled_up is None:
            return None
        inner, conditions = pulled_up
        inner_ids = ids_of(inner)
        keys = [side for condition in conditions for side in join_pair(condition, inner_ids) or ()]
        if (
            not keys
            or can_fail(inner)
            or any(map(may_fail, keys if self._ignores_duplicates else conditions))
        ):
            return None
        return pulled_up

    def _visit(self, node: lo.Logical) -> lo.Logical | None:
        match node:
            case lo.Sort() | lo.Distinct(on=()) if self._ignores_duplicates:
                return self._visit(node.inputs()[0])
            case lo.Scan():
                uncorrelated = self._pull_correlated(node.filters)
                needed = None if node.needed is None else node.needed.union(self._pulled_columns(node))
                return replace(node, filters=uncorrelated, needed=needed)
            case lo.Filter():
                below = self._visit(node.input)
                return below and lo.Filter(below.columns, below, self._pull_correlated(node.conditions))
            case lo.Barrier():
                below = self._visit(node.input)
                return below and node.with_inputs((below,))
            case lo.Join(kind=JoinKind.INNER):
                left = self._visit(node.left)
                right = self._visit(node.right)
                return (
                    left
                    and right
                    and lo.make_join(JoinKind.INNER, left, right, self._pull_correlated(node.conditions))
                )
            case lo.Join(kind=JoinKind.LEFT | JoinKind.SEMI | JoinKind.ANTI):
                left = self._visit(node.left)
                return left and node.with_inputs((left, node.right))
            case lo.Project():
                if (below := self._visit(node.input)) is None:
                    return None
                extra = tuple(
                    column for column in self._pulled_columns(below).values() if column not in node.columns
                )
                return lo.Project((*node.columns, *extra), below, (*node.exprs, *extra))
        return node

    def _pull_correlated(self, conditions: Sequence[Expr]) -> tuple[Expr, ...]:
        """Pull up the correlated conditions, and return the others."""
        pulled, uncorrelated = split(conjuncts(*conditions), self.is_correlated)
        self._pulled += pulled
        return tuple(uncorrelated)

    def _pulled_columns(self, node: lo.Logical) -> dict[int, Col]:
        node_ids = ids_of(node)
        return {
            column_id: column
            for condition in self._pulled
            for column_id, column in columns_of(condition).items()
            if column_id in node_ids
        }

    def is_correlated(self, expr: Expr) -> bool:
        """Whether the expression reads the outer row."""
        return any(isinstance(node, Param) and node.index in self._outer_columns for node in walk(expr))


def can_fail(plan: lo.Logical) -> bool:
    """Whether some row may make the plan raise an error."""
    for node in lo.walk_plan(plan):
        if isinstance(node, lo.FunctionScan | lo.Recursive) or (
            isinstance(node, lo.Apply) and node.kind == ApplyKind.SCALAR
        ):
            return True
        exprs = list(lo.exprs_of(node))
        if isinstance(node, lo.Aggregation):
            if not all(map(is_simple_aggregate, node.aggregates)):
                return True
            exprs = [*node.keys, *(arg for aggregate in node.aggregates for arg in aggregate.children())]
        if any(map(may_fail, exprs)):
            return True
    return False


def is_simple_aggregate(call: Aggregate) -> bool:
    """Whether it is a built-in aggregate that cannot fail, and gives NULL for no rows unless it is count."""
    if call.name in ("sum", "avg") and call.type.kind not in (ValueKind.INT, ValueKind.DECIMAL):
        return False
    names = ("count", "sum", "avg", "min", "max", "bool_and", "bool_or", "every")
    return call.name in names and call.spec.combine is not None
