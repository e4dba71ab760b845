"""ALTER TABLE … ADD PRIMARY KEY and ADD UNIQUE, with a list of columns or with USING INDEX."""

from __future__ import annotations

from msgspec.structs import replace

from txndb.exceptions import FeatureNotSupportedError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.catalog.descriptors import INDEX_COMMENT, IndexDesc, TableDesc, is_rowid
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.expressions.virtual_columns import refuse_virtual
from txndb.sql.ddl.index_data.backfill import backfill_index, rewrite_table
from txndb.sql.ddl.integrity.foreign_keys import referring
from txndb.sql.ddl.lookup import column_of
from txndb.sql.ddl.options import record
from txndb.sql.ddl.relations.create import (
    choose_name,
    key_index,
    numbered_apart,
    refuse_constraint_name,
    refuse_deferrable_primary_key,
    second_primary_key,
    with_deferral,
)
from txndb.sql.ddl.relations.indexes import rebuild_indexes
from txndb.sql.parse import ast
from txndb.sql.statistics.summary import Rekeyed


async def add_primary_key(c: DdlContext, table: TableDesc, node: ast.PrimaryKey) -> TableDesc:
    """Run ADD PRIMARY KEY by rewriting the table under the new key.

    The secondary indexes are rebuilt too, because their entries contain the primary key.
    """
    refuse_deferrable_primary_key(node)
    if table.declared_primary_key is not None:
        raise second_primary_key(table.name, node.pos)
    # The key has no NULLs, so what an index says about them no longer applies.
    primary = replace(_constraint_index(c, table, node), nulls_distinct=True, reversed_nulls=())
    indexes = tuple(index for index in table.indexes if index.id != primary.id)
    columns = tuple(
        replace(column, not_null=True) if column.position in primary.columns else column
        for column in table.columns
        if not is_rowid(column)
    )
    changed = replace(table, columns=columns, primary=primary, has_primary_key=True, indexes=indexes)
    changed = await c.with_new_index_ids(changed)
    index_size = await rewrite_table(c, table, changed)
    # Rebuilt indexes and new buckets have to be measured, so those tables are analyzed again.
    if c.info.running is not None and not (changed.indexes or primary.buckets):
        c.info.running.add_table_event(table.id, Rekeyed(table.primary.id, changed.primary.id, index_size))
    return changed


async def add_unique(c: DdlContext, table: TableDesc, node: ast.Unique) -> TableDesc:
    """Run ADD UNIQUE. An existing index is rebuilt if it becomes deferrable, because its entries then differ."""
    refuse_deferrable_primary_key(node)
    index = _constraint_index(c, table, node)
    if node.using_index is None:
        index = replace(index, id=await c.new_storage_id())
        await backfill_index(c, table, index)
        return replace(table, indexes=(*table.indexes, index))
    if not index.deferral:
        return table.with_index(index)
    if needed_by := _foreign_key_without_index(c, table.with_index(index)):
        raise FeatureNotSupportedError(
            f'constraint "{index.name}" cannot be deferrable, because {needed_by} needs its index',
            hint="Create a second index for the constraint.",
        )
    # Rows are not identified by a key that may have duplicates.
    index = record(index, indisreplident=None)
    table = table.with_index(index)
    await rebuild_indexes(c, table, [index])
    return c.current(table)


def key_column_names(c: DdlContext, table: TableDesc, node: ast.PrimaryKey) -> tuple[str, ...]:
    """Return the names of the columns that a new primary key lists, or that its index has."""
    if node.using_index is None:
        return node.columns
    return tuple(table.column_at(position).name for position in _given_index(c, table, node).columns)


def _constraint_index(c: DdlContext, table: TableDesc, node: ast.PrimaryKey | ast.Unique) -> IndexDesc:
    """Return the index of a new constraint in either form. An index that does not exist yet has the id 0."""
    if node.using_index is not None:
        return _taken_over(c, table, node)
    positions = _key_positions(table, node)
    if isinstance(node, ast.PrimaryKey):
        name = _key_name(c, table, node.name, [table.name], "pkey")
    else:
        name = _key_name(
            c, table, node.name, [table.name, *numbered_apart([*node.columns, *node.include])], "key"
        )
    return replace(key_index(c, 0, name, positions, node), include=_included(table, node))


def _foreign_key_without_index(c: DdlContext, table: TableDesc) -> str | None:
    """Describe a foreign key that finds no immediate unique index in `table`, if there is one."""
    for child, key in referring(c, table):
        if table.referenced_index(key.referenced, key.has_period) is None:
            return f'foreign key "{key.name}" of table "{child.name}"'
    return None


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
    """Return the index that USING INDEX names. Raise unless a constraint can take it over."""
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
    return found


def _taken_over(c: DdlContext, table: TableDesc, node: ast.PrimaryKey | ast.Unique) -> IndexDesc:
    """Return the index that USING INDEX names as the constraint's index, under the constraint's name."""
    index = _given_index(c, table, node)
    if node.name is not None and node.name != index.name:
        c.check_name_free(table.schema_id, node.name)
        c.note(f'ALTER TABLE / ADD CONSTRAINT USING INDEX will rename index "{index.name}" to "{node.name}"')
    name = node.name or index.name
    refuse_constraint_name(table, name)
    if index.comment:
        # From now on, the field `comment` holds the constraint's comment.
        index = record(replace(index, comment=""), **{INDEX_COMMENT: index.comment})
    return with_deferral(replace(index, name=name, constraint=True), node.deferral)
