"""Constant folding: immutable calls over constants are computed, AND and OR lose their neutral arguments, and a
long `a = 1 OR a = 2 OR …` becomes `a IN (1, 2, …)`, which is hashed and can use an index.

A call that raises an error is left unfolded, because it may never be reached (CASE, empty tables).

    SELECT * FROM emp WHERE id = 1 + 2
"""

from __future__ import annotations

from typing import Final

import msgspec

from txndb.sql.bridge import yield_point
from txndb.sql.plan.constant_calls import evaluate_call
from txndb.sql.plan.expr import And, Call, Col, Const, Expr, InList, Not, Or, Param, walk
from txndb.sql.plan.logical import Filter, Join, Logical, Project, Scan, transform_up
from txndb.sql.types.core import BOOL
from txndb.sql.types.representations import ValueKind

IN_LIST_TERMS_MIN: Final = 32
"""The fewest terms for which `a = 1 OR a = 2 OR …` becomes an IN list.

A shorter OR is cheap as it is, and must keep its form in order to match the predicate of a partial index.
"""


def fold(expr: Expr) -> Expr:
    """Fold the constants of one expression, bottom-up."""
    yield_point()
    children = expr.children()
    if children:
        folded = tuple(fold(c) for c in children)
        if any(a is not b for a, b in zip(folded, children, strict=True)):
            expr = expr.with_children(folded)
    match expr:
        case Call(volatility="i", needs=None) if all(isinstance(a, Const) for a in expr.args):
            return evaluate_call(expr)
        case Call(strict=True) if _is_null(expr):
            return Const(expr.type, None)
        case And():
            return _simplify_connective(expr, neutral=True)
        case Or():
            return _as_in_list(expr) or _simplify_connective(expr, neutral=False)
        case Not(arg=Const(value=value)):
            return Const(BOOL, None if value is None else not value)
    return expr


def _is_null(call: Call) -> bool:
    """Whether a strict call can be folded to NULL: one argument is NULL, and skipping the others hides nothing.

    The others may not contain a volatile call, or a call on constants, which may have stayed unfolded because it fails.
    """
    return any(isinstance(arg, Const) and arg.value is None for arg in call.args) and not any(
        isinstance(node, Call) and (node.volatility == "v" or all(isinstance(a, Const) for a in node.args))
        for arg in call.args
        for node in walk(arg)
    )


def _as_in_list(expr: Or) -> InList | None:
    if len(expr.args) < IN_LIST_TERMS_MIN:
        return None
    column: Col | None = None
    items: list[Expr] = []
    for term in expr.args:
        match term:
            # This template is Python's equality, which a set of the values uses too.
            case Call(source="({0} == {1})", strict=True, args=(Col() as left, Const() | Param() as item)):
                if column not in (None, left) or left.type.kind not in (
                    ValueKind.INT,
                    ValueKind.STR,
                    ValueKind.BYTES,
                    ValueKind.UUID,
                ):
                    return None
                column = left
                items.append(item)
            case _:
                return None
    assert column is not None
    return InList(BOOL, column, tuple(items))


def _simplify_connective(expr: And | Or, *, neutral: bool) -> Expr:
    remaining: list[Expr] = []
    for arg in expr.args:
        if isinstance(arg, Const) and arg.value is not None:
            if bool(arg.value) is neutral:
                continue
            return Const(BOOL, not neutral)
        remaining.append(arg)
    if not remaining:
        return Const(BOOL, neutral)
    if len(remaining) == 1:
        return remaining[0]
    return expr if len(remaining) == len(expr.args) else type(expr)(BOOL, tuple(remaining))


def fold_constants(plan: Logical) -> Logical:
    """Fold every expression of the filters, projections, joins and scans in a plan."""
    return transform_up(plan, _fold_node)


def _fold_node(node: Logical) -> Logical:
    match node:
        case Project():
            return msgspec.structs.replace(node, exprs=tuple(fold(e) for e in node.exprs))
        case Filter() | Join():
            return msgspec.structs.replace(node, conditions=tuple(fold(c) for c in node.conditions))
        case Scan():
            index_exprs = tuple((column, fold(expr)) for column, expr in node.expressions)
            return msgspec.structs.replace(
                node, filters=tuple(fold(f) for f in node.filters), expressions=index_exprs
            )
    return node
