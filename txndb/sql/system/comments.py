"""Comments on stored objects: pg_description and the functions that look comments up."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from txndb.sql.catalog.descriptors import DatabaseDesc, RoleDesc, TableDesc, TypeDesc, ViewDesc
from txndb.sql.catalog.names import by_oid
from txndb.sql.catalog.readset import LookupKey
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.virtual import CatalogContext, CatalogFunction
from txndb.sql.system.dependencies import PG_PROC, PG_TYPE
from txndb.sql.system.domains import domain_checks
from txndb.sql.system.extensions import PG_EXTENSION, extension_oid
from txndb.sql.system.objects import PG_CLASS, PG_CONSTRAINT, check_oid
from txndb.sql.system.relations import Row, View
from txndb.sql.system.roles import PG_POLICY
from txndb.sql.system.statistics import PG_STATISTIC_EXT

PG_NAMESPACE: Final = 2615
PG_DATABASE: Final = 1262
PG_AUTHID: Final = 1260
_SYSTEM_CATALOGS: Final = {
    "pg_class": PG_CLASS,
    "pg_namespace": PG_NAMESPACE,
    "pg_constraint": PG_CONSTRAINT,
    "pg_type": PG_TYPE,
    "pg_proc": PG_PROC,
    "pg_statistic_ext": PG_STATISTIC_EXT,
    "pg_trigger": 2620,
    "pg_extension": PG_EXTENSION,
    "pg_policy": PG_POLICY,
}

Place = tuple[int, int, int]
"""The address of a comment: (system catalog oid, object oid, column number)."""


def _comments(catalog: Catalog, database_id: int) -> Iterator[tuple[Place, str]]:
    """Yield the comments on a database's objects."""
    for found in catalog.relations(database_id):
        yield (PG_CLASS, found.id, 0), found.comment
        if isinstance(found, TableDesc | ViewDesc):
            yield from (((_SYSTEM_CATALOGS["pg_trigger"], t.id, 0), t.comment) for t in found.triggers)
            for column in found.columns:
                yield (PG_CLASS, found.id, column.position + 1), column.comment
        if isinstance(found, TableDesc):
            for index in (found.primary, *found.indexes):
                yield (PG_CONSTRAINT if index.constraint else PG_CLASS, index.id, 0), index.comment
            for place, check in enumerate(found.checks):
                yield (PG_CONSTRAINT, check_oid(found, place), 0), check.comment
            yield from (((PG_STATISTIC_EXT, one.id, 0), one.comment) for one in found.statistics)
            yield from (((PG_POLICY, one.id, 0), one.comment) for one in found.policies)
            for key in found.foreign_keys:
                yield (PG_CONSTRAINT, key.id, 0), key.comment
    for type_ in catalog.types(database_id):
        yield (PG_TYPE, type_.oid, 0), type_.comment
        yield from (((PG_CLASS, type_.id, c.position + 1), c.comment) for c in type_.columns)
    for oid, _, check in domain_checks(catalog, database_id):
        yield (PG_CONSTRAINT, oid, 0), check.comment
    for function in catalog.functions(database_id):
        yield (PG_PROC, function.id, 0), function.comment
    for extension in catalog.extensions(database_id):
        yield (PG_EXTENSION, extension_oid(extension), 0), extension.comment
    for schema in catalog.schemas(database_id):
        # Without PostgreSQL's default comment on public, restoring a dump there would remove it.
        yield (
            (PG_NAMESPACE, schema.id, 0),
            schema.comment or "standard public schema" * (schema.name == "public"),
        )


def pg_description(view: View) -> Iterator[Row]:
    for (classoid, oid, number), text in _comments(view.catalog, view.info.database_id):
        if text:
            yield {"objoid": oid, "classoid": classoid, "objsubid": number, "description": text}


def pg_shdescription(view: View) -> Iterator[Row]:
    """Comments on roles and databases."""
    for role in view.catalog.roles():
        if role.comment:
            yield {"objoid": role.id, "classoid": PG_AUTHID, "description": role.comment}
    for database in view.catalog.databases():
        if database.comment:
            yield {"objoid": database.id, "classoid": PG_DATABASE, "description": database.comment}


def _of_object(context: CatalogContext, oid: int, catalog_name: str | None = None) -> str | None:
    wanted = _SYSTEM_CATALOGS.get(catalog_name) if catalog_name is not None else None
    if catalog_name is not None and wanted is None:
        return None
    by_catalog = _by_oid(context.catalog, context.info.database_id).get(oid, {})
    return by_catalog.get(wanted) if wanted is not None else next(iter(by_catalog.values()), None)


def _by_oid(catalog: Catalog, database_id: int) -> dict[int, dict[int, str]]:
    """Index the comments on whole objects once per catalog, because clients ask for each table that they list."""
    key = ("pgcatalog comments", database_id)
    kept: Any = catalog.derived.get(key)
    if kept is None:
        noted: set[LookupKey] = set()
        found: dict[int, dict[int, str]] = {}
        for (classoid, oid, number), text in _comments(catalog.tracking(noted), database_id):
            if text and not number:
                found.setdefault(oid, {})[classoid] = text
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
    kind = {"pg_database": DatabaseDesc, "pg_authid": RoleDesc}.get(catalog_name)
    return found.comment or None if found is not None and type(found) is kind else None


def comment_functions() -> Iterator[CatalogFunction]:
    """obj_description, col_description, shobj_description."""
    yield CatalogFunction("obj_description", (26,), 25, _of_object)
    yield CatalogFunction("obj_description", (26, 19), 25, _of_object)
    yield CatalogFunction("shobj_description", (26, 19), 25, _of_shared)
    yield CatalogFunction("col_description", (26, 23), 25, _of_column)
