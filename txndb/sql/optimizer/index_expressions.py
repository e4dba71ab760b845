"""Matches conditions with partial, inverted and expression indexes."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from txndb.sql.catalog.descriptors import IndexDesc
from txndb.sql.optimizer.conditions import rejects_null
from txndb.sql.optimizer.properties import by_position, ids_of
from txndb.sql.optimizer.restrictions import RestrictionFinder
from txndb.sql.plan.expr import (
    OUTER_PARAM,
    Call,
    Col,
    Const,
    Expr,
    IsTest,
    Param,
    columns_of,
    conjuncts,
    is_volatile,
)
from txndb.sql.plan.logical import Scan
from txndb.sql.plan.physical import InvertedSearch
from txndb.sql.types.core import INTEGER_OIDS, TEXT_OIDS


def predicate_of(scan: Scan, index: IndexDesc) -> list[Expr]:
    """Return the conjuncts of a partial index's predicate, over the scan's columns."""
    if index.where < 0:
        return []
    return conjuncts(dict(scan.expressions).get(by_position(scan)[index.where]))


def is_implied(scan: Scan, index: IndexDesc, filters: Sequence[Expr]) -> bool:
    """Whether the filters imply the index's predicate. This is always true for an index without one."""
    parts = predicate_of(scan, index)
    return index.where < 0 or (bool(parts) and all(_follows(part, filters) for part in parts))


def _follows(part: Expr, filters: Sequence[Expr]) -> bool:
    match part:
        case IsTest(test="NULL", negated=True, arg=Col() as column) if column.type.kind != "record":
            return any(rejects_null(one, {column.id}) for one in filters)
    return part in filters


def inverted_searches(scan: Scan, filters: Sequence[Expr]) -> Iterator[tuple[InvertedSearch, Expr]]:
    """Yield the searches of inverted indexes that answer a filter, each with that filter."""
    for index in scan.table.indexes:
        if not (index.opclasses and index.valid and is_implied(scan, index, filters)):
            continue
        key = [by_position(scan)[position] for position in index.columns]
        finder = RestrictionFinder(ids_of(scan), [pair for pair in scan.expressions if pair[0] in key])
        for condition in filters:
            for side, operator, value in _operator_forms(condition):
                column = finder.column(side)
                if column in key and not columns_of(value) and not is_volatile(value):
                    place = key.index(column)
                    found = index.classes[place]
                    if operator in found.operators and (
                        found.family != "scalar" or _is_alike(column, side, value)
                    ):
                        yield InvertedSearch(index, place, operator, value), condition


def _is_alike(*exprs: Expr) -> bool:
    """Whether equal values of these expressions have the same key encoding."""
    oids = {expr.type.oid for expr in exprs}
    is_one_type = len(oids) == 1 or oids <= INTEGER_OIDS or oids <= TEXT_OIDS
    return is_one_type and not any(expr.type.is_nondeterministic for expr in exprs)


def _operator_forms(one: Expr) -> Iterator[tuple[Expr, str, Expr]]:
    """Yield a binary operator as (left, operator, right), and also commuted if possible."""
    if isinstance(one, Call) and one.operator and len(one.args) == 2:
        yield one.args[0], one.name, one.args[1]
        if one.name in ("<@", "@>", "&&", "@@", "=", "-|-"):
            yield one.args[1], {"<@": "@>", "@>": "<@"}.get(one.name, one.name), one.args[0]


def wants_constants(scan: Scan) -> bool:
    """Whether an index might be used if parameters were the constants of its expression or condition."""
    filters = conjuncts(*scan.filters)
    sides = [arg for condition in filters for arg in condition.children()]
    known = [part for _, expr in scan.expressions for part in (expr, *conjuncts(expr))]
    return any(
        part != expr and _matches_with_params(part, expr) for part in known for expr in (*filters, *sides)
    )


def _matches_with_params(known: Expr, expr: Expr) -> bool:
    """Whether `expr` equals `known`, except that it may have parameters where `known` has constants."""
    if isinstance(known, Const):
        return known == expr or (isinstance(expr, Param) and expr.index < OUTER_PARAM)
    own = known.children()
    others = expr.children()
    return (
        type(known) is type(expr)
        and len(own) == len(others)
        and (known == expr if not own else expr.with_children(own) == known)
        and all(map(_matches_with_params, own, others))
    )
