"""Uses the checkpoint of `--compare` to read only the rows that can have changed since (rule X26).

Invariant: if both journals begin at the checkpoint's positions, and a table still has its recorded fingerprint, then
each of its rows is equal on both sides or is listed in a journal. Whenever that is in doubt, the whole table is read.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Final

import click

from txndb.migrate.changed_rows import ChangedRows, changed_rows
from txndb.migrate.checksums import Selection
from txndb.migrate.comparison import Comparison
from txndb.migrate.display import counted, print_list, status_line, tracked
from txndb.migrate.errors import MigrationError, StatementError
from txndb.migrate.fingerprints import Fingerprints, fingerprints
from txndb.migrate.keys import lookup_keys
from txndb.migrate.log_positions import end_of_log
from txndb.migrate.migration import Migration, State, Verified

DATA_EXCEPTION: Final = "22"
"""The class of errors for a key that one side cannot represent, such as an unknown label of an enum."""


def verified_tables(migration: Migration) -> dict[str, Verified] | None:
    """Return the tables of the checkpoint, or None if there is none that still holds."""
    checkpoint = (migration.state() or State()).checkpoint
    if checkpoint is None:
        return None
    if tuple(journal.start() for journal in migration.journals) != checkpoint.positions:
        click.echo("A replication slot of the last comparison was lost or moved, so every row is compared.")
        return None
    return checkpoint.tables


def reason_to_read_whole(
    table: str, verified: Verified | None, current: Fingerprints, changes: ChangedRows, comparison: Comparison
) -> str:
    """Say why comparing the changed rows of a table is not enough, or return ""."""
    if table in current.untrackable:
        return current.untrackable[table]
    if verified is None:
        return "it has not passed the last comparison"
    if verified.fingerprint != current.by_table.get(table):
        return "it was truncated, rewritten or altered"
    if changes.has_unknown_rows(table):
        return "it was written, and has no usable key"
    if withdrawn := [name for name in verified.accepted if name not in comparison.accepted]:
        return f"the last comparison accepted differences of {withdrawn[0]}"
    return ""


def print_reasons(heading: str, reasons: Mapping[str, str]) -> None:
    print_list(heading, [f"{table}, because {reason}" for table, reason in reasons.items() if reason])


def compare_databases(migration: Migration, accepted: Collection[str], is_full: bool) -> None:
    """Raise `MigrationError` if the databases differ, except as the user has `accepted`. Nothing may be writing."""
    source, target = migration.source, migration.target
    comparison = Comparison(source, target, accepted, "the databases differ, so there was no cutover:")
    tables = migration.shared_tables()
    verified = None if is_full else verified_tables(migration)
    if verified is not None and _compare_changes(migration, comparison, tables, verified):
        ending = comparison.conclude()
        click.echo(f"Read {counted(comparison.row_count, 'row')}. The others are unchanged since --compare.")
        click.echo(f"The checksums of {counted(len(tables), 'table')} are equal{ending}")
        return
    for table in tracked(tables, "Comparing tables"):
        comparison.compare(table, Selection())
    ending = comparison.conclude()
    click.echo(
        f"The checksums of {counted(len(tables), 'table')} with {counted(comparison.row_count, 'row')} "
        f"are equal{ending}"
    )


def _compare_changes(
    migration: Migration, comparison: Comparison, tables: Sequence[str], verified: Mapping[str, Verified]
) -> bool:
    """Return False if the changes are unknown."""
    with changed_rows(lookup_keys(migration.source, migration.target, comparison.accepted)) as changes:
        try:
            with status_line() as status:
                status.show("Reading the changes since the last comparison")
                for journal in migration.journals:
                    changes.add(journal, end_of_log(journal.database))
            current = fingerprints(migration.source, migration.target)
        except MigrationError as error:
            click.echo(
                f"The changes since the last comparison are unknown, so every row is compared: {error}"
            )
            return False
        reasons = {
            table: reason_to_read_whole(table, verified.get(table), current, changes, comparison)
            for table in tables
        }
        print_reasons("These tables are compared in full:", reasons)
        for table in tracked(tables, "Comparing tables"):
            if reasons[table] or not _look_up(comparison, table, changes, verified[table]):
                comparison.compare(table, Selection())
    return True


def _look_up(comparison: Comparison, table: str, changes: ChangedRows, verified: Verified) -> bool:
    """Compare the changed rows of a table. Return False if their keys cannot be looked up."""
    try:
        comparison.compare(table, changes.selection(table, is_whole=False), verified.differing)
    except StatementError as error:
        if not error.sqlstate.startswith(DATA_EXCEPTION):
            raise
        click.echo(f"{table} is compared in full, because a changed key is not valid on both sides.")
        return False
    return True
