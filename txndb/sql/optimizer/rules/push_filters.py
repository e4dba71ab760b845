"""Predicate pushdown: every condition moves as close to the rows as its columns allow.

A condition moves through projections (by substitution, if nothing volatile is involved), to the sides of joins, into
the branches of set operations, and below subqueries that it does not use or that have one value for all rows. It moves
below grouping, DISTINCT ON and windows if it uses only their keys. It ends in a scan, where it selects the access path
or is evaluated at the leaseholder. It never moves below LIMIT, or to the nullable side of an outer join. Only leakproof
conditions move below a security barrier.

    SELECT * FROM (SELECT id, dept + 1 AS n FROM emp) x WHERE n > 3 AND id = 4
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

import msgspec

from txndb.sql.optimizer.conditions import may_fail, split, substitute
from txndb.sql.optimizer.leakproof import computed_bound, is_harmless, is_leakproof
from txndb.sql.plan.expr import Call, Col, Const, Expr, Param, columns_of, conjuncts, is_volatile
from txndb.sql.plan.logical import (
    Aggregation,
    Apply,
    Barrier,
    ClaimRows,
    Distinct,
    Filter,
    Join,
    JoinKind,
    LockTarget,
    Logical,
    Project,
    Scan,
    SetOp,
    Sort,
    Window,
    exprs_of,
    transform_up,
    walk_plan,
)
from txndb.sql.types import group_key
from txndb.sql.types.core import BOOL


def push_filters(plan: Logical) -> Logical:
    """Push all conditions down."""
    return transform_up(plan, _visit)


def _push_below_barrier(node: Barrier, conditions: list[Expr]) -> Logical:
    one_time = []
    pushed = []
    remaining = []
    for condition in conditions:
        if not columns_of(condition) and not is_volatile(condition):
            one_time.append(condition)
        elif is_leakproof(condition):
            pushed.append(condition)
        elif (bound := computed_bound(condition)) is not None:
            one_time.append(Call(BOOL, "computed", (bound,), lambda _: True, strict=False, volatility="s"))
            pushed.append(condition)
        else:
            remaining.append(condition)
    return filtered(filtered(node.with_inputs((push(node.input, pushed),)), one_time), remaining)


def _visit(node: Logical) -> Logical:
    if isinstance(node, Filter):
        return push(node.input, conjuncts(*node.conditions))
    if isinstance(node, Join):
        return push_at_join(node, [])
    return node


def filtered(node: Logical, conditions: list[Expr]) -> Logical:
    """Apply the conditions directly above an operator."""
    conditions = [c for c in conditions if not (isinstance(c, Const) and c.value is True)]
    return Filter(node.columns, node, tuple(conditions)) if conditions else node


def push(node: Logical, conditions: list[Expr]) -> Logical:
    """Apply the conditions to an operator, as deep in its tree as possible."""
    if not conditions:
        return node
    match node:
        case Scan():
            pushed, remaining = split(conditions, lambda c: bool(columns_of(c)) and not is_volatile(c))
            return filtered(msgspec.structs.replace(node, filters=(*node.filters, *pushed)), remaining)
        case Filter():
            return push(node.input, [*conjuncts(*node.conditions), *conditions])
        case Barrier():
            return _push_below_barrier(node, conditions)
        case Project():
            return _push_below_projection(node, conditions)
        case Join():
            return push_at_join(node, conditions)
        case Apply():
            return _push_below_apply(node, conditions)
        case Aggregation():
            return _push_below_aggregation(node, conditions)
        case Window():
            return _push_key_conditions(node, node.calls[0].partition, conditions)
        case Sort() | ClaimRows(targets=(LockTarget(wait_policy="BLOCK"), *_)):
            return node.with_inputs((push(node.input, conditions),))
        case Distinct():
            return _push_key_conditions(node, node.on or node.columns, conditions)
        case SetOp():
            return _push_into_branches(node, conditions)
    return filtered(node, conditions)


def _push_below_projection(node: Project, conditions: list[Expr]) -> Logical:
    definitions = node.definitions()
    remaining, pushed = split(
        conditions,
        lambda condition: any(is_volatile(definitions[i]) for i in columns_of(condition) if i in definitions),
    )
    return filtered(
        node.with_inputs((push(node.input, [substitute(condition, definitions) for condition in pushed]),)),
        remaining,
    )


def _push_below_apply(node: Apply, conditions: list[Expr]) -> Logical:
    below = {c.id for c in node.input.columns}
    pushed, remaining = split(conditions, lambda c: columns_of(c).keys() <= below and not is_volatile(c))
    if node.param is not None and not _calls_volatile(node.subplan):
        result_column = node.columns[-1]
        value = Param(result_column.type, node.param)
        early, remaining = split(remaining, lambda c: _relates_result_to_input(c, result_column, below))
        if early:
            pushed += [substitute(condition, {result_column.id: value}) for condition in early]
            node = msgspec.structs.replace(node, first=True)
    return filtered(node.with_inputs((push(node.input, pushed), node.subplan)), remaining)


def _relates_result_to_input(condition: Expr, result_column: Col, below: set[int]) -> bool:
    """Whether a condition relates the subquery's value to columns of the input."""
    used = columns_of(condition).keys()
    return (
        result_column.id in used
        and len(used) > 1
        and used <= {result_column.id, *below}
        and not is_volatile(condition)
    )


def _calls_volatile(plan: Logical) -> bool:
    return any(is_volatile(expr) for node in walk_plan(plan) for expr in exprs_of(node))


def _treats_equals_alike(condition: Expr, keys: Collection[int]) -> bool:
    """Whether the condition reads only grouping keys, and gives the same result for all rows of a group.

    Equal keys can still differ: a cast to text tells 1.0 from 1.00, and 'a' from 'A' in citext.
    """
    columns = columns_of(condition)
    if is_volatile(condition) or not all(i in keys for i in columns):
        return False
    inexact = {i for i, column in columns.items() if group_key(column.type) is not None}
    return not inexact or _only_compares(condition, inexact)


def _only_compares(expr: Expr, ids: set[int]) -> bool:
    if isinstance(expr, Col):
        return expr.id not in ids
    compares = is_harmless(expr) and not (isinstance(expr, Call) and expr.cast)
    return all((compares and isinstance(arg, Col)) or _only_compares(arg, ids) for arg in expr.children())


def _push_below_aggregation(node: Aggregation, conditions: list[Expr]) -> Logical:
    keys = {c.id: e for c, e in zip(node.columns, node.keys, strict=False) if not is_volatile(e)}
    pushed, remaining = split(conditions, lambda c: bool(columns_of(c)) and _treats_equals_alike(c, keys))
    return filtered(node.with_inputs((push(node.input, [substitute(c, keys) for c in pushed]),)), remaining)


def _push_key_conditions(node: Window | Distinct, keys: Sequence[Expr], conditions: list[Expr]) -> Logical:
    """Push down the conditions on the keys of PARTITION BY or DISTINCT, which remove whole groups."""
    ids = {key.id for key in keys if isinstance(key, Col)}
    pushed, remaining = split(conditions, lambda c: bool(columns_of(c)) and _treats_equals_alike(c, ids))
    return filtered(node.with_inputs((push(node.input, pushed),)), remaining)


def _push_into_branches(node: SetOp, conditions: list[Expr]) -> Logical:
    """Push conditions into both inputs of a set operation, where that is safe.

    A condition that may raise an error stays above INTERSECT and EXCEPT, so that it never sees the rows that they
    remove.
    """
    ids = {column.id for column in node.columns}

    def moves(condition: Expr) -> bool:
        if node.op == "UNION" and node.all:
            return not is_volatile(condition)
        return _treats_equals_alike(condition, ids) and (node.op == "UNION" or not may_fail(condition))

    pushed, remaining = split(conditions, lambda c: bool(columns_of(c)) and moves(c))
    branches = []
    for branch in node.inputs():
        branch_columns = {
            output.id: source for output, source in zip(node.columns, branch.columns, strict=True)
        }
        branches.append(push(branch, [substitute(condition, branch_columns) for condition in pushed]))
    return filtered(node.with_inputs(tuple(branches)), remaining)


def push_at_join(node: Join, above: list[Expr]) -> Logical:
    """Push the conditions from above, and the join's own, to the sides that the kind of join allows."""
    left_ids = {c.id for c in node.left.columns}
    right_ids = {c.id for c in node.right.columns}
    to_left: list[Expr] = []
    to_right: list[Expr] = []
    join_conditions: list[Expr] = []
    remaining: list[Expr] = []
    for condition in above:
        used = columns_of(condition).keys()
        if is_volatile(condition):
            remaining.append(condition)
        elif (
            used <= left_ids
            and used
            and node.kind in (JoinKind.INNER, JoinKind.LEFT, JoinKind.SEMI, JoinKind.ANTI)
        ):
            to_left.append(condition)
        elif used <= right_ids and used and node.kind in (JoinKind.INNER, JoinKind.RIGHT):
            to_right.append(condition)
        elif node.kind == JoinKind.INNER and used:
            join_conditions.append(condition)
        else:
            remaining.append(condition)
    for condition in conjuncts(*node.conditions):
        used = columns_of(condition).keys()
        if used and used <= left_ids and node.kind in (JoinKind.INNER, JoinKind.RIGHT, JoinKind.SEMI):
            to_left.append(condition)
        elif (
            used
            and used <= right_ids
            and node.kind in (JoinKind.INNER, JoinKind.LEFT, JoinKind.SEMI, JoinKind.ANTI)
        ):
            to_right.append(condition)
        else:
            join_conditions.append(condition)
    left = push(node.left, to_left)
    right = push(node.right, to_right)
    return filtered(
        msgspec.structs.replace(node, left=left, right=right, conditions=tuple(join_conditions)), remaining
    )
