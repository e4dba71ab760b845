"""ALTER TABLE actions on constraints: ADD, VALIDATE, ALTER, RENAME and DROP."""

from __future__ import annotations

from msgspec.structs import replace

from txndb.exceptions import FeatureNotSupportedError, SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.binder.definitions.restorer import restore_as_statement
from txndb.sql.catalog.dependencies import Address, Part
from txndb.sql.catalog.descriptors import (
    CheckDesc,
    ForeignKeyDesc,
    TableDesc,
    table_fields,
)
from txndb.sql.catalog.inheritance import table_of
from txndb.sql.catalog.not_nulls import not_null_column, with_stored_not_nulls
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.dependents import drop_objects
from txndb.sql.ddl.expressions.definitions import define_check, unlocated, value_binder
from txndb.sql.ddl.index_data.backfill import each_row
from txndb.sql.ddl.index_data.index_columns import row_codegen
from txndb.sql.ddl.integrity.foreign_keys import DEFERRALS, add_foreign_key, test_rows
from txndb.sql.ddl.integrity.not_nulls import (
    check_fit_for_primary_key,
    rename_not_null,
    with_not_null_changed,
)
from txndb.sql.ddl.relations.create import (
    check_columns,
    check_name,
    constraint_name,
    refuse_constraint_name,
)
from txndb.sql.ddl.relations.exclusions import add_exclusion, add_temporal_key
from txndb.sql.ddl.relations.unique_keys import add_primary_key, add_unique, key_column_names
from txndb.sql.executor.codegen import Batch, Row
from txndb.sql.executor.table import TableCodec
from txndb.sql.parse import ast
from txndb.txn.api import ReadView

# --- ADD


async def add_constraint(c: DdlContext, table: TableDesc, action: ast.AddConstraint) -> TableDesc:
    if isinstance(action.constraint, ast.PrimaryKey):
        check_fit_for_primary_key(table, key_column_names(c, table, action.constraint))
    match action.constraint:
        case ast.PrimaryKey(has_period=True) | ast.Unique(has_period=True) as node:
            return await add_temporal_key(c, table, node)
        case ast.PrimaryKey() as node:
            return await add_primary_key(c, table, node)
        case ast.Unique() as node:
            return await add_unique(c, table, node)
        case ast.Exclude() as node:
            return await add_exclusion(c, table, node)
        case ast.Check() as node:
            return await _add_check(c, table, node)
        case ast.ForeignKey() as node:
            name = constraint_name(table, node.name, [table.name, *node.columns], "fkey")
            return await add_foreign_key(c, table, node, name, await c.new_oid())
    raise FeatureNotSupportedError("this constraint is not supported", position=action.pos)


async def _add_check(c: DdlContext, table: TableDesc, node: ast.Check) -> TableDesc:
    if node.name is not None:
        refuse_constraint_name(table, node.name)
    names = [col.name for col in table.columns]
    name = node.name or check_name(table.name, check_columns(node.expr, names), table.constraint_names)
    with unlocated():
        check = CheckDesc(name, define_check(c.statement(), table, node.expr), no_inherit=node.no_inherit)
    if not node.enforced:
        check = replace(check, valid=False, enforced=False)
    elif node.valid:
        await test_check(c, table, check)
    else:
        check = replace(check, valid=False)
    return replace(table, checks=(*table.checks, check))


def violation_of(c: DdlContext, table: TableDesc, check: CheckDesc) -> Batch:
    """Compile a function `(rows, p, ctx) -> rows` that returns the rows that violate a CHECK."""
    condition = value_binder(c.statement(), table).bind_condition(
        restore_as_statement(c.catalog, check.expression, table), "CHECK"
    )
    gen = row_codegen(table)
    made: Batch = gen.function("rows, p, ctx", f"[r for r in rows if {gen.falsity(condition)}]")
    return made


def violated(table: TableDesc, check: CheckDesc) -> Exception:
    """Return the error for an existing row that violates a CHECK."""
    return sql_error(
        SqlState.CHECK_VIOLATION,
        f'check constraint "{check.name}" of relation "{table.name}" is violated by some row',
        **table_fields(table),
        constraint=check.name,
    )


async def test_check(c: DdlContext, table: TableDesc, check: CheckDesc, view: ReadView | None = None) -> None:
    violating = violation_of(c, table, check)

    async def look(rows: list[Row]) -> None:
        if await c.x.call(violating, rows):
            raise violated(table, check)

    await each_row(c, TableCodec(table), look, view)


# --- VALIDATE, ALTER, RENAME


def _unfit(c: DdlContext, table: TableDesc, name: str, kind: str) -> SqlError:
    """Return the error for a constraint that is of the wrong kind or does not exist."""
    if name in table.constraint_names or not_null_column(c.catalog, table, name):
        return sql_error(
            SqlState.WRONG_OBJECT_TYPE,
            f'constraint "{name}" of relation "{table.name}" is not a {kind} constraint',
        )
    return sql_error(
        SqlState.UNDEFINED_OBJECT, f'constraint "{name}" of relation "{table.name}" does not exist'
    )


async def validate_constraint(c: DdlContext, table: TableDesc, action: ast.ValidateConstraint) -> TableDesc:
    constraints: list[ForeignKeyDesc | CheckDesc] = [*table.foreign_keys, *table.checks]
    found = next((one for one in constraints if one.name == action.name), None)
    if found is None:
        raise _unfit(c, table, action.name, "foreign key or check")
    if found.valid:
        return table
    if not found.enforced:
        raise sql_error(SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE, "cannot validate NOT ENFORCED constraint")
    view = c.validation_view(table)
    await (
        test_check(c, table, found, view)
        if isinstance(found, CheckDesc)
        else test_rows(c, table, found, view)
    )
    return table.with_constraint(action.name, valid=True)


async def alter_constraint(c: DdlContext, table: TableDesc, action: ast.AlterConstraint) -> TableDesc:
    """Run ALTER CONSTRAINT, which changes whether a foreign key is deferred or enforced, or a NOT NULL inherited."""
    column_name = not_null_column(c.catalog, table, action.name)
    if column_name is not None and (action.deferral, action.enforced) == (None, None):
        return with_not_null_changed(c, table, column_name, no_inherit=action.no_inherit)
    key = next((key for key in table.foreign_keys if key.name == action.name), None)
    if key is None or action.no_inherit is not None:
        kind = "foreign key" if action.no_inherit is None or column_name else "not-null"
        raise _unfit(c, table, action.name, kind)
    if action.deferral is not None:
        table = table.with_constraint(key.name, deferral=DEFERRALS[action.deferral])
    if action.enforced in (None, key.enforced):
        return table
    c.check_no_pending_checks(table_of(c.catalog, key.table_id), "ALTER TABLE")
    table = table.with_constraint(key.name, enforced=action.enforced, valid=action.enforced)
    await test_rows(c, table, replace(key, enforced=bool(action.enforced)))
    return table


async def rename_constraint(c: DdlContext, table: TableDesc, action: ast.RenameConstraint) -> TableDesc:
    """Rename a constraint, and the index that implements it."""
    if (column_name := not_null_column(c.catalog, table, action.old)) is not None:
        return rename_not_null(c, table, column_name, action.new)
    if action.old not in table.constraint_names:
        raise sql_error(
            SqlState.UNDEFINED_OBJECT, f'constraint "{action.old}" for table "{table.name}" does not exist'
        )
    for index in table.all_indexes:
        if index.name == action.old and index.constraint:
            c.check_name_free(table.schema_id, action.new)
            refuse_constraint_name(table, action.new)
            return table.with_index(replace(index, name=action.new))
    refuse_constraint_name(table, action.new)

    return table.with_constraint(action.old, name=action.new)


# --- DROP


async def drop_constraint(c: DdlContext, table: TableDesc, action: ast.DropConstraint) -> TableDesc:
    parts: list[tuple[Part, str, object]] = [("foreign key", key.name, key.id) for key in table.foreign_keys]
    parts += [("index", index.name, index.id) for index in table.named_indexes if index.constraint]
    parts += [("check", check.name, check.name) for check in table.checks]
    for part, name, key in parts:
        if name == action.name:
            if name.endswith("_not_null"):  # A NOT NULL constraint would otherwise take over the name.
                c.apply([with_stored_not_nulls(c.catalog, table)])
            await drop_objects(c, [Address(table.id, part, key)], cascade=action.cascade)
            return c.current(table)
    c.missing(
        SqlState.UNDEFINED_OBJECT, f'constraint "{action.name}" of relation "{table.name}"', action.if_exists
    )
    return table
