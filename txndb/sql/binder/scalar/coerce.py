"""Coerces bound expressions, and resolves type names.

An untyped literal is parsed here by its type's input function, and an error has the literal's position. If parsing
needs the session (time zone, catalog names), it becomes a cast that runs with the plan. A failing cast of a typed
constant is deferred until it is reached, and its error has no position, as in PostgreSQL. An untyped parameter takes
the first type that it is coerced to.

    WHERE created > '2024-01-01', where created is a date
    => created > Const(date, 2024-01-01)
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final

import msgspec

from txndb.exceptions import FeatureNotSupportedError, SqlError, TxndbError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.binder.definitions.resolver import type_node
from txndb.sql.binder.scalar.domains import base_type, find_domain
from txndb.sql.binder.scalar.fields import all_fields, unless_null
from txndb.sql.binder.scalar.revisions import revised_input_cast, with_national_type
from txndb.sql.binder.scope import BindContext
from txndb.sql.bridge import yield_point
from txndb.sql.catalog.definitions import node
from txndb.sql.catalog.descriptors import TypeDesc
from txndb.sql.catalog.extensions import names_member_type
from txndb.sql.catalog.names import CatalogNames
from txndb.sql.catalog.range_types import range_types
from txndb.sql.catalog.rowtypes import fields_of, row_type_of
from txndb.sql.catalog.visibility import find_user_type
from txndb.sql.functions import resolve
from txndb.sql.functions.definition import identity
from txndb.sql.parse import ast
from txndb.sql.plan.expr import Call, Const, Expr, MakeArray, Param, Untyped, transform
from txndb.sql.types import EvalContext, format_text, parse_text
from txndb.sql.types.casts import Cast, Coercion, can_coerce, cannot_cast, find_cast
from txndb.sql.types.core import (
    BPCHAR,
    INTERVAL,
    MONEY,
    NAME,
    RECORD,
    REG_OIDS,
    SEARCH_OIDS,
    TEXT,
    UNKNOWN,
    VARCHAR,
    XID8,
    SqlType,
    array_of,
    element_of,
    is_user_range,
    lookup_type,
    names_objects,
    type_by_oid,
)
from txndb.sql.types.corrections import Correction
from txndb.sql.types.datetime import interval
from txndb.sql.types.nested import multiranges
from txndb.sql.types.representations import ValueKind

_WITHOUT_PADDING: Final = (TEXT.oid, VARCHAR.oid, NAME.oid)


class LiteralNeededError(Exception):
    """Signals that the statement must be bound from its original text, with its literals in place.

    Literals are replaced with parameters ("lifted") so that similar statements can share a plan. This is raised when
    such a parameter would behave differently from the string literal that it replaced.
    """


def type_display(type_: SqlType) -> str:
    """Return a type's name as messages show it."""
    return str(type_.base)


def coerce(st: BindContext, expr: Expr, target: SqlType, context: Coercion, *, position: int = 0) -> Expr:
    """Coerce an expression to `target`. Without a cast, raise 42846 in an explicit context and else 42804."""
    yield_point()
    source = expr.type
    if source.collation is not None and target.collation is None and source.shares_collation_with(target):
        target = target.with_collation(source.collation)
    if source == target:
        return expr
    st.resolves_names |= names_objects(target)
    if context == Coercion.EXPLICIT and source.oid == target.oid and target.typmod < 0:
        # Keep the value and drop its type modifier.
        return relabel(expr, target)
    if (
        context == Coercion.EXPLICIT
        and target.oid in resolve.POLYMORPHIC
        and can_coerce(source.oid, target.oid)
    ):
        return expr  # A cast to a polymorphic type keeps the value's own type.
    if (target.element or target.oid) in SEARCH_OIDS and (named := _search_object(st, expr, target, context)):
        return named
    if source.oid == UNKNOWN.oid:
        done = _coerce_unknown(st, expr, target, context, position)
        if done is not None:
            return done
    if target.category == "C" and source.oid == RECORD.oid:
        return _as_composite(st, expr, target, context, position)
    if isinstance(expr, MakeArray) and source.kind != ValueKind.RECORD and (element := element_of(target)):
        inner = target if any(item.type.element for item in expr.items) else element  # as in {{1},{2}}
        return MakeArray(
            target, tuple(coerce(st, item, inner, context, position=position) for item in expr.items)
        )
    if source.category == "S" and _has_fields(target) and _is_corrected(st):
        # The fields give a unit only to the number in a literal.
        return coerce(st, coerce(st, expr, target.base, context, position=position), target, context)
    if (MONEY.oid in (source.oid, source.element)) != (MONEY.oid in (target.oid, target.element)):
        st.context.styles.locales.check_money()
    found = find_cast(source, target, context)
    if found is None and context == Coercion.EXPLICIT and is_user_range(source.oid):
        found = Cast(multiranges.of) if range_types(st.catalog, source.oid).multirange == target else None
    if found is None:
        raise _no_cast(source, target, context, position)
    if st.resolver and isinstance(expr, Untyped) and expr.position and target.category not in "PX":
        st.resolver.note_constant(expr.position, target)
    if source.category in "SX":
        found = revised_input_cast(st, expr, target, found)
    return apply_cast(expr, target, found)


def _search_object(st: BindContext, expr: Expr, target: SqlType, context: Coercion) -> Const | None:
    """Look up a constant name of a text search object now, so that a call with it can be folded or match an index."""
    st.resolves_names |= bool(st.catalog.search_objects(st.info.database_id))
    is_text = expr.type.oid == TEXT.oid and context == Coercion.EXPLICIT
    if target.element or not (isinstance(expr, Const) and expr.value is not None):
        return None
    if not (is_text or expr.type.oid == UNKNOWN.oid):
        return None
    position = expr.position if isinstance(expr, Untyped) else 0
    try:
        oid = parse_text(target, expr.value, EvalContext(names=CatalogNames(st.naming)))
    except SqlError as error:
        if is_text:
            return None  # The cast fails only if it is reached.
        error.position = error.position or position
        raise
    if st.resolver and position:
        st.resolver.note_constant(position, target)
    return Const(target, oid)


def with_oids(st: BindContext, expr: Expr) -> Expr:
    """Look up constants such as `'t'::regclass` now, so that expressions that name the same objects are equal."""

    def look_up(part: Expr) -> Expr | None:
        match part:
            case Call(cast=True, args=(Const(value=str(name)),)) if part.type.oid in REG_OIDS:
                # The cast of a name that does not exist fails only if it is reached.
                with suppress(SqlError):
                    return Const(
                        part.type, parse_text(part.type, name, EvalContext(names=CatalogNames(st.naming)))
                    )
        return None

    return transform(expr, look_up)


def _as_composite(st: BindContext, row: Expr, target: SqlType, context: Coercion, position: int) -> Expr:
    """Coerce an anonymous record to a composite type, field by field."""
    wanted = fields_of(st.catalog, target)

    def refused(detail: str) -> SqlError:
        return sql_error(
            SqlState.CANNOT_COERCE, f"cannot cast type record to {target}", detail=detail, position=position
        )

    def field(value: Expr, type_: SqlType) -> Expr:
        if isinstance(value, Const | Param) and value.type.oid == TEXT.oid:
            value = coerce(
                st, value, type_.base, Coercion.EXPLICIT
            )  # ROW() turned an untyped value into text
        if type_.category != "C" and find_cast(value.type, type_, context) is None and not type_.element:
            raise refused(f"Cannot cast type {value.type.base} to {type_.base}.")
        return coerce(st, value, type_, context, position=position)

    def made(given: Expr) -> Expr:
        pairs = zip(all_fields(st, given), wanted, strict=True)
        return MakeArray(target, tuple(field(v, t) for (_, v), (_, t) in pairs), tuple(n for n, _ in wanted))

    if len(row.type.fields) != len(wanted):
        raise refused(f"Input has too {'few' if len(row.type.fields) < len(wanted) else 'many'} columns.")
    if st.resolver and id(row) in st.resolver.rows:
        st.resolver.note_constant(st.resolver.rows[id(row)][1], target)
    return made(row) if isinstance(row, MakeArray) else unless_null(row, made)


def _no_cast(source: SqlType, target: SqlType, context: Coercion, position: int) -> Exception:
    if context == Coercion.EXPLICIT:
        error = cannot_cast(source, target)
        if position:
            error.position = position  # type: ignore[attr-defined]
        return error
    return sql_error(
        SqlState.DATATYPE_MISMATCH,
        f"expression is of type {type_display(source)} but {type_display(target)} is needed",
        hint="You will need to rewrite or cast the expression.",
        position=position,
    )


def _check_lifted_string(inferred: SqlType | None, target: SqlType) -> None:
    """Raise `LiteralNeededError` if a parameter would behave differently from the string literal that it replaced.

    A parameter is parsed once, as the type `inferred`, and without a type modifier. That fails in two cases: a literal
    that is used as two types, as in `'42' IN (id, code)`, and an interval with fields, as in `INTERVAL '1' DAY`, where
    the modifier gives the number its unit.
    """
    if _has_fields(target) or (inferred is not None and inferred.oid != target.oid):
        raise LiteralNeededError


def _has_fields(target: SqlType) -> bool:
    return target.oid == INTERVAL.oid and bool(interval.fields_of(target.typmod))


def _is_corrected(st: BindContext) -> bool:
    """Whether text is read as an interval before its fields apply. Older definitions keep the meaning that they had."""
    node = st.expression
    return not st.binds_definition or (
        isinstance(node, ast.Correctable) and st.corrects(node, Correction.RESULTS_OF_18)
    )


def _coerce_unknown(
    st: BindContext, expr: Expr, target: SqlType, context: Coercion, position: int
) -> Expr | None:
    if isinstance(expr, Param):
        if expr.index in st.lifted_strings:
            _check_lifted_string(st.param_types[expr.index], target)
        if expr.index < len(st.param_types):
            if st.param_types[expr.index] is None:
                st.param_types[expr.index] = target.base.with_collation(None)
            known = Param(st.param_types[expr.index] or target.base, expr.index)
        else:
            known = Param(target.base, expr.index)
        return coerce(st, known, target, context, position=position)
    if isinstance(expr, Const) and expr.value is None:
        return Const(target, None)
    # An implicit cast may only be the default for an untyped value, which must keep its blanks.
    if (
        target.oid in _WITHOUT_PADDING
        and context != Coercion.IMPLICIT
        and with_national_type(st, expr) is not expr
    ):
        return coerce(st, coerce(st, expr, BPCHAR, context), target, context, position=position)
    if isinstance(expr, Untyped) and target.typmod >= 0 and target.oid != INTERVAL.oid:
        # A second cast applies the modifier, so that its error has no position.
        return coerce(st, coerce(st, expr, target.base, context), target, context, position=position)
    return None


def apply_cast(expr: Expr, target: SqlType, cast: Cast) -> Expr:
    """Build the call of a cast. An immutable cast of a constant is evaluated now."""
    if cast.fn is None:
        return retype(expr, target)
    fn = cast.fn
    if isinstance(expr, Untyped):
        fn = _located(fn, expr.position)
    if isinstance(expr, Const) and cast.needs is None and cast.volatility == "i":
        try:
            return Const(target, None if expr.value is None else fn(expr.value))
        except TxndbError:
            if isinstance(expr, Untyped):
                raise
    name = f"cast {expr.type.oid} {target.oid}"
    return Call(target, name, (expr,), fn, cast.source, True, cast.volatility, cast.needs, cast=True)


def _located(fn: Callable[..., Datum], position: int) -> Callable[..., Datum]:
    """Wrap `fn` so that its errors point to `position` in the SQL text, unless they already have a position."""

    def read(*values: Datum) -> Datum:
        try:
            return fn(*values)
        except TxndbError as error:
            error.position = error.position or position
            raise

    return read


def retype(expr: Expr, target: SqlType) -> Expr:
    """Return the same value under another type."""
    if isinstance(expr, Const):
        return Const(target, expr.value)
    is_same = expr.type.oid == target.oid and expr.type.collation == target.collation
    if is_same and target.typmod < 0 and not isinstance(expr, Param):
        return expr
    return relabel(expr, target)


def relabel(expr: Expr, target: SqlType) -> Call:
    """Make a cast that changes the type and leaves the value as it is."""
    return Call(target, f"relabel {target.oid}", (expr,), identity, "{0}", cast=True, never_null=True)


def common_type(types: Sequence[SqlType], what: str, *, position: int = 0) -> SqlType:
    """Return the type to which all of `types` can be coerced, for the construct `what`, such as CASE or UNION.

    If one of them is an untyped literal, the result has no type modifier. So 'a' next to a char(3) value is not padded.
    """
    try:
        found = resolve.common_type(types, what)
    except TxndbError as error:
        error.position = error.position or position
        raise
    return found.base if any(t.oid == UNKNOWN.oid for t in types) else found


def unify(st: BindContext, exprs: list[Expr], what: str, *, positions: Sequence[int] = ()) -> list[Expr]:
    """Coerce expressions to their common type. An error has the position of the first that does not fit."""
    types = [e.type for e in exprs]
    target = TEXT
    if any(t != UNKNOWN for t in types):
        try:
            target = common_type(types, what)
        except TxndbError as error:
            error.position = error.position or _mismatch_position(types, what, positions)
            raise
    # The explicit context drops a modifier that the other expressions do not have.
    return [
        coerce(st, e, target, Coercion.EXPLICIT if e.type.oid == target.oid else Coercion.IMPLICIT)
        for e in exprs
    ]


def _mismatch_position(types: Sequence[SqlType], what: str, positions: Sequence[int]) -> int:
    for count, position in enumerate(positions, 1):
        try:
            resolve.common_type(types[:count], what)
        except SqlError:
            return position
    return 0


def resolve_type_name(st: BindContext, name: ast.TypeName) -> SqlType:
    """Return the type that a statement names, or a domain's base type. Raise 42704 if there is none."""
    domain = find_domain(st, name)
    if not name.oid:
        found = _named_type(st, name)
    else:
        found = type_by_oid(name.oid).with_typmod(name.typmod) if domain is None else base_type(domain)
        found = array_of(found.base).with_typmod(found.typmod) if domain and name.array_dims else found
    if resolver := st.resolving(name):
        resolver.types[name.pos] = (
            node("type", domain.oid + bool(name.array_dims), -1) if domain else type_node(found)
        )
    return found


_STANDARD_DOMAINS: Final[dict[str, tuple[str, list[int]]]] = {
    "cardinal_number": ("int4", []),
    "character_data": ("varchar", []),
    "sql_identifier": ("name", []),
    "time_stamp": ("timestamptz", [2]),
    "yes_or_no": ("varchar", [3]),
}
"""The domains of information_schema are other names for these types and modifiers."""


def _modifier(node: ast.Expr) -> int | None:
    """Return the number that a type modifier stands for, which may be written as a string."""
    value = node.value if isinstance(node, ast.Literal) else None
    if isinstance(value, str) and re.fullmatch(r"[-+]?[0-9]{1,9}", value):
        return int(value)
    return value if isinstance(value, int) else None


def _named_type(st: BindContext, name: ast.TypeName) -> SqlType:
    modifiers = [number for number in map(_modifier, name.modifiers) if number is not None]
    if len(modifiers) != len(name.modifiers):
        raise sql_error(
            SqlState.SYNTAX_ERROR, "type modifiers must be simple constants or identifiers", position=name.pos
        )
    if name.fields:
        typmod = interval.fields_typmod(name.fields, min(modifiers[0], 6) if modifiers else 0xFFFF)
        return (array_of(INTERVAL) if name.array_dims else INTERVAL).with_typmod(typmod)
    stored = _stored_type(st, name)
    if stored is not None:
        if modifiers:
            message = f'type modifier is not allowed for type "{name.name}"'
            raise sql_error(SqlState.SYNTAX_ERROR, message, position=name.pos)
        return array_of(stored.base).with_typmod(stored.typmod) if name.array_dims else stored
    if name.parts[0] == "information_schema" and name.name in _STANDARD_DOMAINS and not modifiers:
        base, modifiers = _STANDARD_DOMAINS[name.name]
        name = msgspec.structs.replace(name, parts=(base,))
    if len(name.parts) > 1 and names_member_type(st.naming, name.parts):
        name = msgspec.structs.replace(name, parts=name.parts[-1:])
    if len(name.parts) > 1 and st.catalog.schema(name.parts[0], st.info.database_id) is not None:
        raise sql_error(
            SqlState.UNDEFINED_OBJECT, f'type "{".".join(name.parts)}" does not exist', position=name.pos
        )
    if len(name.parts) > 1 and name.parts[0] != "pg_catalog":
        raise sql_error(
            SqlState.INVALID_SCHEMA_NAME, f'schema "{name.parts[0]}" does not exist', position=name.pos
        )
    is_xid8 = name.name == "xid8"
    try:
        # ("bpchar" is the parser's name for CHAR, which has a length; "char" in quotes is the one-byte type)
        found = lookup_type("int8" if is_xid8 else name.name, modifiers, quoted=True)
    except TxndbError as error:
        error.position = error.position or name.pos
        raise
    if is_xid8 and _remembers_xid8(st):
        found = XID8
    return array_of(found.base).with_typmod(found.typmod) if name.array_dims else found


def _remembers_xid8(st: BindContext) -> bool:
    """Whether `xid8` differs from `bigint` here. A function that an index calls must compute what it always did."""
    return st.resolver is not None or not st.context.semantics.is_stored


def _stored_type(st: BindContext, name: ast.TypeName) -> SqlType | None:
    """Find a user-defined type, or a domain's base type. Return None if the name finds a built-in type or none."""
    stored = find_user_type(st.naming_for(name.parts, name.pos), name.parts)
    if not isinstance(stored, TypeDesc):
        return None if stored is None else row_type_of(stored)
    type_ = base_type(stored) if stored.base_oid else type_by_oid(stored.oid)
    if name.array_dims and type_.element:
        raise FeatureNotSupportedError("arrays of domains over arrays are not supported", position=name.pos)
    return type_


def retyped(st: BindContext, expr: Expr) -> Expr:
    """Give a parameter that was untyped when it was bound the type that has been inferred since."""
    if isinstance(expr, Param) and expr.type.oid == UNKNOWN.oid and expr.index < len(st.param_types):
        known = Param(st.inferred_type(expr.index) or expr.type, expr.index)
        return (
            known
            if expr.type.collation is None
            else relabel(known, known.type.with_collation(expr.type.collation))
        )
    return expr


def coerce_explicitly(st: BindContext, expr: Expr, target: SqlType) -> Expr:
    """Coerce as a PL/pgSQL assignment does: with an assignment cast, or else through text."""
    source = expr.type
    if not can_coerce(source.oid, target.oid) and find_cast(source, target, "assignment") is None:
        text = Call(
            TEXT, "output", (expr,), lambda ctx, v: format_text(source, v, ctx), None, True, "s", "session"
        )
        expr = coerce(st, text, target.base, Coercion.EXPLICIT)
    return coerce(st, expr, target, Coercion.ASSIGNMENT)
