"""The replication slot that a migration adds to the database that it reads."""

from __future__ import annotations

import time
from typing import Final

from txndb.exceptions.sqlstate import SqlState
from txndb.migrate.database import Database
from txndb.migrate.display import status_line
from txndb.migrate.errors import MigrationError, StatementError
from txndb.sql.types.lsn import parse_lsn

RELEASE_TIMEOUT_S: Final = 90.0
"""How long to wait for a slot's reader to disconnect. It exceeds the default of `wal_sender_timeout`."""
RELEASE_POLL_S: Final = 0.05


class Slot:
    """A slot, whose methods can all be repeated.

    PostgreSQL goes on creating a slot after its client was killed. Such an *unfinished* slot has no position yet.
    """

    def __init__(self, database: Database, name: str, plugin: str = "pgoutput") -> None:
        self.database = database
        self.name = name
        self._plugin = plugin

    def _is_active(self) -> bool | None:
        """Return None if the slot does not exist."""
        is_active: bool | None = self.database.value(
            "SELECT active FROM pg_replication_slots WHERE slot_name = %s", self.name
        )
        return is_active

    def create(self) -> None:
        """Create the slot, or wait for an unfinished one. No subscription may be using it."""
        waiting = f"Waiting for the {self.database.side}'s running transactions"
        with status_line() as status:
            status.show(waiting)
            while is_active := self._is_active():
                time.sleep(RELEASE_POLL_S)
                status.show(waiting)
            if is_active is None:
                self.database.rows(
                    "SELECT 1 FROM pg_create_logical_replication_slot(%s, %s)", self.name, self._plugin
                )

    def current_position(self) -> int:
        return parse_lsn(self.database.value("SELECT pg_current_wal_lsn()::text"))

    def confirmed_position(self) -> int:
        """Return the position up to which the subscriber has stored all changes."""
        query = """SELECT coalesce(confirmed_flush_lsn::text, '0/0') FROM pg_replication_slots
            WHERE slot_name = %s AND wal_status IS DISTINCT FROM 'lost'"""
        position = self.database.value(query, self.name)
        if position is None:
            raise MigrationError(
                f"the {self.database.side}'s replication slot {self.name} is missing or was invalidated",
                "If the URL is right, changes were lost. Use --abandon, and start again with an empty target.",
            )
        return parse_lsn(position)

    def drop(self) -> None:
        """Drop the slot once it has no reader.

        A worker that was starting when its subscription was disabled can still claim the slot. Only the drop itself
        can therefore show that the slot is free.
        """
        cancel_unfinished = """SELECT pg_cancel_backend(active_pid) FROM pg_replication_slots
            WHERE slot_name = %s AND active AND confirmed_flush_lsn IS NULL"""
        self.database.rows(cancel_unfinished, self.name)
        deadline_s = time.monotonic() + RELEASE_TIMEOUT_S
        while (is_active := self._is_active()) is not None:
            is_overdue = time.monotonic() >= deadline_s
            if is_active and not is_overdue:
                time.sleep(RELEASE_POLL_S)
                continue
            try:
                self.database.rows("SELECT pg_drop_replication_slot(%s)", self.name)
            except StatementError as error:
                if error.sqlstate == SqlState.UNDEFINED_OBJECT:  # Another session has just dropped it.
                    return
                if is_overdue or error.sqlstate != SqlState.OBJECT_IN_USE:
                    raise
            else:
                return
