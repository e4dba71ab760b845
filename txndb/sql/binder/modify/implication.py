"""Proves that the WHERE clause of an ON CONFLICT target implies the predicate of a partial index.

The proofs cover AND, OR, IN, IS NOT NULL, and comparisons of one expression with constants. A failed proof means only
that the index is not chosen.
"""

from __future__ import annotations

from typing import Any, Final, NamedTuple

from txndb.sql.plan.expr import And, Call, Const, Expr, InList, IsTest, Not, Or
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
    if given == wanted:
        return True
    if isinstance(wanted, And):
        return all(implies(given, part) for part in wanted.args)
    if isinstance(given, Or):
        return all(implies(part, wanted) for part in given.args)
    if isinstance(wanted, Or) and any(implies(given, part) for part in wanted.args):
        return True
    if isinstance(given, And):
        return any(implies(part, wanted) for part in given.args)
    known = _comparison(given)
    if isinstance(wanted, IsTest) and (wanted.test, wanted.negated) == ("NULL", True):
        operands = (
            given.args if isinstance(given, Call) and given.strict else [known.subject] if known else []
        )
        return wanted.arg.type.kind != ValueKind.RECORD and wanted.arg in operands
    goal = _comparison(wanted)
    if known is None or goal is None or known.subject != goal.subject:
        return False
    return all(
        any(_possible_signs(known.signs, constant, bound) <= goal.signs for bound in goal.constants)
        for constant in known.constants
    )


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
