"""Which tables a publication includes, and which columns identify their rows to a subscriber.

A publication includes a table if it is FOR ALL TABLES, or names the table or its schema. It includes a partition also
if it includes an ancestor. The children of an inheritance parent are named individually when the parent is added.
FOR ALL TABLES leaves out the tables of pg_cron.
"""

from __future__ import annotations

from msgspec.structs import replace

from txndb.sql.catalog.descriptors import (
    ColumnDesc,
    IndexDesc,
    PublicationDesc,
    PublishedTable,
    TableDesc,
    is_unlogged,
    recorded,
)
from txndb.sql.catalog.inheritance import ancestors_of
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.functions.extensions import JOB_RUNNING_EXTENSIONS


def may_be_member(catalog: Catalog, table: TableDesc) -> bool:
    """Whether a publication may name the table, which may be partitioned."""
    return not (table.query or is_unlogged(table) or catalog.tracking(None).is_temporary(table))


def is_publishable(catalog: Catalog, table: TableDesc) -> bool:
    """Whether the table stores rows whose changes can be published."""
    return not table.strategy and may_be_member(catalog, table)


def lists_jobs(catalog: Catalog, table: TableDesc) -> bool:
    """Whether a table belongs to an extension that runs jobs, which must not run on a subscriber too (rule J15)."""
    extensions = (
        catalog.tracking(None).extension(table.database_id, name) for name in JOB_RUNNING_EXTENSIONS
    )
    return any(extension and table.id in extension.member_ids for extension in extensions)


def replica_identity(table: TableDesc) -> str:
    """Return pg_class.relreplident: "d" (DEFAULT), "n" (NOTHING), "f" (FULL) or "i" (USING INDEX)."""
    return str(recorded(table).get("relreplident", "d"))


def with_replica_identity(table: TableDesc, identity: str) -> TableDesc:
    return replace(table, recorded=tuple((dict(table.recorded) | {"relreplident": identity}).items()))


def identity_index(table: TableDesc) -> IndexDesc | None:
    """Return the index that serves as the replica identity, if any."""
    match replica_identity(table):
        case "d" if (primary := table.declared_primary_key) and not primary.deferral:
            return primary
        case "i":
            return next(
                (index for index in table.named_indexes if index.valid and recorded(index, "indisreplident")),
                None,
            )
    return None


def identity_columns(table: TableDesc) -> tuple[int, ...]:
    """Return the sorted positions of the replica identity's columns, or () if the table has none."""
    if replica_identity(table) == "f":
        return tuple(column.position for column in table.columns if not column.hidden)
    index = identity_index(table)
    return () if index is None else tuple(sorted(set(index.columns)))


def lineage_of(catalog: Catalog, table: TableDesc) -> list[TableDesc]:
    """Return a table and the partitioned tables above it, nearest first.

    The ancestors stay out of the read set. DDL that moves one of them also counts as a change of its partitions.
    """
    return [table, *ancestors_of(catalog.tracking(None), table)]


def publications_of(catalog: Catalog, table: TableDesc) -> list[PublicationDesc]:
    """Return the publications that include a table's rows.

    The caller then conflicts with DDL that changes one of them or publishes the table (rules D9, X10).
    """
    object_ids = [table.database_id]
    for relative in lineage_of(catalog, table):
        object_ids += (relative.id, relative.schema_id)
    by_id = {
        publication.id: publication
        for object_id in object_ids
        for publication in catalog.publications_naming(table.database_id, object_id)
    }
    if not by_id or not is_publishable(catalog, table):
        return []
    return [publication for publication in by_id.values() if published_as(catalog, publication, table)]


def use_publications(catalog: Catalog, table_id: int) -> None:
    """Add the publications of a table that a plan writes to the plan's catalog read set (rule X10).

    Otherwise a writer that was planned before CREATE PUBLICATION could commit after it, without following its rules.
    """
    table = catalog.descriptors.get(table_id)
    if isinstance(table, TableDesc):  # It may be a view with INSTEAD OF triggers.
        publications_of(catalog, table)


def published_as(catalog: Catalog, publication: PublicationDesc, table: TableDesc) -> TableDesc | None:
    """Return the table under whose name a publication sends the changes of `table`, or None if it sends none."""
    if table.database_id != publication.database_id:
        return None
    for relative in reversed(lineage_of(catalog, table)):
        if (
            (publication.all_tables and not lists_jobs(catalog, relative))
            or publication.has_schema(relative.schema_id)
            or publication.member(relative.id)
        ):
            return relative if publication.via_root else table
    return None


def only_truncates_roots(publication: PublicationDesc) -> bool:
    """Whether a publication sends nothing but the truncation of partitioned tables.

    Unlike in PostgreSQL, it does not rename the changes that other publications send as those of partitions. It only
    adds its table to their TRUNCATE, which a PostgreSQL subscriber needs if that table has a foreign key.
    """
    return publication.via_root and set(publication.actions) == {"truncate"}


def restriction_of(publication: PublicationDesc, relation: TableDesc) -> PublishedTable | None:
    """Return the member whose column list and row filter apply. None do if the whole schema is published."""
    return None if publication.has_schema(relation.schema_id) else publication.member(relation.id)


def published_columns(publication: PublicationDesc, relation: TableDesc) -> tuple[ColumnDesc, ...]:
    """Return the columns that are sent, which by default leave out generated ones (rule X9)."""
    member = restriction_of(publication, relation)
    if member is not None and member.columns:
        return tuple(column for column in relation.columns if column.position in member.columns)
    return tuple(
        column
        for column in relation.columns
        if not (column.hidden or column.is_computed_on_read)
        and (column.generated is None or publication.sends_generated)
    )
