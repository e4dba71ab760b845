"""Matches conditions with partial, inverted and expression indexes."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from msgspec.structs import replace

from txndb.sql.catalog.descriptors import IndexDesc
from txndb.sql.optimizer.properties import by_position, ids_of
from txndb.sql.optimizer.restrictions import RestrictionFinder
from txndb.sql.parse.lists import UNPADDED_ITEMS_MAX
from txndb.sql.plan.expr import (
    OUTER_PARAM,
    And,
    Call,
    Const,
    Expr,
    InList,
    Or,
    Param,
    columns_of,
    conjuncts,
    is_volatile,
    walk,
)
from txndb.sql.plan.implication import implies
from txndb.sql.plan.logical import Scan
from txndb.sql.plan.physical import InvertedSearch
from txndb.sql.types.core import BOOL, INTEGER_OIDS, TEXT_OIDS
from txndb.sql.types.operator_classes import SIMILARITIES
from txndb.sql.types.representations import ValueKind

_FOUND_BY_ILIKE: Final = ("ascii ~~*", "full ~~*", "icu ~~*")
"""The variants of ILIKE under a collation whose matches have the trigrams that the plain ILIKE searches for."""
_COMMUTATORS: Final = {
    **{name: name for name in ("&&", "@@", "=", "-|-", "~=", "%")},
    **{"<@": "@>", "@>": "<@", "<%": "%>", "<<%": "%>>"},
}


def predicate_of(scan: Scan, index: IndexDesc) -> list[Expr]:
    """Return the conjuncts of a partial index's predicate, over the scan's columns."""
    if index.where < 0:
        return []
    return conjuncts(dict(scan.expressions).get(by_position(scan)[index.where]))


def is_implied(scan: Scan, index: IndexDesc, filters: Sequence[Expr]) -> bool:
    """Whether the filters imply the index's predicate. This is always true for an index without one."""
    if index.where < 0:
        return True
    parts = predicate_of(scan, index)
    return bool(parts) and implies(And(BOOL, tuple(filters)), And(BOOL, tuple(parts)))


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
                    key_position = key.index(column)
                    opclass = index.classes[key_position]
                    if opclass.family == "range" and not _has_numeric_ends(value):
                        continue
                    if operator in SIMILARITIES and not index.has_word_trigrams:
                        continue
                    if operator in opclass.operators and (
                        opclass.family != "scalar" or _have_same_encoding(column, side, value)
                    ):
                        yield InvertedSearch(index, key_position, operator, value), condition


def _has_numeric_ends(value: Expr) -> bool:
    """Whether an index of ranges can be searched for a value, which is so for ranges and for numbers."""
    return value.type.category == "R" or value.type.kind in (ValueKind.INT, ValueKind.DECIMAL)


def _have_same_encoding(*exprs: Expr) -> bool:
    """Whether equal values of these expressions have the same key encoding."""
    oids = {expr.type.oid for expr in exprs}
    is_one_type = len(oids) == 1 or oids <= INTEGER_OIDS or oids <= TEXT_OIDS
    return is_one_type and not any(expr.type.is_nondeterministic for expr in exprs)


def _operator_forms(condition: Expr) -> Iterator[tuple[Expr, str, Expr]]:
    """Yield a binary operator as (left, operator, right), and also commuted if possible."""
    if isinstance(condition, Call) and condition.operator and len(condition.args) == 2:
        name = "~~*" if condition.name in _FOUND_BY_ILIKE else condition.name
        yield condition.args[0], name, condition.args[1]
        if condition.name in _COMMUTATORS:
            yield condition.args[1], _COMMUTATORS[condition.name], condition.args[0]


def wants_constants(scan: Scan) -> frozenset[int]:
    """Return the indexes of the parameters with whose values an expression index or a partial index might match."""
    filters = conjuncts(*scan.filters)
    sides = [arg for condition in filters for arg in condition.children()]
    index_exprs = [part for _, expr in scan.expressions for part in (expr, *conjuncts(expr))]
    return frozenset(
        node.index
        for part in index_exprs
        for expr in (*filters, *sides)
        if part != expr and _matches_with_params(part, expr)
        for node in walk(expr)
        if isinstance(node, Param)
    )


def _matches_with_params(index_expr: Expr, expr: Expr) -> bool:
    """Whether `expr` equals `index_expr`, except that it may have parameters where `index_expr` has constants."""
    if isinstance(index_expr, Const):
        return index_expr == expr or (isinstance(expr, Param) and expr.index < OUTER_PARAM)
    if isinstance(expr, Call) and expr.is_unlike_stored:
        # A constant argument may show that the values are the same.
        expr = replace(expr, is_unlike_stored=False)
    index_args = index_expr.children()
    args = expr.children()
    if isinstance(expr, InList | Or) and len(index_args) > UNPADDED_ITEMS_MAX:
        args = args[: len(index_args)]  # The list may have been padded.
    return (
        type(index_expr) is type(expr)
        and len(index_args) == len(args)
        and (index_expr == expr if not index_args else expr.with_children(index_args) == index_expr)
        and all(map(_matches_with_params, index_args, args))
    )
