"""Table look-up by name, for DDL and utility statements."""

from __future__ import annotations

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.binder.scope import must_be_here
from txndb.sql.catalog.descriptors import (
    ColumnDesc,
    SequenceDesc,
    TableDesc,
    TypeDesc,
    ViewDesc,
    undefined_column,
)
from txndb.sql.catalog.snapshot import Catalog, Relation
from txndb.sql.catalog.virtual import CatalogContext, SessionInfo, VirtualTable
from txndb.sql.catalog.visibility import NamedIndex, find_relation
from txndb.sql.parse import ast


def schema_id_of(catalog: Catalog, info: SessionInfo, name: ast.Name) -> int:
    """Return the id of the schema in which a relation or index name resolves.

    If no schema of the search path has that name, return the first schema that exists, or else 0.
    """
    must_be_here(info, name)
    schemas = info.schemas_to_search(catalog, name.schema)
    found = find_relation(CatalogContext(catalog, info), name.parts)
    if isinstance(found, NamedIndex):
        return found.table.schema_id
    if found is not None and not isinstance(found, VirtualTable):
        return found.schema_id
    return next((schema.id for schema in catalog.schemas_named(info.database_id, schemas)), 0)


def place_of(catalog: Catalog, info: SessionInfo, name: ast.Name) -> tuple[int, str, int]:
    """Return the (database id, name, schema id) under which to look up the named relation or index in the catalog."""
    return info.database_id, name.name, schema_id_of(catalog, info, name)


def must_own_named(catalog: Catalog, info: SessionInfo, name: ast.Name, or_have: str = "") -> Relation | None:
    """Return the named relation, or the named index's table, if any.

    Raise 42501 unless the user owns it, or has the privilege `or_have` on it.
    """
    place = place_of(catalog, info, name)
    index = catalog.index(*place)
    found = index[0] if index is not None else catalog.relation(*place)
    if found is not None and not (or_have and info.acl_checker(catalog).has(found, or_have)):
        info.acl_checker(catalog).must_own(found, f"index {name.name}" if index else "")
    return found


def find_table(catalog: Catalog, info: SessionInfo, name: ast.Name) -> TableDesc:
    """Return the stored table with this name, or raise 42P01."""
    table = maybe_table(catalog, info, name)
    if table is None:
        raise sql_error(SqlState.UNDEFINED_TABLE, f'relation "{name}" does not exist', position=name.pos)
    return table


def maybe_table(catalog: Catalog, info: SessionInfo, name: ast.Name) -> TableDesc | None:
    """Return the stored table with this name, or None. Raise 42809 for another kind of relation."""
    place = place_of(catalog, info, name)
    found = catalog.relation(*place)
    if isinstance(found, SequenceDesc | ViewDesc) or (found is None and catalog.index(*place)):
        raise sql_error(SqlState.WRONG_OBJECT_TYPE, f'"{name.name}" is not a table', position=name.pos)
    return found


def column_of(table: TableDesc | ViewDesc | TypeDesc, name: str) -> ColumnDesc:
    """Return the visible column with this name, or raise 42703."""
    for column in table.columns:
        if column.name == name and not column.hidden:
            return column
    raise undefined_column(table.name, name)
