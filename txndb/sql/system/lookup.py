"""Finds rows of the system catalog by oid, for the functions that take any kind of object."""

from __future__ import annotations

from typing import Any, Final

from txndb.errors import sql_error
from txndb.errors.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.catalog.descriptors import PG_CATALOG_OID
from txndb.sql.catalog.names import INFORMATION_SCHEMA_OID
from txndb.sql.catalog.virtual import CatalogContext
from txndb.sql.system.relations import Row

_SYSTEM_COLUMNS: Final = ("tableoid", "ctid", "xmin", "xmax", "cmin", "cmax")


def rows_by(context: CatalogContext, relation: str, *key: str) -> dict[Datum, Row]:
    """Return the rows of a pg_catalog relation, indexed by the columns `key`, or by oid if none are given.

    The result is cached with the catalog version, so callers must not use columns whose values depend on anything else,
    such as session settings.
    """
    cache_key = ("pgcatalog rows", context.info.database_id, context.info.postgres.major, relation, key)
    found: Any = context.catalog.derived.get(cache_key)
    if found is None:
        table = context.virtual.find("pg_catalog", relation, context.info.postgres)
        assert table is not None
        names = [column.name for column in table.columns]
        rows = (dict(zip(names, row, strict=True)) for row in table.rows(context.catalog, context.info))
        found = {tuple(row[name] for name in key) if key else row["oid"]: row for row in rows}
        context.catalog.derived[cache_key] = found
    return found  # type: ignore[no-any-return]


def require_column(context: CatalogContext, oid: int, name: str) -> None:
    """Raise 42703 unless a relation of any kind, such as a view or an index, has this column or system column."""
    context.catalog.note((oid,))
    relation = rows_by(context, "pg_class").get(oid, {})
    if name in _SYSTEM_COLUMNS and relation.get("relkind") in ("r", "p", "m", "S"):
        return
    attribute = rows_by(context, "pg_attribute", "attrelid", "attname").get((oid, name))
    if attribute is None or attribute["attisdropped"]:
        raise sql_error(
            SqlState.UNDEFINED_COLUMN,
            f'column "{name}" of relation "{relation.get("relname", oid)}" does not exist',
        )


def namespace_name(context: CatalogContext, oid: int) -> str:
    fixed = {PG_CATALOG_OID: "pg_catalog", INFORMATION_SCHEMA_OID: "information_schema"}
    return fixed.get(oid) or context.catalog.descriptors[oid].name


def full_path(context: CatalogContext) -> tuple[str, ...]:
    """Return the search path, with pg_catalog prepended unless it is listed explicitly."""
    path = context.info.search_path
    return path if "pg_catalog" in path else ("pg_catalog", *path)


def is_visible(relation: str, prefix: str, context: CatalogContext, oid: int) -> bool | None:
    """Return whether the search path finds an object by its unqualified name, or None if the oid is unknown.

    `relation` is the object's system catalog, and `prefix` is the prefix of that catalog's column names, such as "opr"
    for pg_operator.
    """
    row = rows_by(context, relation).get(oid)
    if row is None:
        return None
    others = {"opr": ("oprleft", "oprright"), "opc": ("opcmethod",), "opf": ("opfmethod",)}.get(prefix, ())
    key = (f"{prefix}name", *others)
    namesakes = rows_by(context, relation, f"{prefix}namespace", *key)
    for name in full_path(context):
        schema = context.catalog.schema(name, context.info.database_id)
        schema_id = PG_CATALOG_OID if name == "pg_catalog" else schema and schema.id
        if (schema_id, *(row[column] for column in key)) in namesakes:
            return bool(schema_id == row[f"{prefix}namespace"])
    return False
