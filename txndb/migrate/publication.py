"""The publication that a migration adds to the database that it reads, and the replica identities that it changes.

Invariants:
1. A table gets and loses REPLICA IDENTITY FULL in the transaction that adds or removes it, so no UPDATE ever fails.
2. While the application runs, a transaction locks at most one table against it, and so cannot deadlock with it.
3. Every migration that relies on a changed identity records the original one, and the last of them restores it.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Final, Literal

import msgspec

from txndb.exceptions.sqlstate import SqlState
from txndb.migrate.database import Database, qualified_name, quote_identifier
from txndb.migrate.errors import MigrationError, StatementError
from txndb.migrate.identities import generated_in_identity, identity_indexes, tables_without_identity
from txndb.sql.types.text.strings import quote_literal

NAME_PREFIX: Final = "txndb_migrate_"
_LOCK_ID: Final = int.from_bytes(b"txndbpub")
_SHORT_LOCK_WAITS: Final = "SET LOCAL lock_timeout = '3s'"
"""The application's statements queue behind an ALTER TABLE that waits for its lock."""
_COMMENTS: Final = "SELECT obj_description(oid, 'pg_publication') FROM pg_publication"
_PUBLISHED_ELSEWHERE: Final = """SELECT true FROM pg_publication, pg_get_publication_tables(pubname::text) t
    WHERE pubname <> %s AND (pubupdate OR pubdelete)
        AND (t.relid = %s::oid OR t.relid IN (SELECT a.relid FROM pg_partition_ancestors(%s::oid) a))"""


class _Index(msgspec.Struct):
    index: str


_Identity = Literal["DEFAULT", "NOTHING"] | _Index


class _Comment(msgspec.Struct):
    """The publication's comment, as JSON."""

    previous_identities: dict[str, _Identity] = {}
    """The tables that were given REPLICA IDENTITY FULL, each with the identity to restore."""


def _listed(tables: Sequence[str]) -> str:
    return ", ".join(f"ONLY {name}" for name in tables)


class Publication:
    """A publication. Every method that changes it can be repeated."""

    def __init__(self, database: Database, name: str) -> None:
        self.database = database
        self.name = name
        self._truncations_name = f"{name}_truncations"

    def _comment(self) -> _Comment | None:
        """Return None if the publication does not exist."""
        for text in self.database.column(f"{_COMMENTS} WHERE pubname = %s", self.name):
            return msgspec.json.decode(text or "{}", type=_Comment)
        return None

    def exists(self) -> bool:
        return self._comment() is not None

    def tables(self) -> set[str]:
        query = "SELECT schemaname, tablename FROM pg_publication_tables WHERE pubname = %s"
        return {qualified_name(*row) for row in self.database.rows(query, self.name)}

    def _run_locking(self, subject: str, *statements: str) -> None:
        try:
            self.database.run(_SHORT_LOCK_WAITS, *statements)
        except StatementError as error:
            if error.sqlstate != SqlState.LOCK_NOT_AVAILABLE:
                raise
            raise MigrationError(
                f"could not lock {subject} on the {self.database.side}, because another transaction is using it",
                "Wait for that transaction or end it, and repeat the command.",
            ) from None

    # --- adding

    def add_tables(self, tables: Sequence[str]) -> None:
        """Publish tables, for which `identity_obstacles` has found nothing."""
        database = self.database
        with database.exclusively(_LOCK_ID):
            if not self.exists():
                database.run(f"CREATE PUBLICATION {self.name}")
            if generated_in_identity(database, tables, is_virtual=False):
                database.run(f"ALTER PUBLICATION {self.name} SET (publish_generated_columns = stored)")
            new_tables = set(tables) - self.tables()
            comment = self._comment() or _Comment()
            originals = self._original_identities()
            for name in sorted(new_tables & originals.keys()):
                comment.previous_identities[name] = originals[name]
                self._run_locking(
                    name,
                    f"ALTER TABLE ONLY {name} REPLICA IDENTITY FULL",
                    f"ALTER PUBLICATION {self.name} ADD TABLE ONLY {name}",
                    f"COMMENT ON PUBLICATION {self.name} IS {quote_literal(msgspec.json.encode(comment).decode())}",
                )
            if others := sorted(new_tables - originals.keys()):
                self._run_locking("a table", f"ALTER PUBLICATION {self.name} ADD TABLE {_listed(others)}")

    def _original_identities(self) -> dict[str, _Identity]:
        """Return the identities of the tables that need FULL, or that have it only for another migration."""
        database = self.database
        recorded: dict[str, _Identity] = {}
        for text in database.column(f"{_COMMENTS} WHERE starts_with(pubname::text, %s)", NAME_PREFIX):
            with suppress(msgspec.DecodeError):  # The migration that owns this comment reports the error.
                recorded |= msgspec.json.decode(text or "{}", type=_Comment).previous_identities
        originals = {
            name: recorded[name]
            for name, table in database.tables().items()
            if name in recorded and table.replica_identity == "f"
        }
        indexes = identity_indexes(database)
        for name, table in tables_without_identity(database).items():
            if table.replica_identity == "d":
                originals[name] = "DEFAULT"
            else:
                originals[name] = _Index(indexes[name]) if name in indexes else "NOTHING"
        return originals

    def add_truncations(self, partitioned_tables: Sequence[str]) -> str:
        """Create a second publication, with which txndb names these tables in a TRUNCATE. Return its name."""
        self.database.run(
            f"CREATE PUBLICATION {self._truncations_name} FOR TABLE {_listed(partitioned_tables)} "
            "WITH (publish = 'truncate', publish_via_partition_root = true)"
        )
        return self._truncations_name

    # --- dropping

    def _restoring(self) -> dict[str, str]:
        """Return the statement that restores each table's identity, unless another publication relies on FULL."""
        previous = (self._comment() or _Comment()).previous_identities
        statements = {}
        for name, table in self.database.tables().items():
            if name not in previous or table.replica_identity != "f":
                continue
            if not self.database.value(_PUBLISHED_ELSEWHERE, self.name, table.oid, table.oid):
                statements[name] = (
                    f"ALTER TABLE ONLY {name} REPLICA IDENTITY {self._clause(table.oid, previous[name])}"
                )
        return statements

    def _clause(self, table_oid: int, identity: _Identity) -> str:
        if not isinstance(identity, _Index):
            return identity
        query = """SELECT true FROM pg_index JOIN pg_class i ON i.oid = indexrelid
            WHERE indrelid = %s::oid AND relname = %s"""
        if self.database.value(query, table_oid, identity.index):
            return f"USING INDEX {quote_identifier(identity.index)}"
        return "NOTHING"  # This is the effect of dropping the index.

    def _dropping_statement(self) -> str:
        return f"DROP PUBLICATION IF EXISTS {self._truncations_name}, {self.name}"

    def drop(self) -> None:
        """Drop the publication while the application may be running, and restore the identities one by one."""
        if not self.exists():
            return
        with self.database.exclusively(_LOCK_ID):
            published = self.tables()
            for name, restoring in self._restoring().items():
                removing = (
                    [f"ALTER PUBLICATION {self.name} DROP TABLE ONLY {name}"] if name in published else []
                )
                self._run_locking(name, restoring, *removing)
            self._run_locking("the publication", self._dropping_statement())

    @contextmanager
    def dropping(self) -> Iterator[None]:
        """Drop the publication and restore the identities in one transaction, which commits after the block."""
        with self.database.exclusively(_LOCK_ID):
            statements = self._restoring()
            with self.database.transaction():
                for name, restoring in statements.items():
                    self._run_locking(name, restoring)
                self._run_locking("the publication", self._dropping_statement())
                yield
