"""Adapts a catalog to a snapshot that is older than it, by comparing it with the catalog of that time (rule S3)."""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import replace

from txndb.sql.catalog.descriptors import TableDesc, column_type
from txndb.sql.catalog.inheritance import children_of, hierarchy_of, table_of
from txndb.sql.catalog.newer_facts import NewerFacts, combined, facts_added
from txndb.sql.catalog.snapshot import Catalog


def facts_of_changed_tables(past: Catalog, present: Catalog) -> Iterator[tuple[int, NewerFacts]]:
    """Yield the id of each new or changed table, with the indexes and constraints that it has gained."""
    for before, after in present.changes_since(past):
        if isinstance(after, TableDesc):
            yield after.id, facts_added(before, after)


def facts_since(past: Catalog, present: Catalog) -> dict[int, NewerFacts]:
    """Return all that `present` says about the rows of tables, and that `past` does not."""
    changed = (
        table for change in present.changes_since(past) for table in change if isinstance(table, TableDesc)
    )
    facts = {}
    for parent_id in sorted({parent_id for table in changed for parent_id in table.parent_ids}):
        former = _children(past, parent_id)
        former_bounds = {(child.id, child.bound) for child in former}
        moved = former_bounds ^ {(child.id, child.bound) for child in _children(present, parent_id)}
        if moved and parent_id in present.descriptors:
            moved_ids = frozenset(child_id for child_id, _ in moved)
            facts[parent_id] = NewerFacts(moved_child_ids=moved_ids, former_children=tuple(former))
    return combined(facts, facts_of_changed_tables(past, present))


def _children(catalog: Catalog, table_id: int) -> list[TableDesc]:
    table = catalog.descriptors.get(table_id)
    return children_of(catalog, table) if isinstance(table, TableDesc) else []


def for_queries_at(past: Catalog, present: Catalog) -> Catalog:
    """Return `present` as a catalog for queries that read a snapshot whose catalog was `past`.

    A table that was truncated, refreshed or moved since, or has other partitions, gets its former storage back. If it
    is new or also has other columns, it cannot be read. Nothing may be written or locked through the result.
    """
    key = "for queries at", past.version
    if isinstance(cached := present.derived.get(key), Catalog):
        return cached
    catalog = present.with_changes(_former_tables(past, present), ())
    facts = facts_since(past, catalog)
    for table_id, newer in facts.items():
        if newer.moved_child_ids or table_of(catalog, table_id).primary.id in newer.index_ids:
            facts[table_id] = replace(newer, is_unreadable=True)
    catalog = present.derived[key] = catalog.with_newer_facts(facts)
    return catalog


def _former_tables(past: Catalog, present: Catalog) -> Iterator[TableDesc]:
    """Yield the tables that can have their former storage back, and the partitions that those have lost."""
    for before, after in present.changes_since(past):
        if not (isinstance(before, TableDesc) and isinstance(after, TableDesc)):
            continue
        if _storage(before) == _storage(after) or _layout(before) != _layout(after):
            continue
        dropped = [table for table in hierarchy_of(past, before) if table.id not in present.descriptors]
        if all(_can_bind(present, table) for table in (before, *dropped)):
            # Only the parent leads to these, because their names and privileges are gone.
            yield from (replace(table, schema_id=0) for table in dropped)
            yield _with_former_storage(before, after)


def _storage(table: TableDesc) -> object:
    return table.primary.id, table.child_ids, table.parent_ids, table.bound


def _layout(table: TableDesc) -> object:
    return [
        (column.position, column.name, column_type(column), column.fields)
        for column in table.columns
        if not column.hidden
    ]


def _can_bind(catalog: Catalog, table: TableDesc) -> bool:
    """Whether the functions and types still exist that a scan of a former table would bind."""
    definitions = [column.generated for column in table.columns if column.generated is not None]
    definitions += [part.expression for part in table.partition_key]
    return all(used in catalog.descriptors for definition in definitions for used in definition.used_ids)


def _with_former_storage(before: TableDesc, after: TableDesc) -> TableDesc:
    """Return a table's former descriptor with its present name and privileges."""
    column_acls = {column.position: column.acl for column in after.columns}
    return replace(
        before,
        name=after.name,
        schema_id=after.schema_id,
        owner_id=after.owner_id,
        acl=after.acl,
        columns=tuple(replace(column, acl=column_acls.get(column.position, ())) for column in before.columns),
        policies=after.policies,
        row_security=after.row_security,
        forces_row_security=after.forces_row_security,
    )
