"""Looks up the tables that a DML statement also reads or modifies because of foreign keys.

A catalog look-up during planning makes the plan depend on the object, and DDL conflicts only with plans that depend on
what it changes (rule D9). The functions here therefore look up, by id, every table that a foreign key check or action
may touch, just to record the dependency. DDL on any other table does not affect the plan.

Every table that a statement may write passes through `use_parents` or `use_children`, which also record the plan as
one of its writers (rules Y5 and Y7).
"""

from __future__ import annotations

from txndb.sql.catalog import publications
from txndb.sql.catalog.descriptors import ForeignKeyDesc, IndexDesc, TableDesc
from txndb.sql.catalog.inheritance import hierarchy_of, parents_of, table_of
from txndb.sql.catalog.readset import writers_of
from txndb.sql.catalog.snapshot import Catalog


def keyed_columns(table: TableDesc) -> frozenset[int]:
    """Return the columns that a foreign key may reference, which are those of unique indexes and temporal keys."""
    indexes = (index for index in table.named_indexes if index.unique or index.temporal_key)
    return frozenset(position for index in indexes for position in table.referenced_columns(index))


def tested_columns(table: TableDesc, constraint: ForeignKeyDesc | IndexDesc) -> tuple[int, ...]:
    """Return the positions of the columns that, when updated, require a constraint to be checked again.

    They include the primary key if a later check may have to find the row by it, which applies to an index and to a
    foreign key that is deferrable or has MATCH FULL.
    """
    if isinstance(constraint, IndexDesc) and constraint.where >= 0:
        return (*constraint.columns, constraint.where, *table.primary.columns)
    return (
        (*constraint.columns, *table.primary.columns)
        if isinstance(constraint, IndexDesc) or constraint.deferral or constraint.match == "f"
        else constraint.columns
    )


def use_parents(catalog: Catalog, table: TableDesc, changed: frozenset[int] | None = None) -> None:
    """Make the plan depend on the tables that this table's foreign keys reference, by looking them up.

    For an UPDATE, `changed` holds the assigned column positions, and only the foreign keys that they affect count.
    """
    catalog.note((writers_of(table.id),))
    for key in table.foreign_keys:
        if changed is None or changed & {*tested_columns(table, key)}:
            _use_partitions(catalog, table_of(catalog, key.table_id))


def _use_partitions(catalog: Catalog, table: TableDesc) -> None:
    if table.strategy:
        hierarchy_of(catalog, table)


def use_children(catalog: Catalog, table: TableDesc, changed: frozenset[int] | None = None) -> None:
    """Make the plan depend on the tables whose foreign keys reference this table, by looking them up.

    Actions such as CASCADE are followed transitively. For an UPDATE, `changed` holds the assigned column positions, and
    nothing is looked up unless one of them is in a unique index.
    """
    catalog.note((writers_of(table.id),))
    if changed is not None and not changed & keyed_columns(table):
        return
    seen = {table.id}
    left = [table]
    while left:
        parent = left.pop()
        children = catalog.referencing(parent.id)
        if children:
            _use_partitions(catalog, parent)
        if parent.ancestor_is_referenced:
            left += parents_of(catalog, parent)
        for child in children:
            if child.id in seen:
                continue
            keys = [key for key in child.foreign_keys if key.table_id == parent.id]
            if any(action not in "ar" for key in keys for action in (key.on_delete, key.on_update)):
                seen.add(child.id)
                left.append(child)
                use_parents(catalog, child)
                publications.use_publications(catalog, child.id)
