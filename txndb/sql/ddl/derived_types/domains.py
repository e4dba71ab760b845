"""CREATE and ALTER DOMAIN."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import partial

from msgspec.structs import replace

from txndb.exceptions import SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.binder.modify.dml import assign
from txndb.sql.binder.scalar.domains import find_domain
from txndb.sql.catalog.descriptors import (
    CheckDesc,
    ColumnDesc,
    NotNullDesc,
    TableDesc,
    TypeDesc,
    column_type,
    recorded,
)
from txndb.sql.catalog.not_nulls import domain_not_null
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.expressions.definitions import define_check, define_default, define_new_default
from txndb.sql.ddl.index_data.backfill import each_row
from txndb.sql.ddl.index_data.index_columns import row_codegen
from txndb.sql.ddl.objects.collations import named_collation, with_collation
from txndb.sql.ddl.objects.types import find_type_named, new_type_place
from txndb.sql.ddl.options import record
from txndb.sql.ddl.relations.create import check_name, storable_type
from txndb.sql.executor.codegen import batch_project
from txndb.sql.executor.table import TableCodec
from txndb.sql.optimizer.routine_bodies import located_in
from txndb.sql.parse import ast
from txndb.sql.parse.ast.routines import AlterDomain, Body, CommentConstraint
from txndb.sql.plan.expr import Col


async def create_domain(c: DdlContext, node: ast.CreateDomain) -> str:
    place = new_type_place(c, node.name)
    oid, typmod, serial = storable_type(c, node.type)
    if serial:
        raise sql_error(
            SqlState.UNDEFINED_OBJECT, f'type "{node.type.name}" does not exist', position=node.type.pos
        )
    domain = c.owned(TypeDesc(await c.new_oid(), *place, base_oid=oid, typmod=typmod))
    if (below := find_domain(c.statement(), node.type)) is not None:
        domain = replace(domain, domain_id=below.id, default=None if node.type.array_dims else below.default)
    domain = with_collation(c, domain, named_collation(c, node.collation, oid, located=False))
    if below is not None and node.collation is None:
        domain = record(domain, typcollation=recorded(below).get("typcollation"))
    for constraint in node.constraints:
        domain = _constrained(c, domain, constraint)
    c.apply([domain])
    return "CREATE DOMAIN"


def _constrained(c: DdlContext, domain: TypeDesc, constraint: ast.Constraint) -> TypeDesc:
    """Return the domain with a constraint or default added."""
    match constraint:
        case ast.NotNull(no_inherit=True) | ast.Check(enforced=False):
            message = "constraints of domains cannot be marked NO INHERIT or NOT ENFORCED"
            raise sql_error(SqlState.FEATURE_NOT_SUPPORTED, message, position=constraint.pos)
        case ast.NotNull(negated=True):
            return replace(domain, not_null=False, not_null_constraint=None)
        case ast.NotNull() if domain.not_null:
            return domain
        case ast.NotNull(name=name):
            return replace(domain, not_null=True, not_null_constraint=NotNullDesc(name) if name else None)
        case ast.DefaultValue():
            column = ColumnDesc(0, domain.name, domain.base_oid, domain.typmod)
            define = define_default if domain.domain_id else define_new_default
            return replace(domain, default=define(c.statement(), column, constraint.expr))
        case ast.Check():
            expression = define_check(c.statement(), domain, constraint.expr)
            taken = {check.name for check in domain.checks}
            if constraint.name in taken:
                raise _exists(domain, constraint.name)
            check = CheckDesc(
                constraint.name or check_name(domain.name, [], taken), expression, constraint.valid
            )
            return replace(domain, checks=(*domain.checks, check))
    raise sql_error(
        SqlState.SYNTAX_ERROR, "unique constraints not possible for domains", position=constraint.pos
    )


def _exists(domain: TypeDesc, name: str) -> SqlError:
    return sql_error(
        SqlState.DUPLICATE_OBJECT, f'constraint "{name}" for domain "{domain.name}" already exists'
    )


async def alter_domain(c: DdlContext, node: AlterDomain) -> str:
    """Run ALTER DOMAIN. New constraints are checked against all stored values."""
    old = find_type_named(c, node.name)
    if not old.base_oid:
        raise sql_error(SqlState.WRONG_OBJECT_TYPE, f"{node.name} is not a domain")
    with located_in(Body("")):
        new = _altered(c, old, node.action)
    known = {check.expression for check in old.checks if check.valid}
    checks = tuple(check for check in new.checks if check.valid and check.expression not in known)
    if checks or new.not_null > old.not_null:
        await _test_stored(c, replace(new, checks=checks))
    c.apply([new])
    return "COMMENT" if isinstance(node.action, CommentConstraint) else "ALTER DOMAIN"


def _altered(c: DdlContext, domain: TypeDesc, action: ast.AlterAction) -> TypeDesc:
    checks = {check.name: check for check in domain.checks}
    not_null = domain_not_null(domain)
    match action:
        case ast.DropConstraint(name=name) if not_null and name == not_null.name:
            return replace(domain, not_null=False, not_null_constraint=None)
        case CommentConstraint(name=name) if not_null and name == not_null.name:
            return replace(domain, not_null_constraint=replace(not_null, comment=action.text))
        case ast.RenameConstraint(old=name) if not_null and name == not_null.name:
            if action.new in checks:
                raise _exists(domain, action.new)
            return replace(domain, not_null_constraint=replace(not_null, name=action.new))
        case ast.SetDefault(expr=ast.Expr() as expr):
            return _constrained(c, domain, ast.DefaultValue(None, expr))
        case ast.SetDefault():
            return replace(domain, default=None)
        case ast.SetNotNull():
            return _constrained(c, domain, ast.NotNull(action.name, not action.not_null, action.no_inherit))
        case ast.AddConstraint():
            return _constrained(c, domain, action.constraint)
        case ast.DropConstraint(name=name) if name in checks:
            del checks[name]
        case ast.DropConstraint(name=name, if_exists=True):
            c.note(f'constraint "{name}" of domain "{domain.name}" does not exist, skipping')
        case ast.ValidateConstraint(name=name) if name in checks:
            checks[name] = replace(checks[name], valid=True)
        case CommentConstraint(name=name) if name in checks:
            checks[name] = replace(checks[name], comment=action.text)
        case ast.RenameConstraint(old=name) if name in checks:
            if action.new in checks:
                raise _exists(domain, action.new)
            checks[name] = replace(checks[name], name=action.new)
        case (
            ast.DropConstraint(name=name)
            | ast.ValidateConstraint(name=name)
            | ast.RenameConstraint(old=name)
            | CommentConstraint(name=name)
        ):
            raise sql_error(
                SqlState.UNDEFINED_OBJECT, f'constraint "{name}" of domain "{domain.name}" does not exist'
            )
    return replace(domain, checks=tuple(checks.values()))


def tables_that_use(c: DdlContext, type_id: int) -> Iterator[TableDesc]:
    """Yield the tables that depend on a type, directly or through other types."""
    for found in c.catalog.dependents(type_id):
        if isinstance(found, TypeDesc):
            yield from tables_that_use(c, found.id)
        elif isinstance(found, TableDesc):
            users = (found, *c.catalog.with_columns_of_type(found.id))
            yield from (user for user in users if isinstance(user, TableDesc))


async def _test_stored(c: DdlContext, domain: TypeDesc) -> None:
    """Check all stored values of a domain against its constraints.

    This covers columns of the domain, array elements, fields of composite values, and domains that are based on it.
    """
    await test_values(c, domain, {table.id: table for table in tables_that_use(c, domain.id)}.values())


async def test_values(c: DdlContext, domain: TypeDesc, tables: Iterable[TableDesc]) -> None:
    """Check the values that some tables have of a domain, against the constraints in `domain` and no others."""
    here = c.info.database_id
    others = [replace(other, checks=(), not_null=False) for other in c.catalog.tracking(None).types(here)]
    st = c.statement(c.catalog.with_changes([*others, domain], ()))
    for table in tables:
        values = [assign(st, Col(column_type(column), column.position), column) for column in table.columns]
        if tests := [value for value in values if not isinstance(value, Col)]:
            test = batch_project(row_codegen(table), tests)
            await each_row(c, TableCodec(table), partial(c.x.call, test))
