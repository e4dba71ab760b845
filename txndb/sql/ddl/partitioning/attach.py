"""Links a table to a parent, or unlinks it: in CREATE TABLE, ATTACH and DETACH PARTITION, and [NO] INHERIT."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.binder.query.inheritance import partition_condition
from txndb.sql.catalog.descriptors import ColumnDesc, ForeignKeyDesc, TableDesc, table_fields
from txndb.sql.catalog.inheritance import (
    ancestors_of,
    hierarchy_of,
    inheritable_checks,
    parents_with_check,
    parents_with_column,
    storage_tables_of,
    table_of,
)
from txndb.sql.catalog.not_nulls import parents_with_not_null, passes_on_not_null, with_stored_not_nulls
from txndb.sql.catalog.partition_bounds import bounds_of
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.expressions.definitions import row_binder
from txndb.sql.ddl.index_data.backfill import each_row
from txndb.sql.ddl.index_data.index_columns import row_codegen
from txndb.sql.ddl.integrity.foreign_keys import referring, test_rows
from txndb.sql.ddl.lookup import find_table
from txndb.sql.ddl.partitioning.keys import bound_of
from txndb.sql.ddl.partitioning.merge_attributes import must_fit, with_inherited_checks
from txndb.sql.executor.codegen import Row, batch_filter
from txndb.sql.executor.table import TableCodec
from txndb.sql.parse import ast
from txndb.sql.parse.ast.partitions import ForValues


def _table(c: DdlContext, name: ast.Name) -> TableDesc:
    found = find_table(c.catalog, c.info, replace(name, pos=0))
    c.acl_checker.must_own(found)
    if found.query:
        raise sql_error(SqlState.WRONG_OBJECT_TYPE, f'"{found.name}" is not a table')
    return found


def _must_be_partitioned(table: TableDesc) -> None:
    if not table.strategy:
        raise sql_error(SqlState.INVALID_OBJECT_DEFINITION, f'table "{table.name}" is not partitioned')


def _must_be_plain(table: TableDesc) -> None:
    if table.strategy or table.bound is not None:
        raise sql_error(
            SqlState.WRONG_OBJECT_TYPE,
            f'"{table.name}" is partitioned or a partition, and cannot take part in inheritance',
        )


def named_parents(c: DdlContext, node: ast.CreateTable) -> list[TableDesc]:
    """Resolve and check the parents that a CREATE TABLE names."""
    if node.parents and node.partition_by is not None and node.bound is None:
        raise sql_error(
            SqlState.INVALID_OBJECT_DEFINITION, "cannot create partitioned table as inheritance child"
        )
    parents = [_table(c, name) for name in node.parents]
    for parent in parents:
        (_must_be_plain if node.bound is None else _must_be_partitioned)(parent)
    return parents


async def join_parents(
    c: DdlContext, table: TableDesc, node: ast.CreateTable, parents: Sequence[TableDesc]
) -> None:
    """Link a new table, which already has its parents' columns, to those parents."""
    if (table := with_inherited_checks(c, table, parents)) != c.catalog.by_id(table.id):
        c.apply([table])
    for parent in parents:
        await _link(c, c.current(parent), c.current(table), node.bound)


async def _link(c: DdlContext, parent: TableDesc, child: TableDesc, values: ForValues | None) -> None:
    if parent.id in child.parent_ids or parent.id in [one.id for one in hierarchy_of(c.catalog, child)]:
        raise sql_error(
            SqlState.DUPLICATE_TABLE,
            f'"{child.name}" would inherit from "{parent.name}" twice, or from itself',
        )
    if c.catalog.is_temporary(parent) != c.catalog.is_temporary(child):
        code = (
            SqlState.WRONG_OBJECT_TYPE
            if values or c.catalog.is_temporary(parent)
            else SqlState.FEATURE_NOT_SUPPORTED
        )
        raise sql_error(code, "a table and its parent must both be temporary, or neither")
    must_fit(c, child, parent)
    child = replace(child, parent_ids=(*child.parent_ids, parent.id))
    if values is None:
        c.apply([child, replace(parent, child_ids=tuple(sorted((*parent.child_ids, child.id))))])
        return
    bound = await bound_of(c, parent, child.name, values)
    child = replace(
        child,
        bound=bound,
        columns=tuple(replace(column, local=column.hidden) for column in child.columns),
        checks=tuple(
            replace(check, local=check.name not in inheritable_checks(parent)) for check in child.checks
        ),
    )
    partition_bounds = bounds_of(c.catalog, parent).updated({child.id: bound})
    c.apply([child, replace(parent, child_ids=partition_bounds.in_order())])
    tested = [
        partition
        for top_id in dict.fromkeys(filter(None, (child.id, partition_bounds.default)))
        for partition in storage_tables_of(c.catalog, table_of(c.catalog, top_id))
    ]
    c.concurrency.expect_tables(tested)
    for partition in tested:
        await test_bounds(c, partition)


async def test_bounds(c: DdlContext, table: TableDesc) -> None:
    """Raise 23514 if a row of a partition lies outside its bounds, or outside those of an ancestor."""
    gen = row_codegen(table)
    within = batch_filter(gen, (partition_condition(row_binder(c.statement(), table), table),))

    async def look(rows: list[Row]) -> None:
        if len(await c.x.call(within, rows)) < len(rows):
            message = f'partition constraint of relation "{table.name}" is violated by some row'
            raise sql_error(SqlState.CHECK_VIOLATION, message, **table_fields(table))

    await each_row(c, TableCodec(table), look)


def _unlink(c: DdlContext, parent: TableDesc, child: TableDesc) -> None:
    if parent.id not in child.parent_ids:
        raise sql_error(
            SqlState.UNDEFINED_TABLE,
            f'relation "{child.name}" is not a partition or child of "{parent.name}"',
        )
    child = with_stored_not_nulls(c.catalog, child)
    c.apply([without_parent(c.catalog, child, parent.id), without_child(parent, child.id)])


def without_parent(catalog: Catalog, child: TableDesc, parent_id: int) -> TableDesc:
    """Return a child table's descriptor without its link to one parent.

    Columns and CHECKs that it inherited only from that parent become its own. Triggers cloned from the parent are
    dropped.
    """
    child = replace(child, parent_ids=tuple(one for one in child.parent_ids if one != parent_id))
    return replace(
        child,
        bound=None,
        ancestor_is_referenced=False,
        columns=tuple(_column_without_parent(catalog, child, column) for column in child.columns),
        checks=tuple(
            replace(one, local=one.local or not parents_with_check(catalog, child, one.name))
            for one in child.checks
        ),
        primary=replace(child.primary, parent_id=0),
        indexes=tuple(replace(index, parent_id=0) for index in child.indexes),
        foreign_keys=tuple(replace(key, parent_id=0) for key in child.foreign_keys),
        triggers=tuple(trigger for trigger in child.triggers if not trigger.parent_id),
    )


def _column_without_parent(catalog: Catalog, child: TableDesc, column: ColumnDesc) -> ColumnDesc:
    if column.has_parent_identity:
        column = replace(column, identity="", sequence_id=0)
    if column.not_null_constraint and not parents_with_not_null(catalog, child, column.name):
        column = replace(column, not_null_constraint=replace(column.not_null_constraint, local=True))
    return replace(column, local=column.local or not parents_with_column(catalog, child, column.name))


def without_child(parent: TableDesc, child_id: int) -> TableDesc:
    return replace(parent, child_ids=tuple(filter(child_id.__ne__, parent.child_ids)))


def foreign_keys_to_ancestors(
    c: DdlContext, table: TableDesc, seen_ids: set[int] | None = None
) -> list[tuple[TableDesc, ForeignKeyDesc]]:
    """Return the foreign keys that reference a table or any partitioned table above it.

    Calls that share `seen_ids` return each key only once, so that a walk over all partitions stays linear.
    """
    seen_ids = set() if seen_ids is None else seen_ids
    unseen = [one for one in (table, *ancestors_of(c.catalog, table)) if one.id not in seen_ids]
    seen_ids.update(one.id for one in unseen)
    return [found for one in unseen for found in referring(c, one)]


async def attach(c: DdlContext, table: TableDesc, action: ast.Attach) -> TableDesc:
    _must_be_partitioned(table)
    child = _table(c, action.name)
    if child.parent_ids or (child.child_ids and not child.strategy):
        raise sql_error(
            SqlState.WRONG_OBJECT_TYPE, f'"{child.name}" is already a partition, or takes part in inheritance'
        )
    child = with_stored_not_nulls(c.catalog, child)
    for column in child.columns:
        if column.identity and not c.loads_dump:
            message = f'table "{child.name}" being attached contains an identity column "{column.name}"'
            raise sql_error(SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE, message)
        if column.not_null_constraint and passes_on_not_null(table, column.name):
            child = child.with_column(
                replace(column, not_null_constraint=replace(column.not_null_constraint, local=False))
            )
    await _link(c, table, child, action.bound)
    return c.current(table)


async def detach(c: DdlContext, table: TableDesc, action: ast.Detach) -> TableDesc:
    """Run DETACH PARTITION. Raise 23503 if a foreign key references one of the partition's rows."""
    _must_be_partitioned(table)
    for key in table.foreign_keys:  # a deferred check would no longer see the partition
        c.check_no_pending_checks(table_of(c.catalog, key.table_id), "ALTER TABLE")
    _unlink(c, table, _table(c, action.name))
    table = c.current(table)
    keys = foreign_keys_to_ancestors(c, table)
    c.concurrency.expect_tables(other for other, key in keys if key.enforced)
    for other, key in keys:
        await test_rows(c, other, key)
    return table


async def inherit(c: DdlContext, table: TableDesc, action: ast.Inherit) -> TableDesc:
    """Run INHERIT or NO INHERIT."""
    _must_be_plain(table)
    parent = _table(c, action.parent)
    if action.on:
        _must_be_plain(parent)
        await _link(c, parent, with_stored_not_nulls(c.catalog, table), None)
    else:
        _unlink(c, parent, table)
    return c.current(table)
