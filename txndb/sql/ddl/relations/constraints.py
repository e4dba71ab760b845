"""ALTER TABLE actions on constraints: ADD, VALIDATE, ALTER, RENAME and DROP."""

from __future__ import annotations

from msgspec.structs import replace

from txndb.errors import FeatureNotSupportedError, SqlError, sql_error
from txndb.errors.sqlstate import SqlState
from txndb.sql.binder.definitions.restorer import restore
from txndb.sql.catalog.dependencies import Address, Part
from txndb.sql.catalog.descriptors import (
    CheckDesc,
    ForeignKeyDesc,
    IndexDesc,
    TableDesc,
    is_rowid,
    table_fields,
)
from txndb.sql.catalog.inheritance import table_of
from txndb.sql.catalog.not_nulls import not_null_column, with_stored_not_nulls
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.dependents import drop_objects
from txndb.sql.ddl.expressions.definitions import define_check, unlocated, value_binder
from txndb.sql.ddl.expressions.virtual_columns import refuse_virtual
from txndb.sql.ddl.index_data.backfill import backfill_index, each_row, rewrite_table
from txndb.sql.ddl.index_data.index_columns import row_codegen
from txndb.sql.ddl.integrity.foreign_keys import DEFERRALS, add_foreign_key, test_rows
from txndb.sql.ddl.integrity.not_nulls import (
    check_fit_for_primary_key,
    rename_not_null,
    with_not_null_changed,
)
from txndb.sql.ddl.lookup import column_of
from txndb.sql.ddl.relations.create import (
    check_columns,
    check_name,
    choose_name,
    constraint_name,
    key_index,
    numbered_apart,
    refuse_constraint_name,
    refuse_forms,
    second_primary_key,
)
from txndb.sql.ddl.relations.exclusions import add_exclusion, add_temporal_key
from txndb.sql.executor.codegen import Batch, Row
from txndb.sql.executor.table import TableCodec
from txndb.sql.parse import ast
from txndb.sql.statistics.summary import Rekeyed
from txndb.txn.api import ReadView

# --- ADD


async def add_constraint(c: DdlContext, table: TableDesc, action: ast.AddConstraint) -> TableDesc:
    if isinstance(action.constraint, ast.PrimaryKey):
        check_fit_for_primary_key(table, action.constraint.columns)
    match action.constraint:
        case ast.PrimaryKey(has_period=True) | ast.Unique(has_period=True) as node:
            return await add_temporal_key(c, table, node)
        case ast.PrimaryKey() as node:
            refuse_forms(c, node)
            return await _add_primary_key(c, table, node)
        case ast.Unique() as node:
            refuse_forms(c, node)
            return await _add_unique(c, table, node)
        case ast.Exclude() as node:
            return await add_exclusion(c, table, node)
        case ast.Check() as node:
            return await _add_check(c, table, node)
        case ast.ForeignKey() as node:
            name = constraint_name(table, node.name, [table.name, *node.columns], "fkey")
            return await add_foreign_key(c, table, node, name, await c.new_oid())
    raise FeatureNotSupportedError("this constraint is not supported", position=action.pos)


def _key_positions(table: TableDesc, node: ast.PrimaryKey | ast.Unique) -> tuple[int, ...]:
    positions: list[int] = []
    for name in node.columns:
        column = column_of(table, name)
        if column.position in positions:
            kind = "primary key" if isinstance(node, ast.PrimaryKey) else "unique"
            raise sql_error(
                SqlState.DUPLICATE_COLUMN,
                f'column "{name}" appears twice in {kind} constraint',
                position=node.pos,
            )
        positions.append(column.position)
    refuse_virtual(map(table.column_at, positions), "keys")
    return tuple(positions)


def _included(table: TableDesc, node: ast.PrimaryKey | ast.Unique) -> tuple[int, ...]:
    columns = [column_of(table, name) for name in node.include]
    refuse_virtual(columns, "keys")
    return tuple(column.position for column in columns)


def _key_name(c: DdlContext, table: TableDesc, given: str | None, parts: list[str], suffix: str) -> str:
    """Return the name for a new PRIMARY KEY or UNIQUE constraint: `given`, or else a generated one.

    No relation in the schema, and no other constraint of the table, may have that name.
    """
    if given is None:
        return choose_name(c, table.schema_id, parts, suffix, table.constraint_names)
    c.check_name_free(table.schema_id, given)
    refuse_constraint_name(table, given)
    return given


def _given_index(c: DdlContext, table: TableDesc, node: ast.PrimaryKey | ast.Unique) -> IndexDesc:
    """Return the index that USING INDEX names, renamed to the constraint's name."""
    found = next((index for index in table.indexes if index.name == node.using_index), None)
    if found is None:
        known = c.catalog.index(c.info.database_id, node.using_index or "", table.schema_id)
        if known is None:
            raise sql_error(
                SqlState.UNDEFINED_OBJECT, f'index "{node.using_index}" does not exist', position=node.pos
            )
        if known[0].id != table.id:
            message = f'index "{node.using_index}" does not belong to table "{table.name}"'
            raise sql_error(SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE, message, position=node.pos)
        found = known[1]
    if found.constraint:
        message = f'index "{found.name}" is already associated with a constraint'
        raise sql_error(SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE, message, position=node.pos)
    if not found.valid:
        raise sql_error(
            SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE, f'index "{found.name}" is not valid', position=node.pos
        )
    detail = "Cannot create a primary key or unique constraint using such an index."
    if not found.unique:
        raise sql_error(
            SqlState.WRONG_OBJECT_TYPE,
            f'"{found.name}" is not a unique index',
            detail=detail,
            position=node.pos,
        )
    if found.where >= 0 or any(table.column_at(position).hidden for position in found.columns):
        what = "is a partial index" if found.where >= 0 else "contains expressions"
        raise sql_error(
            SqlState.WRONG_OBJECT_TYPE, f'index "{found.name}" {what}', detail=detail, position=node.pos
        )
    if any(found.descending):
        message = f'index "{found.name}" column number 1 does not have default sorting behavior'
        raise sql_error(SqlState.WRONG_OBJECT_TYPE, message, detail=detail, position=node.pos)
    if node.name is not None and node.name != found.name:
        c.check_name_free(table.schema_id, node.name)
        c.note(f'ALTER TABLE / ADD CONSTRAINT USING INDEX will rename index "{found.name}" to "{node.name}"')
    name = node.name or found.name
    refuse_constraint_name(table, name)
    return replace(found, name=name, constraint=True)


async def _add_primary_key(c: DdlContext, table: TableDesc, node: ast.PrimaryKey) -> TableDesc:
    """Run ADD PRIMARY KEY by rewriting the table under the new key.

    The secondary indexes are rebuilt too, because their entries contain the primary key.
    """
    if table.declared_primary_key is not None:
        raise second_primary_key(table.name, node.pos)
    indexes = table.indexes
    if node.using_index is not None:
        given = _given_index(c, table, node)
        positions = given.columns
        name = given.name
        indexes = tuple(index for index in indexes if index.id != given.id)
    else:
        positions = _key_positions(table, node)
        name = _key_name(c, table, node.name, [table.name], "pkey")
    primary = replace(key_index(c, 0, name, positions, node), include=_included(table, node))
    if node.using_index is not None:
        primary = replace(
            primary, id=given.id, object_id=given.object_id, recorded=given.recorded, buckets=given.buckets
        )
    columns = tuple(
        replace(col, not_null=True) if col.position in positions else col
        for col in table.columns
        if not is_rowid(col)
    )
    changed = replace(table, columns=columns, primary=primary, has_primary_key=True, indexes=indexes)
    changed = await c.with_new_index_ids(changed)
    index_size = await rewrite_table(c, table, changed)
    # Rebuilt indexes and new buckets have to be measured, so those tables are analyzed again.
    if c.info.running is not None and not (changed.indexes or primary.buckets):
        c.info.running.add_table_event(table.id, Rekeyed(table.primary.id, changed.primary.id, index_size))
    return changed


async def _add_unique(c: DdlContext, table: TableDesc, node: ast.Unique) -> TableDesc:
    if node.using_index is not None:
        return table.with_index(_given_index(c, table, node))
    positions = _key_positions(table, node)
    name = _key_name(
        c, table, node.name, [table.name, *numbered_apart([*node.columns, *node.include])], "key"
    )
    index = replace(
        key_index(c, await c.new_storage_id(), name, positions, node), include=_included(table, node)
    )
    await backfill_index(c, table, index)
    return replace(table, indexes=(*table.indexes, index))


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
        c.needs("constraints that are NOT VALID", node.pos)
        check = replace(check, valid=False)
    return replace(table, checks=(*table.checks, check))


def violation_of(c: DdlContext, table: TableDesc, check: CheckDesc) -> Batch:
    """Compile a function `(rows, p, ctx) -> rows` that returns the rows that violate a CHECK."""
    condition = value_binder(c.statement(), table).bind_condition(
        restore(c.catalog, check.expression, table), "CHECK"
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
