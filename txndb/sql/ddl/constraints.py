"""ALTER TABLE actions on constraints: ADD, VALIDATE, ALTER, RENAME and DROP."""

from __future__ import annotations

import msgspec

from txndb.errors import FeatureNotSupportedError, sql_error
from txndb.sql.binder.restorer import restore
from txndb.sql.catalog.dependencies import Address
from txndb.sql.catalog.descriptors import CheckDesc, IndexDesc, TableDesc, is_rowid
from txndb.sql.ddl.backfill import backfill_index, each_row, rewrite_table
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.create import (
    check_columns,
    check_name,
    check_name_free,
    choose_name,
    constraint_name,
    constraint_names,
    key_index,
    refuse_forms,
)
from txndb.sql.ddl.definitions import define_check, row_binder, unlocated
from txndb.sql.ddl.dependents import drop_objects
from txndb.sql.ddl.exclusions import add_exclusion
from txndb.sql.ddl.foreign_keys import DEFERRALS, add_foreign_key, test_rows
from txndb.sql.executor.codegen import Batch, Codegen, Row
from txndb.sql.executor.table import TableCodec
from txndb.sql.parse import ast

# --- ADD


async def add_constraint(c: DdlContext, table: TableDesc, action: ast.AddConstraint) -> TableDesc:
    match action.constraint:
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
            return await add_foreign_key(c, table, node, name, await c.new_ids(1))
    raise FeatureNotSupportedError("this constraint is not supported", position=action.pos)


def _key_positions(table: TableDesc, node: ast.PrimaryKey | ast.Unique) -> tuple[int, ...]:
    positions: list[int] = []
    for name in node.columns:
        column = table.column(name)
        if column is None or column.hidden:
            raise sql_error("42703", f'column "{name}" of relation "{table.name}" does not exist')
        if column.position in positions:
            kind = "primary key" if isinstance(node, ast.PrimaryKey) else "unique"
            raise sql_error("42701", f'column "{name}" appears twice in {kind} constraint', position=node.pos)
        positions.append(column.position)
    return tuple(positions)


def _refuse_taken(table: TableDesc, name: str) -> None:
    """Raise 42710 if the table has a constraint with this name."""
    if name in constraint_names(table):
        raise sql_error("42710", f'constraint "{name}" for relation "{table.name}" already exists')


def _key_name(c: DdlContext, table: TableDesc, given: str | None, parts: list[str], suffix: str) -> str:
    """Choose or check the name of a new key. It must be free among relations and the table's constraints."""
    if given is None:
        return choose_name(c, table.schema_id, parts, suffix, constraint_names(table))
    check_name_free(c, table.schema_id, given, set())
    _refuse_taken(table, given)
    return given


def _given_index(c: DdlContext, table: TableDesc, node: ast.PrimaryKey | ast.Unique) -> IndexDesc:
    """Return the index that USING INDEX names, renamed to the constraint's name."""
    found = next((index for index in table.indexes if index.name == node.using_index), None)
    if found is None:
        known = c.catalog.index(c.info.database_id, node.using_index or "", table.schema_id)
        if known is None:
            raise sql_error("42704", f'index "{node.using_index}" does not exist', position=node.pos)
        if known[0].id != table.id:
            message = f'index "{node.using_index}" does not belong to table "{table.name}"'
            raise sql_error("55000", message, position=node.pos)
        found = known[1]
    if found.constraint:
        message = f'index "{found.name}" is already associated with a constraint'
        raise sql_error("55000", message, position=node.pos)
    if not found.valid:
        raise sql_error("55000", f'index "{found.name}" is not valid', position=node.pos)
    if not found.unique:
        detail = "Cannot create a primary key or unique constraint using such an index."
        raise sql_error("42809", f'"{found.name}" is not a unique index', detail=detail, position=node.pos)
    if found.where >= 0 or any(table.column_at(position).hidden for position in found.columns):
        detail = "Cannot create a primary key or unique constraint using such an index."
        what = "is a partial index" if found.where >= 0 else "contains expressions"
        raise sql_error("42809", f'index "{found.name}" {what}', detail=detail, position=node.pos)
    if any(found.descending):
        detail = "Cannot create a primary key or unique constraint using such an index."
        message = f'index "{found.name}" column number 1 does not have default sorting behavior'
        raise sql_error("42809", message, detail=detail, position=node.pos)
    if node.name is not None and node.name != found.name:
        check_name_free(c, table.schema_id, node.name, set())
        c.note(f'ALTER TABLE / ADD CONSTRAINT USING INDEX will rename index "{found.name}" to "{node.name}"')
    name = node.name or found.name
    _refuse_taken(table, name)
    return msgspec.structs.replace(found, name=name, constraint=True)


async def _add_primary_key(c: DdlContext, table: TableDesc, node: ast.PrimaryKey) -> TableDesc:
    """Rewrite the rows under the new key, and the secondary indexes too, because their entries contain the key."""
    if table.has_primary_key:
        raise sql_error(
            "42P16", f'multiple primary keys for table "{table.name}" are not allowed', position=node.pos
        )
    indexes = table.indexes
    if node.using_index is not None:
        given = _given_index(c, table, node)
        positions, name = given.columns, given.name
        indexes = tuple(index for index in indexes if index.id != given.id)
    else:
        positions = _key_positions(table, node)
        name = _key_name(c, table, node.name, [table.name], "pkey")
    first = await c.new_ids(1 + len(indexes))
    primary = key_index(c, first, name, positions, node)
    if node.using_index is not None:
        primary = msgspec.structs.replace(primary, recorded=given.recorded)
    columns = tuple(
        msgspec.structs.replace(col, not_null=True) if col.position in positions else col
        for col in table.columns
        if not is_rowid(col)
    )
    indexes = tuple(msgspec.structs.replace(index, id=first + i) for i, index in enumerate(indexes, 1))
    changed = msgspec.structs.replace(
        table, columns=columns, primary=primary, has_primary_key=True, indexes=indexes
    )
    await rewrite_table(c, table, changed)
    for index in (table.primary, *table.indexes):
        c.discard(table, index)
    return changed


async def _add_unique(c: DdlContext, table: TableDesc, node: ast.Unique) -> TableDesc:
    if node.using_index is not None:
        given = _given_index(c, table, node)
        return table.with_index(given)
    positions = _key_positions(table, node)
    name = _key_name(c, table, node.name, [table.name, *node.columns], "key")
    index = key_index(c, await c.new_ids(1), name, positions, node)
    await backfill_index(c, table, index)
    return msgspec.structs.replace(table, indexes=(*table.indexes, index))


async def _add_check(c: DdlContext, table: TableDesc, node: ast.Check) -> TableDesc:
    if node.name is not None:
        _refuse_taken(table, node.name)
    names = [col.name for col in table.columns]
    name = node.name or check_name(table.name, check_columns(node.expr, names), constraint_names(table))
    with unlocated():
        check = CheckDesc(name, define_check(c.statement(), table, node.expr), no_inherit=node.no_inherit)
    if node.valid:
        await _test_check(c, table, check, violation_of(c, table, check))
    else:
        c.needs("constraints that are NOT VALID", node.pos)
        check = msgspec.structs.replace(check, valid=False)
    return msgspec.structs.replace(table, checks=(*table.checks, check))


def violation_of(c: DdlContext, table: TableDesc, check: CheckDesc) -> Batch:
    """Compile a function `(rows, p, ctx) -> rows` that returns the rows that violate a CHECK."""
    condition = row_binder(c.statement(), table).bind_condition(
        restore(c.catalog, check.expression, table), "CHECK"
    )
    gen = Codegen({col.position: col.position for col in table.columns}, 0)
    made: Batch = gen.function("rows, p, ctx", f"[r for r in rows if {gen.falsity(condition)}]")
    return made


def violated(table: TableDesc, check: CheckDesc) -> Exception:
    """Return the error for an existing row that violates a CHECK."""
    return sql_error(
        "23514",
        f'check constraint "{check.name}" of relation "{table.name}" is violated by some row',
        schema="public",
        table=table.name,
        constraint=check.name,
    )


async def _test_check(c: DdlContext, table: TableDesc, check: CheckDesc, violating: Batch) -> None:
    async def look(rows: list[Row]) -> None:
        if await c.x.call(violating, rows):
            raise violated(table, check)

    await each_row(c, TableCodec(table), look)


# --- VALIDATE, ALTER, RENAME


def _refuse_missing(table: TableDesc, name: str, message: str, *, word: str = "of relation") -> None:
    """Raise the error for a constraint that is of the wrong kind or does not exist."""
    if name in constraint_names(table):
        raise sql_error("42809", f'constraint "{name}" of relation "{table.name}" is not a {message}')
    raise sql_error("42704", f'constraint "{name}" {word} "{table.name}" does not exist')


async def validate_constraint(c: DdlContext, table: TableDesc, action: ast.ValidateConstraint) -> TableDesc:
    for key in table.foreign_keys:
        if key.name == action.name:
            if key.valid:
                return table
            await test_rows(c, table, key)
            valid = msgspec.structs.replace(key, valid=True)
            keys = tuple(valid if one is key else one for one in table.foreign_keys)
            return msgspec.structs.replace(table, foreign_keys=keys)
    for check in table.checks:
        if check.name == action.name:
            if check.valid:
                return table
            await _test_check(c, table, check, violation_of(c, table, check))
            tested = msgspec.structs.replace(check, valid=True)
            checks = tuple(tested if one is check else one for one in table.checks)
            return msgspec.structs.replace(table, checks=checks)
    _refuse_missing(table, action.name, "foreign key or check constraint")
    return table


async def alter_constraint(c: DdlContext, table: TableDesc, action: ast.AlterConstraint) -> TableDesc:
    """Run ALTER CONSTRAINT, which changes whether a foreign key is deferred."""
    for key in table.foreign_keys:
        if key.name == action.name:
            changed = msgspec.structs.replace(key, deferral=DEFERRALS[action.deferral])
            keys = tuple(changed if one is key else one for one in table.foreign_keys)
            return msgspec.structs.replace(table, foreign_keys=keys)
    _refuse_missing(table, action.name, "foreign key constraint")
    return table


async def rename_constraint(c: DdlContext, table: TableDesc, action: ast.RenameConstraint) -> TableDesc:
    """Rename a constraint, and the index that implements it."""
    if action.old not in constraint_names(table):
        raise sql_error("42704", f'constraint "{action.old}" for table "{table.name}" does not exist')
    for index in (table.primary, *table.indexes):
        if index.name == action.old and index.constraint:
            check_name_free(c, table.schema_id, action.new, set())
            return table.with_index(msgspec.structs.replace(index, name=action.new))
    _refuse_taken(table, action.new)

    return msgspec.structs.replace(
        table,
        checks=tuple(
            msgspec.structs.replace(one, name=action.new) if one.name == action.old else one
            for one in table.checks
        ),
        foreign_keys=tuple(
            msgspec.structs.replace(one, name=action.new) if one.name == action.old else one
            for one in table.foreign_keys
        ),
    )


# --- DROP


def current_table(c: DdlContext, table: TableDesc) -> TableDesc:
    """Return the table's current descriptor, which a change to other objects may have replaced."""
    found = c.catalog.by_id(table.id)
    assert isinstance(found, TableDesc)
    return found


async def drop_constraint(c: DdlContext, table: TableDesc, action: ast.DropConstraint) -> TableDesc:
    found = [
        Address(table.id, "foreign key", key.id) for key in table.foreign_keys if key.name == action.name
    ]
    found += [
        Address(table.id, "index", i.id)
        for i in table.named_indexes
        if i.name == action.name and i.constraint
    ]
    found += [Address(table.id, "check", check.name) for check in table.checks if check.name == action.name]
    if found:
        await drop_objects(c, found[:1], cascade=action.cascade)
        return current_table(c, table)
    c.missing("42704", f'constraint "{action.name}" of relation "{table.name}"', action.if_exists)
    return table
