"""Finds text search configurations and dictionaries by name, and prepares users' ones for the functions of text search.

The binder passes all of a database's objects to such a function, so that it stays immutable and needs no session. The
statement then depends on them all, and conflicts with DDL that changes one (rule D9).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import lru_cache, partial
from typing import Final

from txndb.exceptions import SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.catalog.descriptors import (
    PG_CATALOG_OID,
    SearchConfigurationDesc,
    SearchDesc,
    SearchDictionaryDesc,
)
from txndb.sql.catalog.extensions import extension_schema
from txndb.sql.catalog.signatures import qualified
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.virtual import CatalogContext
from txndb.sql.types.context import DEFAULT_CONTEXT
from txndb.sql.types.postgres_versions import BY_MAJOR
from txndb.sql.types.representations import parse_bool
from txndb.sql.types.search.configurations import ESTONIAN_OIDS, NAMES, NOUNS, SearchObjects, built_in_oid
from txndb.sql.types.search.dictionaries import UNACCENT, Dictionary
from txndb.sql.types.text.strings import quote_ident

DESCRIPTORS: Final[dict[str, type[SearchDesc]]] = {
    "regconfig": SearchConfigurationDesc,
    "regdictionary": SearchDictionaryDesc,
}
"""The class of descriptor for each `kind`, by which this module means the type of an object's oid."""


def find_search_oid(context: CatalogContext, kind: str, parts: Sequence[str]) -> int | None:
    """Return the oid of the configuration or dictionary with a possibly qualified name, or None."""
    *schemas, name = parts[-2:]
    catalog = context.catalog
    here = context.info.database_id
    oid = None
    for schema_name in context.info.schemas_to_search(
        catalog, next(iter(schemas), None), finds_temporary=False
    ):
        if schema_name == "pg_catalog":
            schema_id = PG_CATALOG_OID
            oid = built_in_oid(kind, f'pg_catalog."{name}"')
            if oid and (schemas or oid not in ESTONIAN_OIDS):
                return oid
        elif (schema := catalog.schema(schema_name, here)) is not None:
            schema_id = schema.id
        else:
            continue
        if stored := catalog.search_object(here, DESCRIPTORS[kind], name, schema_id):
            return stored.id
    if kind != "regdictionary":
        return oid
    return (
        UNACCENT if name == "unaccent" else built_in_oid(kind, f'pg_catalog."{name}"')
    )  # Any schema may qualify these.


def undefined_search_object(kind: str, parts: Sequence[str]) -> SqlError:
    return sql_error(SqlState.UNDEFINED_OBJECT, f'{NOUNS[kind]} "{".".join(parts)}" does not exist')


def search_object_name(context: CatalogContext, kind: str, oid: int) -> str | None:
    """Return the name of a configuration or dictionary, with its schema unless the search path finds it."""
    if (kind, oid) == ("regdictionary", UNACCENT):
        return f"{quote_ident(extension_schema(context, 'unaccent'))}.unaccent"
    stored = context.catalog.by_id(oid)
    if not isinstance(stored, DESCRIPTORS[kind]) or stored.database_id != context.info.database_id:
        if (name := NAMES[kind].get(oid)) and find_search_oid(context, kind, (name,)) != oid:
            return f"pg_catalog.{name}"
        return NAMES[kind].get(oid)
    if find_search_oid(context, kind, (stored.name,)) == oid:
        return quote_ident(stored.name)
    return qualified(context.catalog, stored)


def _dictionary(stored: SearchDictionaryDesc) -> Dictionary:
    options = dict(stored.options)
    return Dictionary(
        stored.template,
        language=options.get("language", "").lower(),
        stop_words=options.get("stopwords", ""),
        accepts=parse_bool(options.get("accept", "true"), DEFAULT_CONTEXT),
    )


@lru_cache(maxsize=64)
def compile_search_objects(
    stored: tuple[SearchDesc, ...], *, has_revised_stems: bool = False, has_revised_unaccent: bool = False
) -> SearchObjects:
    dictionaries = {one.id: _dictionary(one) for one in stored if isinstance(one, SearchDictionaryDesc)}
    compile_one = SearchObjects({}, dictionaries, has_revised_stems, has_revised_unaccent).compile
    configurations = (one for one in stored if isinstance(one, SearchConfigurationDesc))
    return SearchObjects(
        {one.id: compile_one(one.by_token_type) for one in configurations},
        dictionaries,
        has_revised_stems,
        has_revised_unaccent,
    )


def database_search_objects(catalog: Catalog, database_id: int) -> SearchObjects:
    """Return a database's configurations and dictionaries, as its STEMMER_VERSION and UNACCENT_VERSION have them."""
    versions = catalog.database_versions(database_id)
    return compile_search_objects(
        catalog.search_objects(database_id),
        has_revised_stems=BY_MAJOR[versions.stemmer_version].has_revised_stems,
        has_revised_unaccent=BY_MAJOR[versions.unaccent_version].has_revised_unaccent,
    )


@lru_cache(maxsize=1024)
def with_search_objects(fn: Callable[..., Datum], objects: SearchObjects) -> Callable[..., Datum]:
    """Give a function its objects. The cache makes equal calls compare equal, so that they can match an index."""
    return partial(fn, objects=objects)
