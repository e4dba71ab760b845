"""Starts a migration, or continues one that was interrupted."""

from __future__ import annotations

from collections.abc import Callable, Sequence

import click

from txndb.migrate.display import print_list
from txndb.migrate.errors import MigrationError
from txndb.migrate.identities import print_identity_changes
from txndb.migrate.migration import Migration, Phase, State
from txndb.migrate.obstacles import check_may_publish
from txndb.migrate.report import check
from txndb.migrate.schema import load_schema, split_off_unvalidated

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
    if not migration.is_enabled():
        migration.alter_subscription("ENABLE")
    if migration.publication.tables() - migration.subscribed_tables().keys():
        migration.alter_subscription("REFRESH PUBLICATION")


def _copy_schema(migration: Migration, confirm: Confirm) -> None:
    report = check(migration)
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
    _add_tables(migration, migration.shared_tables())
    migration.slot.create()
    migration.enter(Phase.REPLICATING)


def _add_tables(migration: Migration, tables: Sequence[str]) -> None:
    check_may_publish(migration.source, migration.target, tables)
    migration.allow_writes(tables)
    migration.publication.add_tables(tables)


def _resume(migration: Migration, confirm: Confirm) -> None:
    """Check that the slot is intact, and add the tables that were created on both sides since the last run."""
    migration.slot.confirmed_position()
    click.echo(f"Continuing the migration {migration.name}.")
    migration.way_back().remove()  # An interrupted cutover may have begun it.
    if migration.source.has_address_for_peer and (migration.has_other_address() or migration.trouble()):
        migration.update_connection()
    if new_tables := sorted(set(migration.shared_tables()) - migration.publication.tables()):
        print_list("These tables are new:", new_tables)
        print_identity_changes(migration.source, new_tables)
        confirm("Add them to the migration?")
        _add_tables(migration, new_tables)
