"""The system catalogs and functions that describe publications. Subscribers query them to learn what to copy."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.binder.printing import definition_sql
from txndb.sql.bridge import yield_point
from txndb.sql.catalog.descriptors import PUBLISHED_ACTIONS, PublicationDesc, PublishedTable, TableDesc
from txndb.sql.catalog.inheritance import table_of, visible_columns
from txndb.sql.catalog.names import by_oid
from txndb.sql.catalog.publications import (
    identity_index,
    lineage_of,
    may_be_member,
    only_truncates_roots,
    published_as,
    published_columns,
    restriction_of,
)
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.virtual import CatalogContext
from txndb.sql.functions.definition import CatalogFunction
from txndb.sql.system.lookup import find_row
from txndb.sql.system.relations import Row, View, handle
from txndb.sql.system.sections import each, later
from txndb.sql.types.core import ANY, BOOL, INT2VECTOR, OID, PG_NODE_TREE, RECORD, REGCLASS

_UNRESTRICTED: Final = PublishedTable(id=0, table_id=0)


@each(PublicationDesc)
def pg_publication(view: View, publication: PublicationDesc) -> Iterator[Row]:
    yield {
        "oid": publication.id,
        "pubname": publication.name,
        "pubowner": publication.owner_id,
        "puballtables": publication.all_tables,
        "pubgencols": "s" if publication.sends_generated else "n",
        "pubviaroot": publication.via_root,
        **{f"pub{action}": action in publication.actions for action in PUBLISHED_ACTIONS},
    }


@each(PublicationDesc)
def pg_publication_namespace(view: View, publication: PublicationDesc) -> Iterator[Row]:
    for member in publication.schemas:
        yield {"oid": member.id, "pnpubid": publication.id, "pnnspid": member.schema_id}


@each(PublicationDesc)
def pg_publication_rel(view: View, publication: PublicationDesc) -> Iterator[Row]:
    for member in publication.tables:
        yield {
            "oid": member.id,
            "prpubid": publication.id,
            "prrelid": member.table_id,
            "prqual": _filter_handle(publication, member),
            "prattrs": [position + 1 for position in member.columns] or None,
        }


@each(PublicationDesc)
def pg_publication_tables(view: View, publication: PublicationDesc) -> Iterator[Row]:
    for table, member in _published_tables(view.catalog, publication):
        listed = [column.name for column in published_columns(publication, table)]
        yield {
            "pubname": publication.name,
            "schemaname": view.catalog.descriptors[table.schema_id].name,
            "tablename": table.name,
            "attnames": listed or list(visible_columns(table)) or None,
            "rowfilter": member.row_filter and later(definition_sql, member.row_filter, table),
        }


def _published_tables(
    catalog: Catalog, publication: PublicationDesc
) -> Iterator[tuple[TableDesc, PublishedTable]]:
    """Yield the tables under whose names changes are sent, each with its column list and row filter."""
    for table in catalog.tables(publication.database_id):
        yield_point()
        if table.strategy and not publication.via_root:
            continue
        if published_as(catalog, publication, table) is table and may_be_member(catalog, table):
            yield table, restriction_of(publication, table) or _UNRESTRICTED


def _filter_handle(publication: PublicationDesc, member: PublishedTable) -> str | None:
    return None if member.row_filter is None else handle("FILTER", publication.id, member.table_id)


def filter_text(
    context: CatalogContext, publication: PublicationDesc, table_id: int, *, pretty: bool
) -> str | None:
    """Print a table's row filter for pg_get_expr."""
    member = publication.member(table_id)
    if member is None or member.row_filter is None:
        return None
    return definition_sql(context, member.row_filter, table_of(context.catalog, table_id), pretty)


def _publication_named(context: CatalogContext, name: str) -> PublicationDesc:
    publication = context.catalog.publication(context.info.database_id, name)
    if publication is None:
        raise sql_error(SqlState.UNDEFINED_OBJECT, f'publication "{name}" does not exist')
    return publication


def _tables_of(context: CatalogContext, names: str | list[Datum]) -> list[tuple[Datum, ...]]:
    """Implement pg_get_publication_tables, which takes a name or a VARIADIC array of names.

    It leaves out the partitions whose changes another of the publications sends as those of an ancestor.
    """
    catalog = context.catalog
    publications = [
        _publication_named(context, str(name)) for name in (names if isinstance(names, list) else [names])
    ]
    found = [
        (publication, table, member)
        for publication in publications
        for table, member in _published_tables(catalog, publication)
    ]
    renaming_ids = {table.id for publication, table, _ in found if not only_truncates_roots(publication)}
    return [
        (
            publication.id,
            table.id,
            [column.position + 1 for column in published_columns(publication, table)] or None,
            _filter_handle(publication, member),
        )
        for publication, table, member in found
        if not any(ancestor.id in renaming_ids for ancestor in lineage_of(catalog, table)[1:])
    ]


def _is_publishable(context: CatalogContext, oid: int) -> bool | None:
    table = by_oid(context, oid)
    if isinstance(table, TableDesc):
        return may_be_member(context.catalog, table)
    return False if find_row(context, "pg_class", oid=oid) else None


def _identity_index(context: CatalogContext, oid: int) -> int | None:
    table = by_oid(context, oid)
    index = identity_index(table) if isinstance(table, TableDesc) else None
    return None if index is None else index.oid


def publication_functions() -> Iterator[CatalogFunction]:
    columns = ((OID, "pubid"), (OID, "relid"), (INT2VECTOR, "attrs"), (PG_NODE_TREE, "qual"))
    yield CatalogFunction("pg_get_publication_tables", (ANY,), RECORD, _tables_of, columns=columns)
    yield CatalogFunction("pg_relation_is_publishable", (REGCLASS,), BOOL, _is_publishable)
    yield CatalogFunction("pg_get_replica_identity_index", (REGCLASS,), REGCLASS, _identity_index)
