"""Shows the progress of the initial copy, and how far the target lags behind the source."""

from __future__ import annotations

import math
import time
from collections import deque
from collections.abc import Iterator
from typing import Final

import click
from rich.filesize import decimal

from txndb.migrate.display import Status, counted, status_line
from txndb.migrate.errors import MigrationError
from txndb.migrate.migration import Migration, Phase
from txndb.migrate.slot import Slot
from txndb.sql.replication.positions import LSNS_PER_S

POLL_S_MIN: Final = 0.05
POLL_S_MAX: Final = 1.0
SAMPLES_MAX: Final = 100_000
_POSTGRES_COPYING: Final = """SELECT coalesce(sum(tuples_processed), 0) FROM pg_stat_progress_copy
    WHERE datname = current_database() AND command = 'COPY FROM'"""
_TXNDB_COPIED: Final = "SELECT rows_copied FROM txndb_internal.subscriptions WHERE name = %s"
COPY_FRACTION_MAX: Final = 0.99
"""The progress bar rests on estimated row counts, and must not look complete while it still runs."""


class EndedElsewhereError(MigrationError):
    """Another run of the command has cut over or abandoned the migration."""


def _polling(migration: Migration, status: Status) -> Iterator[int]:
    """Yield the confirmed position at growing intervals, and print the subscription's errors."""
    pause_s = POLL_S_MIN
    while True:
        migration.source.reconnect_if_lost()
        migration.target.reconnect_if_lost()
        state = migration.state()
        if state is None or state.phase is Phase.ENDING:
            raise EndedElsewhereError("Another run of the command has ended the migration.")
        yield migration.slot.confirmed_position()
        status.warn(migration.trouble())
        time.sleep(pause_s)
        pause_s = min(POLL_S_MAX, 1.5 * pause_s)


def wait_for_copy(migration: Migration) -> None:
    published = migration.publication.tables()
    sizes = {
        name: max(1.0, table.estimated_rows)
        for name, table in migration.source.tables().items()
        if name in published
    }
    with status_line() as status:
        for _ in _polling(migration, status):
            copied = sizes.keys() & migration.copied_tables()
            if len(copied) == len(sizes):
                break
            if migration.target.is_txndb:
                row_count = migration.target.value(_TXNDB_COPIED, migration.name) or 0
            else:
                row_count = sum(sizes[name] for name in copied) + int(
                    migration.target.value(_POSTGRES_COPYING)
                )
            text = f"Copying: {len(copied)} of {counted(len(sizes), 'table')}, about {row_count:,.0f} rows"
            status.show(text, min(COPY_FRACTION_MAX, row_count / sum(sizes.values())))
    click.echo(f"Copied {counted(len(sizes), 'table')}.")


class _Lag:
    """Measures the age of the oldest position of the source that the target has not confirmed."""

    def __init__(self, slot: Slot) -> None:
        self._slot = slot
        self._samples: deque[tuple[int, float]] = deque(maxlen=SAMPLES_MAX)
        """The unconfirmed positions of a PostgreSQL source, each with the time when it was seen."""

    def describe(self, confirmed: int) -> str:
        current = self._slot.current_position()
        distance = max(0, current - confirmed)
        if self._slot.database.is_txndb:  # Its positions measure time (rule X6), not bytes.
            return f"lag {distance / LSNS_PER_S:.1f} s"
        now_s = time.monotonic()
        self._samples.append((current, now_s))
        while self._samples and self._samples[0][0] <= confirmed:
            self._samples.popleft()
        lag_s = now_s - self._samples[0][1] if self._samples else 0
        return f"lag {lag_s:.0f} s, {decimal(distance)} of WAL"


def wait_for_changes(migration: Migration, timeout_s: float = math.inf, *, is_quiet: bool = False) -> None:
    """Wait until the target has everything that the source has committed by now."""
    deadline_s = time.monotonic() + timeout_s
    position = migration.slot.current_position()
    lag = _Lag(migration.slot)
    with status_line() as status:
        for confirmed in _polling(migration, status):
            if confirmed >= position:
                break
            text = lag.describe(confirmed)
            if time.monotonic() > deadline_s:
                raise MigrationError(
                    f"the target has not caught up within {timeout_s:g} s: {text}", migration.trouble()
                )
            status.show(f"Catching up: {text}")
    if not is_quiet:
        click.echo("The target has caught up.")


def follow(migration: Migration) -> None:
    """Show the lag until the user interrupts, or the migration ends."""
    click.echo("Press Ctrl-C to stop watching. Replication continues without this command.")
    lag = _Lag(migration.slot)
    try:
        with status_line() as status:
            for confirmed in _polling(migration, status):
                status.show(f"Following: {lag.describe(confirmed)}")
    except EndedElsewhereError as ended:
        click.echo(ended)
    except KeyboardInterrupt:
        click.echo("Replication continues.")
