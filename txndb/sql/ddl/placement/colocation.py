"""Puts tables into groups and takes them out again (rules N1, N2, N5 and N8).

A table's descriptor names its group, and the place of each index follows from that (`TableDesc.location_of`).
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from txndb.exceptions import FeatureNotSupportedError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.catalog.acl.lists import CREATE
from txndb.sql.catalog.descriptors import GROUP_KEY_OIDS, Group, TableDesc, TablespaceDesc, column_type
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.tablespaces import REFERENCE_TABLESPACE, find_tablespace, tablespace_name
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.lookup import find_table
from txndb.sql.ddl.placement.reference_tables import as_reference_table
from txndb.sql.parse import ast


def named_group(c: DdlContext, tablespace: str | None) -> Group | None:
    """Return the group that a TABLESPACE clause names, or None for a built-in tablespace."""
    if tablespace == "pg_global":
        raise sql_error(
            SqlState.INVALID_PARAMETER_VALUE, "only shared relations can be placed in pg_global tablespace"
        )
    if tablespace in (None, "pg_default", REFERENCE_TABLESPACE):
        return None
    return _usable(c, find_tablespace(c.catalog, tablespace or ""))


def _usable(c: DdlContext, found: TablespaceDesc) -> Group:
    c.acl_checker.must_have(found, CREATE)
    return found.group


def in_tablespace(c: DdlContext, table: TableDesc, tablespace: str) -> TableDesc:
    """Return the table's descriptor in the named tablespace. This moves no rows."""
    if tablespace == REFERENCE_TABLESPACE:
        return as_reference_table(table)
    return replace(table, group=named_group(c, tablespace), is_reference=False)


def in_first_tablespace(
    c: DdlContext, table: TableDesc, tablespace: str | None, followed: Sequence[TableDesc] = ()
) -> TableDesc:
    """Put a new table into the tablespace that its statement names, or else into that of a table in `followed`, or
    else into `default_tablespace`. As in PostgreSQL, that setting is ignored if it names no tablespace.
    """
    if tablespace is not None:
        return in_tablespace(c, table, tablespace)
    found = next((c.catalog.by_id(other.group.id) for other in followed if other.group), None)
    if found is None and not c.catalog.is_temporary(table):
        default = c.info.parameters.show("default_tablespace") if c.info.parameters else ""
        if default == REFERENCE_TABLESPACE:
            return as_reference_table(table)
        found = c.catalog.tablespace(default) if default else None
    return replace(table, group=_usable(c, found)) if isinstance(found, TablespaceDesc) else table


def interleaved(c: DdlContext, table: TableDesc, node: ast.CreateTable) -> tuple[TableDesc, ast.ForeignKey]:
    """Apply INTERLEAVE IN PARENT: return the table in its parent's group, and its foreign key to that parent."""
    assert node.interleave is not None
    parent = find_table(c.catalog, c.info, node.interleave.table)
    if parent.group is None or not parent.has_primary_key:
        raise sql_error(
            SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE,
            f'table "{parent.name}" is not co-located',
            hint=f"Run CREATE TABLESPACE, and move the table there with ALTER TABLE {parent.name} SET TABLESPACE. "
            "It needs a primary key.",
        )
    table = in_first_tablespace(c, table, node.storage.tablespace, [parent])
    if table.group != parent.group:
        raise sql_error(
            SqlState.INVALID_TABLE_DEFINITION, "an interleaved table must be in its parent's tablespace"
        )
    count = len(parent.primary.columns)
    if not table.has_primary_key or len(table.primary.columns) < count:
        raise sql_error(
            SqlState.INVALID_TABLE_DEFINITION,
            f'the primary key of table "{table.name}" must begin with that of its parent "{parent.name}"',
        )
    columns = tuple(table.column_at(position).name for position in table.primary.columns[:count])
    return table, replace(node.interleave, columns=columns)


def check_colocated_tables(c: DdlContext, before: Catalog) -> None:
    """After any DDL, refuse a primary key that cannot choose a bucket, and say what stays outside a group."""
    for was, now in c.changes_since(before):
        earlier = was if isinstance(was, TableDesc) else None
        if isinstance(now, TableDesc) and now.group is not None:
            check_group_key(now)
            _note_outsiders(c, earlier if earlier and earlier.group == now.group else None, now)


def check_group_key(table: TableDesc) -> None:
    """Raise 0A000 if a table has a primary key, but cannot be divided by its first column."""
    if not table.has_primary_key or table.has_group_key:
        return
    column = table.column_at(table.primary.columns[0])
    if table.primary.buckets:
        reason = "Its primary key is hash-sharded."
    elif column.type_oid in GROUP_KEY_OIDS:
        reason = f'Its first key column "{column.name}" has a nondeterministic collation.'
    else:
        reason = f'Its first key column "{column.name}" has the type {column_type(column)}.'
    raise FeatureNotSupportedError(
        f'table "{table.name}" cannot be co-located',
        detail=reason,
        hint="The primary key must begin with an integer, a uuid, a text or a varchar.",
    )


def _note_outsiders(c: DdlContext, earlier: TableDesc | None, table: TableDesc) -> None:
    """Name the parts of a table that are newly outside its group. `earlier` is None if it has just joined."""
    group = f'tablespace "{tablespace_name(c.catalog, table)}"'
    had_key = earlier is not None and earlier.has_primary_key
    if not table.has_primary_key:
        if earlier is None or had_key:
            c.note(f'table "{table.name}" stays outside {group} until it has a primary key')
        return
    outside = [one for one in earlier.indexes if not earlier.is_colocated(one)] if earlier and had_key else []
    known = {index.id for index in outside} | {index.name for index in outside}
    key_name = table.column_at(table.primary.columns[0]).name
    for index in table.indexes:
        if not table.is_colocated(index) and known.isdisjoint((index.id, index.name)):
            c.note(
                f'index "{index.name}" stays outside {group}',
                detail=f'Only plain B-tree indexes that begin with "{key_name}" are co-located. '
                "A write that changes another index commits in several ranges.",
            )
