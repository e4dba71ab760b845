"""The publication and the replication slot that a migration adds to the database that it reads."""

from __future__ import annotations

import time
from collections.abc import Sequence
from typing import Final, Literal

import msgspec

from txndb.shell.migrate.database import Database, qualified_name
from txndb.shell.migrate.errors import MigrationError
from txndb.sql.types.lsn import parse_lsn
from txndb.sql.types.text.strings import quote_literal

RELEASE_TIMEOUT_S: Final = 90.0
"""How long to wait for a slot's reader to disconnect. It exceeds the default of `wal_sender_timeout`."""
RELEASE_POLL_S: Final = 0.05
_SHORT_LOCK_WAITS: Final = "SET LOCAL lock_timeout = '3s'"
"""The application's statements queue behind an ALTER TABLE that waits for its lock."""


class _Comment(msgspec.Struct):
    """The publication's comment, as JSON."""

    previous_identities: dict[str, Literal["DEFAULT", "NOTHING"]] = {}
    """The tables that were given REPLICA IDENTITY FULL, each with the identity to restore."""


class Publication:
    """A publication, and the slot of the same name. Every method that changes them can be repeated."""

    def __init__(self, database: Database, name: str) -> None:
        self.database = database
        self.name = name

    def _comment(self) -> _Comment | None:
        """Return None if the publication does not exist."""
        query = "SELECT obj_description(oid, 'pg_publication') FROM pg_publication WHERE pubname = %s"
        for text in self.database.column(query, self.name):
            return msgspec.json.decode(text or "{}", type=_Comment)
        return None

    def tables(self) -> set[str]:
        query = "SELECT schemaname, tablename FROM pg_publication_tables WHERE pubname = %s"
        return {qualified_name(*row) for row in self.database.rows(query, self.name)}

    def add_tables(self, tables: Sequence[str]) -> None:
        """Publish tables, and give them a replica identity in the same transaction, so that no UPDATE ever fails."""
        statements = [_SHORT_LOCK_WAITS]
        comment = self._comment()
        if comment is None:
            comment = _Comment()
            statements.append(f"CREATE PUBLICATION {self.name}")
        new_tables = set(tables) - self.tables()
        if new_tables:
            listed = ", ".join(f"ONLY {name}" for name in sorted(new_tables))
            statements.append(f"ALTER PUBLICATION {self.name} ADD TABLE {listed}")
        for name, table in self.database.tables_without_identity().items():
            if name in new_tables:
                comment.previous_identities[name] = "DEFAULT" if table.replica_identity == "d" else "NOTHING"
                statements.append(f"ALTER TABLE ONLY {name} REPLICA IDENTITY FULL")
        text = quote_literal(msgspec.json.encode(comment).decode())
        self.database.run(*statements, f"COMMENT ON PUBLICATION {self.name} IS {text}")

    def create_slot(self) -> None:
        if self._is_slot_active() is None:
            self.database.rows("SELECT 1 FROM pg_create_logical_replication_slot(%s, 'pgoutput')", self.name)

    def _is_slot_active(self) -> bool | None:
        """Return None if the slot does not exist."""
        is_active: bool | None = self.database.value(
            "SELECT active FROM pg_replication_slots WHERE slot_name = %s", self.name
        )
        return is_active

    def current_position(self) -> int:
        return parse_lsn(self.database.value("SELECT pg_current_wal_lsn()::text"))

    def confirmed_position(self) -> int:
        """Return the position up to which the subscriber has stored all changes."""
        query = """SELECT confirmed_flush_lsn::text FROM pg_replication_slots
            WHERE slot_name = %s AND wal_status IS DISTINCT FROM 'lost'"""
        position = self.database.value(query, self.name)
        if position is None:
            raise MigrationError(
                f"the {self.database.side}'s replication slot {self.name} is missing or was invalidated",
                "If the URL is right, changes were lost. Use --abandon, and start again with an empty target.",
            )
        return parse_lsn(position)

    def drop(self) -> None:
        """Drop the slot and the publication, and restore the tables' replica identities."""
        self._drop_slot()
        comment = self._comment()
        if comment is None:
            return
        restoring = [
            f"ALTER TABLE ONLY {name} REPLICA IDENTITY {comment.previous_identities[name]}"
            for name, table in self.database.tables().items()
            if name in comment.previous_identities
            and table.replica_identity == "f"
            and not self._is_published_elsewhere(table.oid)
        ]
        self.database.run(_SHORT_LOCK_WAITS, f"DROP PUBLICATION {self.name}", *restoring)

    def _is_published_elsewhere(self, table_oid: int) -> bool:
        """Whether another publication has come to rely on the table's replica identity."""
        query = """SELECT true FROM pg_publication, pg_get_publication_tables(pubname::text) t(relid)
            WHERE pubname <> %s AND (pubupdate OR pubdelete)
                AND (t.relid = %s::oid OR t.relid IN (SELECT a.relid FROM pg_partition_ancestors(%s::oid) a))"""
        return bool(self.database.value(query, self.name, table_oid, table_oid))

    def _drop_slot(self) -> None:
        deadline_s = time.monotonic() + RELEASE_TIMEOUT_S
        while (is_active := self._is_slot_active()) and time.monotonic() < deadline_s:
            time.sleep(RELEASE_POLL_S)
        if is_active is not None:
            self.database.rows("SELECT pg_drop_replication_slot(%s)", self.name)
