"""Finds collations by name, and gives expressions the collations under which they are compared.

Invariant: the arguments of a comparison all have the collation that it uses. So an index, a sort or a join can tell
from the types alone whether it has the same order.

A jsonb value gets the database's collation only where it is ordered, and a composite value those of its fields. Their
index keys stay in the order of code points, which serves equality under every deterministic collation.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator, Sequence
from functools import partial
from typing import Final

from msgspec.structs import replace

from txndb.exceptions import FeatureNotSupportedError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.binder.scalar.coerce import relabel, retype, type_display
from txndb.sql.binder.scope import BindContext
from txndb.sql.catalog.definitions import node
from txndb.sql.catalog.descriptors import CollationDesc, ColumnDesc, TableDesc, recorded
from txndb.sql.catalog.rowtypes import collation_of_fields, with_equality_of_fields
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.visibility import find_user_collation
from txndb.sql.functions.definition import Function
from txndb.sql.parse import ast
from txndb.sql.plan.expr import (
    Aggregate,
    Call,
    Case,
    Coalesce,
    Col,
    Expr,
    Let,
    MakeArray,
    MinMax,
    Subscript,
    WindowCall,
)
from txndb.sql.types.collations import (
    CODE_POINT_COLLATIONS,
    DEFAULT,
    INDETERMINATE,
    Collation,
    built_in,
    derived,
)
from txndb.sql.types.core import BPCHAR, NAME, ROW_TYPES, TEXT, UNKNOWN, SqlType
from txndb.sql.types.corrections import Correction
from txndb.sql.types.text import collated_search

_PATTERN_ORDER: Final = "relabel to pattern order"
_COMPUTED: Final = (Aggregate, Call, Case, Coalesce, Let, MakeArray, MinMax, Subscript, WindowCall)
_SEARCHES: Final = frozenset(
    """~~ !~~ ~~* !~~* ~ !~ ~* !~* ^@ position strpos replace split_part starts_with string_to_array regexp_count
    regexp_instr regexp_like regexp_match regexp_replace regexp_split_to_array regexp_substr
    regexp_matches regexp_split_to_table string_to_table""".split()  # noqa: SIM905
)


def user_collation(st: BindContext, name: ast.Name) -> CollationDesc | None:
    found = st.catalog.by_id(name.oid) if name.oid else None
    if isinstance(found, CollationDesc):
        return found
    return find_user_collation(st.naming_for(name.parts, name.pos), name.parts)


def find_collation(st: BindContext, name: ast.Name, position: int = 0) -> Collation:
    """Return the named collation, or raise 42704."""
    if name.schema in (None, "pg_catalog") and not name.oid:
        if name.name == DEFAULT.name:
            return st.collation or DEFAULT
        # A name in a stored definition has no position, and means the built-in collation.
        is_hidden = name.pos and user_collation(st, name) is not None
        if not is_hidden and (found := built_in(name.name)) is not None:
            return found
    if (own := user_collation(st, name)) is None:
        raise sql_error(
            SqlState.UNDEFINED_OBJECT,
            f'collation "{name}" for encoding "UTF8" does not exist',
            position=position,
        )
    if resolver := st.resolving(name):
        resolver.relations[name.pos] = node("relation", own.id, False)
    return own.collation


def bind_collate(st: BindContext, value: Expr, clause: ast.Collate) -> Expr:
    """Apply a COLLATE clause."""
    collation = replace(find_collation(st, clause.collation, clause.pos), explicit=True)
    if value.type.oid == UNKNOWN.oid:  # it stays untyped
        return replace(value, type=value.type.with_collation(collation))
    if not value.type.is_collatable:
        message = f"collations are not supported by type {type_display(value.type)}"
        raise sql_error(SqlState.DATATYPE_MISMATCH, message, position=clause.pos)
    return retype(value, value.type.with_collation(collation))


def follows_collations(st: BindContext) -> bool:
    """Return whether the expression that is being bound has `Correction.COLLATIONS_AND_PATHS`."""
    return not isinstance(st.expression, ast.Correctable) or st.corrects(
        st.expression, Correction.COLLATIONS_AND_PATHS
    )


def _collations_in(exprs: Sequence[Expr]) -> Iterator[Collation]:
    for expr in exprs:
        if expr.type.collation is not None and not expr.type.collation.fields:
            yield expr.type.collation


def with_derived_collation(st: BindContext, expr: Expr) -> Expr:
    """Set the collation of an expression that computes a string, such as `a || b`.

    It inherits the collation of its operands, or the database's collation if they have none.
    """
    if expr.type.collation is not None or not isinstance(expr, _COMPUTED):
        return expr
    if expr.type.oid >= ROW_TYPES:
        return replace(expr, type=with_equality_of_fields(st.catalog, expr.type))
    if not expr.type.is_collatable:
        return expr
    parts = expr.args if isinstance(expr, Aggregate | WindowCall) else expr.children()
    found = derived(_collations_in(parts)) or _default_for(st, (expr, *parts))
    return expr if found is None else replace(expr, type=expr.type.with_collation(found))


def input_collation(st: BindContext, args: Sequence[Expr]) -> Collation | None:
    """Return the collation that a call takes from its arguments, or None if none of them is collatable."""
    texts = [arg for arg in args if arg.type.is_collatable]
    if not texts:
        return None
    return derived(_collations_in(texts)) or _default_for(st, texts) or DEFAULT


def under_collation(type_: SqlType, collation: Collation | None) -> SqlType:
    """Return `type_` with the given collation, or unchanged if that is None or the type is not collatable."""
    if collation is None or not type_.is_collatable:
        return type_
    return type_.with_collation(None if collation == DEFAULT else collation)


def without_collate_clause(expr: Expr) -> Expr:
    """Return the operand of an expression's outermost COLLATE clause, or the expression if it has none."""
    is_explicit = expr.type.collation is not None and expr.type.collation.explicit
    if is_explicit and isinstance(expr, Call) and expr.cast:
        operand = expr.args[0]
        if operand.type.with_collation(None) == expr.type.with_collation(None):
            return operand
    return expr


def in_pattern_order(value: Expr) -> Expr:
    """Return the sort key of `USING ~<~`. Unlike COLLATE "C", it counts as the same output column as `value`."""
    return replace(relabel(value, value.type.with_collation(built_in("C"))), name=_PATTERN_ORDER)


def is_in_pattern_order(key: Expr) -> bool:
    return isinstance(key, Call) and key.name == _PATTERN_ORDER


def sorted_value(key: Expr) -> Expr:
    """Strip the cast that gives a sort key its order, so that it can be matched with the select list.

    Only jsonb keys, composite ones and those of `in_pattern_order` have one. Any other key is returned unchanged.
    """
    has_own_order = is_in_pattern_order(key) or (key.type.collation and not key.type.is_collatable)
    if isinstance(key, Call) and key.cast and has_own_order:
        return key.args[0]
    return key


def recorded_collation(catalog: Catalog, column: ColumnDesc) -> int:
    """Return the oid of the collation that is recorded for a column or its domain for display only, or 0 if none is.

    A declared collation that does not change the sort order is recorded in this way, and is not part of the column's
    type.
    """
    domain = recorded(catalog.by_id(column.domain_id)) if column.domain_id else {}
    return int(recorded(column).get("attcollation") or domain.get("typcollation") or 0)


def declared_collation(st: BindContext, expr: Expr) -> Collation | None:
    """Return the collation that COLLATION FOR reports. A column's collation that does not affect ordering is not part
    of its type, so it is read from the catalog.
    """
    if expr.type.collation is not None or not expr.type.is_collatable:
        return expr.type.collation
    if not isinstance(expr, Col):
        return derived(declared_collation(st, part) for part in expr.children())
    table_id, number = st.table_columns.get(expr.id, (0, 0))
    table = st.catalog.by_id(table_id)
    oid = isinstance(table, TableDesc) and recorded_collation(st.catalog, table.column_at(number - 1))
    return next((Collation(name) for name, known in CODE_POINT_COLLATIONS.items() if known == oid), None)


def _default_for(st: BindContext, exprs: Sequence[Expr]) -> Collation | None:
    """Return the collation for values that have none: the database's, or "C" if one of them has the type `name`."""
    return Collation("C") if st.collation and any(one.type.oid == NAME.oid for one in exprs) else st.collation


def collated(st: BindContext, args: Sequence[Expr], *, for_order: bool = True) -> list[Expr]:
    """Give all operands of a comparison the collation that it uses. Raise 42P22 if their collations conflict.

    An equality test can pass `for_order=False` to leave out the database's default collation, which never affects
    equality.
    """
    if any(arg.type.has_composites for arg in args):
        return _with_collations_of_fields(st, args, for_order=for_order)
    found = derived(_collations_in(args)) or (_default_for(st, args) if for_order else None)
    if found == INDETERMINATE:
        hint = "Use the COLLATE clause to set the collation explicitly."
        raise sql_error(
            SqlState.INDETERMINATE_COLLATION,
            "could not determine which collation to use for string comparison",
            hint=hint,
        )
    return [
        retype(arg, arg.type.with_collation(found))
        if found is not None and arg.type.sorts_by_collation and arg.type.ordering != found.ordering
        else arg
        for arg in args
    ]


def _with_collations_of_fields(st: BindContext, args: Sequence[Expr], *, for_order: bool) -> list[Expr]:
    """Cast composite operands to their collation. The cast keeps indexes, whose keys lack it, from being used."""
    found = next(filter(None, (_collation_of_row(st, arg.type) for arg in args)), None)
    if found is None or (found.deterministic and not for_order):
        return list(args)
    collation = found if follows_collations(st) else None
    return [
        relabel(arg, arg.type.with_collation(collation)) if arg.type.has_composites else arg for arg in args
    ]


def _collation_of_row(st: BindContext, type_: SqlType) -> Collation | None:
    """Return the collation of a composite type, or of a `record` that has a composite value with one as a field."""
    if not type_.has_composites:
        return None
    nested = [_collation_of_row(st, field) for _, field in type_.fields]
    if type_.collation is not None or not any(nested):
        return type_.collation or collation_of_fields(st.catalog, type_.oid)
    pairs = zip(nested, type_.fields, strict=True)
    fields = tuple(one or (field.collation if field.ordering else None) for one, (_, field) in pairs)
    return Collation(fields=fields, deterministic=all(one.deterministic for one in fields if one))


def check_search(name: str, args: Sequence[Expr]) -> None:
    """Reject a substring search under a nondeterministic collation, for which different bytes may be equal."""
    if name in _SEARCHES and not (derived(_collations_in(args)) or DEFAULT).deterministic:
        raise FeatureNotSupportedError(
            "nondeterministic collations are not supported for pattern matching or substring searches"
        )


def for_collation(found: Function, args: Sequence[Expr]) -> Function:
    """Return the variant of a text function or operator that the collation of its arguments needs.

    A variant has another name, so that nothing which knows the usual function by its name takes it for that.
    """
    if found.name in collated_search.FUNCTIONS and found.args[0] in (TEXT.oid, BPCHAR.oid):
        collation = derived(_collations_in(args)) or DEFAULT
        if not collation.deterministic:
            search = partial(collated_search.FUNCTIONS[found.name], collation.locale)
            return dataclasses.replace(found, name=f"collated {found.name}", fn=search, source=None)
    check_search(found.name, args)
    return found
