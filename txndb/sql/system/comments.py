"""Comments on stored objects: pg_description and the functions that look comments up."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from msgspec.structs import replace

from txndb.sql.bridge import wait
from txndb.sql.catalog.dependencies import PARTS
from txndb.sql.catalog.descriptors import (
    INDEX_COMMENT,
    PUBLIC_SCHEMA_ID,
    DatabaseDesc,
    IndexDesc,
    PublicationDesc,
    RoleDesc,
    SchemaDesc,
    SchemaObject,
    TableDesc,
    TablespaceDesc,
    TypeDesc,
    ViewDesc,
    recorded,
)
from txndb.sql.catalog.large_objects import has_large_object_comments
from txndb.sql.catalog.names import by_oid
from txndb.sql.catalog.part_oids import check_part
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.virtual import CatalogContext
from txndb.sql.functions.definition import CatalogFunction
from txndb.sql.functions.extensions import PLPGSQL
from txndb.sql.system.dependencies import Location, locate
from txndb.sql.system.large_objects import comment_on
from txndb.sql.system.lookup import find_rows
from txndb.sql.system.objects import not_null_constraints
from txndb.sql.system.relations import Row, View, catalog_oid
from txndb.sql.system.sections import each, whole
from txndb.sql.types.core import INT4, NAME, OID, TEXT


def _comments(
    catalog: Catalog, database_id: int, found: SchemaObject | SchemaDesc
) -> Iterator[tuple[Location, str]]:
    """Yield the location and the comment of an object, and of its columns, indexes, constraints, etc.

    The comment is empty if there is none.
    """
    is_public = found.id == PUBLIC_SCHEMA_ID
    yield locate(found), _of_public(catalog, database_id, found.comment) if is_public else found.comment
    if isinstance(found, PublicationDesc):
        return  # Its members have no comments.
    for column in getattr(found, "columns", ()):
        yield ("pg_class", found.id, column.position + 1), column.comment
    if isinstance(found, TableDesc | TypeDesc):
        for at, check in enumerate(found.checks):
            yield ("pg_constraint", check_part(found, at).id, 0), check.comment
        for oid, constraint, _ in not_null_constraints(catalog, found):
            yield ("pg_constraint", oid, 0), constraint.comment
    for kind in PARTS.values():
        for part in getattr(found, kind.field, ()) if kind.field not in ("columns", "checks") else ():
            is_constraint = isinstance(part, IndexDesc) and part.constraint
            oid = part.oid if isinstance(part, IndexDesc) else part.id
            yield ("pg_constraint" if is_constraint else kind.system_catalog, oid, 0), part.comment
            if is_constraint:
                yield ("pg_class", oid, 0), recorded(part).get(INDEX_COMMENT, "")


def _of_public(catalog: Catalog, database_id: int, shared_comment: str) -> str:
    database = catalog.by_id(database_id)
    if isinstance(database, DatabaseDesc) and database.public_comment is not None:
        return database.public_comment
    # Without PostgreSQL's default comment, restoring a dump into PostgreSQL would remove it.
    return shared_comment or "standard public schema"


def _descriptions(view: View, found: SchemaObject | SchemaDesc) -> Iterator[Row]:
    for (name, oid, number), text in _comments(view.catalog, view.info.database_id, found):
        if text:
            yield {"objoid": oid, "classoid": catalog_oid(name), "objsubid": number, "description": text}


@each(SchemaDesc)
def _of_own_schema(view: View, schema: SchemaDesc) -> Iterable[Row]:
    return _descriptions(view, schema) if schema.database_id else ()


@whole
def _of_initial_objects(view: View) -> Iterator[Row]:
    """List the comments on the shared schema `public`, and on plpgsql while it has no stored descriptor."""
    here = view.info.database_id
    if (public := view.catalog.schema("public", here)) is not None and not public.database_id:
        yield from _descriptions(view, public)
    if (plpgsql := view.catalog.extension(here, PLPGSQL.name)) is not None and plpgsql.id == PLPGSQL.id:
        yield from _descriptions(view, plpgsql)


pg_description = _of_own_schema + each(SchemaObject)(_descriptions) + _of_initial_objects


def pg_shdescription(view: View) -> Iterator[Row]:
    """List comments on roles, databases and tablespaces."""
    catalog = view.catalog
    shared: list[RoleDesc | DatabaseDesc | TablespaceDesc] = [
        *catalog.roles(),
        *catalog.databases(),
        *catalog.tablespaces(),
    ]
    for found in shared:
        if found.comment:
            classoid = catalog_oid(found.KIND.system_catalog)
            yield {"objoid": found.id, "classoid": classoid, "description": found.comment}


def _of_object(context: CatalogContext, oid: int, catalog_name: str | None = None) -> str | None:
    catalog = context.catalog.tracking(None)
    rows = find_rows(replace(context, catalog=catalog), "pg_description", objoid=oid)
    by_catalog = {row["classoid"]: row["description"] for row in rows if not row["objsubid"]}
    may_be_large_object = catalog_name == "pg_largeobject" or (catalog_name is None and not by_catalog)
    if may_be_large_object and has_large_object_comments(catalog, context.info.database_id):
        return wait(comment_on(catalog, context.info, oid))
    return (
        by_catalog.get(catalog_oid(catalog_name))
        if catalog_name is not None
        else next(iter(by_catalog.values()), None)
    )


def _of_column(context: CatalogContext, oid: int, number: int) -> str | None:
    found = by_oid(context, oid)
    columns = found.columns if isinstance(found, TableDesc | ViewDesc | TypeDesc) else ()
    return next((c.comment for c in columns if c.position + 1 == number and c.comment), None)


def _of_shared(context: CatalogContext, oid: int, catalog_name: str) -> str | None:
    found = by_oid(context, oid)
    kind = {"pg_database": DatabaseDesc, "pg_authid": RoleDesc, "pg_tablespace": TablespaceDesc}.get(
        catalog_name
    )
    return found.comment or None if found is not None and type(found) is kind else None


def comment_functions() -> Iterator[CatalogFunction]:
    """Return the functions obj_description, col_description and shobj_description."""
    yield CatalogFunction("obj_description", (OID, NAME), TEXT, _of_object, optional=1)
    yield CatalogFunction("shobj_description", (OID, NAME), TEXT, _of_shared)
    yield CatalogFunction("col_description", (OID, INT4), TEXT, _of_column)
