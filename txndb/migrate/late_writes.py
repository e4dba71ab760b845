"""Notices writes to the source during a cutover. Checksums alone could miss them, as they still reach the target."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import Final

from txndb.exceptions.sqlstate import SqlState
from txndb.migrate.database import Database
from txndb.migrate.display import counted, status_line
from txndb.migrate.errors import MigrationError, StatementError
from txndb.migrate.migration import Migration

_ROW_CHANGES: Final = """SELECT count(*)
    FROM pg_logical_slot_peek_binary_changes(%s, NULL, NULL, 'proto_version', '1', 'publication_names', %s)
    WHERE chr(get_byte(data, 0)) IN ('I', 'U', 'D', 'T')"""


@contextmanager
def watching_for_writes(migration: Migration, timeout_s: float) -> Iterator[Callable[[], None]]:
    """Yield a function that raises `MigrationError` if a published table has been written since the block began.

    The temporary slot has a session of its own, because PostgreSQL drops it at any error in its session.
    """
    with migration.source.second_session() as session:
        slot_name = f"{migration.name}_{session.value('SELECT pg_backend_pid()')}"
        _create_slot(session, slot_name, timeout_s)
        try:
            yield partial(_check_no_writes, session, slot_name, migration.name)
        finally:
            with suppress(StatementError):  # The end of the session drops it too, but only a little later.
                session.rows("SELECT pg_drop_replication_slot(%s)", slot_name)


def _create_slot(session: Database, slot_name: str, timeout_s: float) -> None:
    try:
        with status_line() as status:
            status.show("Waiting for the source's running transactions")
            session.run(
                f"SET LOCAL statement_timeout = {round(timeout_s * 1000)}",
                f"SELECT 1 FROM pg_create_logical_replication_slot('{slot_name}', 'pgoutput', true)",
            )
    except StatementError as error:
        if error.sqlstate != SqlState.QUERY_CANCELED:
            raise
        raise MigrationError(
            f"a transaction on the source's server has not ended within {timeout_s:g} s"
        ) from None


def _check_no_writes(session: Database, slot_name: str, publication_name: str) -> None:
    if change_count := session.value(_ROW_CHANGES, slot_name, publication_name):
        raise MigrationError(
            f"the source is still being written ({counted(change_count, 'change')}), so there was no cutover",
            "Stop the writers, and repeat the command.",
        )
