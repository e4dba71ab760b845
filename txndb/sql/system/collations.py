"""pg_collation, and the functions about collations."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.catalog.descriptors import PG_CATALOG_OID, ROOT_ROLE_ID, CollationDesc, DatabaseDesc
from txndb.sql.catalog.names import CatalogNames, collation_name
from txndb.sql.catalog.virtual import CatalogContext
from txndb.sql.functions.definition import CatalogFunction, Types, with_types
from txndb.sql.system.lookup import find_row
from txndb.sql.system.objects import UTF8
from txndb.sql.system.relations import Row, View
from txndb.sql.system.sections import each
from txndb.sql.types import icu
from txndb.sql.types.collations import DEFAULT, INDETERMINATE, Collation, built_in_by_oid
from txndb.sql.types.core import ANY, NAME, OID, TEXT, UNKNOWN

_BUILTIN_VERSION: Final = "1"
"""The version of every collation of the provider `builtin`."""


def all_collations(view: View) -> Iterator[tuple[str, str]]:
    """Yield the schema and the name of each collation."""
    yield from (("pg_catalog", one.name) for one in built_in_by_oid().values())
    yield from filter(
        None, (collation_name(view.catalog, one.id) for one in view.catalog.collations(view.info.database_id))
    )


def built_in_collations() -> Iterator[Row]:
    for one in built_in_by_oid().values():
        yield _row(one) | {"collname": one.name, "collnamespace": PG_CATALOG_OID, "collowner": ROOT_ROLE_ID}


@each(CollationDesc)
def pg_collation(view: View, own: CollationDesc) -> Iterator[Row]:
    row = _row(own.collation)
    if own.locale:
        row["collversion"] = icu.collator(own.locale).version
    yield row | {"collname": own.name, "collnamespace": own.schema_id, "collowner": own.owner_id}


def _row(one: Collation) -> dict[str, object]:
    if one.builtin_locale:
        return {
            "oid": one.oid,
            "collprovider": "b",
            "collisdeterministic": True,
            "collencoding": -1 if one.builtin_locale == "C" else UTF8,
            "colllocale": one.builtin_locale,
            "collversion": _BUILTIN_VERSION,
        }
    locale, _, rules = one.locale.partition(icu.RULES_MARK)
    is_default = one.name == DEFAULT.name
    system_locale = (
        None if one.locale or is_default else one.name if one.name in ("POSIX", "C.UTF-8") else "C"
    )
    return {
        "oid": one.oid,
        "collprovider": "i" if one.locale else "d" if is_default else "c",
        "collisdeterministic": one.deterministic,
        "collencoding": -1,
        "collcollate": system_locale,
        "collctype": system_locale,
        "colllocale": locale or None,
        "collicurules": rules or None,
    }


def _collation_for(types: Types, context: CatalogContext, _value: object) -> str | None:
    (type_,) = types
    if type_.collation == INDETERMINATE or type_ == UNKNOWN:
        return None
    if not type_.is_collatable and type_.oid != UNKNOWN.oid:
        raise sql_error(SqlState.DATATYPE_MISMATCH, f"collations are not supported by type {type_}")
    usual = Collation("C") if NAME.oid in (type_.oid, type_.element) else DEFAULT
    return CatalogNames(context).name_of("regcollation", (type_.collation or usual).oid)


def _actual_version(context: CatalogContext, oid: int) -> str | None:
    row = find_row(context, "pg_collation", oid=oid)
    if row is None:
        raise sql_error(SqlState.UNDEFINED_OBJECT, f"collation with OID {oid} does not exist")
    if row["collprovider"] == "b":
        return _BUILTIN_VERSION
    return icu.collator(row["colllocale"]).version if row["collprovider"] == "i" else None


def _database_version(context: CatalogContext, oid: int) -> str | None:
    found = context.catalog.by_id(oid)
    if not isinstance(found, DatabaseDesc):
        raise sql_error(SqlState.UNDEFINED_OBJECT, f"database with OID {oid} does not exist")
    return icu.collator(found.collation.locale).version if found.collation else None


def collation_functions() -> Iterator[CatalogFunction]:
    yield CatalogFunction("pg_collation_for", (ANY,), TEXT, with_types(_collation_for), strict=False)
    yield CatalogFunction("pg_collation_actual_version", (OID,), TEXT, _actual_version)
    yield CatalogFunction("pg_database_collation_actual_version", (OID,), TEXT, _database_version)
