"""Respells the keys and predicates of a scan's indexes as the scan's filters spell them.

The rest of the planner compares expressions as they are bound. So where a filter has the same canonical form as an
index's expression (`plan.canonical`), the filter's spelling takes the place of that expression. If the two are equal
only for some values of late constants, as `state = $1` and `state = 'open'` are, a custom plan decides.

Where the filters are narrower than a part of the predicate, that part becomes `part OR filters`. This means the same
for the plan's values, and visibly follows from the filters, which must still be checked.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from msgspec.structs import replace

from txndb.sql.optimizer.conditions import all_of
from txndb.sql.optimizer.context import PlanContext
from txndb.sql.optimizer.properties import by_position
from txndb.sql.optimizer.values import Decision
from txndb.sql.plan.canonical import canonical, late_constants, outline
from txndb.sql.plan.expr import And, Col, Expr, IsTest, Or, columns_of, conjuncts, is_volatile, walk
from txndb.sql.plan.implication import implies, may_imply
from txndb.sql.plan.logical import Scan
from txndb.sql.types.core import BOOL

LATE_CONSTANTS_MAX: Final = 256
"""A longer list of parameters is not compared with an index, because every execution would have to repeat that."""

WithValues = Callable[[Expr], Expr]


def respelled(scan: Scan, context: PlanContext | None = None) -> Scan:
    """Return a scan with its index expressions respelled. With `context`, late constants may take part."""
    filters = conjuncts(*scan.filters)
    columns = by_position(scan)
    predicates = {columns.get(index.where) for index in scan.table.indexes if index.where >= 0}
    expressions = []
    for column, expr in scan.expressions:
        if column not in predicates:
            expressions.append((column, _respelled_key(expr, filters, context)))
        elif all(part in filters for part in conjuncts(expr)):
            expressions.append((column, expr))
        else:
            expressions.append(
                (column, _widened(_respelled_predicate(expr, filters, context), filters, context))
            )
    is_same = all(new is old for (_, new), (_, old) in zip(expressions, scan.expressions, strict=True))
    return scan if is_same else replace(scan, expressions=tuple(expressions))


def _respelled_key(key: Expr, filters: Sequence[Expr], context: PlanContext | None) -> Expr:
    """Return the part of a filter that has the value of an index's key expression, or else that expression."""
    column_ids = columns_of(key).keys()
    candidates = [
        part
        for condition in filters
        for part in walk(condition)
        if type(part) is type(key) and part.type.oid == key.type.oid and columns_of(part).keys() == column_ids
    ]
    if key not in candidates:
        for part in candidates:
            if _compare(_is_same_value, part, key, context):
                return part
    return key


def _respelled_predicate(predicate: Expr, filters: Sequence[Expr], context: PlanContext | None) -> Expr:
    """Return filters that together are equivalent to a predicate, or else that predicate."""
    column_ids = columns_of(predicate).keys()
    conditions = [condition for condition in filters if set() < columns_of(condition).keys() <= column_ids]
    if not conditions:
        return predicate
    # The planner proves IS NOT NULL from other filters, so such a part can stay as it is.
    conditions += [
        part for part in conjuncts(predicate) if isinstance(part, IsTest) and isinstance(part.arg, Col)
    ]
    matched: list[Expr] = []
    covered = 0
    for condition in conditions:
        terms = _compare(_terms_of, condition, predicate, context)
        if terms & ~covered:
            matched.append(condition)
            covered |= terms
    all_terms = _compare(_terms_of, predicate, predicate, context)
    return all_of(matched) if matched and covered == all_terms else predicate


def _widened(predicate: Expr, filters: Sequence[Expr], context: PlanContext | None) -> Expr:
    """Return a predicate in a form that visibly follows from the filters, if they imply it in canonical form."""
    written = conjuncts(predicate)
    parts = []
    for part in written:
        if implies(And(BOOL, tuple(filters)), part):
            parts.append(part)
            continue
        column_ids = columns_of(part).keys()
        conditions = [
            term for term in filters if not (column_ids.isdisjoint(columns_of(term)) or is_volatile(term))
        ]
        if not conditions or not _compare(_implies, all_of(conditions), part, context, may_hold=may_imply):
            return predicate
        parts.append(Or(BOOL, (part, all_of(conditions))))
    return predicate if parts == list(written) else all_of(parts)


def _implies(condition: Expr, predicate: Expr, with_values: WithValues) -> int:
    return implies(canonical(with_values(condition)), canonical(with_values(predicate)))


def _has_outline_of(given: Expr, indexed: Expr) -> bool:
    return outline(given) <= outline(indexed)


def _is_same_value(expr: Expr, key: Expr, with_values: WithValues) -> int:
    return canonical(with_values(expr)) == canonical(with_values(key))


def _terms_of(condition: Expr, predicate: Expr, with_values: WithValues) -> int:
    """Return which conjuncts of a canonical predicate a condition consists of, as bits, or 0 if it has any other."""
    terms = conjuncts(canonical(with_values(predicate)))
    own = conjuncts(canonical(with_values(condition)))
    if not all(term in terms for term in own):
        return 0
    return sum(1 << place for place, term in enumerate(terms) if term in own)


def _compare(
    comparison: Callable[[Expr, Expr, WithValues], int],
    given: Expr,
    indexed: Expr,
    context: PlanContext | None,
    may_hold: Callable[[Expr, Expr], bool] = _has_outline_of,
) -> int:
    """Return the result of a comparison, or 0 if it needs values that this plan cannot have.

    `may_hold` tells from the canonical forms whether any values could make the comparison succeed.
    """
    constant_count = len(late_constants(given)) + len(late_constants(indexed))
    if not constant_count:
        return comparison(given, indexed, lambda expr: expr)
    if context is None or context.settings.plan_cache_mode == "force_generic_plan":
        return 0
    if constant_count > LATE_CONSTANTS_MAX or not may_hold(canonical(given), canonical(indexed)):
        return 0
    context.has_choices = True
    decision = Decision((comparison, given, indexed), (given, indexed), partial(comparison, given, indexed))
    return context.estimator.values.decide(decision)
