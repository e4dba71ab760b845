"""The state of a migration, which lives in the two databases so that any step can be interrupted and repeated.

The target's subscription, and the source's publication and slot, share one name. The subscription's comment records the
phase.

Invariants:
1. The subscription is created first and dropped last, so it always leads to whatever else has to be cleaned up.
2. The schema commits together with the phase `PUBLISHING`.
3. The slot is created only before the phase `REPLICATING`. A second slot would skip changes.
4. A migration and its way back are never enabled together, or changes would circulate forever (rule X26).
"""

from __future__ import annotations

import hashlib
import secrets
from collections.abc import Iterator
from contextlib import contextmanager
from enum import StrEnum
from typing import Final

import msgspec

from txndb.shell.migrate.database import Database, qualified_name
from txndb.shell.migrate.errors import MigrationError, StatementError
from txndb.shell.migrate.publication import Publication
from txndb.sql.types.text.strings import quote_literal

_SUBSCRIPTIONS: Final = (
    "pg_subscription s JOIN pg_database d ON d.oid = subdbid AND datname = current_database()"
)
_SUPERUSERS: Final = "SELECT oid FROM pg_roles WHERE rolsuper"
"""Only a superuser's subscription is trusted, because its comment holds statements that the cutover runs."""


class Phase(StrEnum):
    NEW = "new"
    PUBLISHING = "publishing"
    REPLICATING = "replicating"
    ENDING = "ending"
    """A cutover or --abandon has begun to stop the replication."""


class State(msgspec.Struct, frozen=True):
    """The subscription's comment, as JSON."""

    phase: Phase = Phase.NEW
    left_out: list[str] = []
    """The tables whose rows the user has agreed to leave behind."""
    late_statements: list[str] = []
    """The part of the schema that waits for the cutover."""


def _name_prefix(source: Database) -> str:
    identity = source.value(
        "SELECT oid || ' ' || datname FROM pg_database WHERE datname = current_database()"
    )
    return f"txndb_migrate_{hashlib.sha256(identity.encode()).hexdigest()[:8]}_"


class Migration:
    """The replication from one database to another, which need not exist yet."""

    def __init__(self, source: Database, target: Database, token: str) -> None:
        """`token` tells apart the migrations of one source to several targets."""
        self.source = source
        self.target = target
        self._token = token
        self.name = _name_prefix(source) + token
        self.publication = Publication(source, self.name)

    @classmethod
    def between(cls, source: Database, target: Database) -> Migration:
        """Return the migration that is in progress, or else a new one."""
        prefix = _name_prefix(source)
        name = target.value(
            f"SELECT subname FROM {_SUBSCRIPTIONS} WHERE subname ~ %s AND subowner IN ({_SUPERUSERS})",
            f"^{prefix}[0-9a-f]+$",
        )
        return cls(source, target, name.removeprefix(prefix) if name else secrets.token_hex(4))

    def way_back(self) -> Migration:
        return Migration(self.target, self.source, self._token)

    # --- reading

    def state(self) -> State | None:
        """Return None if the subscription does not exist."""
        query = f"SELECT obj_description(s.oid, 'pg_subscription') FROM {_SUBSCRIPTIONS} WHERE subname = %s"
        for text in self.target.column(query, self.name):
            return msgspec.json.decode(text or "{}", type=State)
        return None

    def shared_tables(self) -> list[str]:
        """Return the source's tables that can be replicated, because they are logged and the target has them."""
        present = self.target.tables()
        return [name for name in self.source.logged_tables() if name in present]

    def copied_tables(self) -> set[str]:
        query = f"""SELECT nspname, relname FROM {_SUBSCRIPTIONS} JOIN pg_subscription_rel ON srsubid = s.oid
            JOIN pg_class c ON c.oid = srrelid JOIN pg_namespace n ON n.oid = relnamespace
            WHERE subname = %s AND srsubstate = 'r'"""
        return {qualified_name(*row) for row in self.target.rows(query, self.name)}

    def trouble(self) -> str:
        """Describe what keeps the subscription from applying changes, or return ""."""
        target = self.target
        if not target.value(f"SELECT subenabled FROM {_SUBSCRIPTIONS} WHERE subname = %s", self.name):
            return f"The subscription {self.name} is disabled."
        if target.is_txndb:
            error = target.value("SELECT error FROM txndb_internal.subscriptions WHERE name = %s", self.name)
            return f"The subscription {self.name} will retry after this error: {error}" if error else ""
        query = (
            "SELECT apply_error_count + sync_error_count FROM pg_stat_subscription_stats WHERE subname = %s"
        )
        if target.major_version >= 15 and target.value(query, self.name):
            return f"The subscription {self.name} has had errors. See the log of the {target.side}'s server."
        return ""

    # --- changing

    def recording(self, state: State) -> str:
        """Return the statement that stores a state."""
        return f"COMMENT ON SUBSCRIPTION {self.name} IS {quote_literal(msgspec.json.encode(state).decode())}"

    def enter(self, phase: Phase) -> None:
        self.target.run(self.recording(msgspec.structs.replace(self.state() or State(), phase=phase)))

    def create_subscription(self, options: str) -> None:
        connection = quote_literal(self.source.connection_string_for_peer())
        with self._connecting():
            self.target.run(
                f"CREATE SUBSCRIPTION {self.name} CONNECTION {connection} PUBLICATION {self.name} WITH ({options})"
            )

    def alter_subscription(self, action: str) -> None:
        with self._connecting():
            self.target.run(f"ALTER SUBSCRIPTION {self.name} {action}")

    def update_connection(self) -> None:
        self.alter_subscription(f"CONNECTION {quote_literal(self.source.connection_string_for_peer())}")

    @contextmanager
    def _connecting(self) -> Iterator[None]:
        try:
            yield
        except StatementError as error:
            if not error.sqlstate.startswith(("08", "28")):
                raise
            side = self.source.side
            advice = (
                f"If the {self.target.side}'s server needs another URL for the {side}, give --{side}-address."
            )
            raise MigrationError(
                str(error), advice, "Repeat the command, or use --abandon to free the replication slot."
            ) from None

    def stop(self) -> None:
        """End the replication for good, and remove everything from the source."""
        if self.state() is not None:
            self.enter(Phase.ENDING)
            self.alter_subscription("DISABLE")
            self.alter_subscription("SET (slot_name = NONE)")
        self.publication.drop()

    def drop_subscription(self) -> None:
        if self.state() is not None:
            self.target.run(f"DROP SUBSCRIPTION {self.name}")

    def remove(self) -> None:
        self.stop()
        self.drop_subscription()
