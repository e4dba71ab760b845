"""The state of a migration, which lives in the two databases so that any step can be interrupted and repeated.

The target's subscription, and the source's publication and slot, share one name. The subscription's comment records the
phase, and what `--compare` has found. That step also adds a journal to each side.

Invariants:
1. The subscription is created first and dropped last, so it always leads to whatever else has to be cleaned up.
2. The schema commits together with the phase `PUBLISHING`.
3. The slot is created only before the phase `REPLICATING`. A second slot would skip changes.
4. A migration and its way back are never enabled together, or changes would circulate forever (rule X26).
5. A cutover ends the replication by dropping the publication. Whatever can refuse it comes before that commit.
6. A statement that contains a password runs only in an unlogged session.
"""

from __future__ import annotations

import hashlib
import secrets
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from enum import StrEnum
from typing import Final

import msgspec

from txndb.migrate.database import Database, qualified_name
from txndb.migrate.display import print_list
from txndb.migrate.errors import MigrationError, StatementError
from txndb.migrate.journal import Journal
from txndb.migrate.publication import NAME_PREFIX, Publication
from txndb.migrate.slot import Slot
from txndb.migrate.subscriber import tables_closed_to_their_owners
from txndb.sql.types.text.strings import quote_literal
from txndb.text.connection_strings import parse_keyword_string, without_secrets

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
    """A cutover or --abandon has ended the replication, and has yet to clean up."""


class Verified(msgspec.Struct, frozen=True, array_like=True):
    """A table whose rows are equal, except for those that a journal lists. Every role can read this record."""

    fingerprint: str
    accepted: list[str]
    """The names of the table and its columns that were allowed to differ."""
    differing: list[str]
    """The columns that did differ, with "" for the whole table."""


class Checkpoint(msgspec.Struct, frozen=True):
    """The result of `--compare`. It holds only while the two journals begin at its positions."""

    positions: tuple[int, int]
    tables: dict[str, Verified]


class State(msgspec.Struct, frozen=True):
    """The subscription's comment, as JSON."""

    phase: Phase = Phase.NEW
    left_out: list[str] = []
    """The tables whose rows the user has agreed to leave behind."""
    late_statements: list[str] = []
    """The part of the schema that waits for the cutover."""
    checkpoint: Checkpoint | None = None


def _name_prefix(source: Database) -> str:
    identity = source.value(
        "SELECT oid || ' ' || datname FROM pg_database WHERE datname = current_database()"
    )
    return f"{NAME_PREFIX}{hashlib.sha256(identity.encode()).hexdigest()[:8]}_"


class Migration:
    """The replication from one database to another, which need not exist yet."""

    def __init__(self, source: Database, target: Database, token: str) -> None:
        """`token` tells apart the migrations of one source to several targets."""
        self.source = source
        self.target = target
        self._token = token
        self.name = _name_prefix(source) + token
        self.publication = Publication(source, self.name)
        self.slot = Slot(source, self.name)
        self.journals = Journal(source, f"{self.name}_source"), Journal(target, f"{self.name}_target")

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
            state = msgspec.json.decode(text or "{}", type=State)
            if state.phase is Phase.REPLICATING and not self.publication.exists():
                return msgspec.structs.replace(state, phase=Phase.ENDING)
            return state
        return None

    def shared_tables(self) -> list[str]:
        """Return the source's tables that can be replicated, because they are logged and the target has them."""
        present = self.target.tables()
        return [name for name in self.source.logged_tables() if name in present]

    def subscribed_tables(self) -> dict[str, bool]:
        """Return the subscription's tables, each with whether it has been copied."""
        query = f"""SELECT nspname, relname, srsubstate = 'r' FROM {_SUBSCRIPTIONS}
            JOIN pg_subscription_rel ON srsubid = s.oid
            JOIN pg_class c ON c.oid = srrelid JOIN pg_namespace n ON n.oid = relnamespace
            WHERE subname = %s"""
        return {
            qualified_name(schema, name): is_copied
            for schema, name, is_copied in self.target.rows(query, self.name)
        }

    def copied_tables(self) -> set[str]:
        return {name for name, is_copied in self.subscribed_tables().items() if is_copied}

    def is_enabled(self) -> bool:
        return bool(
            self.target.value(f"SELECT subenabled FROM {_SUBSCRIPTIONS} WHERE subname = %s", self.name)
        )

    def has_other_address(self) -> bool:
        """Whether this run would give the subscription another connection string, passwords aside."""
        stored = self.target.value(f"SELECT subconninfo FROM {_SUBSCRIPTIONS} WHERE subname = %s", self.name)
        try:
            old, new = (
                without_secrets(dict(parse_keyword_string(text)))
                for text in (stored, self.source.connection_string_for_peer())
            )
        except ValueError:  # Someone has stored a URL.
            return True
        return old != new

    def trouble(self) -> str:
        """Describe what keeps the subscription from applying changes, or return ""."""
        target = self.target
        if not self.is_enabled():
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

    def record_checkpoint(self, checkpoint: Checkpoint | None) -> None:
        state = msgspec.structs.replace(self.state() or State(), checkpoint=checkpoint)
        self.target.run(self.recording(state))

    def _creating(self, name: str, publications: Sequence[str], options: str) -> str:
        connection = quote_literal(self.source.connection_string_for_peer())
        names = ", ".join(publications)
        return f"CREATE SUBSCRIPTION {name} CONNECTION {connection} PUBLICATION {names} WITH ({options})"

    def try_connection(self) -> None:
        """Let the target's server connect to the source as the subscription will, and change nothing."""
        name = f"{self.name}_trial"
        options = "enabled = false, create_slot = false, copy_data = false, slot_name = NONE"
        with (
            self._connecting(),
            self.target.unlogged_session() as session,
            session.transaction(commits=False),
        ):
            session.run(self._creating(name, [name], options))

    def create_subscription(self, options: str, other_publications: Sequence[str] = ()) -> None:
        with self._connecting(), self.target.unlogged_session() as session:
            session.run(self._creating(self.name, [self.name, *other_publications], options))

    def update_connection(self) -> None:
        connection = quote_literal(self.source.connection_string_for_peer())
        with self.target.unlogged_session() as session:
            session.run(f"ALTER SUBSCRIPTION {self.name} CONNECTION {connection}")

    def alter_subscription(self, action: str) -> None:
        """Change the subscription. On txndb, this restarts the copy of the current table."""
        with self._connecting("Repeat the command, or use --abandon to free the replication slot."):
            self.target.run(f"ALTER SUBSCRIPTION {self.name} {action}")

    def allow_writes(self, tables: Sequence[str]) -> None:
        """Let the subscription write as its own owner, a superuser, if it could not write as the tables' owners."""
        if closed := tables_closed_to_their_owners(self.target, tables):
            print_list(
                f"The {self.target.side} will apply all changes as a superuser, "
                "because these tables restrict their own owners:",
                closed,
            )
            self.alter_subscription("SET (run_as_owner = true)")

    @contextmanager
    def _connecting(self, next_step: str = "") -> Iterator[None]:
        try:
            yield
        except StatementError as error:
            if not error.sqlstate.startswith(("08", "28")):
                raise
            side = self.source.side
            advice = (
                f"If the {self.target.side}'s server needs another URL for the {side}, give --{side}-address."
            )
            if not self.source.address.password:
                advice += f" If it needs a password, set TXNDB_{side.upper()}_PASSWORD."
            raise MigrationError(str(error), advice, next_step) from None

    def stop(self) -> None:
        """End the replication for good. The slots go first, because they fill the disks and need no lock."""
        if self.state() is not None:
            self.enter(Phase.ENDING)
            self.alter_subscription("DISABLE")
            self.alter_subscription("SET (slot_name = NONE)")
        self.slot.drop()
        for journal in self.journals:
            journal.drop()
        self.publication.drop()

    def drop_subscription(self) -> None:
        if self.state() is not None:
            self.target.run(f"DROP SUBSCRIPTION {self.name}")

    def remove(self) -> None:
        self.stop()
        self.drop_subscription()
