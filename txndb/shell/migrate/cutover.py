"""Ends a migration, by a cutover (rule X26) or by abandoning it.

A cutover stops the replication only after every check has passed. Until then, the application can return to the source.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import Final

import click
from msgspec.structs import replace

from txndb.shell.migrate.checksums import compare_tables
from txndb.shell.migrate.database import APPLICATION_NAME
from txndb.shell.migrate.display import counted, print_list, status_line, tracked
from txndb.shell.migrate.errors import MigrationError, StatementError
from txndb.shell.migrate.migration import Migration, Phase, State
from txndb.shell.migrate.report import check_may_replicate, print_identity_changes
from txndb.shell.migrate.schema import load_schema
from txndb.shell.migrate.start import Confirm
from txndb.shell.migrate.watch import wait_for_changes
from txndb.sqlstate import SqlState

_CLIENTS: Final = """SELECT usename, application_name, count(*) FROM pg_stat_activity
    WHERE datname = current_database() AND backend_type = 'client backend' AND application_name <> %s
        AND pid NOT IN (SELECT pid FROM pg_stat_replication)
    GROUP BY 1, 2 ORDER BY 1, 2"""
_ROW_CHANGES: Final = """SELECT count(*)
    FROM pg_logical_slot_peek_binary_changes(%s, NULL, NULL, 'proto_version', '1', 'publication_names', %s)
    WHERE chr(get_byte(data, 0)) IN ('I', 'U', 'D', 'T')"""
_NO_MIGRATION: Final = "no migration from this source to this target is in progress"


def cut_over(migration: Migration, confirm: Confirm, *, with_way_back: bool, timeout_s: float) -> None:
    state = migration.state()
    if state is None:
        raise MigrationError(_NO_MIGRATION, "It has not been started, or has already ended.")
    _check_complete(migration, state)
    if with_way_back:
        check_may_replicate(migration.target, migration.source)
        print_identity_changes(migration.target, migration.shared_tables())
    _print_clients(migration)
    confirm("Has everything stopped writing to the source?")
    if state.phase is Phase.ENDING:  # The source may have been written since the interrupted attempt.
        _prepare_target(migration, with_way_back=with_way_back)
    else:
        with _refusing_writes(migration, timeout_s):
            wait_for_changes(migration, timeout_s)
            _prepare_target(migration, with_way_back=with_way_back)
    migration.stop()
    if with_way_back:
        _enable_way_back(migration.way_back())
    migration.drop_subscription()
    click.echo("The cutover is complete. Start the application on the target.")


def abandon(migration: Migration, confirm: Confirm) -> None:
    if migration.state() is None:
        click.echo(f"There is nothing to abandon: {_NO_MIGRATION}.")
        return
    confirm("Stop replicating? The migration cannot be continued afterward.")
    migration.stop()
    migration.way_back().remove()  # An interrupted cutover may have begun it.
    migration.drop_subscription()
    click.echo("The replication is removed. The target keeps the rows that it has received.")


def _check_complete(migration: Migration, state: State) -> None:
    """Raise `MigrationError` unless each table of the source was copied, or was reported as left out."""
    advice = "Run the command without --cutover, until the target has caught up."
    if state.phase in (Phase.NEW, Phase.PUBLISHING):
        raise MigrationError("the copy has not started", advice)
    shared = set(migration.shared_tables())
    if unknown := migration.source.logged_tables().keys() - shared - set(state.left_out):
        raise MigrationError(
            f"the target lacks these tables: {', '.join(sorted(unknown))}", f"Create them there. {advice}"
        )
    if waiting := shared - migration.copied_tables():
        raise MigrationError(f"these tables have not been copied: {', '.join(sorted(waiting))}", advice)
    print_list("The rows of these tables stay behind:", sorted(migration.source.tables().keys() - shared))


def _print_clients(migration: Migration) -> None:
    clients = migration.source.rows(_CLIENTS, APPLICATION_NAME)
    lines = [
        f"{counted(count, 'session')} of {user} ({application or 'unnamed'})"
        for user, application, count in clients
    ]
    print_list("These clients are still connected to the source:", lines)


@contextmanager
def _refusing_writes(migration: Migration, timeout_s: float) -> Iterator[None]:
    """Fail if the source's tables are written during the block, which a temporary slot reveals.

    Checksums alone could miss a writer, because its changes still reach the target.
    """
    source = migration.source
    slot = f"{migration.name}_{source.value('SELECT pg_backend_pid()')}"
    try:
        with status_line() as status:
            status.show("Waiting for the source's running transactions")
            source.run(
                f"SET LOCAL statement_timeout = {round(timeout_s * 1000)}",
                f"SELECT 1 FROM pg_create_logical_replication_slot('{slot}', 'pgoutput', true)",
            )
    except StatementError as error:
        if error.sqlstate != SqlState.QUERY_CANCELED:
            raise
        raise MigrationError(
            f"a transaction on the source's server has not ended within {timeout_s:g} s"
        ) from None
    try:
        yield
    except StatementError:
        raise
    except MigrationError:
        _check_no_writes(migration, slot)  # A writer is the likeliest cause of a difference.
        raise
    _check_no_writes(migration, slot)


def _check_no_writes(migration: Migration, slot: str) -> None:
    change_count = migration.source.value(_ROW_CHANGES, slot, migration.name)
    migration.source.rows("SELECT pg_drop_replication_slot(%s)", slot)
    if change_count:
        raise MigrationError(
            f"the source is still being written ({counted(change_count, 'change')}), so there was no cutover",
            "Replication continues. Stop the writers, and repeat the command.",
        )


def _prepare_target(migration: Migration, *, with_way_back: bool) -> None:
    """Compare first, so that a repeated cutover never rewinds the sequences of a target that is already in use."""
    compare_tables(migration.source, migration.target, migration.shared_tables())
    _finish_schema(migration)
    _copy_sequences(migration)
    _refresh_materialized_views(migration)
    way_back = migration.way_back()
    way_back.remove()
    if with_way_back:
        # This proves that the source can connect, before the replication is given up. It has no slot yet.
        way_back.publication.add_tables(way_back.shared_tables())
        way_back.create_subscription("enabled = false, create_slot = false, copy_data = false")


def _finish_schema(migration: Migration) -> None:
    state = migration.state()
    if state is not None and state.late_statements:
        load_schema(
            migration.target,
            [*state.late_statements, migration.recording(replace(state, late_statements=[]))],
        )


def _copy_sequences(migration: Migration) -> None:
    on_source = migration.source.sequences().keys()
    on_target = migration.target.sequences().keys()
    for name in tracked(sorted(on_source & on_target), "Copying sequences"):
        ((last_value, is_called),) = migration.source.rows(f"SELECT last_value, is_called FROM {name}")
        migration.target.rows("SELECT setval(%s::regclass, %s, %s)", name, last_value, is_called)
    click.echo(f"Copied {counted(len(on_source & on_target), 'sequence')}.")
    print_list("The target lacks these sequences:", sorted(on_source - on_target))


def _refresh_materialized_views(migration: Migration) -> None:
    """Fill the views in the order of their creation, so that each comes after those that it reads."""
    populated = {name for name, view in migration.source.materialized_views().items() if view.is_populated}
    names = [name for name in migration.target.materialized_views() if name in populated]
    if not names:
        return
    # A view's rows can depend on settings such as the time zone, so this session has the database's defaults.
    with (
        migration.target.naming_errors(),
        closing(migration.target.connect({"statement_timeout": "0"})) as session,
    ):
        for name in tracked(names, "Refreshing materialized views"):
            session.execute(f"REFRESH MATERIALIZED VIEW {name}")


def _enable_way_back(way_back: Migration) -> None:
    way_back.publication.create_slot()
    way_back.enter(Phase.REPLICATING)
    way_back.alter_subscription("ENABLE")
    click.echo("The source now follows the target. Swap the two URLs to watch, use or abandon this way back.")
