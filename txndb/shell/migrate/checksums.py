"""Compares the rows of tables in two databases. Each server computes its own checksums, so no rows are transferred."""

from __future__ import annotations

from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Final

import click

from txndb.client.results import Row
from txndb.shell.migrate.database import Database
from txndb.shell.migrate.display import counted, tracked
from txndb.shell.migrate.errors import MigrationError
from txndb.sql.types.text.strings import quote_ident

_COLUMNS: Final = """SELECT attname FROM pg_attribute
    WHERE attrelid = %s::regclass AND attnum > 0 AND NOT attisdropped ORDER BY attnum"""


def compare_tables(source: Database, target: Database, tables: Sequence[str]) -> None:
    """Raise `MigrationError` unless the tables have the same rows on both sides."""
    differences = []
    row_count = 0
    for table in tracked(tables, "Comparing tables"):
        columns = source.column(_COLUMNS, table)
        if missing := set(columns) - set(target.column(_COLUMNS, table)):
            differences.append(f"  - {table} lacks the column {min(missing)} on the target")
            continue
        (count, checksum), (target_count, target_checksum) = _on_both(
            source, target, _checksum_query(table, columns)
        )
        row_count += count
        if count != target_count:
            differences.append(
                f"  - {table} has {counted(count, 'row')} on the source and {target_count:,} on the target"
            )
        elif checksum != target_checksum:
            differences.append(f"  - {table} has different values")
    if differences:
        raise MigrationError("the databases differ, so there was no cutover:", *differences)
    click.echo(
        f"The checksums of {counted(len(tables), 'table')} with {counted(row_count, 'row')} are equal."
    )


def _checksum_query(table: str, columns: Sequence[str]) -> str:
    """Return a query for the number of rows and the sum of their 64-bit hashes, which ignores their order."""
    digest = f"md5(convert_to(ROW({', '.join(map(quote_ident, columns))})::text, 'UTF8'))"
    return f"SELECT count(*), sum(('x' || left({digest}, 16))::bit(64)::bigint) FROM ONLY {table}"


def _on_both(source: Database, target: Database, query: str) -> tuple[Row, Row]:
    """Run a query on both sides at once, because the application is down meanwhile."""
    with ThreadPoolExecutor(1) as pool:
        target_rows = pool.submit(target.rows, query)
        try:
            return source.rows(query)[0], target_rows.result()[0]
        finally:
            if not target_rows.done():
                target.connection.cancel()
