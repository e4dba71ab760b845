"""Adds the table and key to the error of a transaction conflict."""

from __future__ import annotations

from collections.abc import Sequence

from txndb.encoding.keys import decode_element, decode_table_prefix, key_decoder
from txndb.exceptions import RetryError, SqlError
from txndb.primitives.datum import Datum
from txndb.sql import types
from txndb.sql.catalog.descriptors import ColumnDesc, TableDesc, column_type
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.virtual import SessionInfo
from txndb.sql.types.context import EvalContext
from txndb.sql.types.core import BPCHAR, type_by_oid
from txndb.sql.types.ordering import key_form


def _key_text(columns: list[ColumnDesc], values: Sequence[Datum], env: EvalContext) -> str:
    """Return the words that name a key in the error, or an empty string if its values cannot be printed."""
    names = ", ".join(column.name for column in columns[: len(values)])
    try:
        texts = ", ".join(
            "null" if value is None else types.format_text(type_by_oid(column.type_oid), value, env)
            for column, value in zip(columns, values, strict=False)
        )
    except (
        SqlError
    ):  # The other transaction may have written an enum label that this session does not know yet.
        return ""
    return f" key ({names})=({texts})" if values else ""


def describe_conflict(error: RetryError, catalog: Catalog, info: SessionInfo, env: EvalContext) -> None:
    """Add the table, index and key values to an error that has only the raw key, if that belongs to a table."""
    prefix = decode_table_prefix(error.key)
    if prefix is None:
        return
    table_id, index_id, offset = prefix
    table = catalog.by_id(table_id)
    if not isinstance(table, TableDesc):
        return
    error.table = table.name
    for index in (table.primary, *table.indexes):
        if index.id == index_id:
            columns = [table.column_at(position) for position in index.columns]
            try:
                offset = decode_element(error.key, offset)[1] if index.buckets else offset
                values = key_decoder(index.descending)(error.key, offset)
            except (ValueError, IndexError):
                values = ()  # a span boundary, or only a key prefix
            if index.opclasses or any(
                key_form(type_)
                for type_ in map(column_type, columns)
                if type_.oid != BPCHAR.oid or type_.ordering
            ):
                values = ()  # the key does not encode the values themselves
            if not info.acl_checker(catalog).may_see(table, index.columns):
                values = ()
            key = _key_text(columns, values, env)
            error.detail += f' Conflict on table "{table.name}"{key}.'
