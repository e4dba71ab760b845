"""pg_collation, and the names of collations."""

from __future__ import annotations

from collections.abc import Iterator
from functools import cache

from txndb.sql.catalog.descriptors import PG_CATALOG_OID, ROOT_ROLE_ID, CollationDesc
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.system.relations import Row, View
from txndb.sql.types import icu
from txndb.sql.types.collations import CODE_POINT_COLLATIONS, DEFAULT, Collation, all_built_in


@cache
def _built_in() -> dict[int, Collation]:
    return {one.oid: one for one in all_built_in()}


def collation_name(catalog: Catalog, oid: int) -> tuple[str, str] | None:
    """Return the schema and the name of the collation with this oid."""
    for name in (name for name, known in CODE_POINT_COLLATIONS.items() if known == oid):
        return "pg_catalog", name
    if isinstance(own := catalog.by_id(oid), CollationDesc):
        return catalog.descriptors[own.schema_id].name, own.name
    return ("pg_catalog", _built_in()[oid].name) if oid and oid in _built_in() else None


def all_collations(view: View) -> Iterator[tuple[str, str]]:
    """Yield the schema and the name of each collation."""
    yield from (("pg_catalog", one.name) for one in _built_in().values())
    yield from filter(
        None, (collation_name(view.catalog, one.id) for one in view.catalog.collations(view.info.database_id))
    )


def pg_collation(view: View) -> Iterator[Row]:
    for one in _built_in().values():
        yield _row(one) | {"collname": one.name, "collnamespace": PG_CATALOG_OID, "collowner": ROOT_ROLE_ID}
    for own in view.catalog.collations(view.info.database_id):
        row = _row(own.collation) | {"collversion": icu.collator(own.locale).version if own.locale else None}
        yield row | {"collname": own.name, "collnamespace": own.schema_id, "collowner": own.owner_id}


def _row(one: Collation) -> dict[str, object]:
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
        "colliculocale": one.locale or None,
    }
