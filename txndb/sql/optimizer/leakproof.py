"""Leakproof conditions cannot fail or have side effects, so they may run on rows that the user must not see."""

from __future__ import annotations

from typing import Final

from txndb.sql.binder.scalar.row_keys import is_row_key
from txndb.sql.plan.expr import (
    And,
    Call,
    Col,
    Const,
    Expr,
    InList,
    IsTest,
    MakeArray,
    Not,
    Or,
    Param,
    Quantified,
    columns_of,
    is_volatile,
    walk,
)
from txndb.sql.plan.routine_call import RoutineCall
from txndb.sql.types.representations import ValueKind

_COMPARISONS: Final = ("=", "<>", "<", "<=", ">", ">=")
_INTEGERS: Final = (21, 23, 20)
_WIDENING: Final = {
    f"cast {low} {high}" for at, low in enumerate(_INTEGERS) for high in (*_INTEGERS[at:], 1700)
}


def is_leakproof(expr: Expr) -> bool:
    """Whether no part of the expression can fail or have a side effect."""
    return is_harmless(expr) and all(map(is_leakproof, expr.children()))


def is_harmless(expr: Expr) -> bool:
    """Whether the top node of an expression cannot fail or have a side effect. Its arguments are not examined."""
    match expr:
        case Col() | Const() | Param() | And() | Or() | Not() | IsTest() | InList():
            return True
        case MakeArray():
            return all(item.type.kind != ValueKind.ARRAY for item in expr.items)
        case Call() if is_row_key(expr):
            return True
        case Call(cast=True):
            return expr.source == "{0}" or (expr.name in _WIDENING and expr.type.typmod < 0)
    return _is_safe_comparison(expr)


def _is_safe_comparison(expr: Expr) -> bool:
    if not isinstance(expr, Call | Quantified) or expr.name not in _COMPARISONS:
        return False
    left, right = (part.type for part in expr.children())
    oids = {left.oid, right.element if isinstance(expr, Quantified) else right.oid}
    alike = len(oids) == 1 or oids <= set(_INTEGERS) or left.category == "S"
    return alike and left.kind not in (ValueKind.ARRAY, ValueKind.RECORD)


def computed_bound(condition: Expr) -> Expr | None:
    """Return the side of a comparison that is not leakproof but is the same for all rows, or None if there is none.

    An example is `$1 + 1` in `id = $1 + 1`. The other side must be leakproof. Once the returned side has been evaluated
    without a row, the comparison cannot fail on any row, and so cannot leak one.
    """
    if not _is_safe_comparison(condition):
        return None
    unsafe_sides = [side for side in condition.children() if not is_leakproof(side)]
    if len(unsafe_sides) != 1 or columns_of(unsafe_sides[0]) or is_volatile(unsafe_sides[0]):
        return None
    calls_routine = any(
        isinstance(node, Call) and isinstance(node.fn, RoutineCall) for node in walk(unsafe_sides[0])
    )
    return None if calls_routine else unsafe_sides[0]
