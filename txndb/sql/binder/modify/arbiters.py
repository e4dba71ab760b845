"""Infers the arbiters of ON CONFLICT: the unique indexes that its target, such as `(name) WHERE open`, describes.

The target and the indexes are compared in canonical form (`plan.canonical`). If the result depends on a late constant,
as in `WHERE state = $2`, the index is a conditional arbiter, and each execution's custom plan decides on it.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

import msgspec

from txndb.exceptions import SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.binder.definitions.restorer import restore
from txndb.sql.binder.scalar.coerce import with_oids
from txndb.sql.binder.scalar.collations import without_collate_clause
from txndb.sql.binder.scalar.corrections import with_corrections
from txndb.sql.binder.scalar.expressions import ExprBinder
from txndb.sql.catalog.descriptors import IndexDesc, TableDesc
from txndb.sql.parse import ast
from txndb.sql.plan.canonical import canonical, late_constants
from txndb.sql.plan.expr import And, Const, Expr, columns_of, conjuncts
from txndb.sql.plan.implication import implies
from txndb.sql.types.core import BOOL
from txndb.sql.types.corrections import ALL_CORRECTIONS


class UniqueKey(NamedTuple):
    """The key expressions and the conjuncts of the predicate of a unique index, or of a conflict target."""

    keys: tuple[Expr, ...]
    conditions: tuple[Expr, ...]

    @property
    def exprs(self) -> tuple[Expr, ...]:
        return *self.keys, *self.conditions

    def mapped(self, change: Callable[[Expr], Expr]) -> UniqueKey:
        return UniqueKey(tuple(map(change, self.keys)), tuple(map(change, self.conditions)))


class ConditionalArbiter(msgspec.Struct, frozen=True, eq=False):
    """An index that is an arbiter for some values of late constants."""

    index_id: int
    index: UniqueKey
    target: UniqueKey

    def applies(self, with_values: Callable[[Expr], Expr]) -> bool:
        return _describes_canonically(self.target.mapped(with_values), self.index.mapped(with_values))


class Arbiters(NamedTuple):
    """The ids of all indexes that may be arbiters, and those among them that are conditional."""

    index_ids: tuple[int, ...]
    conditional: tuple[ConditionalArbiter, ...] = ()


def no_arbiter() -> SqlError:
    return sql_error(
        SqlState.INVALID_COLUMN_REFERENCE,
        "there is no unique or exclusion constraint matching the ON CONFLICT specification",
    )


def infer_arbiters(table: TableDesc, node: ast.OnConflict, named: ExprBinder, stored: ExprBinder) -> Arbiters:
    """Return the indexes that a conflict target describes, or raise 42P10.

    `named` binds the target, and `stored` binds the definitions of indexes over the same columns.
    """
    target = _bind_target(node, named)
    index_ids = []
    conditional = []
    for index in table.named_indexes:
        if not (index.unique and index.valid):
            continue
        key = _bind_index(table, index, stored)
        if _describes(target, key) or _describes_canonically(target, key):
            index_ids.append(index.id)
        elif _may_describe(target, key):
            index_ids.append(index.id)
            conditional.append(ConditionalArbiter(index.id, key, target))
    if not index_ids:
        raise no_arbiter()
    return Arbiters(tuple(index_ids), tuple(conditional))


def _bind_target(node: ast.OnConflict, binder: ExprBinder) -> UniqueKey:
    st = binder.st
    st.is_as_stored = True
    keys = tuple(
        binder.bind_known(with_corrections(element.expr, ALL_CORRECTIONS)) for element in node.elements
    )
    where = (
        binder.bind_condition(with_corrections(node.target_where, ALL_CORRECTIONS), "WHERE")
        if node.target_where
        else None
    )
    target = UniqueKey(keys, tuple(conjuncts(where))).mapped(lambda expr: with_oids(st, expr))
    st.is_as_stored = False
    return target


def _bind_index(table: TableDesc, index: IndexDesc, binder: ExprBinder) -> UniqueKey:
    def bind(position: int) -> Expr:
        column = table.column_at(position)
        if column.hidden and column.generated:
            syntax = restore(binder.st.catalog, column.generated, table, ALL_CORRECTIONS)
            return with_oids(binder.st, binder.bind_known(syntax))
        return binder.bind_known(ast.ColumnRef((column.name,)))

    predicate = bind(index.where) if index.where >= 0 else None
    return UniqueKey(tuple(map(bind, index.columns)), tuple(conjuncts(predicate)))


def _describes(target: UniqueKey, index: UniqueKey) -> bool:
    """Whether a target has an index's keys and implies its predicate, as they are written."""
    return _has_keys(target, index) and _implies_predicate(target, index)


def _describes_canonically(target: UniqueKey, index: UniqueKey) -> bool:
    if _key_columns(target) != _key_columns(index):
        return False
    target = target.mapped(canonical)
    index = index.mapped(canonical)
    index = index._replace(conditions=tuple(part for part in index.conditions if part != Const(BOOL, True)))
    return _has_keys(target, index) and _implies_predicate(target, index)


def _may_describe(target: UniqueKey, index: UniqueKey) -> bool:
    """Whether the values of late constants could make a target describe an index."""
    if _key_columns(target) != _key_columns(index) or (index.conditions and not target.conditions):
        return False
    if any(map(late_constants, (*target.keys, *index.keys))):
        return True
    has_late_conditions = any(map(late_constants, (*target.conditions, *index.conditions)))
    return has_late_conditions and _has_keys(target.mapped(canonical), index.mapped(canonical))


def _key_columns(key: UniqueKey) -> set[int]:
    return {column_id for expr in key.keys for column_id in columns_of(expr)}


def _implies_predicate(target: UniqueKey, index: UniqueKey) -> bool:
    given = And(BOOL, target.conditions)
    return all(implies(given, part) for part in index.conditions)


def _has_keys(target: UniqueKey, index: UniqueKey) -> bool:
    """Whether a target lists an index's key expressions, in any order.

    A listed expression without a COLLATE clause matches any collation.
    """
    indexed = list(map(without_collate_clause, index.keys))
    listed = list(map(without_collate_clause, target.keys))
    if not (all(expr in listed for expr in indexed) and all(expr in indexed for expr in listed)):
        return False
    orderings = [(without_collate_clause(expr), expr.type.ordering) for expr in index.keys]
    return all(
        (without_collate_clause(expr), expr.type.ordering) in orderings
        for expr in target.keys
        if without_collate_clause(expr) is not expr
    )
