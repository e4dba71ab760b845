"""The functions on which PostgreSQL builds its system views. Here they are derived from the views, for tools."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial
from typing import Final

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.catalog.virtual import CatalogContext
from txndb.sql.functions.definition import CatalogFunction
from txndb.sql.system.information_schema import size_columns
from txndb.sql.system.lookup import find_row
from txndb.sql.system.relations import Relation, Row, read_relations
from txndb.sql.types.core import ANY, INT2, INT4, NAME, OID, RECORD, TEXT, type_by_oid

_NAME_BYTES_MAX: Final = 63
_VIEWS: Final = {
    "pg_show_all_settings": "pg_settings",
    "pg_cursor": "pg_cursors",
    "pg_prepared_statement": "pg_prepared_statements",
    "pg_timezone_abbrevs": "pg_timezone_abbrevs",
    "pg_timezone_names": "pg_timezone_names",
}
_SIZES: Final = {
    "_pg_char_max_length": "character_maximum_length",
    "_pg_char_octet_length": "character_octet_length",
    "_pg_datetime_precision": "datetime_precision",
    "_pg_interval_type": "interval_type",
    "_pg_numeric_precision": "numeric_precision",
    "_pg_numeric_precision_radix": "numeric_precision_radix",
    "_pg_numeric_scale": "numeric_scale",
}


def _relation(name: str) -> Relation:
    return next(relation for relation in read_relations() if relation.name == name)


def _rows(view: str, context: CatalogContext) -> list[tuple[Datum, ...]]:
    table = context.virtual.find("pg_catalog", view)
    assert table is not None
    return list(table.rows(context.catalog, context.info))


def _size(column: str, context: CatalogContext, type_oid: int, typmod: int) -> Datum:
    return size_columns(type_oid, typmod).get(column)


def _fields(relation: str, row: Sequence[Datum]) -> Row:
    columns = _relation(relation).columns
    if [type_.oid for type_ in getattr(row, "types", ())] == [column.type_oid for column in columns]:
        return {column.name: value for column, value in zip(columns, row, strict=True)}
    raise sql_error(SqlState.DATATYPE_MISMATCH, f"the argument must be a row of {relation}")


def _beneath_domain(
    of_attribute: str,
    of_domain: str,
    context: CatalogContext,
    attribute: Sequence[Datum],
    type_: Sequence[Datum],
) -> Datum:
    type_fields = _fields("pg_type", type_)
    if type_fields["typtype"] == "d":
        return type_fields[of_domain]
    return _fields("pg_attribute", attribute)[of_attribute]


def _index_position(context: CatalogContext, index_oid: int, attnum: int) -> int | None:
    index = find_row(context, "pg_index", indexrelid=index_oid)
    attnums: list[int] = index["indkey"] if index else []
    return attnums.index(attnum) + 1 if attnum in attnums else None


def _name_with_oid(context: CatalogContext, name: str, oid: int) -> str:
    suffix = f"_{oid}"
    return name.encode()[: _NAME_BYTES_MAX - len(suffix)].decode(errors="ignore") + suffix


def view_functions() -> Iterator[CatalogFunction]:
    for name, view in _VIEWS.items():
        columns = tuple((type_by_oid(column.type_oid), column.name) for column in _relation(view).columns)
        yield CatalogFunction(name, (), RECORD, partial(_rows, view), columns=columns)
    for name, column in _SIZES.items():
        yield CatalogFunction(
            name, (OID, INT4), TEXT if column == "interval_type" else INT4, partial(_size, column)
        )
    yield CatalogFunction(
        "_pg_truetypid", (ANY, ANY), OID, partial(_beneath_domain, "atttypid", "typbasetype")
    )
    yield CatalogFunction(
        "_pg_truetypmod", (ANY, ANY), INT4, partial(_beneath_domain, "atttypmod", "typtypmod")
    )
    yield CatalogFunction("_pg_index_position", (OID, INT2), INT4, _index_position)
    yield CatalogFunction("nameconcatoid", (NAME, OID), NAME, _name_with_oid)
