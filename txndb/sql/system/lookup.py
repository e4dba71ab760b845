"""Finds rows of the system catalog by key, for the functions that take any kind of object."""

from __future__ import annotations

from functools import partial
from typing import Any, Final

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.bridge import uninterruptible
from txndb.sql.catalog.descriptors import PG_CATALOG_OID, TableDesc
from txndb.sql.catalog.names import INFORMATION_SCHEMA_OID, by_oid
from txndb.sql.catalog.virtual import CatalogContext, RowRequest
from txndb.sql.large_values import PAUSING, Pausing
from txndb.sql.system.relations import Row

_SYSTEM_COLUMNS: Final = ("tableoid", "ctid", "xmin", "xmax", "cmin", "cmax")


def find_rows(context: CatalogContext, relation: str, **key: Datum) -> list[Row]:
    """Return the rows of a pg_catalog relation that have these values. They may lack sizes and printed SQL."""
    table = context.virtual.find("pg_catalog", relation)
    assert table is not None
    names = [column.name for column in table.columns]
    if table.scan is None:
        rows = (dict(zip(names, row, strict=True)) for row in table.rows(context.catalog, context.info))
        return [row for row in rows if all(row[name] == value for name, value in key.items())]
    request = RowRequest({names.index(name): (value,) for name, value in key.items()}, ())
    read: partial[list[Any]] = partial(list, table.scan(context.catalog, context.info, request))
    batches = read() if PAUSING.get() is Pausing.YIELDS else uninterruptible(read)
    return [dict(zip(names, row, strict=True)) for batch in batches for row in batch]


def find_row(context: CatalogContext, relation: str, **key: Datum) -> Row | None:
    """Return the last row of `find_rows`, or None."""
    rows = find_rows(context, relation, **key)
    return rows[-1] if rows else None


def must_find_row(context: CatalogContext, relation: str, oid: int) -> Row:
    return find_rows(context, relation, oid=oid)[-1]


def table_having(context: CatalogContext, oid: int) -> TableDesc | None:
    """Return the table of the session's database that has this oid, or whose index has it."""
    indexed = context.catalog.index_by_id(oid)
    table = by_oid(context, indexed[0].id if indexed else oid)
    return table if isinstance(table, TableDesc) else None


def require_column(context: CatalogContext, oid: int, name: str) -> None:
    """Raise 42703 unless a relation of any kind, such as a view or an index, has this column or system column."""
    context.catalog.note((oid,))
    relation = find_row(context, "pg_class", oid=oid) or {}
    if name in _SYSTEM_COLUMNS and relation.get("relkind") in ("r", "p", "m", "S"):
        return
    attribute = find_row(context, "pg_attribute", attrelid=oid, attname=name)
    if attribute is None or attribute["attisdropped"]:
        raise sql_error(
            SqlState.UNDEFINED_COLUMN,
            f'column "{name}" of relation "{relation.get("relname", oid)}" does not exist',
        )


def namespace_name(context: CatalogContext, oid: int) -> str:
    fixed = {PG_CATALOG_OID: "pg_catalog", INFORMATION_SCHEMA_OID: "information_schema"}
    return fixed.get(oid) or context.catalog.descriptors[oid].name


def is_visible(relation: str, prefix: str, context: CatalogContext, oid: int) -> bool | None:
    """Return whether the search path finds an object by its unqualified name, or None if the oid is unknown.

    `relation` is the object's system catalog, and `prefix` is the prefix of that catalog's column names, such as "opr"
    for pg_operator.
    """
    row = find_row(context, relation, oid=oid)
    if row is None:
        return None
    others = {"opr": ("oprleft", "oprright"), "opc": ("opcmethod",), "opf": ("opfmethod",)}.get(prefix, ())
    namesakes = find_rows(context, relation, **{column: row[column] for column in (f"{prefix}name", *others)})
    schema_ids = {one[f"{prefix}namespace"] for one in namesakes}
    for name in context.info.schemas_to_search(context.catalog, None, finds_temporary=False):
        schema = context.catalog.schema(name, context.info.database_id)
        schema_id = PG_CATALOG_OID if name == "pg_catalog" else schema and schema.id
        if schema_id in schema_ids:
            return bool(schema_id == row[f"{prefix}namespace"])
    return False
