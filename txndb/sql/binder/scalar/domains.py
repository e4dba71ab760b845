"""Domains, which are base types with constraints.

A value has the base type, both in expressions and in stored rows. The constraints are checked wherever a value is cast
or assigned to the domain.

    a::positive, where the domain is int CHECK (VALUE > 0)
    => the int a, which raises 23514 if a > 0 is false
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.binder.definitions.restorer import restore_as_statement
from txndb.sql.binder.scalar.fields import all_fields, unless_null
from txndb.sql.binder.scope import BindContext, BindsExprs, Scope
from txndb.sql.catalog.definitions import node
from txndb.sql.catalog.descriptors import TypeDesc, collation_of
from txndb.sql.catalog.rowtypes import attributes_of
from txndb.sql.catalog.visibility import find_user_type
from txndb.sql.parse import ast
from txndb.sql.plan.expr import And, Call, CheckElements, Col, Const, Expr, IsTest, Let, Operand, transform
from txndb.sql.types.core import BOOL, ROW_TYPES, SqlType, element_of, type_by_oid
from txndb.sql.types.text.strings import quote_ident

VALUE = "value"


def find_domain(st: BindContext, name: ast.TypeName) -> TypeDesc | None:
    """Return the domain that a type name refers to, or None if it does not name a domain."""
    if name.oid:
        stored = st.catalog.type_by_oid(name.oid)
        return stored if stored is not None and stored.base_oid else None
    found = find_user_type(st.naming_for(name.parts, name.pos), name.parts)
    return found if isinstance(found, TypeDesc) and found.base_oid else None


def domain_of(st: BindContext, node: ast.Expr, bound: Expr) -> int:
    """Return the id of the domain that an expression is cast to or that its column has, or 0 if there is none."""
    if isinstance(node, ast.Cast):
        domain = find_domain(st, node.type)
        return domain.id if domain is not None else 0
    return st.domains.get(bound.id, 0) if isinstance(bound, Col) else 0


def base_type(domain: TypeDesc) -> SqlType:
    """Return a domain's base type with its modifier."""
    return type_by_oid(domain.base_oid).with_typmod(domain.typmod).with_collation(collation_of(domain))


def bind_check(
    st: BindContext,
    text: ast.Expr,
    type_: SqlType,
    binder: Callable[[Scope], BindsExprs],
    value: Expr,
) -> Expr:
    """Bind a domain's CHECK condition, with `value` in place of VALUE."""
    column = st.new_col(type_, VALUE)
    scope = Scope()
    scope.add_table("", [VALUE], [column])
    scope.columns[0].origin = node("domain value")
    condition = binder(scope).bind_condition(text, "CHECK")
    return transform(condition, lambda e: value if isinstance(e, Col) and e.id == column.id else None)


def constrained(
    st: BindContext,
    value: Expr,
    domain_id: int,
    binder: Callable[[Scope], BindsExprs],
    field_domain_ids: Sequence[int] = (),
) -> Expr:
    """Wrap a value in domain checks. `domain_id` applies to the value or to its array elements.

    The fields of a row value are checked against their own domains, unless `field_domain_ids` says that they have those
    already. Such a field may be NULL against its domain, because an outer join or a query has found no row.
    """
    if not domain_id and value.type.oid < ROW_TYPES:
        return value
    domain = st.catalog.by_id(domain_id) if domain_id else None
    element = element_of(value.type)
    if isinstance(domain, TypeDesc) and (element is None or base_type(domain).element):
        return checked(st, constrained(st, value, domain.domain_id, binder, field_domain_ids), domain, binder)
    operand = Operand(element or value.type)
    if element is not None:
        test = constrained(st, operand, domain_id, binder)
        return value if test is operand else CheckElements(value.type, value, test)
    fields = zip(all_fields(st, operand), attributes_of(st.catalog, value.type.oid), strict=True)
    known = dict(enumerate(field_domain_ids))
    tests = [
        test
        for at, ((_, field), column) in enumerate(fields)
        if not (column.domain_id and column.domain_id == known.get(at))
        and (test := constrained(st, field, column.domain_id, binder)) is not field
    ]
    if not tests:
        return value
    return unless_null(value, lambda row: Call(row.type, "domains", (row, *tests), _first, None, False, "s"))


def meets(st: BindContext, value: Expr, domain_id: int, binder: Callable[[Scope], BindsExprs]) -> Expr:
    """Return a condition that is false, instead of an error, for a value that violates a domain's own constraints."""
    if (domain := _own_domain(st, value, domain_id)) is None:
        return Const(BOOL, True)
    tests = [meets(st, value, domain.domain_id, binder)]
    if domain.not_null:
        tests.append(IsTest(BOOL, value, "NULL", True))
    for check in domain.checks:
        condition = bind_check(
            st, restore_as_statement(st.catalog, check.expression), value.type, binder, value
        )
        tests.append(IsTest(BOOL, condition, "FALSE", True))
    return And(BOOL, tuple(tests)) if tests[1:] else tests[0]


def _own_domain(st: BindContext, value: Expr, domain_id: int) -> TypeDesc | None:
    """Return the domain if it constrains the value itself, and not its elements."""
    domain = st.catalog.by_id(domain_id) if domain_id else None
    return domain if isinstance(domain, TypeDesc) and base_type(domain).oid == value.type.oid else None


def domain_of_elements(st: BindContext, value: Expr, domain_id: int) -> int:
    """Return the id of the domain that `meets` leaves untested, or 0."""
    while (domain := _own_domain(st, value, domain_id)) is not None:
        domain_id = domain.domain_id
    return domain_id


def _first(value: Datum, *_: Datum) -> Datum:
    return value


def checked(st: BindContext, value: Expr, domain: TypeDesc, binder: Callable[[Scope], BindsExprs]) -> Expr:
    """Wrap a value in the NOT NULL and CHECK constraints of one domain."""
    if not (domain.not_null or domain.checks):
        return value
    operand = Operand(value.type)
    conditions = [
        bind_check(st, restore_as_statement(st.catalog, check.expression), value.type, binder, operand)
        for check in domain.checks
    ]
    names = [check.name for check in domain.checks]
    schema = st.catalog.by_id(domain.schema_id)
    violation = partial(sql_error, schema="" if schema is None else schema.name, datatype=domain.name)
    quoted = quote_ident(domain.name)

    def test(given: Datum, *results: bool | None) -> Datum:
        if given is None and domain.not_null:
            raise violation(SqlState.NOT_NULL_VIOLATION, f"domain {quoted} does not allow null values")
        for name, result in zip(names, results, strict=True):
            if result is False:
                message = f'value for domain {quoted} violates check constraint "{name}"'
                raise violation(SqlState.CHECK_VIOLATION, message, constraint=name)
        return given

    call = Call(value.type, f"domain {domain.id}", (operand, *conditions), test, None, False, "s")
    return Let(value.type, value, call)
