"""Proves that one condition implies another: the predicate of a partial index, for a scan or for ON CONFLICT.

The proofs cover AND, OR, IN, IS NOT NULL, and comparisons of one expression with constants. A failed proof means only
that the index is not chosen. A parameter is no constant, so a proof holds for every execution of a plan. Callers that
put in the values of parameters record that as a decision of the plan (`txndb.sql.optimizer.values`).
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Any, Final, NamedTuple

from txndb.sql.bridge import yield_point
from txndb.sql.plan.canonical import outline
from txndb.sql.plan.expr import And, Call, Col, Const, Expr, InList, IsTest, Not, Or, Quantified
from txndb.sql.types import sort_key
from txndb.sql.types.core import BOOL, INTEGER_OIDS, TEXT_OIDS
from txndb.sql.types.representations import ValueKind

_SIGNS: Final = {"<": {-1}, "<=": {-1, 0}, "=": {0}, "<>": {-1, 1}, ">=": {0, 1}, ">": {1}}
"""For each operator, the signs of `left - right` for which it holds."""


class _Comparison(NamedTuple):
    """A condition that holds if the sign of `subject - constant` is among `signs`, for any of the constants."""

    subject: Expr
    signs: set[int]
    constants: list[Any]


def implies(given: Expr, wanted: Expr) -> bool:
    """Whether `wanted` is known to be true for every row for which `given` is."""
    return _prove(given, wanted, _by_constants)


def may_imply(given: Expr, wanted: Expr) -> bool:
    """Whether `implies` might hold once the canonical forms have the values of their late constants."""
    return _prove(given, wanted, _by_outline)


def _prove(given: Expr, wanted: Expr, prove_term: Callable[[Expr, Expr], bool]) -> bool:
    yield_point()
    if given == wanted:
        return True
    if isinstance(wanted, And):
        return all(_prove(given, part, prove_term) for part in wanted.args)
    if isinstance(given, Or):
        return all(_prove(part, wanted, prove_term) for part in given.args)
    if isinstance(wanted, Or) and any(_prove(given, part, prove_term) for part in wanted.args):
        return True
    if isinstance(given, And):
        return any(_prove(part, wanted, prove_term) for part in given.args)
    if isinstance(wanted, IsTest) and (wanted.test, wanted.negated) == ("NULL", True):
        return wanted.arg.type.kind != ValueKind.RECORD and _rejects(given, lambda expr: expr == wanted.arg)
    return not isinstance(wanted, Or) and prove_term(given, wanted)


def _by_constants(given: Expr, wanted: Expr) -> bool:
    known = _comparison(given)
    goal = _comparison(wanted)
    if known is None or goal is None or known.subject != goal.subject:
        return False
    return all(
        any(_possible_signs(known.signs, constant, bound) <= goal.signs for bound in goal.constants)
        for constant in known.constants
    )


def _by_outline(given: Expr, wanted: Expr) -> bool:
    return outline(_subject(given)) == outline(_subject(wanted))


def _subject(term: Expr) -> Expr:
    """Return what a canonical term compares with a value, or else the term."""
    match term:
        case Call(name=name, args=(subject, _)) | Quantified(name=name, left=subject) if name in _SIGNS:
            return subject
    return term


def rejects_null(condition: Expr, ids: Collection[int]) -> bool:
    """Whether the condition cannot be true when all of the columns `ids` are NULL."""
    return _rejects(condition, lambda expr: isinstance(expr, Col) and expr.id in ids)


def _rejects(condition: Expr, is_null: Callable[[Expr], bool]) -> bool:
    match condition:
        case And():
            return any(_rejects(arg, is_null) for arg in condition.args)
        case Or():
            return all(_rejects(arg, is_null) for arg in condition.args)
        case IsTest(test="NULL", negated=True) | IsTest(test="TRUE" | "FALSE", negated=False):
            return _becomes_null(condition.arg, is_null)
        case Quantified(all=False):
            return _becomes_null(condition.left, is_null)
    return _becomes_null(condition, is_null)


def _becomes_null(expr: Expr, is_null: Callable[[Expr], bool]) -> bool:
    if is_null(expr):
        return True
    match expr:
        case Not() | InList():
            return _becomes_null(expr.arg, is_null)
        case Call(strict=True):
            return any(_becomes_null(arg, is_null) for arg in expr.args)
    return False


def _possible_signs(signs: set[int], constant: Any, bound: Any) -> set[int]:
    """Return the signs that `x - bound` can have if that of `x - constant` is among `signs`."""
    if constant == bound:
        return signs
    side = 1 if constant > bound else -1
    return {-1, 0, 1} if -side in signs else {side}


def _comparison(condition: Expr) -> _Comparison | None:
    match condition:
        case InList():
            return _with_constants(condition.arg, _SIGNS["="], *condition.items)
        case Call(name=name, args=(left, right)) if condition.operator and name in _SIGNS:
            commuted = {-sign for sign in _SIGNS[name]}
            return _with_constants(left, _SIGNS[name], right) or _with_constants(right, commuted, left)
        case Not():
            return _with_constants(condition.arg, _SIGNS["="], Const(BOOL, False))
    return _with_constants(condition, _SIGNS["="], Const(BOOL, True))


def _with_constants(subject: Expr, signs: set[int], *others: Expr) -> _Comparison | None:
    """Return a comparison if `others` are constants that can be compared with each other as they are with `subject`."""
    type_ = subject.type
    if type_.oid in TEXT_OIDS or type_.category == "E":
        if signs not in (_SIGNS["="], _SIGNS["<>"]) or type_.is_nondeterministic:
            return None
        key = None
    elif type_.category in ("B", "D", "N"):
        key = sort_key(type_)
    else:
        return None
    values = []
    for other in others:
        oids = {type_.oid, other.type.oid}
        is_alike = len(oids) == 1 or oids <= INTEGER_OIDS or oids <= TEXT_OIDS
        if (
            not (isinstance(other, Const) and is_alike)
            or other.value is None
            or other.type.is_nondeterministic
        ):
            return None
        values.append(other.value if key is None else key(other.value))
    return _Comparison(subject, signs, values)
