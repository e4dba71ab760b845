"""The options of `txndb migrate`."""

from __future__ import annotations

import sys
from contextlib import closing
from functools import partial
from typing import Final

import click
import msgspec

from txndb.migrate import watch
from txndb.migrate.compatibility import (
    check_may_set_compatibility,
    offer_compatibility,
    set_compatibility,
)
from txndb.migrate.cutover import abandon, compare_ahead, cut_over
from txndb.migrate.database import Database
from txndb.migrate.errors import MigrationError
from txndb.migrate.migration import Migration
from txndb.migrate.report import check
from txndb.migrate.start import start
from txndb.server.cli import fail

INTERRUPTED_EXIT_CODE: Final = 130
_LOCK_ID: Final = int.from_bytes(b"txndbmig")


class _Options(msgspec.Struct, frozen=True):
    source_url: str
    target_url: str
    source_address: str | None
    target_address: str | None
    check: bool
    no_follow: bool
    compare: bool
    cutover: bool
    full_comparison: bool
    way_back: bool
    timeout: int
    accepted: tuple[str, ...]
    abandon: bool
    compatibility: str | None
    yes: bool


@click.command("migrate")
@click.argument("source_url")
@click.argument("target_url")
@click.option("--check", is_flag=True, help="Only report what would not carry over.")
@click.option("--no-follow", is_flag=True, help="Exit as soon as the target has caught up.")
@click.option(
    "--compare",
    is_flag=True,
    help="Compare the tables while the application runs. The next comparison reads only what has changed since.",
)
@click.option(
    "--cutover",
    is_flag=True,
    help="Wait for the last change, compare the tables, copy the sequences, and stop replicating.",
)
@click.option(
    "--full-comparison",
    is_flag=True,
    help="With --compare or --cutover, read every row, even if it was compared before.",
)
@click.option(
    "--way-back", is_flag=True, help="With --cutover, go on to replicate from the target to the source."
)
@click.option(
    "--timeout",
    type=click.IntRange(1, 86_400),
    default=60,
    show_default=True,
    metavar="SECONDS",
    help="How long --cutover waits for the last change.",
)
@click.option(
    "--accept-difference",
    "accepted",
    multiple=True,
    metavar="NAME",
    help="Let --compare or --cutover pass although this table, column or type differs. It can be repeated.",
)
@click.option(
    "--compatibility",
    type=click.Choice(["none", "postgres18", "postgres15"]),
    help="Set txndb.compatibility for the target database, instead of asking. postgres15 means none.",
)
@click.option("--abandon", is_flag=True, help="Stop replicating, and remove the publication and the slots.")
@click.option(
    "--source-address", metavar="URL", help="The source's URL for the target's server, if it differs."
)
@click.option(
    "--target-address", metavar="URL", help="The target's URL for the source's server, if it differs."
)
@click.option("--yes", "-y", is_flag=True, help="Accept the report, and ask no questions.")
def command(**given: object) -> None:
    """Move a live database from or to PostgreSQL, or between clusters.

    The command reports what would not carry over. Once you accept that, it copies the schema and the rows into the
    empty target database, and shows the lag. Then run it with --compare, stop the application, and run it with
    --cutover. Every step can be interrupted and repeated.

    It needs pg_dump. Passwords come from the URLs, from TXNDB_SOURCE_PASSWORD and TXNDB_TARGET_PASSWORD, or from a
    prompt.
    """
    options = msgspec.convert(given, _Options)
    _check_combination(options)
    try:
        with (
            closing(Database("source", options.source_url, options.source_address)) as source,
            closing(Database("target", options.target_url, options.target_address)) as target,
        ):
            _run(source, target, options)
    except MigrationError as error:
        fail(str(error), 1)
    except msgspec.DecodeError as error:
        fail(f"the comment on the migration's subscription or publication was overwritten: {error}", 1)
    except (KeyboardInterrupt, click.Abort):
        fail("interrupted. Repeat the command to continue, or use --abandon.", INTERRUPTED_EXIT_CODE)


def _check_combination(options: _Options) -> None:
    compares = options.compare or options.cutover
    if sum((options.check, options.no_follow, options.compare, options.cutover, options.abandon)) > 1:
        raise click.UsageError("Give only one of --check, --no-follow, --compare, --cutover and --abandon.")
    if options.way_back and not options.cutover:
        raise click.UsageError("--way-back needs --cutover.")
    if options.accepted and not compares:
        raise click.UsageError("--accept-difference needs --cutover or --compare.")
    if options.full_comparison and not compares:
        raise click.UsageError("--full-comparison needs --cutover or --compare.")
    if options.target_address and not options.way_back:
        raise click.UsageError("--target-address needs --way-back.")
    if options.compatibility and (options.check or compares or options.abandon):
        raise click.UsageError(
            "--compatibility cannot be given with --check, --compare, --cutover or --abandon."
        )


def _run(source: Database, target: Database, options: _Options) -> None:
    confirm = partial(_confirm, is_accepted=options.yes)
    with target.exclusively(_LOCK_ID):
        migration = Migration.between(source, target)
        if options.check:
            check(migration)
            return
        if options.compare:
            compare_ahead(migration, accepted=options.accepted, is_full=options.full_comparison)
            return
        if options.cutover:
            cut_over(
                migration,
                confirm,
                with_way_back=options.way_back,
                timeout_s=options.timeout,
                accepted=options.accepted,
                is_full=options.full_comparison,
            )
            return
        if options.abandon:
            abandon(migration, confirm)
            return
        if options.compatibility:
            check_may_set_compatibility(target)
        is_new = migration.state() is None
        start(migration, confirm)
        if options.compatibility:
            set_compatibility(target, options.compatibility)
        elif is_new:
            offer_compatibility(source, target, may_ask=not options.yes)
    watch.wait_for_copy(migration)
    watch.wait_for_changes(migration)
    click.echo("To switch, stop the application and repeat this command with --cutover.")
    click.echo("To keep that stop short, first repeat it with --compare, while the application runs.")
    if not options.no_follow:
        watch.follow(migration)


def _confirm(question: str, *, is_accepted: bool) -> None:
    if is_accepted:
        return
    if not sys.stdin.isatty():
        raise MigrationError("nothing was changed", f'To answer "{question}" without a terminal, add --yes.')
    if not click.confirm(question):
        raise MigrationError("nothing was changed")
