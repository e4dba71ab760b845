"""Turns EXISTS and IN subqueries into semi joins, and NOT EXISTS into an anti join.

The subquery must be a whole conjunct of a filter. The planner can then use either side as the join's outer input. NOT
IN stays a hashed subquery, because a NULL changes its result.

    SELECT name FROM emp e WHERE EXISTS (SELECT FROM dept d WHERE d.boss = e.id AND d.id = 3)
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from txndb.sql.binder.scalar.row_subqueries import without_equality_key
from txndb.sql.optimizer.conditions import equality, is_hashable_pair, may_fail
from txndb.sql.optimizer.decorrelate import Correlation
from txndb.sql.optimizer.properties import has_locks, has_own_order, ids_of
from txndb.sql.optimizer.rules.push_filters import push_at_join
from txndb.sql.plan import logical as lo
from txndb.sql.plan.expr import Call, Col, Const, Expr, InSet, MakeArray, Not, columns_of, is_volatile, walk
from txndb.sql.plan.logical import ApplyKind, JoinKind
from txndb.sql.types.representations import ValueKind


def semi_joins(plan: lo.Logical) -> lo.Logical:
    """Turn EXISTS and IN subqueries into joins, if their result is read only by one filter condition."""
    exprs = (expr for node in lo.walk_plan(plan) for expr in lo.exprs_of(node))
    reads = Counter(
        part.id for expr in (*exprs, *plan.columns) for part in walk(expr) if isinstance(part, Col)
    )

    def visit(node: lo.Logical) -> lo.Logical:
        if not (isinstance(node, lo.Filter) and isinstance(apply := node.input, lo.Apply)):
            return node
        if (
            apply.kind not in (ApplyKind.EXISTS, ApplyKind.SET)
            or apply.may_fail
            or reads[apply.columns[-1].id] != 1
        ):
            return node
        for condition in node.conditions:
            if (join := _as_join(apply, condition)) is not None:
                return push_at_join(join, [other for other in node.conditions if other is not condition])
        return node

    return lo.transform_up(plan, visit)


def _as_join(node: lo.Apply, condition: Expr) -> lo.Join | None:
    result_column = node.columns[-1]
    negated = isinstance(condition, Not)
    test = condition.arg if isinstance(condition, Not) else condition
    decorrelated = None
    match test:
        case Col() if test == result_column and node.kind == ApplyKind.EXISTS:
            decorrelated = _decorrelate_exists(node)
        case InSet(members=members) if members == result_column and not negated:
            decorrelated = _decorrelate_in(node, test.arg)
        case Call(name="has row", args=(members, row)) if members == result_column and not negated:
            decorrelated = _decorrelate_in(node, row)
    if decorrelated is None:
        return None
    right, conditions = decorrelated
    kind: JoinKind = JoinKind.ANTI if negated else JoinKind.SEMI
    return lo.make_join(kind, node.input, right, conditions, keeps_order=has_own_order(node.input))


def _decorrelate_exists(node: lo.Apply) -> tuple[lo.Logical, list[Expr]] | None:
    rows = node.subplan
    if lo.is_volatile_plan(rows):
        return None
    while isinstance(rows, lo.Project | lo.Sort | lo.Limit):
        if isinstance(rows, lo.Limit):
            if rows.offset is not None or not (isinstance(rows.limit, Const) and (rows.limit.value or 0) > 0):
                return None
        rows = rows.input
    return Correlation(node).for_join(rows)


def _decorrelate_in(node: lo.Apply, value: Expr) -> tuple[lo.Logical, list[Expr]] | None:
    rows = node.subplan
    field = node.subplan.columns[0]
    if is_volatile(value) or not columns_of(value).keys() <= ids_of(node.input):
        return None
    values: Sequence[Expr] = (value,)
    fields: Sequence[Expr] = (field,)
    if isinstance(rows, lo.Project) and isinstance(first := rows.exprs[0], Call | MakeArray):
        if isinstance(first, MakeArray) and isinstance(value, MakeArray) and rows.columns[0].name == "row":
            rows = rows.input
            values = value.items
            fields = first.items
        elif without_equality_key(first) is not first:  # a join computes its own keys
            rows = rows.input
            fields = (first,)
    pairs = [(without_equality_key(a), without_equality_key(b)) for a, b in zip(values, fields, strict=True)]
    if not all(
        columns_of(a) and is_hashable_pair(a.type, b.type) and a.type.kind != ValueKind.RECORD
        for a, b in pairs
    ):
        return None
    equalities: list[Expr] = [equality(a, b) for a, b in pairs]
    if not node.outer:
        # A subquery that locks rows must run whole, which its LIMIT ensures.
        return (rows, equalities) if not has_locks(rows) or _is_limited(rows) else None
    decorrelated = Correlation(node).for_join(rows)
    if decorrelated is None or any(may_fail(b) for _, b in pairs):
        return None
    inner, conditions = decorrelated
    return inner, [*equalities, *conditions]


def _is_limited(node: lo.Logical) -> bool:
    return _is_limited(node.input) if isinstance(node, lo.Project) else isinstance(node, lo.Limit)
