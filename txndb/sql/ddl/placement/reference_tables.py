"""Puts tables into the tablespace `txndb_reference`, and refuses those that cannot be reference tables (rule N9)."""

from __future__ import annotations

from msgspec.structs import replace

from txndb.exceptions import FeatureNotSupportedError
from txndb.sql.catalog.descriptors import TableDesc
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.ddl.context import DdlContext


def as_reference_table(table: TableDesc) -> TableDesc:
    """Return the table as a reference table. Its version is new, because nodes may have cached an earlier one."""
    if table.is_reference:
        return table
    return replace(table, group=None, is_reference=True, reference_version=table.reference_version + 1)


def check_reference_tables(c: DdlContext, before: Catalog) -> None:
    """After any DDL, raise 0A000 if it has made a reference table of a kind that cannot be one."""
    for _, table in c.changes_since(before):
        if isinstance(table, TableDesc) and table.is_reference and (reason := _obstacle(c.catalog, table)):
            raise FeatureNotSupportedError(f'"{table.name}" cannot be a reference table', detail=reason)


def _obstacle(catalog: Catalog, table: TableDesc) -> str:
    if table.strategy:
        return "It is partitioned."
    if table.bound is not None:
        return "It would be a partition."
    if table.parent_ids or table.child_ids:
        return "It would take part in inheritance."
    if table.query:
        return "It is a materialized view."
    return "It is temporary." if catalog.is_temporary(table) else ""
