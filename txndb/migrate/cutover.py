"""Ends a migration, by a cutover (rule X26) or by abandoning it.

A cutover ends the replication only after every check has passed, every lock is held and the way back is ready. Until
then, the application can return to the source.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from contextlib import suppress
from functools import partial
from typing import Final

import click
from msgspec.structs import replace

from txndb.migrate.checkpoint import compare_databases
from txndb.migrate.cron_jobs import Handover, copy_cron_jobs, hand_over_cron_jobs
from txndb.migrate.database import APPLICATION_NAME
from txndb.migrate.display import counted, print_list, tracked
from txndb.migrate.errors import MigrationError, StatementError
from txndb.migrate.identities import print_identity_changes
from txndb.migrate.late_writes import watching_for_writes
from txndb.migrate.live_comparison import compare_live
from txndb.migrate.migration import Migration, Phase, State
from txndb.migrate.obstacles import check_may_publish, check_servers
from txndb.migrate.schema import load_schema
from txndb.migrate.start import Confirm
from txndb.migrate.subscriber import print_stopping_truncations, stopping_changes, stopping_truncations
from txndb.migrate.watch import wait_for_changes

_CLIENTS: Final = """SELECT usename, application_name, count(*) FROM pg_stat_activity
    WHERE datname = current_database() AND backend_type = 'client backend' AND application_name <> %s
        AND pid NOT IN (SELECT pid FROM pg_stat_replication)
    GROUP BY 1, 2 ORDER BY 1, 2"""
_NO_MIGRATION: Final = "no migration from this source to this target is in progress"
_ENDED: Final = "The replication has ended. Repeat the command to finish the cutover."


def compare_ahead(migration: Migration, *, accepted: Collection[str], is_full: bool) -> None:
    """Do the long part of a cutover's comparison while the application runs."""
    if _state_of_complete_copy(migration).phase is Phase.ENDING:
        raise MigrationError(_ENDED)
    compare_live(migration, accepted, is_full=is_full)


def cut_over(
    migration: Migration,
    confirm: Confirm,
    *,
    with_way_back: bool,
    timeout_s: float,
    accepted: Collection[str],
    is_full: bool,
) -> None:
    """`accepted` names the tables, columns and types that may differ. `is_full` ignores earlier comparisons."""
    state = _state_of_complete_copy(migration)
    way_back = migration.way_back()
    if with_way_back:
        _check_way_back(way_back)
    _print_clients(migration)
    confirm("Has everything stopped writing to the source?")
    prepare_target = partial(
        _prepare_target, migration, accepted, with_way_back=with_way_back, is_full=is_full
    )
    try:
        if state.phase is Phase.ENDING:  # The source may have been written since the interrupted attempt.
            cron_jobs = prepare_target()
        else:
            cron_jobs = _end_replication(migration, prepare_target, timeout_s)
    except MigrationError as error:
        with suppress(MigrationError):  # The next run tries again, and the first error says more.
            if (way_back.state() or State()).phase is not Phase.REPLICATING:
                way_back.remove()
        raise MigrationError(str(error), _after_failure(migration)) from None
    try:
        migration.stop()
        if with_way_back:
            _enable_way_back(way_back)
        migration.drop_subscription()
    except MigrationError as error:
        raise MigrationError(str(error), _ENDED) from None
    hand_over_cron_jobs(migration.source, migration.target, cron_jobs, with_way_back=with_way_back)
    click.echo("The cutover is complete. Start the application on the target.")


def _end_replication(
    migration: Migration, prepare_target: Callable[[], Handover], timeout_s: float
) -> Handover:
    with watching_for_writes(migration, timeout_s) as check_no_writes:
        try:
            wait_for_changes(migration, timeout_s)
            cron_jobs = prepare_target()
        except StatementError:
            raise
        except MigrationError:
            check_no_writes()  # A writer is the likeliest cause of a difference.
            raise
        with migration.publication.dropping():
            check_no_writes()  # This comes after the waits for locks, which a writer may have held.
    return cron_jobs


def _after_failure(migration: Migration) -> str:
    try:
        state = migration.state()
    except StatementError:
        return "Repeat the command without --cutover to see whether the replication continues."
    return "Replication continues." if state is not None and state.phase is Phase.REPLICATING else _ENDED


def abandon(migration: Migration, confirm: Confirm) -> None:
    if migration.state() is None:
        click.echo(f"There is nothing to abandon: {_NO_MIGRATION}.")
        return
    confirm("Stop replicating? The migration cannot be continued afterward.")
    migration.stop()
    migration.way_back().remove()  # An interrupted cutover may have begun it.
    migration.drop_subscription()
    click.echo("The replication is removed. The target keeps the rows that it has received.")


def _state_of_complete_copy(migration: Migration) -> State:
    state = migration.state()
    if state is None:
        raise MigrationError(_NO_MIGRATION, "It has not been started, or has already ended.")
    _check_complete(migration, state)
    return state


def _check_complete(migration: Migration, state: State) -> None:
    """Raise `MigrationError` unless each table of the source was copied, or was reported as left out."""
    advice = "Run the command without --cutover and --compare, until the target has caught up."
    if state.phase in (Phase.NEW, Phase.PUBLISHING):
        raise MigrationError("the copy has not started", advice)
    shared = set(migration.shared_tables())
    if unknown := migration.source.logged_tables().keys() - shared - set(state.left_out):
        raise MigrationError(
            f"the target lacks these tables: {', '.join(sorted(unknown))}", f"Create them there. {advice}"
        )
    copied = shared & migration.copied_tables()
    if state.phase is Phase.REPLICATING and (replaced := copied - migration.publication.tables()):
        raise MigrationError(
            f"these tables are no longer published: {', '.join(sorted(replaced))}",
            f"If they were created anew on the source, do the same on the target. {advice}",
        )
    if waiting := shared - copied:
        raise MigrationError(f"these tables have not been copied: {', '.join(sorted(waiting))}", advice)
    print_list("The rows of these tables stay behind:", sorted(migration.source.tables().keys() - shared))


def _print_clients(migration: Migration) -> None:
    clients = migration.source.rows(_CLIENTS, APPLICATION_NAME)
    lines = [
        f"{counted(count, 'session')} of {user} ({application or 'unnamed'})"
        for user, application, count in clients
    ]
    print_list("These clients are still connected to the source:", lines)


def _check_way_back(way_back: Migration) -> None:
    tables = way_back.shared_tables()
    check_servers(way_back.source, way_back.target)
    check_may_publish(way_back.source, way_back.target, tables)
    with way_back.target.transaction(commits=False):
        hazards = stopping_changes(way_back.target, way_back.source, tables)
    if hazards:
        raise MigrationError(
            "the way back would stop, so there was no cutover:",
            *(f"  - {hazard}" for hazard in hazards),
            "Change that on both sides, or leave out --way-back. Replication continues.",
        )
    way_back.try_connection()
    if not way_back.source.is_txndb:
        print_stopping_truncations(stopping_truncations(way_back.target))
    print_identity_changes(way_back.source, tables)


def _prepare_target(
    migration: Migration, accepted: Collection[str], *, with_way_back: bool, is_full: bool
) -> Handover:
    """Compare first, so that a repeated cutover never rewinds the sequences of a target that is already in use."""
    compare_databases(migration, accepted, is_full)
    _finish_schema(migration)
    _copy_sequences(migration)
    _refresh_materialized_views(migration)
    migration.way_back().remove()
    cron_jobs = copy_cron_jobs(migration.source, migration.target)
    if with_way_back:
        _prepare_way_back(migration.way_back())
    return cron_jobs


def _prepare_way_back(way_back: Migration) -> None:
    """Create all parts of the way back, and leave it disabled."""
    tables = way_back.shared_tables()
    way_back.publication.add_tables(tables)
    other_publications = []
    if way_back.source.is_txndb and (
        roots := stopping_truncations(way_back.target).keys() & way_back.source.partitioned_tables()
    ):
        other_publications.append(way_back.publication.add_truncations(sorted(roots)))
    way_back.create_subscription(
        "enabled = false, create_slot = false, copy_data = false", other_publications
    )
    way_back.allow_writes(tables)
    way_back.slot.create()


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
    with migration.target.default_session() as session:
        for name in tracked(names, "Refreshing materialized views"):
            session.run(f"REFRESH MATERIALIZED VIEW {name}")


def _enable_way_back(way_back: Migration) -> None:
    way_back.enter(Phase.REPLICATING)
    way_back.alter_subscription("ENABLE")
    click.echo("The source now follows the target. Swap the two URLs to watch, use or abandon this way back.")
