"""Relates the positions in a server's log to what its snapshots see, and to what its slots can read."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final

from txndb.migrate.database import Database
from txndb.migrate.display import status_line
from txndb.sql.types.lsn import parse_lsn

POLL_S: Final = 0.02


def end_of_log(database: Database) -> int:
    """Return a position between two records, above every commit that the session can have seen."""
    return parse_lsn(database.value("SELECT pg_current_wal_insert_lsn()::text"))


def wait_until_readable(database: Database, position: int) -> None:
    """Wait until a slot can read all commits below a position. PostgreSQL shows a commit before it may be flushed."""

    def flushed() -> int:
        return parse_lsn(database.value("SELECT pg_current_wal_flush_lsn()::text"))

    text = f"Waiting for the {database.side}'s log"
    if database.is_txndb:  # Its positions are microseconds, which must have passed.
        _wait(text, lambda: flushed() > position)
    elif flushed() < position:
        database.run("SELECT pg_current_xact_id()")  # Only a commit makes the server flush soon.
        _wait(text, lambda: flushed() >= position)


def wait_for_running_writers(database: Database) -> None:
    """Wait until every transaction that has written by now has ended, and is visible to new snapshots.

    PostgreSQL logs a commit before it shows it. It also decodes a change under the names that were valid when the
    change was made, while txndb uses those of the commit.
    """
    if database.is_txndb:
        return
    newest = int(database.value("SELECT pg_current_xact_id()::text"))
    _wait(
        f"Waiting for the {database.side}'s running transactions",
        lambda: int(database.value("SELECT pg_snapshot_xmin(pg_current_snapshot())::text")) > newest,
    )


def _wait(text: str, is_done: Callable[[], bool]) -> None:
    with status_line() as status:
        while not is_done():
            status.show(text)
            time.sleep(POLL_S)
