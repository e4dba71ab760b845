"""Decides whether two databases are equal enough for a cutover."""

from __future__ import annotations

import shlex
from collections.abc import Collection, Sequence
from typing import Final

import click

from txndb.shell.migrate.checksums import RowComparison
from txndb.shell.migrate.database import Database, quote_identifier
from txndb.shell.migrate.display import counted, print_list, tracked
from txndb.shell.migrate.errors import MigrationError
from txndb.shell.migrate.structure import Column, Difference, columns_by_table, schema_differences

_SEARCH_COLUMN: Final = Column("tsvector", None, is_generated=True)
"""Servers stem some words differently. The target's own lexemes are the ones that its queries will search for."""
_KEY_COLUMNS: Final = """SELECT indrelid, attname
    FROM pg_index JOIN pg_attribute ON attrelid = indrelid AND attnum = ANY (indkey)
    WHERE indisprimary OR indisreplident ORDER BY indisprimary DESC, attnum"""


def compare_databases(
    source: Database, target: Database, tables: Sequence[str], accepted: Collection[str]
) -> None:
    """Raise `MigrationError` if the schemas or the rows of `tables` differ, except as the user has `accepted`."""
    differences = list(schema_differences(source, target))
    _refuse_unless_accepted(differences, accepted)
    source_columns = columns_by_table(source)
    target_columns = columns_by_table(target)
    keys = source.rows_by_table(_KEY_COLUMNS)
    in_search_columns: list[Difference] = []
    row_count = 0
    for table in tracked(tables, "Comparing tables"):
        columns = {
            name: column for name, column in source_columns[table].items() if name in target_columns[table]
        }
        searched = [name for name, column in columns.items() if column == _SEARCH_COLUMN]
        excused = [name for name in columns if name in searched or f"{table}.{name}" in accepted]
        key = list(dict.fromkeys(quote_identifier(name) for (name,) in keys.get(table, ())))
        compared = [name for name in columns if name not in excused]
        comparison = RowComparison(source, target, table, compared, key if set(key) <= set(compared) else ())
        for difference in comparison.differences(excused, with_examples=table not in accepted):
            (in_search_columns if difference.column in searched else differences).append(difference)
        row_count += comparison.row_count
    _refuse_unless_accepted(differences, accepted)
    print_list("These differences are accepted:", [difference.text for difference in differences])
    print_list(
        "The target has computed other lexemes for these generated columns, which match its own text search:",
        [difference.name for difference in in_search_columns],
    )
    exception = ", apart from that" if differences or in_search_columns else ""
    click.echo(
        f"The checksums of {counted(len(tables), 'table')} with {counted(row_count, 'row')} are equal{exception}."
    )


def _refuse_unless_accepted(differences: Sequence[Difference], accepted: Collection[str]) -> None:
    refused = [
        difference
        for difference in differences
        if difference.table not in accepted and difference.name not in accepted
    ]
    if refused:
        names = dict.fromkeys(difference.name for difference in refused)
        options = " ".join(f"--accept-difference {shlex.quote(name)}" for name in names)
        raise MigrationError(
            "the databases differ, so there was no cutover:",
            *(f"  - {difference.text}" for difference in refused),
            f"Correct that and repeat the command. To keep the target as it is, add: {options}",
        )
