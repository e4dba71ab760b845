"""The locks with which a transaction makes others wait for its schema changes (rules Y5 and Y6).

A *metadata lock* shuts out no-wound transactions that would use what it changes. A *descriptor lock* is an ordinary
lock on an object's key in the catalog, on which other changes of that object queue. No safety depends on either.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from functools import partial
from itertools import groupby

from txndb.exceptions import LockTimeoutError
from txndb.sql.catalog.descriptors import SequenceDesc, TableDesc
from txndb.sql.catalog.leases import CatalogLease, Wait
from txndb.sql.catalog.readset import writers_of
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.store import descriptor_key
from txndb.sql.catalog.temporary import temporary_schema_of
from txndb.sql.catalog.uses import NO_KEYS, Keys, keys_against_writers
from txndb.sql.executor.executable import Executable
from txndb.sql.session.blocks.migrations import altered_tables_read, contested_tables, tables_against_writers
from txndb.sql.session.shared.services import SqlServices
from txndb.txn.api import Lock, Txn


class StartAgainError(Exception):
    """A DDL statement has to wait, for which it must first be undone (`session.ddl_attempts`)."""


class SchemaLocks:
    """The metadata lock and the descriptor locks of one transaction."""

    def __init__(self, services: SqlServices, txn: Txn) -> None:
        self._services = services
        self._txn = txn
        self.keys = NO_KEYS
        """The keys of the metadata lock. They include those that it has given up waiting for."""
        self._precautions = NO_KEYS
        """The keys that are locked only to prevent deadlocks. The node releases them if the session stays idle."""
        self.excludes_writers = False
        """Whether it has run DDL, after which it shuts out the writers of an altered table before it locks a row."""
        self._queued_references: frozenset[int] = frozenset()
        """The ids of the reference tables whose descriptors it has locked."""
        self._compared: tuple[Catalog, Catalog] | None = None
        """The committed and the own catalog for whose differences `_keys_of_changes` was last brought up to date."""
        self._keys_of_changes = NO_KEYS

    def missing_keys(
        self, committed: Catalog, own: Catalog, relation_ids: Iterable[int] = (), *, rewrites: bool = False
    ) -> Keys:
        """Return the keys that are still needed to shut out the writers of these tables or sequences.

        `own` has the transaction's changes, whose writers must then be shut out too.
        """
        shared = [
            relation
            for relation in map(committed.descriptors.get, relation_ids)
            if isinstance(relation, TableDesc | SequenceDesc) and not temporary_schema_of(committed, relation)
        ]
        firm_keys = self.keys - self._precautions if self._precautions else self.keys
        if not (shared or firm_keys):
            return NO_KEYS
        replaced = [table for table in shared if rewrites and isinstance(table, TableDesc)]
        self._note_changes(committed, own, firm_keys)
        keys = self._keys_of_changes | keys_against_writers((), own, replaced)
        return keys.union(writers_of(relation.id) for relation in shared) - firm_keys

    def _note_changes(self, committed: Catalog, own: Catalog, firm_keys: Keys) -> None:
        """Add the keys of the objects that have changed since the last call."""
        earlier = committed
        if self._compared is not None and self._compared[0] is committed:
            earlier = self._compared[1]
        self._compared = committed, own
        changes = []
        for object_id in own.descriptors.differing_keys(earlier.descriptors):
            was = committed.descriptors.get(object_id)
            now = own.descriptors.get(object_id)
            if (was and not temporary_schema_of(committed, was)) or (
                now and not temporary_schema_of(own, now)
            ):
                changes.append((was, now))
        self._keys_of_changes = (self._keys_of_changes | keys_against_writers(changes, own)) - firm_keys

    def needed_by(self, executable: Executable, committed: Catalog, own: Catalog) -> Wait | None:
        """Return the wait for the locks that a plan still needs, if any.

        It needs the descriptors of the reference tables that it locks. Unless it accesses single rows by key, it also
        shuts out the writers of the altered tables that it reads (rule D11).

        If it may remove a key of a reference table, it shuts out the writers of the referring tables. They would find
        the key in their cache and wait for the locks of its foreign key check, while its COMMIT waits for them.
        """
        contested = contested_tables(committed, own, executable) if self.excludes_writers else ()
        if contested and (keys := self.missing_keys(committed, own, contested) - self.keys):
            return partial(self._take_precautions, keys)
        if self._txn.no_wound and (table_ids := executable.locked_references - self._queued_references):
            return partial(self._queue_on_references, table_ids)
        altered = [] if executable.may_be_batched else altered_tables_read(committed, own, executable.plan)
        scanned = [*altered, *executable.checked_children]
        keys = self.missing_keys(committed, own, scanned) if scanned else NO_KEYS
        return partial(self.shut_out, keys) if keys else None

    async def _queue_on_references(self, table_ids: frozenset[int], lock_timeout_us: int) -> None:
        await self.queue_on_descriptors(
            dict.fromkeys(map(descriptor_key, table_ids), Lock.EXCLUSIVE), lock_timeout_us
        )
        self._queued_references |= table_ids

    async def shut_out(self, keys: Keys, lock_timeout_us: int, *, is_ddl: bool = True) -> None:
        """Add keys to the metadata lock, which waits for their present users."""
        if keys:
            self._txn.waits.changes_schema |= is_ddl
            await self._services.leases.lock_metadata(self._txn, keys, lock_timeout_us, is_ddl=is_ddl)
            self.keys |= keys
            self._set_precautions(self._precautions - keys)

    async def _take_precautions(self, keys: Keys, lock_timeout_us: int) -> None:
        await self.shut_out(keys, lock_timeout_us)
        self._set_precautions(self._precautions | keys)

    async def extend_precautions(self, committed: Catalog, own: Catalog, lock_timeout_us: int) -> None:
        """If writers wait because of a precaution, shut out those of the tables that have been changed since too."""
        if self._precautions:
            keys = self.missing_keys(committed, own, tables_against_writers(committed, own))
            await self._take_precautions(keys - self.keys, lock_timeout_us)

    def _set_precautions(self, keys: Keys) -> None:
        if keys != self._precautions:
            self._precautions = keys
            self._services.leases.let_lapse(self._txn, keys)

    async def revoke_leases(self, lease: CatalogLease, lock_timeout_us: int) -> None:
        """Before the commit, shut out all users of `lease.changes`, and end the leases on them (rule D2)."""
        await self._services.leases.revoke(self._txn, lease, lock_timeout_us)

    async def try_descriptors(self, locks: Mapping[bytes, Lock]) -> bool:
        """Lock descriptor keys and return True, unless a running transaction holds one of them."""
        try:
            with self._txn.nowait_scope():
                for lock in sorted(set(locks.values()), reverse=True):
                    await self._lock(sorted(key for key in locks if locks[key] is lock), lock)
        except LockTimeoutError:
            return False
        return True

    async def queue_on_descriptors(self, locks: Mapping[bytes, Lock], lock_timeout_us: int) -> None:
        """Lock descriptor keys in their order. The node's limit does not end a wait for DDL that works (rule Y8)."""
        for lock, run in groupby(sorted(locks), locks.__getitem__):
            keys = list(run)
            while True:
                try:
                    await self._lock(keys, lock)
                    break
                except LockTimeoutError:
                    if lock_timeout_us or not await self._is_ddl_working():
                        raise

    async def _is_ddl_working(self) -> bool:
        if not self._txn.no_wound or self._txn.waits.policy:
            return False
        survey = await self._services.sessions.survey()
        waits = survey.blocking()
        return any(
            session.changes_schema and session.state == "active" and not waits[session.process_id]
            for session in survey.sessions
            if session.attempt != self._txn.attempt_id
        )

    async def _lock(self, keys: list[bytes], lock: Lock) -> None:
        if lock is Lock.EXCLUSIVE:
            await self._txn.lock(keys)
        else:
            await self._txn.get(keys, lock)

    def rollback_to(self, keys: Keys) -> None:
        """Return to a savepoint's metadata lock, if the savepoint releases the row locks behind it too."""
        self._queued_references = frozenset()
        self._compared = None
        self._keys_of_changes = NO_KEYS
        if self._txn.waits.releases_reads:
            self.reduce(keys)

    def reduce(self, keys: Keys) -> None:
        """Release all keys of the metadata lock but these."""
        if keys != self.keys:
            self._compared = None
            self.keys = keys
            self._set_precautions(self._precautions & keys)
            self._services.leases.unlock_metadata(self._txn, keys)

    def release(self) -> None:
        self.keys = NO_KEYS
        self._services.leases.unlock_metadata(self._txn, NO_KEYS)
