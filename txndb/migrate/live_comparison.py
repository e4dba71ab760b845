"""The step `--compare`, which compares the databases while the application writes, and records a checkpoint.

1. The tables' fingerprints are taken.
2. The source's position is noted. Once the target has applied everything up to it, the target's position is noted.
3. Each side takes a snapshot, which includes all commits up to its position.
4. The journals are read up to the snapshots. A row that either lists after its position is *in flight*.
5. The snapshots are compared without the rows in flight. Every other row has the value that it had at the source's
   position, on both sides, so a difference is real.
6. The journals advance to the positions. They still list the rows in flight, so the next comparison reads those.

Step 5 reads a whole table, or only its listed rows if the previous checkpoint covers it.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager
from typing import Final

import click

from txndb.exceptions.sqlstate import SqlState
from txndb.migrate.changed_rows import ChangedRows, changed_rows
from txndb.migrate.checkpoint import (
    DATA_EXCEPTION,
    print_reasons,
    reason_to_read_whole,
    verified_tables,
)
from txndb.migrate.checksums import Selection
from txndb.migrate.comparison import Comparison
from txndb.migrate.database import Database
from txndb.migrate.display import counted, print_list, status_line, tracked
from txndb.migrate.errors import MigrationError, StatementError
from txndb.migrate.fingerprints import fingerprints
from txndb.migrate.keys import lookup_keys
from txndb.migrate.log_positions import end_of_log, wait_for_running_writers, wait_until_readable
from txndb.migrate.migration import Checkpoint, Migration, Verified
from txndb.migrate.obstacles import journal_obstacles
from txndb.migrate.watch import wait_for_changes

_ERRORS_OF_ONE_TABLE: Final = (DATA_EXCEPTION, SqlState.UNDEFINED_TABLE, SqlState.UNDEFINED_COLUMN)
"""A key is not valid on both sides, or the table or a column was dropped or renamed meanwhile."""
_WITHOUT: Final = "--cutover works without this step, and then compares every row."


def compare_live(migration: Migration, accepted: Collection[str], *, is_full: bool) -> None:
    """Raise `MigrationError` if the databases differ. The tables that are equal are recorded even then."""
    wait_for_changes(migration)
    with migration.source.second_session() as source, migration.target.second_session() as target:
        verified = None if is_full else verified_tables(migration)
        if verified is None:
            _start_journals(migration)
        click.echo(
            "A replication slot on each side keeps that side's changes on disk, "
            "until the next --compare, the cutover or --abandon."
        )
        _LiveComparison(migration, (source, target), accepted).run(verified or {})


def _start_journals(migration: Migration) -> None:
    migration.record_checkpoint(None)
    for journal in migration.journals:
        journal.drop()
    try:
        if obstacles := list(journal_obstacles(migration.source, migration.target)):
            raise MigrationError(*(f"  - {obstacle}" for obstacle in obstacles))
        for journal in migration.journals:
            journal.create()
    except MigrationError as error:
        for journal in migration.journals:
            journal.drop()
        raise MigrationError("cannot follow the changes of both sides:", str(error), _WITHOUT) from None


class _LiveComparison:
    def __init__(
        self, migration: Migration, sessions: tuple[Database, Database], accepted: Collection[str]
    ) -> None:
        """`sessions` will hold the snapshots of the source and the target."""
        self._migration = migration
        self._sessions = sessions
        self._tables = migration.shared_tables()
        # The fingerprints come first, so that they reveal any later change of the columns and keys.
        self._fingerprints = fingerprints(*sessions)
        self._keys = lookup_keys(*sessions, accepted)
        self._comparison = Comparison(*sessions, accepted, "the databases differ:")
        self._skipped: dict[str, str] = {}
        """The tables that could not be compared, each with the reason."""

    def run(self, verified: Mapping[str, Verified]) -> None:
        positions = self._settled_positions()
        with changed_rows(self._keys) as changes, self._snapshots() as ends:
            self._read_journals(changes, positions, ends)
            for table in tracked(self._tables, "Comparing tables"):
                self._compare(table, verified.get(table), changes)
        self._skip_altered_tables()
        self._record(positions)
        self._report()

    def _settled_positions(self) -> tuple[int, int]:
        source, target = self._sessions
        source_position = _settled_position(source)
        wait_until_readable(self._migration.source, source_position)
        wait_for_changes(self._migration, is_quiet=True)
        return source_position, _settled_position(target)

    @contextmanager
    def _snapshots(self) -> Iterator[list[int]]:
        """Yield a position for each side, above all that its snapshot sees."""
        source, target = self._sessions
        with source.transaction(commits=False), target.transaction(commits=False):
            for session in self._sessions:
                session.run("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ, READ ONLY")
                session.rows("SELECT pg_export_snapshot()")
                session.run("SAVEPOINT comparing")
            yield [end_of_log(session) for session in self._sessions]

    def _read_journals(self, changes: ChangedRows, positions: tuple[int, int], ends: list[int]) -> None:
        try:
            with status_line() as status:
                status.show("Reading the changes since the last comparison")
                for journal, position, end in zip(self._migration.journals, positions, ends, strict=True):
                    changes.add(journal, end, in_flight_after=position)
        except MigrationError as error:
            raise MigrationError(str(error), "Repeat the command, or add --full-comparison.") from None

    def _compare(self, table: str, verified: Verified | None, changes: ChangedRows) -> None:
        if table not in self._fingerprints.by_table:
            self._skipped[table] = self._fingerprints.untrackable.get(table, "it was dropped meanwhile")
        elif changes.has_unknown_rows(table, in_flight=True):
            self._skipped[table] = "it is being written, and has no usable key"
        elif verified is None or reason_to_read_whole(
            table, verified, self._fingerprints, changes, self._comparison
        ):
            self._compare_rows(table, changes.selection(table, is_whole=True), ())
        else:
            self._compare_rows(table, changes.selection(table, is_whole=False), verified.differing)

    def _compare_rows(self, table: str, selection: Selection, differing_before: Collection[str]) -> None:
        try:
            self._comparison.compare(table, selection, differing_before)
        except StatementError as error:
            if not error.sqlstate.startswith(_ERRORS_OF_ONE_TABLE):
                raise
            self._skipped[table] = f"it could not be read ({error})"
        for session in self._sessions:  # This releases the table's lock, for which DDL would wait.
            session.run("ROLLBACK TO comparing")

    def _skip_altered_tables(self) -> None:
        """Discard their results, because a snapshot of PostgreSQL sees a table as empty once it is rewritten."""
        current = fingerprints(*self._sessions).by_table
        for table in self._tables:
            if current.get(table) != self._fingerprints.by_table.get(table):
                self._comparison.outcomes.pop(table, None)
                self._skipped[table] = "it was truncated, rewritten or altered meanwhile"

    def _record(self, positions: tuple[int, int]) -> None:
        """An interruption leaves journals that do not match the old checkpoint, which then counts for nothing."""
        comparison = self._comparison
        tables = {
            table: Verified(
                self._fingerprints.by_table[table],
                comparison.accepted_in(table),
                sorted({difference.column for difference in outcome.differences}),
            )
            for table, outcome in comparison.outcomes.items()
            if comparison.has_passed(table)
        }
        for journal, position in zip(self._migration.journals, positions, strict=True):
            journal.forget_up_to(position)
        self._migration.record_checkpoint(Checkpoint(positions, tables))

    def _report(self) -> None:
        comparison = self._comparison
        print_reasons(
            "These tables were not compared, so the cutover would read them in full:", self._skipped
        )
        print_list(
            "These tables have no usable key, so the cutover will read in full those that are written before it:",
            [table for table in comparison.outcomes if table not in self._keys],
        )
        ending = comparison.conclude()
        click.echo(f"Read {counted(comparison.row_count, 'row')}.")
        click.echo(f"The checksums of {counted(len(comparison.outcomes), 'table')} are equal{ending}")
        click.echo(
            "Repeat --compare just before you stop the application. It reads only what has changed since."
        )


def _settled_position(session: Database) -> int:
    """Return a position whose commits later snapshots see, and after which changes have the tables' current names."""
    wait_for_running_writers(session)
    position = end_of_log(session)
    wait_for_running_writers(session)
    wait_until_readable(session, position)
    return position
