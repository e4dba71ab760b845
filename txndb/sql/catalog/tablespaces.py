"""Finds tablespaces by name and by oid, including the built-in ones, which have no descriptors."""

from __future__ import annotations

from typing import Final

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.catalog.descriptors import IndexDesc, TableDesc, TablespaceDesc
from txndb.sql.catalog.parameters import SETTINGS
from txndb.sql.catalog.snapshot import Catalog

REFERENCE_TABLESPACE: Final = "txndb_reference"
"""The tablespace of reference tables (rule N9)."""
BUILT_IN_TABLESPACES: Final = {"pg_default": 1663, "pg_global": 1664, REFERENCE_TABLESPACE: 1665}


def reference_tables(catalog: Catalog) -> list[TableDesc]:
    """Return the reference tables of all databases."""
    tables = (table for database in catalog.databases() for table in catalog.tables(database.id))
    return [table for table in tables if table.is_reference]


def find_tablespace(catalog: Catalog, name: str) -> TablespaceDesc:
    """Return a user's tablespace. Raise 42704 if there is none, or 0A000 for a built-in one."""
    if name in BUILT_IN_TABLESPACES:
        raise sql_error(SqlState.FEATURE_NOT_SUPPORTED, f'tablespace "{name}" is built in, and is no group')
    found = catalog.tablespace(name)
    if found is None:
        raise sql_error(SqlState.UNDEFINED_OBJECT, f'tablespace "{name}" does not exist')
    return found


def check_default_tablespace(catalog: Catalog, name: str) -> None:
    """Raise 22023 unless a value of the setting `default_tablespace` is empty or names a tablespace."""
    if name and name not in BUILT_IN_TABLESPACES and catalog.tablespace(name) is None:
        raise SETTINGS["default_tablespace"].invalid(name)


def tablespace_oid(table: TableDesc, index: IndexDesc | None = None) -> int:
    """Return the oid of the tablespace of a table or of one of its indexes, or 0 for the default."""
    if table.is_reference:
        return BUILT_IN_TABLESPACES[REFERENCE_TABLESPACE]
    if table.group is None or (index is not None and not table.is_colocated(index)):
        return 0
    return table.group.id


def tablespace_name(catalog: Catalog, table: TableDesc, index: IndexDesc | None = None) -> str | None:
    """Like `tablespace_oid`, but return the name, or None for the default."""
    if table.is_reference:
        return REFERENCE_TABLESPACE
    found = catalog.by_id(oid) if (oid := tablespace_oid(table, index)) else None
    return None if found is None else found.name
