"""Starts a migration, or continues one that was interrupted."""

from __future__ import annotations

from collections.abc import Callable

import click

from txndb.shell.migrate.display import print_list, status_line
from txndb.shell.migrate.errors import MigrationError
from txndb.shell.migrate.migration import Migration, Phase, State
from txndb.shell.migrate.report import make_report, print_identity_changes, print_report
from txndb.shell.migrate.schema import load_schema, split_off_unvalidated

Confirm = Callable[[str], None]
"""Asks the user a question, and raises `MigrationError` unless the answer is yes."""


def start(migration: Migration, confirm: Confirm) -> None:
    """Bring the migration to the point from which the two servers continue on their own."""
    match (migration.state() or State()).phase:
        case Phase.NEW:
            _copy_schema(migration, confirm)
            _publish(migration)
        case Phase.PUBLISHING:
            _publish(migration)
        case Phase.REPLICATING:
            _resume(migration, confirm)
        case Phase.ENDING:
            raise MigrationError(
                "this migration was interrupted while it was ending", "Repeat --cutover or --abandon."
            )
    migration.alter_subscription("ENABLE")
    migration.alter_subscription("REFRESH PUBLICATION")


def _copy_schema(migration: Migration, confirm: Confirm) -> None:
    report = make_report(migration.source, migration.target)
    print_report(report, migration.source)
    confirm("Start the migration?")
    if migration.state() is None:
        migration.create_subscription("connect = false")
    early, late = split_off_unvalidated(report.statements)
    load_schema(
        migration.target, [*early, migration.recording(State(Phase.PUBLISHING, report.left_out, late))]
    )
    click.echo("Copied the schema.")


def _publish(migration: Migration) -> None:
    migration.update_connection()
    migration.publication.add_tables(migration.shared_tables())
    with status_line() as status:
        status.show("Waiting for the source's running transactions")
        migration.publication.create_slot()
    migration.enter(Phase.REPLICATING)


def _resume(migration: Migration, confirm: Confirm) -> None:
    """Check that the slot is intact, and add the tables that were created on both sides since the last run."""
    migration.publication.confirmed_position()
    click.echo(f"Continuing the migration {migration.name}.")
    if migration.source.has_address_for_peer:
        migration.update_connection()
    if new_tables := sorted(set(migration.shared_tables()) - migration.publication.tables()):
        print_list("These tables are new:", new_tables)
        print_identity_changes(migration.source, new_tables)
        confirm("Add them to the migration?")
        migration.publication.add_tables(new_tables)
