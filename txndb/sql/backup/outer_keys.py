"""Validates the foreign keys from restored tables to tables that the cluster already had."""

from __future__ import annotations

from collections.abc import Mapping

from msgspec.structs import replace

from txndb.exceptions import SqlError
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.backup.selection import LEAVE_KEY_OUT, Selection
from txndb.sql.catalog.descriptors import ForeignKeyDesc, TableDesc
from txndb.sql.catalog.inheritance import table_of
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.integrity.foreign_keys import add_foreign_key
from txndb.sql.parse import ast


async def validate_outer_keys(c: DdlContext, selection: Selection, ids: Mapping[int, int]) -> None:
    """Make all checks of ALTER TABLE … ADD FOREIGN KEY, for the keys that the new descriptors already have."""
    info = c.info
    for old_id, name in selection.outer_keys:
        table = table_of(c.catalog, ids[old_id])
        key = next(key for key in table.foreign_keys if key.name == name)
        c.info = replace(info, database_id=table.database_id)
        try:
            await add_foreign_key(c, table, _syntax_of(c, table, key), key.name, key.id)
        except SqlError as error:
            if error.code in (SqlState.FOREIGN_KEY_VIOLATION, SqlState.INVALID_FOREIGN_KEY):
                error.hint = f"Repair the referenced table first, or {LEAVE_KEY_OUT}"
            raise
        finally:
            c.info = info


def _syntax_of(c: DdlContext, table: TableDesc, key: ForeignKeyDesc) -> ast.ForeignKey:
    parent = table_of(c.catalog, key.table_id)
    return ast.ForeignKey(
        key.name,
        tuple(table.column_at(position).name for position in key.columns),
        ast.Name((c.catalog.descriptors[parent.schema_id].name, parent.name)),
        tuple(parent.column_at(position).name for position in key.referenced),
        match="FULL" if key.match == "f" else "SIMPLE",
        valid=key.valid,
        enforced=key.enforced,
        has_period=key.has_period,
    )
