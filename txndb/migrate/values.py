"""Searches the source for values that the target cannot store, at which the copy would stop."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from txndb.client.results import Row
from txndb.migrate.database import Database, quote_identifier
from txndb.migrate.display import tracked
from txndb.resources.limits import ROW_BYTES_MAX
from txndb.sql.types.text.strings import quote_literal

INFINITE_INTERVALS_SINCE: Final = 17
TRIED_VALUES_MAX: Final = 100
"""A composite value can contain the word "infinity" for other reasons, so the target tries several."""
_CONTAINING: Final = """WITH RECURSIVE parts (whole, part) AS (
        SELECT oid, typelem FROM pg_type WHERE typelem <> 0
        UNION ALL SELECT oid, typbasetype FROM pg_type WHERE typbasetype <> 0
        UNION ALL SELECT rngtypid, rngsubtype FROM pg_range
        UNION ALL SELECT t.oid, atttypid FROM pg_type t JOIN pg_attribute ON attrelid = typrelid AND attnum > 0
    ), containing (oid) AS (
        SELECT %s::regtype::oid UNION SELECT whole FROM parts JOIN containing ON part = containing.oid
    )
    SELECT attrelid, attname, format_type(atttypid, atttypmod) FROM pg_attribute
    WHERE atttypid IN (TABLE containing) AND attnum > 0 AND NOT attisdropped AND attgenerated = '' ORDER BY attnum"""
_POSSIBLY_LARGE: Final = """SELECT attrelid, attname, atttypid = ANY ('{text,varchar,bytea}'::regtype[])
    FROM pg_attribute JOIN pg_class c ON c.oid = attrelid
    WHERE atttypid = ANY ('{text,varchar,bytea,json,jsonb,text[]}'::regtype[]) AND NOT attisdropped
        AND attgenerated <> 'v' AND reltoastrelid <> 0 AND pg_relation_size(reltoastrelid) > 0"""
"""The columns of tables that have large values, each with whether its length is known without reading the value."""
_COMPRESSION_MAX: Final = 1000


def columns_containing(database: Database, type_name: str) -> dict[str, list[Row]]:
    """Return the names and types of each table's columns that hold a type, also within arrays, domains and rows."""
    return database.rows_by_table(_CONTAINING, type_name)


def unstorable_values(source: Database, target: Database, tables: Sequence[str]) -> list[str]:
    """Describe such values. The target's open transaction has the schema."""
    obstacles = list(_infinite_intervals(source, target, tables))
    if target.is_txndb and not source.is_txndb:
        obstacles += [*_money_in_other_units(source, tables), *_large_rows(source, tables)]
    return obstacles


def _infinite_intervals(source: Database, target: Database, tables: Sequence[str]) -> Iterator[str]:
    source_has_them = source.is_txndb or source.major_version >= INFINITE_INTERVALS_SINCE
    if not source_has_them or not target.refusal_of("SELECT interval 'infinity'"):
        return
    columns = columns_containing(source, "interval")
    for table in tracked([name for name in tables if name in columns], "Reading intervals"):
        for name, type_name in columns[table]:
            text = f"{quote_identifier(name)}::text"
            query = (
                f"SELECT DISTINCT {text} FROM ONLY {table} WHERE {text} ~ 'infinity' LIMIT {TRIED_VALUES_MAX}"
            )
            if any(
                target.refusal_of(f"SELECT {quote_literal(value)}::{type_name}")
                for value in source.column(query)
            ):
                yield f"The column {name} of {table} has an infinite interval, which the target cannot store."


def _money_in_other_units(source: Database, tables: Sequence[str]) -> Iterator[str]:
    if with_money := columns_containing(source, "money").keys() & set(tables):
        with source.default_session() as session:
            digit_count = session.value("SELECT scale(1::money::numeric)")
        if digit_count != 2:
            yield (
                f"The money values of {min(with_money)} have {digit_count} decimal places under the source's "
                "lc_monetary, and txndb's have 2. Change such columns to numeric."
            )


def _large_rows(source: Database, tables: Sequence[str]) -> Iterator[str]:
    columns = source.rows_by_table(_POSSIBLY_LARGE)
    for table in tracked([name for name in tables if name in columns], "Measuring rows"):
        sizes = [_size(quote_identifier(name), has_length=has_length) for name, has_length in columns[table]]
        if source.value(f"SELECT true FROM ONLY {table} WHERE {' + '.join(sizes)} > {ROW_BYTES_MAX} LIMIT 1"):
            yield f"{table} has a row of more than {ROW_BYTES_MAX // 1024**2} MB, which the target cannot store."


def _size(column: str, *, has_length: bool) -> str:
    """Return an expression for a value's size, which avoids reading values that cannot matter."""
    if has_length:
        return f"coalesce(octet_length({column}), 0)::bigint"
    is_large = f"pg_column_size({column}) > {ROW_BYTES_MAX // _COMPRESSION_MAX}"
    return f"CASE WHEN {is_large} THEN octet_length({column}::text) ELSE 0 END::bigint"
