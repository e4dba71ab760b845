"""Analysis of conditions, shared by the rewrite rules and the access paths."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Final, TypeVar

from txndb.sql import functions
from txndb.sql.optimizer.leakproof import is_harmless
from txndb.sql.plan.expr import (
    And,
    Call,
    Case,
    Coalesce,
    Col,
    Expr,
    IsDistinct,
    MinMax,
    Or,
    columns_of,
    conjuncts,
    is_volatile,
    transform,
)
from txndb.sql.plan.routine_call import RoutineCall
from txndb.sql.types import arithmetic
from txndb.sql.types.core import (
    BOOL,
    DATE,
    FLOAT4,
    FLOAT8,
    NAME,
    TEXT,
    TEXT_OIDS,
    TIMESTAMP,
    TIMESTAMPTZ,
    VARCHAR,
    SqlType,
)
from txndb.sql.types.representations import ValueKind

T = TypeVar("T")
Pair = tuple[Expr, Expr]

COMMUTED: Final = {"=": "=", "<": ">", "<=": ">=", ">": "<", ">=": "<="}
_INTEGERS: Final = (21, 23, 20)
_TEXTS: Final = (VARCHAR.oid, TEXT.oid, NAME.oid)
_FLOATS: Final = (FLOAT4.oid, FLOAT8.oid)
_DATE_CONVERSIONS: Final[dict[tuple[int, int], Callable[..., int]]] = {
    (DATE.oid, TIMESTAMP.oid): arithmetic.date_as_timestamp,
    (DATE.oid, TIMESTAMPTZ.oid): arithmetic.date_as_timestamptz,
    (TIMESTAMP.oid, TIMESTAMPTZ.oid): arithmetic.timestamp_as_timestamptz,
}
"""The conversions that the comparison operators use. Unlike the casts, they raise no range errors."""
_TOTAL_OPERATORS: Final = frozenset(
    {*COMMUTED, "<>", "~~", "!~~", "~~*", "!~~*", "->", "->>", "#>", "#>>", "@>", "<@", "&&", "?", "@@"}
)
_TOTAL_FUNCTIONS: Final = frozenset({"lower", "upper", "length", "btrim", "starts_with"})


def split(items: Iterable[T], test: Callable[[T], bool]) -> tuple[list[T], list[T]]:
    """Return the items that pass the test, and the others."""
    matching: list[T] = []
    others: list[T] = []
    for item in items:
        (matching if test(item) else others).append(item)
    return matching, others


def substitute(expr: Expr, values: Mapping[int, Expr]) -> Expr:
    """Replace columns, given by id, with expressions."""
    return transform(expr, lambda node: values.get(node.id) if isinstance(node, Col) else None)


def all_of(conditions: list[Expr]) -> Expr:
    """Return the conjunction of one or more conditions."""
    return conditions[0] if len(conditions) == 1 else And(BOOL, tuple(conditions))


def sorts_alike(a: SqlType, b: SqlType) -> bool:
    """Whether values of the two types have the same representation and the same order."""
    is_alike = a.oid == b.oid or any(a.oid in group and b.oid in group for group in (_INTEGERS, _TEXTS))
    return is_alike and a.ordering == b.ordering


def strip_widening(expr: Expr) -> Expr:
    """Remove casts that change the type but not a value's key (int4 to int8, varchar to text)."""
    while isinstance(expr, Call) and expr.cast and len(expr.args) == 1:
        inner = expr.args[0]
        if inner.type.ordering != expr.type.ordering:
            break
        if inner.type.oid in _INTEGERS and expr.type.oid in _INTEGERS:
            if _INTEGERS.index(inner.type.oid) > _INTEGERS.index(expr.type.oid):
                break
        elif not (inner.type.oid in _TEXTS and expr.type.oid in TEXT_OIDS and expr.type.typmod < 0):
            break
        expr = inner
    return expr


def as_column(expr: Expr) -> Col | None:
    """Return the column if the expression is just a column, ignoring order-preserving casts. Otherwise return None."""
    column = strip_widening(expr)
    return column if isinstance(column, Col) and sorts_alike(column.type, expr.type) else None


def is_hashable_pair(a: SqlType, b: SqlType) -> bool:
    """Whether equal values of the two types have equal hash keys."""
    is_alike = a.oid == b.oid or any(
        a.oid in group and b.oid in group for group in (_INTEGERS, _TEXTS, _FLOATS)
    )
    return is_alike and a.ordering == b.ordering


def equal_sides(condition: Expr, *, volatile: bool = False) -> Pair | None:
    """Return the two operands of a hashable equality. Volatile operands are accepted only with `volatile`."""
    if isinstance(condition, Call) and condition.operator and condition.name == "=":
        a, b = condition.args
        if is_hashable_pair(a.type, b.type) and (volatile or not is_volatile(condition)):
            return a, b
    return None


def join_pair(condition: Expr, right_ids: Collection[int], *, volatile: bool = False) -> Pair | None:
    """Return the left and the right side of an equality between the two inputs of a join."""
    sides = equal_sides(condition, volatile=volatile)
    for a, b in (sides, sides[::-1]) if sides else ():
        left = columns_of(a)
        right = columns_of(b)
        if (
            left
            and right
            and all(column_id in right_ids for column_id in right)
            and not any(column_id in right_ids for column_id in left)
        ):
            return a, b
    return None


def or_arms(condition: Expr, right_ids: Collection[int]) -> list[list[Pair]]:
    """Return the join equalities in each arm of an OR, or nothing unless every arm has one.

    Their sides are computed for all rows, although OR may stop at an earlier arm, so they must be unable to fail.
    """
    if isinstance(condition, Or):
        parts = [or_arms(arg, right_ids) for arg in condition.args]
        return [arm for part in parts for arm in part] if all(parts) else []
    pairs = [join_pair(term, right_ids) for term in conjuncts(condition)]
    safe = [pair for pair in pairs if pair is not None and not any(map(may_fail, pair))]
    return [safe] if safe else []


def with_converted_dates(condition: Expr) -> Call | None:
    """Rewrite an equality between a date, a timestamp and a timestamptz as one between equal types, or return None.

    The result serves only as a hash key. Two local times can be the same instant, so it is no proof of uniqueness.
    """
    if not (isinstance(condition, Call) and condition.operator and condition.name == "="):
        return None
    a, b = condition.args
    for narrow, wide in ((a, b), (b, a)):
        if convert := _DATE_CONVERSIONS.get((narrow.type.oid, wide.type.oid)):
            is_zoned = wide.type.oid == TIMESTAMPTZ.oid
            converted = Call(
                wide.type.base,
                "comparable date",
                (narrow,),
                convert,
                volatility="s" if is_zoned else "i",
                needs="session" if is_zoned else None,
                cast=True,
            )
            return equality(converted, wide)
    return None


def equality(a: Expr, b: Expr) -> Call:
    """Return `a = b` for types that `sorts_alike` accepts."""
    resolved = functions.resolve_operator("=", a.type, b.type)
    return Call(
        BOOL,
        "=",
        (a, b),
        fn=resolved.fn,
        source=resolved.source,
        strict=resolved.strict,
        volatility="i",
        needs=resolved.needs,
        operator=True,
    )


def may_fail(expr: Expr) -> bool:
    """Whether the expression can raise an error for some row. If it cannot, the optimizer may evaluate it on rows
    that the original query would have filtered out first.
    """
    if is_volatile(expr):
        return True
    if not columns_of(expr):
        return not is_harmless(expr) and not (isinstance(expr, Call) and _is_built_in(expr))
    return not _is_total(expr) or any(map(may_fail, expr.children()))


def _is_built_in(call: Call) -> bool:
    return not isinstance(call.fn, RoutineCall)


def _is_total(expr: Expr) -> bool:
    """Whether the top node of an expression is defined for all arguments, so that it raises no error itself."""
    if is_harmless(expr) or isinstance(expr, Case | Coalesce | MinMax | IsDistinct):
        return True
    if not isinstance(expr, Call) or not _is_built_in(expr):
        return False
    if not expr.operator:
        return expr.name in _TOTAL_FUNCTIONS and expr.args[0].type.kind == ValueKind.STR
    if expr.name in ("+", "-", "*"):
        return expr.type.kind == ValueKind.DECIMAL and expr.type.category == "N"
    is_pattern = "~~" in expr.name and bool(columns_of(expr.args[-1]))
    return expr.name in _TOTAL_OPERATORS and not is_pattern and expr.args[0].type.kind != ValueKind.RECORD
