"""Transitive equalities: `a = b AND a = 3` implies `b = 3`, which is pushed to the other side of the join.

The search for a join order derives `a = c` from `a = b AND b = c` itself (`joins.graph`).

    SELECT e.name FROM dept d JOIN emp e ON e.dept = d.id WHERE d.id = 3
"""

from __future__ import annotations

from txndb.sql.optimizer.conditions import as_column, equality, join_pair, may_fail, sorts_alike
from txndb.sql.optimizer.properties import constant_columns, ids_of
from txndb.sql.optimizer.rules.push_filters import push
from txndb.sql.plan import logical as lo
from txndb.sql.plan.expr import Col, Expr
from txndb.sql.plan.logical import JoinKind

Pair = tuple[Col, Col]


def transitive_equalities(plan: lo.Logical) -> lo.Logical:
    """Carry constant values across the equalities of joins, from the top down."""
    inputs = plan.inputs()
    if isinstance(plan, lo.Join) and plan.kind != JoinKind.FULL:
        left, right = inputs
        pairs = _equated_columns(plan)
        if plan.kind != JoinKind.RIGHT:
            right = _propagate_constants(left, right, pairs)
        if plan.kind in (JoinKind.INNER, JoinKind.RIGHT, JoinKind.SEMI):
            left = _propagate_constants(right, left, [(b, a) for a, b in pairs])
        inputs = left, right
    return plan.with_inputs(tuple(map(transitive_equalities, inputs)))


def _equated_columns(join: lo.Join) -> list[Pair]:
    """Return the left and right columns that the join equates."""
    ids = ids_of(join.right)
    sides = (map(as_column, pair) for condition in join.conditions if (pair := join_pair(condition, ids)))
    return [(a, b) for a, b in sides if a is not None and b is not None]


def _propagate_constants(source: lo.Logical, target: lo.Logical, pairs: list[Pair]) -> lo.Logical:
    constants = _constants(source) if pairs else {}
    implied = [
        (b, constants[a.id])
        for a, b in pairs
        if a.id in constants and sorts_alike(b.type, constants[a.id].type)
    ]
    present = _already_constant(target) if implied else set()
    return push(target, [equality(b, value) for b, value in implied if b.id not in present])


def _already_constant(node: lo.Logical) -> set[int]:
    """Return the columns that a scan or filter of the plan equates with a constant."""
    parts = (operator for operator in lo.walk_plan(node) if isinstance(operator, lo.Scan | lo.Filter))
    return {column_id for operator in parts for column_id in constant_columns(lo.exprs_of(operator))}


def _constants(node: lo.Logical) -> dict[int, Expr]:
    """Return the columns that have the same value in all rows of a plan, as a map from column id to expression.

    Only expressions that are safe to evaluate elsewhere in the query are included.
    """
    match node:
        case lo.Scan():
            return {
                column_id: value
                for column_id, value in constant_columns(node.filters).items()
                if not may_fail(value)
            }
        case lo.Filter() | lo.Barrier() | lo.Sort() | lo.Limit() | lo.Distinct() | lo.Window():
            return _constants(node.input)
        case lo.Apply(first=False):
            return _constants(node.input)
        case lo.Project() | lo.Aggregation():
            below = _constants(node.input)
            definitions = zip(
                node.columns, node.exprs if isinstance(node, lo.Project) else node.keys, strict=False
            )
            return {
                column.id: below[expr.id]
                for column, expr in definitions
                if isinstance(expr, Col) and expr.id in below
            }
        case lo.Join(kind=JoinKind.LEFT | JoinKind.SEMI | JoinKind.ANTI):
            return _constants(node.left)
        case lo.Join(kind=JoinKind.INNER):
            constants = _constants(node.left) | _constants(node.right)
            for pair in _equated_columns(node) if constants else ():
                for a, b in (pair, pair[::-1]):
                    if a.id in constants:
                        constants.setdefault(b.id, constants[a.id])
            return constants
    return {}
