"""The canonical form of an expression, in which different spellings of an index's key or predicate are equal.

An application writes `state IN (0, 1)`, and pg_dump writes `state = ANY (ARRAY[0, 1])`. Both become
`state = 0 OR state = 1`. Constants are evaluated, NOT moves inward, the terms of AND and OR are sorted, and a
comparison has its constant on the right and no casts that only widen a value.

A *late constant* has a value only when the statement runs. It is a parameter, or a literal whose meaning depends on the
session, such as a time without a zone. `with_values` puts in the values of one execution.

Invariants:
1. Expressions with equal canonical forms have the same value for every row for which neither raises an error.
2. A canonical form is only compared, never evaluated: its calls may lack their functions.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Sequence
from contextlib import suppress
from typing import Final, NoReturn

from msgspec.structs import replace

from txndb.exceptions import InternalError, SqlError
from txndb.primitives.datum import Datum
from txndb.sql.bridge import yield_point
from txndb.sql.plan.constant_calls import evaluate_call
from txndb.sql.plan.expr import (
    OUTER_PARAM,
    And,
    Call,
    Col,
    Const,
    Expr,
    InList,
    IsDistinct,
    IsTest,
    MakeArray,
    MinMax,
    Not,
    Or,
    Param,
    Quantified,
    columns_of,
    conjuncts,
    transform,
)
from txndb.sql.types import EvalContext, parse_text
from txndb.sql.types.core import BOOL, INT8, INTEGER_OIDS, TEXT, VARCHAR, element_of, names_objects
from txndb.sql.types.representations import ValueKind
from txndb.text.deferred_pattern import DeferredPattern

_COMMUTED: Final = {"=": "=", "<>": "<>", "<": ">", "<=": ">=", ">": "<", ">=": "<="}
_OPPOSITES: Final = {"=": "<>", "<": ">=", ">": "<=", "~~": "!~~", "~~*": "!~~*", "~": "!~", "~*": "!~*"}
_NEGATED: Final = _OPPOSITES | {opposite: name for name, opposite in _OPPOSITES.items()}
_SYMBOLS: Final = {"LIKE": "~~", "ILIKE": "~~*", "NOT LIKE": "!~~", "NOT ILIKE": "!~~*", "!=": "<>"}
_STRING_OIDS: Final = frozenset((TEXT.oid, VARCHAR.oid))

_TIME: Final = r"\d\d:\d\d(:\d\d(\.\d{1,6})?)?"
_ISO_TIMESTAMP: Final = DeferredPattern(rf"-?infinity|epoch|\d{{4}}-\d\d-\d\d([ T]{_TIME})?")
_FIXED_LITERALS: Final = {
    "date": _ISO_TIMESTAMP,
    "timestamp": _ISO_TIMESTAMP,
    "timestamptz": DeferredPattern(rf"-?infinity|epoch|\d{{4}}-\d\d-\d\d[ T]{_TIME}(Z|[-+]\d\d(:\d\d)?)"),
    "time": DeferredPattern(_TIME),
    "interval": DeferredPattern(r"[0-9a-zA-Z:. ]{1,64}"),
}
"""For each type, the literals that mean the same in every session."""


def canonical(expr: Expr) -> Expr:
    yield_point()
    if children := expr.children():
        expr = expr.with_children(tuple(map(canonical, children)))
    match expr:
        case Call():
            return _call(expr)
        case And() | Or():
            return _joined(type(expr), expr.args)
        case Not():
            return _negated(expr.arg)
        case InList():
            return _joined(Or, [_operator("=", expr.arg, item) for item in expr.items])
        case Quantified():
            return _quantified(expr)
        case IsDistinct():
            return _distinct(expr)
        case MinMax():
            return replace(expr, less=_not_evaluated)
        case MakeArray() if expr.type.kind == ValueKind.ARRAY and all(map(_is_element, expr.items)):
            return Const(expr.type, [item.value for item in expr.items if isinstance(item, Const)])
    return expr


def is_same_canonically(one: Expr, other: Expr) -> bool:
    return columns_of(one).keys() == columns_of(other).keys() and canonical(one) == canonical(other)


def _not_evaluated(*_: Datum) -> NoReturn:
    raise InternalError("the canonical form of an expression was evaluated")


def _is_element(expr: Expr) -> bool:
    return isinstance(expr, Const) and expr.type.kind != ValueKind.ARRAY


def _call(call: Call) -> Expr:
    if all(isinstance(arg, Const) for arg in call.args):
        return evaluate_call(call) if call.volatility == "i" and call.needs is None else _literal(call)
    if call.operator and len(call.args) == 2 and call.name in _NEGATED and not call.is_unlike_stored:
        return _operator(call.name, *call.args)
    return call


def _literal(call: Call) -> Expr:
    """Return the value of a literal such as `'2024-01-01'::date` if no setting can change it, or else the call."""
    pattern = _FIXED_LITERALS.get(call.type.name)
    match call:
        case Call(cast=True, args=(Const(value=str(text)),)) if pattern and call.type.typmod < 0:
            if pattern.fullmatch(text):
                with suppress(SqlError):
                    return Const(call.type, parse_text(call.type, text))
    return call


def _operator(name: str, left: Expr, right: Expr) -> Expr:
    """Return the canonical form of a binary operator that gives a boolean."""
    if name in _COMMUTED and columns_of(right) and not columns_of(left):
        return _operator(_COMMUTED[name], right, left)
    if isinstance(right, Const) and right.value is None:
        return Const(BOOL, None)
    if name in ("=", "<>") and left.type == BOOL and right in (Const(BOOL, True), Const(BOOL, False)):
        return left if (right == Const(BOOL, True)) == (name == "=") else _negated(left)
    return Call(BOOL, name, (_compared(left), _compared(right)), _not_evaluated, operator=True)


def _compared(operand: Expr) -> Expr:
    """Return an operand without what cannot affect a comparison: the width of an integer, and varchar for text."""
    type_ = operand.type
    if isinstance(operand, Const):
        if type_.oid in INTEGER_OIDS:
            return Const(INT8, operand.value)
        plain = TEXT.with_collation(type_.collation) if type_.oid in _STRING_OIDS else type_.with_typmod(-1)
        return Const(plain, operand.value)
    if isinstance(operand, Call) and operand.cast and len(operand.args) == 1:
        inner = operand.args[0].type
        oids = {inner.oid, type_.oid}
        is_wider_integer = oids <= INTEGER_OIDS and inner.length <= type_.length
        is_same_text = oids <= _STRING_OIDS and type_.typmod < 0 and inner.collation == type_.collation
        if (is_wider_integer or is_same_text) and operand.name.startswith(("cast ", "relabel ")):
            return _compared(operand.args[0])
    return operand


def _quantified(test: Quantified) -> Expr:
    """Write `left op ANY (array)` as an OR, and ALL as an AND, if the array's elements are known."""
    name = _SYMBOLS.get(test.name, test.name)
    element = element_of(test.array.type)
    items: Sequence[Expr] = ()
    if isinstance(test.array, MakeArray):
        items = test.array.items
    elif isinstance(test.array, Const) and test.array.value and element is not None:
        items = [Const(element, value) for value in test.array.value]
    is_nested = any(item.type.element or isinstance(getattr(item, "value", None), list) for item in items)
    if not items or is_nested or name not in _NEGATED:
        return replace(test, left=_compared(test.left), compare=_not_evaluated, name=name)
    return _joined(And if test.all else Or, [_operator(name, test.left, item) for item in items])


def _distinct(test: IsDistinct) -> Expr:
    left, right = test.children()
    if isinstance(right, Const) and right.value is None and left.type.kind != ValueKind.RECORD:
        return IsTest(BOOL, _compared(left), "NULL", not test.negated)
    return test.with_children((_compared(left), _compared(right)))


def _negated(test: Expr) -> Expr:
    """Return the canonical form of the negation of a canonical condition."""
    match test:
        case And() | Or():
            return _joined(Or if isinstance(test, And) else And, map(_negated, test.args))
        case Not():
            return test.arg
        case Const():
            return Const(BOOL, None if test.value is None else not test.value)
        case IsDistinct():
            return replace(test, negated=not test.negated)
        case IsTest() if test.arg.type.kind != ValueKind.RECORD:  # A row can be neither NULL nor NOT NULL.
            return replace(test, negated=not test.negated)
        case Call() if test.fn is _not_evaluated:
            return replace(test, name=_NEGATED[test.name])
        case Quantified() if test.name in _NEGATED:
            return replace(test, name=_NEGATED[test.name], all=not test.all)
    return Not(BOOL, test)


def _joined(connective: type[And | Or], terms: Iterable[Expr]) -> Expr:
    """Return an AND or OR of canonical terms, flattened, sorted and without repeats."""
    flat = [part for term in terms for part in (term.children() if type(term) is connective else (term,))]
    distinct: list[Expr] = []
    for term in sorted(flat, key=_sort_key):
        if not distinct or distinct[-1] != term:
            distinct.append(term)
    if len(distinct) == 1:
        return distinct[0]
    return And(BOOL, tuple(distinct)) if connective is And else _factored(distinct)


def _factored(alternatives: list[Expr]) -> Expr:
    """Return an OR with its common terms moved out, as the planner moves them out of filters."""
    branches = [conjuncts(alternative) for alternative in alternatives]
    common = [term for term in branches[0] if all(term in branch for branch in branches[1:])]
    if not common:
        return Or(BOOL, tuple(alternatives))
    remainders = [[term for term in branch if term not in common] for branch in branches]
    if all(remainders):
        common.append(_joined(Or, [_joined(And, remainder) for remainder in remainders]))
    return _joined(And, common)


def _sort_key(expr: Expr) -> str:
    yield_point()
    label = repr(expr.value) if isinstance(expr, Const) else _label(expr)
    return f"{label}({','.join(map(_sort_key, expr.children()))})"


def _label(expr: Expr) -> str:
    if isinstance(expr, Col):
        return f"#{expr.id}"
    return expr.name if isinstance(expr, Call | Quantified) else type(expr).__name__


def outline(expr: Expr) -> frozenset[Hashable]:
    """Return the terms of a canonical form without their constants. Forms that differ in outline cannot be equal."""
    if isinstance(expr, And | Or):
        return frozenset().union(*map(outline, expr.args))
    if not columns_of(expr):
        return frozenset()
    match expr:  # `flag = $1` may become `flag` or `NOT flag`.
        case Not(arg=flag) | Call(name="=" | "<>", args=(flag, _)) if flag.type == BOOL:
            return outline(flag)
    return frozenset([(_label(expr), *map(outline, expr.children()))])


# --- late constants


def late_constants(expr: Expr) -> list[Expr]:
    """Return the late constants of an expression."""
    constants: list[Expr] = []

    def collect(part: Expr) -> Expr | None:
        if not _is_late(part):
            return None
        constants.append(part)
        return part

    transform(expr, collect)
    return constants


def _is_late(expr: Expr) -> bool:
    if isinstance(expr, Param):
        return expr.index < OUTER_PARAM
    if not (isinstance(expr, Call) and expr.cast and len(expr.args) == 1) or names_objects(expr.type):
        return False
    (arg,) = expr.args
    is_literal = isinstance(arg, Const) and not isinstance(_call(expr), Const)
    return expr.volatility != "v" and (is_literal or _is_late(arg))


def late_value(constant: Expr, params: Sequence[Datum], env: EvalContext) -> Datum:
    """Return the value of a late constant in one execution."""
    if isinstance(constant, Param):
        return params[constant.index]
    if isinstance(constant, Const):
        return constant.value
    assert isinstance(constant, Call)
    value = late_value(constant.args[0], params, env)
    if value is None:
        return None
    return constant.fn(env, value) if constant.needs else constant.fn(value)


def with_values(expr: Expr, params: Sequence[Datum], env: EvalContext) -> Expr:
    """Return an expression with the values of its late constants in one execution."""
    return transform(
        expr, lambda part: Const(part.type, late_value(part, params, env)) if _is_late(part) else None
    )
