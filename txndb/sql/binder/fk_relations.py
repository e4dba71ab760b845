"""The tables that a change of rows also reads or changes, because of foreign keys.

A plan uses what was looked up for it (rule D9). So whoever plans a change looks up, by id, whatever the change may come
to; DDL on other tables, related or not, does not concern it.
"""

from __future__ import annotations

from txndb.sql.catalog.descriptors import ForeignKeyDesc, IndexDesc, TableDesc
from txndb.sql.catalog.inheritance import family_of, parents_of, table_of
from txndb.sql.catalog.snapshot import Catalog


def keyed_columns(table: TableDesc) -> frozenset[int]:
    """The columns that a foreign key may refer to: those of unique indexes."""
    keys = (table.primary, *table.indexes) if table.has_primary_key else table.indexes
    return frozenset(position for index in keys if index.unique for position in index.columns)


def tested_columns(table: TableDesc, constraint: ForeignKeyDesc | IndexDesc) -> tuple[int, ...]:
    """The columns whose change has a constraint tested anew. One that is deferred finds rows by their primary key."""
    if isinstance(constraint, IndexDesc) and constraint.where >= 0:
        return (*constraint.columns, constraint.where, *table.primary.columns)
    return (
        (*constraint.columns, *table.primary.columns)
        if constraint.deferral or isinstance(constraint, IndexDesc)
        else constraint.columns
    )


def use_parents(catalog: Catalog, table: TableDesc, changed: frozenset[int] | None = None) -> None:
    """Rows come, or these of their columns change: the rows that they refer to are looked for."""
    for key in table.foreign_keys:
        if changed is None or changed & {*tested_columns(table, key)}:
            _use_partitions(catalog, table_of(catalog, key.table_id))


def _use_partitions(catalog: Catalog, table: TableDesc) -> None:
    if table.strategy:
        family_of(catalog, table)


def use_children(catalog: Catalog, table: TableDesc, changed: frozenset[int] | None = None) -> None:
    """Rows go, or these of their columns change: so may those that refer to them, and those that refer to these."""
    if changed is not None and not changed & keyed_columns(table):
        return
    seen = {table.id}
    left = [table]
    while left:
        parent = left.pop()
        if parent.referenced_by:
            _use_partitions(catalog, parent)
        if parent.ancestor_is_referenced:
            left += parents_of(catalog, parent)
        for child_id in parent.referenced_by:
            child = catalog.by_id(child_id)
            if not isinstance(child, TableDesc) or child.id in seen:
                continue
            keys = [key for key in child.foreign_keys if key.table_id == parent.id]
            if any(action not in "ar" for key in keys for action in (key.on_delete, key.on_update)):
                seen.add(child.id)
                left.append(child)
                use_parents(catalog, child)
