"""Comments on stored objects: pg_description and the functions that look comments up."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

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
from txndb.sql.catalog.readset import LookupKey
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.virtual import CatalogContext
from txndb.sql.functions.definition import CatalogFunction
from txndb.sql.system.dependencies import Location, locate
from txndb.sql.system.large_objects import comment_on
from txndb.sql.system.objects import not_null_constraints
from txndb.sql.system.relations import Row, View, catalog_oid
from txndb.sql.types.core import INT4, NAME, OID, TEXT


def _comments(catalog: Catalog, database_id: int) -> Iterator[tuple[Location, str]]:
    """Yield the location and the comment of each object of a database, and of its columns, indexes, constraints, etc.

    The comment is empty if there is none.
    """
    objects: list[SchemaObject | SchemaDesc] = [
        *catalog.contents(database_id),
        *catalog.schemas(database_id),
        *catalog.extensions(database_id),
    ]
    for found in {one.id: one for one in objects}.values():
        is_public = found.id == PUBLIC_SCHEMA_ID
        yield locate(found), _of_public(catalog, database_id, found.comment) if is_public else found.comment
        if isinstance(found, PublicationDesc):
            continue  # Its members have no comments.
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


def pg_description(view: View) -> Iterator[Row]:
    for (name, oid, number), text in _comments(view.catalog, view.info.database_id):
        if text:
            yield {"objoid": oid, "classoid": catalog_oid(name), "objsubid": number, "description": text}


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
    by_catalog = _by_oid(catalog, context.info.database_id).get(oid, {})
    may_be_large_object = catalog_name == "pg_largeobject" or (catalog_name is None and not by_catalog)
    if may_be_large_object and has_large_object_comments(catalog, context.info.database_id):
        return wait(comment_on(catalog, context.info, oid))
    return by_catalog.get(catalog_name) if catalog_name is not None else next(iter(by_catalog.values()), None)


def _by_oid(catalog: Catalog, database_id: int) -> dict[int, dict[str, str]]:
    """Return the comments on a database's objects (not on columns), keyed by oid and then by system catalog name.

    The result is cached with the catalog, because clients call obj_description for every table that they list.
    """
    key = ("pgcatalog comments", database_id)
    kept: Any = catalog.derived.get(key)
    if kept is None:
        noted: set[LookupKey] = set()
        found: dict[int, dict[str, str]] = {}
        for (name, oid, number), text in _comments(catalog.tracking(noted), database_id):
            if text and not number:
                found.setdefault(oid, {})[name] = text
        kept = catalog.derived[key] = found, noted
    found, noted = kept
    catalog.note(noted)
    return found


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
