"""Outer join reduction: a condition that rejects the NULLs of a nullable side makes an outer join an inner join.

A LEFT JOIN of which only the unmatched rows are kept (`WHERE right.key IS NULL`) becomes an anti join.

    SELECT * FROM emp e LEFT JOIN dept d ON d.id = e.dept WHERE d.title = 'x'
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from txndb.sql.optimizer.conditions import split
from txndb.sql.optimizer.properties import by_position, ids_of
from txndb.sql.optimizer.rules.push_filters import push, push_filters
from txndb.sql.plan import logical as lo
from txndb.sql.plan.expr import Col, Const, Expr, IsTest
from txndb.sql.plan.implication import rejects_null
from txndb.sql.plan.logical import JoinKind
from txndb.sql.types.representations import ValueKind

_KINDS: Final[dict[tuple[bool, bool], JoinKind]] = {
    (False, False): JoinKind.INNER,
    (True, False): JoinKind.LEFT,
    (False, True): JoinKind.RIGHT,
    (True, True): JoinKind.FULL,
}
"""The kind of join, by whether it keeps unmatched left rows and unmatched right rows."""


def simplify_outer_joins(plan: lo.Logical) -> lo.Logical:
    """Reduce outer joins where a condition rejects their NULL rows, and then repeat predicate pushdown."""
    while (reduced := _reduce(plan, [])) is not plan:
        plan = push_filters(reduced)
    return plan


def _reduce(node: lo.Logical, above: list[Expr]) -> lo.Logical:
    """Reduce the outer joins in a plan, given that rows failing the conditions `above` are discarded further up."""
    below: list[list[Expr]] = [[] for _ in node.inputs()]
    if isinstance(node, lo.Filter):
        if (anti := _as_anti_join(node)) is not None:
            return anti
        below = [[*above, *node.conditions]]
    elif isinstance(node, lo.Join):
        if (
            node.kind in (JoinKind.LEFT, JoinKind.RIGHT, JoinKind.FULL)
            and (kind := _reduced_kind(node, above)) != node.kind
        ):
            node = replace(node, kind=kind)
        below = _conditions_for_inputs(node, above)
    inputs = tuple(_reduce(child, conditions) for child, conditions in zip(node.inputs(), below, strict=True))
    return (
        node if all(a is b for a, b in zip(inputs, node.inputs(), strict=True)) else node.with_inputs(inputs)
    )


def _conditions_for_inputs(join: lo.Join, above: list[Expr]) -> list[list[Expr]]:
    """Return the conditions that a left row and a right row must satisfy to affect the result."""
    join_conditions = list(join.conditions)
    match join.kind:
        case JoinKind.INNER:
            return [above + join_conditions, above + join_conditions]
        case JoinKind.SEMI:
            return [above + join_conditions, join_conditions]
        case JoinKind.LEFT | JoinKind.ANTI:
            return [above, join_conditions]
        case JoinKind.RIGHT:
            return [join_conditions, above]
    return [[], []]


def _reduced_kind(join: lo.Join, above: list[Expr]) -> JoinKind:
    def may_be_null(side: lo.Logical) -> bool:
        ids = ids_of(side)
        return not any(rejects_null(condition, ids) for condition in above)

    return _KINDS[
        join.kind != JoinKind.RIGHT and may_be_null(join.right),
        join.kind != JoinKind.LEFT and may_be_null(join.left),
    ]


def _as_anti_join(node: lo.Filter) -> lo.Logical | None:
    join = node.input
    if not (isinstance(join, lo.Join) and join.kind == JoinKind.LEFT):
        return None
    tests, others = split(node.conditions, lambda condition: _means_no_match(condition, join))
    if not tests:
        return None
    anti = lo.make_join(JoinKind.ANTI, join.left, join.right, join.conditions, keeps_order=join.keeps_order)
    nulls = {column.id: Const(column.type, None) for column in join.right.columns}
    return push(lo.project(anti, node.columns, nulls), others)


def _means_no_match(condition: Expr, join: lo.Join) -> bool:
    match condition:
        case IsTest(test="NULL", negated=False, arg=Col() as column) if column in join.right.columns:
            if column.type.kind == ValueKind.RECORD:  # a row of NULLs also passes the test
                return False
            right = join.right
            if isinstance(right, lo.Scan) and right.child_scans is None:
                columns = by_position(right)
                if any(
                    descriptor.not_null and columns[descriptor.position] == column
                    for descriptor in right.table.columns
                ):
                    return True
            return any(rejects_null(term, {column.id}) for term in join.conditions)
    return False
