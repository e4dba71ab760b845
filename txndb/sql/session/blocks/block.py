"""A session's transaction: its read view, catalog and savepoints."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Iterator
from contextlib import contextmanager
from typing import Final, TypeVar

import msgspec

from txndb.errors import (
    InternalError,
    LockTimeoutError,
    OutcomeUnknownError,
    QueryCanceledError,
    RetryError,
    TxndbError,
    UnavailableError,
    best_effort,
    sql_error,
)
from txndb.errors.sqlstate import SqlState
from txndb.memory.budget import MemoryKind
from txndb.memory.holdings import Charge, Holdings
from txndb.primitives.ids import Timestamp
from txndb.releases.versions import Since
from txndb.resources.limits import EXPORTED_SNAPSHOTS_MAX
from txndb.sql.catalog.acl.historical import with_privileges_of
from txndb.sql.catalog.activity import TransactionCounts
from txndb.sql.catalog.buckets import new_bucket_starts
from txndb.sql.catalog.compat import with_older_spellings
from txndb.sql.catalog.descriptors import ForeignKeyDesc, SubscriptionDesc, TableDesc
from txndb.sql.catalog.leases import Age, CatalogLease, CatalogOutdatedError
from txndb.sql.catalog.open_objects import NONE_OPEN, OpenObjects, after_rollback
from txndb.sql.catalog.readset import LookupKey
from txndb.sql.catalog.snapshot import Catalog, write_set
from txndb.sql.catalog.store import write_changes
from txndb.sql.catalog.temporary import is_private
from txndb.sql.catalog.virtual import EndsWithTransaction
from txndb.sql.executor.deferred import Deferred, Mark
from txndb.sql.executor.read_committed import StatementView
from txndb.sql.plan.physical import Plan
from txndb.sql.session.advisory.table import CommitDeadline, SessionLease
from txndb.sql.session.blocks import migrations, reference_tables
from txndb.sql.session.blocks.block_state import BlockState
from txndb.sql.session.blocks.snapshot_isolation import HiddenIndexes
from txndb.sql.session.configuration.settings import Settings, StoredValue
from txndb.sql.session.notifications import PendingNotifies
from txndb.sql.session.shared.abort_causes import AbortCause
from txndb.sql.session.shared.services import SqlServices
from txndb.sql.statistics.cache import BULK_ROWS, TransactionEvents
from txndb.sql.statistics.summary import Changes, Event
from txndb.sql.types.postgres_versions import PostgresVersion
from txndb.txn.api import LockMark, ReadView, Snapshot, Span, Txn

T = TypeVar("T")

WEAK_LEVELS = ("read committed", "read uncommitted")
"""The levels at which each statement has a snapshot of its own."""
REPEATABLE_READ: Final = "repeatable read"
"""The level that is either snapshot isolation (rule I1) or, like SERIALIZABLE, strict serializability."""
ERRORS_WITHOUT_DATA = (RetryError, QueryCanceledError, UnavailableError)
"""Errors that reveal nothing about the data read, so they can be reported without checking that the reads were
consistent.
"""
NO_TABLES: Final[frozenset[int]] = frozenset()
SAVEPOINT_BYTES: Final = 1024
COPIED_ENTRY_BYTES: Final = 48
"""The memory of each setting and constraint mode that a savepoint copies."""


class SavepointMark(msgspec.Struct, kw_only=True):
    """A savepoint: the position in the transaction's write buffer, and all other state that ROLLBACK TO restores."""

    name: str
    mark: int
    locks: LockMark
    advisory: int
    catalog: Catalog | None
    audited: tuple[str, ...]
    deferred: Mark
    pending_notifies: int
    table_events: int
    written_references: frozenset[int]
    writes_refused: bool
    settings: dict[str, StoredValue]
    local_settings: dict[str, StoredValue | None]
    definition_bytes: int
    open_objects: OpenObjects
    charge: Charge


class Block:
    """A session's open transaction, explicit or implicit. A read-only one reads through a `Snapshot`, any other through
    a `Txn`.

    Invariants:
    1. All statements see the catalog version of one catalog lease, plus the transaction's own DDL (rule K6). A newer
       lease may replace it if every object used so far is the same in both versions (rule D9).
    2. Once the transaction has lost a lock, every statement but ROLLBACK fails with 40001 or 25P02 (rule K7).
    3. Once its `Txn` has yielded, it sees the catalog as of that snapshot, and can neither write nor lock (rule K10).
    """

    __slots__ = (
        "_open_counts",
        "advisory_lease",
        "audited",
        "base",
        "catalog",
        "counts",
        "deferred",
        "definitions",
        "explicit",
        "has_one_snapshot",
        "hidden_indexes",
        "isolation",
        "lease",
        "lock_wait_us",
        "locks",
        "must_be_newest",
        "open_objects",
        "own_ddl",
        "pending_notifies",
        "reads_snapshots",
        "releasing",
        "savepoints",
        "seen_s",
        "services",
        "shared_snapshots",
        "snapshot",
        "start_settings",
        "state",
        "table_events",
        "time_us",
        "txn",
        "uncached_references",
        "uses_sequences",
        "view",
        "writes_refused",
        "written_references",
        "yield_after_us",
    )

    def __init__(
        self,
        services: SqlServices,
        *,
        explicit: bool,
        read_only: bool = False,
        may_yield: bool = False,
        age: Age | None = None,
        at: Timestamp | None = None,
        settings: dict[str, StoredValue] | None = None,
    ) -> None:
        self.services = services
        self.explicit = explicit
        self.isolation = ""
        """The requested isolation level, or "" if none was requested."""
        self.reads_snapshots = False
        """Whether a read-write transaction reads without locks: at READ COMMITTED, or under snapshot isolation."""
        self.has_one_snapshot = False
        """Whether it runs under snapshot isolation, and so takes its snapshot at its first query."""
        self.hidden_indexes: HiddenIndexes | None = None
        self.state = BlockState(may_yield=may_yield)
        self.writes_refused = False
        """Whether READ ONLY was set after the transaction had started as read-write. Its earlier writes are still
        committed.
        """
        self.lease: CatalogLease | None = None
        self.catalog: Catalog | None = None
        self.base: Catalog | None = None
        """The leased catalog. `catalog` is this plus the transaction's own DDL."""
        self.must_be_newest = False
        """Whether the transaction must start with the newest catalog version, because it is the retry of one whose
        catalog turned out to be outdated while a statement ran.
        """
        self.counts: TransactionCounts | None = None
        """The counters of the session's database, until this transaction has been counted as ended."""
        self.own_ddl = False
        self.written_references = self.uncached_references = NO_TABLES
        """The ids of the reference tables that the transaction has written to, and of those that it no longer reads
        from the cache (rule N9).
        """
        self.definitions: Charge | None = None
        """The memory of the descriptors that the transaction's DDL has made."""
        self.audited: tuple[str, ...] = ()
        """Audit lines to log after the commit."""
        self.savepoints: list[SavepointMark] = []
        self.open_objects = NONE_OPEN  # The descriptors of large objects.
        self.deferred = Deferred()
        """Deferred constraints, which are checked before the commit."""
        self.table_events: TransactionEvents = []
        """The changed-row counts and ANALYZE results that are added to the table statistics when the transaction
        commits.
        """
        self._open_counts: dict[int, Changes] = {}
        """Each table's last event, if that counts rows and is later than every savepoint. Few rows are added to it."""
        self.start_settings = dict(settings) if settings is not None else None
        """The settings that a rollback restores. They are dropped at the end, because they may be large."""
        self.txn: Txn | None = None
        self.snapshot: Snapshot | None = None
        self.shared_snapshots: dict[str, int] | None = None
        """The timestamps of exported snapshots, by identifier. An imported snapshot has the empty identifier."""
        self.pending_notifies: PendingNotifies | None = None
        """Pending LISTEN, UNLISTEN and NOTIFY actions."""
        self.locks: EndsWithTransaction | None = None
        """Transaction-level advisory locks."""
        self.releasing: Awaitable[object] | None = None
        self.advisory_lease: SessionLease | None = None
        """The lease under which the session holds advisory locks."""
        self.uses_sequences = False
        """Whether the transaction has called nextval() or setval(), which do not read at its snapshot."""
        self.time_us = 0
        self.seen_s = 0.0
        """The event loop's time when transaction_timeout first looked at this transaction. The timeout counts from
        then.
        """
        self.lock_wait_us = 0
        self.yield_after_us = 0
        if read_only:
            self.snapshot = services.kv.snapshot(at)
            self.view: ReadView = self.snapshot
        else:
            self.txn = services.kv.begin(age)
            self.view = self.txn

    def limit_waits(self, lock_wait_us: int, grace_us: int = 0) -> None:
        """Set the lock timeout (0 selects the node's limit), and the grace period that this transaction waits before it
        wounds (aborts) a younger holder of a lock that it needs (rule K9).
        """
        self.lock_wait_us = lock_wait_us
        if self.txn is not None:
            self.txn.waits.timeout_us = lock_wait_us or self.services.kv.limits.lock_wait_us
            self.txn.waits.grace_us = grace_us

    def allow_yield(self) -> None:
        """Let a serializable transaction that has only read yield its locks, with its current delay (rule K10)."""
        if (
            self.state.has_only_read
            and not self.reads_snapshots
            and self.txn is not None
            and self.lease is not None
        ):
            self.txn.allow_yield(self.lease, self.yield_after_us)

    def forbid_yield(self) -> None:
        """Begin a statement that writes or locks. Raise `RetryError` if the transaction has yielded (rule K10)."""
        if self.state.has_only_read and self.txn is not None:
            self.txn.forbid_yield()
            self.state.begin_writing()

    @property
    def has_yielded(self) -> bool:
        """Whether the transaction has released its locks, and continues as a snapshot."""
        return self.txn is not None and self.txn.has_yielded

    @property
    def is_sealed(self) -> bool:
        """Whether it is too late to interrupt the transaction.

        That is so once it has sent a request that can commit it (rule M7), or once it has ended and is only waiting for
        the release of its advisory locks.
        """
        return (self.txn is not None and self.txn.sealed) or (
            self.releasing is not None and self.locks is None
        )

    @property
    def cluster_version(self) -> int:
        return self.services.kv.version_in_use

    @property
    def read_only(self) -> bool:
        """Whether the transaction cannot write."""
        return self.txn is None or self.writes_refused

    @property
    def started(self) -> bool:
        """Whether the transaction has run a statement that reads or writes.

        Every such statement fetches the catalog first, so having a catalog shows this and no separate flag is needed.
        """
        return self.catalog is not None

    @property
    def has_used_catalog(self) -> bool:
        """Whether the transaction's read set has any catalog object, so that DDL might wait for it (rule D9)."""
        return self.lease is not None and not self.lease.is_unused()

    def statement_view(self) -> ReadView:
        """Return the view through which a new statement reads: a snapshot under READ COMMITTED and snapshot isolation,
        else the transaction's view.
        """
        if self.has_one_snapshot:
            self._take_snapshot()
        return (
            StatementView(self.txn, self.catalog)
            if self.reads_snapshots and self.txn is not None
            else self.view
        )

    def _take_snapshot(self) -> None:
        if self.snapshot is not None:
            self.snapshot.fix()
        elif self.txn is not None and self.txn.snapshot is None:
            if self.lease is not None:
                self.txn.follow(self.lease.not_before)  # The snapshot must show all that the catalog names.
            self.hidden_indexes = HiddenIndexes(self.txn.take_snapshot())

    def must_lock_reads(self, plan: Plan) -> bool:
        """Whether the plan reads a table that this transaction has altered.

        Such a statement must lock what it reads, because others still write under the old definition (rule D11).
        """
        assert self.base is not None and self.catalog is not None
        altered = migrations.altered_tables(self.base, self.catalog)
        return bool(altered if plan.scanned_tables is None else altered & plan.scanned_tables)

    def is_uncommitted(self, table: TableDesc, foreign_key: ForeignKeyDesc) -> bool:
        """Whether this transaction's uncommitted DDL added the foreign key or changed the table that it references.

        Other transactions may then change the referenced rows without knowing of the constraint (rule D11).
        """
        if not self.own_ddl:
            return False
        assert self.base is not None and self.catalog is not None
        return migrations.is_uncommitted(self.base, self.catalog, table, foreign_key)

    def reference_view(self, table: TableDesc, ordinary: ReadView) -> ReadView | None:
        """Return a view that reads a reference table without locks, or None if `ordinary` must be used (rule N9)."""
        if (
            self.lease is None
            or table.id in self.uncached_references
            or (self.has_one_snapshot and self.own_ddl)
        ):
            return None
        return reference_tables.leased_view(self.services, self.lease, table, ordinary)

    def reference_values(
        self, table: TableDesc, span: Span, keys: list[bytes], snapshot_ts: Timestamp | None
    ) -> list[bytes | None] | None:
        """Read keys of the index with the span `span`, if `reference_view` would find them in the node's cache."""
        lease = self.lease
        if (
            lease is None
            or table.id in self.uncached_references
            or not reference_tables.add_to_read_set(lease, table)
        ):
            return None
        if snapshot_ts is not None and not reference_tables.is_in_force_at(lease, snapshot_ts):
            return None
        copy = self.services.references.loaded_copy(table, span)
        return None if copy is None else copy.get(keys)

    def bypass_cache(self, table_ids: frozenset[int], *, writes: bool) -> None:
        """Begin a statement that locks rows of these reference tables, or that `writes` to one of them.

        A writer will commit as DDL, which waits for older users. So they must be able to wound it.
        """
        self.uncached_references |= table_ids
        if writes and self.txn is not None:
            self.txn.waits.no_wound = False

    def note_reference_write(self, table: TableDesc) -> None:
        """Record that rows of a reference table were written, so that the commit raises its version."""
        assert self.catalog is not None
        own = self.catalog.descriptors.get(table.id)
        # A subscription fills indexes that no descriptor names yet. Installing them changes the descriptor anyway.
        if isinstance(own, TableDesc) and own.primary.id == table.primary.id:
            self.written_references |= {table.id}
            self.bypass_cache(self.written_references, writes=True)

    async def _raise_reference_versions(self, txn: Txn, lease: CatalogLease) -> None:
        """Give each reference table that the transaction has changed a new version, which makes the commit DDL."""
        catalog = await self.current_catalog()
        assert self.base is not None
        tables = reference_tables.with_next_versions(
            self.base, catalog.tracking(lease.noted), self.written_references
        )
        if tables:
            write_changes(txn, tables, ())
            self.set_catalog(catalog.with_changes(tables, ()))
            lease.is_private = False

    def set_isolation(self, level: str, postgres: PostgresVersion) -> None:
        """Set the isolation level, as that version means it. Raise 25001 where PostgreSQL refuses the change."""
        if level == self.isolation:
            return
        if self.started:
            raise sql_error(
                SqlState.ACTIVE_SQL_TRANSACTION,
                "SET TRANSACTION ISOLATION LEVEL must be called before any query",
            )
        if self.savepoints:
            raise sql_error(
                SqlState.ACTIVE_SQL_TRANSACTION,
                "SET TRANSACTION ISOLATION LEVEL must not be called in a subtransaction",
            )
        self.isolation = level
        self.has_one_snapshot = (
            level == REPEATABLE_READ
            and postgres.has_snapshot_isolation
            and self.services.kv.version_in_use >= Since.SNAPSHOT_ISOLATION
        )
        if self.txn is not None:
            self.reads_snapshots = self.has_one_snapshot or (
                level in WEAK_LEVELS and self.services.kv.version_in_use >= Since.READ_COMMITTED
            )
            self.txn.waits.no_wound = self.reads_snapshots

    def set_read_only(self, read_only: bool) -> None:
        """Set READ ONLY or READ WRITE after a query or a savepoint. Raise 25001 where PostgreSQL refuses it."""
        if read_only:
            self.writes_refused = True  # PostgreSQL allows this at any time
        elif self.read_only and self.savepoints:
            raise sql_error(
                SqlState.ACTIVE_SQL_TRANSACTION,
                "cannot set transaction read-write mode inside a read-only transaction",
            )
        elif self.read_only:
            raise sql_error(
                SqlState.ACTIVE_SQL_TRANSACTION, "transaction read-write mode must be set before any query"
            )

    def write_txn(self, command: str) -> Txn:
        """Return the transaction to write through, or raise 25006 if it is read-only."""
        if self.txn is None or self.writes_refused:
            raise sql_error(
                SqlState.READ_ONLY_SQL_TRANSACTION, f"cannot execute {command} in a read-only transaction"
            )
        self.forbid_yield()
        return self.txn

    def export_snapshot(self, process_id: int) -> str:
        """Return the identifier of a snapshot that other transactions may import while this one is open."""
        kv = self.services.kv
        if kv.version_in_use < Since.EXPORTED_SNAPSHOTS:
            raise sql_error(
                SqlState.FEATURE_NOT_SUPPORTED,
                "snapshots cannot be exported before all members run this release",
            )
        if self.savepoints:
            raise sql_error(SqlState.ACTIVE_SQL_TRANSACTION, "cannot export a snapshot from a subtransaction")
        shared = self.shared_snapshots = self.shared_snapshots or {}
        if len(shared) >= EXPORTED_SNAPSHOTS_MAX:
            raise sql_error(
                SqlState.PROGRAM_LIMIT_EXCEEDED,
                f"a transaction may export at most {EXPORTED_SNAPSHOTS_MAX} snapshots",
            )
        if self.txn is not None and self.txn.snapshot is not None:
            snapshot_ts = self.txn.snapshot.timestamp
        else:
            snapshot_ts = (self.snapshot or kv.snapshot()).fix()
        shared[identifier := f"{process_id:08X}-{snapshot_ts:016X}-1"] = snapshot_ts
        return identifier

    def count_rows(self, table_id: int, old: int, new: int) -> None:
        """Record row changes for the table's statistics: `old` rows deleted, `new` rows inserted or, if both are
        nonzero, `old` rows updated.
        """
        counts = self._open_counts.get(table_id)
        if counts is not None and counts.inserted + (0 if old else new) < BULK_ROWS:
            if old and new:
                counts.updated += old
            else:
                counts.inserted += new
                counts.deleted += old
        elif old or new:
            counts = Changes(0, old) if old and new else Changes(new, 0, old)
            self.add_table_event(table_id, counts)
            self._open_counts[table_id] = counts

    def add_table_event(self, table_id: int, event: Event) -> None:
        self._open_counts.pop(table_id, None)
        self.services.statistics.cache.add_uncommitted(self.table_events, table_id, event)

    def _commit_statistics(self) -> None:
        cache = self.services.statistics.cache
        if self.table_events:
            cache.commit(self.table_events)
        if self.own_ddl and self.catalog is not None and self.base is not None:
            changed = (after or before for before, after in self.catalog.changes_since(self.base))
            cache.on_altered(descriptor.id for descriptor in changed if isinstance(descriptor, TableDesc))

    async def current_catalog(self, *, past: bool = False) -> Catalog:
        """Return the catalog that statements resolve names in, including the transaction's own DDL.

        The first call takes a catalog lease. With `past`, that is the catalog as of the snapshot's timestamp, with
        today's privileges.
        """
        if self.catalog is None:
            leases = self.services.leases
            age = self.txn.age if self.txn is not None else None
            if past:
                self.state.reads_past = True
                lease = await leases.acquire_at(self.view)
                with reading(self.services, None) as present_block:
                    lease.catalog = with_privileges_of(await present_block.tracking_catalog(), lease.catalog)
            else:
                cached = leases.cached(age)
                lease = (
                    cached
                    if cached is not None
                    else await self._wait_for_lease(leases.acquire(age, self.view))
                )
            self._start_with(lease)
            if self.must_be_newest and not lease.is_newest():
                await self.renew()
        elif self.lease is not None and self.lease.catalog is not self.base:
            await self._rebase(self.lease)
        assert self.catalog is not None
        self.catalog.name_types()
        return self.catalog

    def _start_with(self, lease: CatalogLease) -> None:
        self.lease = lease
        self.catalog = self.base = lease.catalog
        self.allow_yield()

    def start_at_once(self) -> Catalog | None:
        """Take the first catalog lease if the node holds one, and return its catalog."""
        lease = self.services.leases.cached(self.txn.age if self.txn is not None else None)
        if lease is not None:
            self._start_with(lease)
        return self.catalog

    def bound(self) -> Catalog | None:
        """Return what `current_catalog` would, without waiting. Return None if a lease must first be acquired, or if
        the lease has moved to a newer catalog version.
        """
        return self.catalog if self.lease is not None and self.lease.catalog is self.base else None

    async def catalog_for(self, *uses: LookupKey) -> Catalog:
        """Return a catalog in which the look-ups `uses` are up to date, renewing the lease if necessary.

        Later look-ups in the returned catalog are recorded as dependencies of the transaction.
        """
        while True:
            catalog = await self.current_catalog()
            try:
                self.use(frozenset(uses))
            except CatalogOutdatedError:
                await self.renew()
            else:
                return catalog.tracking(self.lease.noted) if self.lease is not None else catalog

    async def tracking_catalog(self) -> Catalog:
        """Return the newest catalog, which records each look-up as a dependency of the transaction.

        This is for statements that cannot say in advance which objects they will look up.
        """
        catalog = await self.current_catalog()
        if self.lease is None:
            return catalog
        if not self.lease.is_newest():
            await self.renew()
            catalog = await self.current_catalog()
        return catalog.tracking(self.lease.noted)

    async def catch_up(self) -> None:
        """Make the next statement see the temporary objects of all sessions as they are now, as DDL must (rule D12)."""
        await self._wait_for_lease(
            self.services.leases.catch_up(self.txn.age if self.txn is not None else None)
        )

    async def renew(self) -> None:
        """Switch to a lease on a newer catalog version. Raise `RetryError` if an object that the transaction has used
        is different there (rule D9).
        """
        lease = self.lease
        assert lease is not None
        leases = self.services.leases
        if lease.catalog is not self.base:
            new_lease = lease  # the lease was already carried over
        elif self.has_yielded or (self.snapshot is not None and self.snapshot.timestamp is not None):
            self.check_lease()
            new_lease = await leases.acquire_at(
                self.view
            )  # a fixed timestamp needs the catalog as of then (S2)
            new_lease.noted = lease.noted
            new_lease.planned = lease.planned
        else:
            new_lease = await self._wait_for_lease(leases.renew(lease))
            if self.has_yielded:  # It yielded during the wait, so its lease has not moved.
                await self.renew()
                return
        self.lease = new_lease
        if new_lease.catalog is not self.base:
            await self._rebase(new_lease)

    async def _rebase(self, lease: CatalogLease) -> None:
        """Reapply the transaction's DDL to the lease's newer catalog, in which all that the DDL read is unchanged."""
        if self.hidden_indexes is not None:
            await self.hidden_indexes.load_catalog(self.services)
            self.hidden_indexes.follow(lease.catalog)
        catalog = lease.catalog
        before = self.base
        self.base = catalog
        assert before is not None and self.catalog is not None
        for mark in self.savepoints:
            if mark.catalog is not None:
                mark.catalog = mark.catalog.rebased(before, catalog)
        self.catalog = self.catalog.rebased(before, catalog)
        self.mark_newer_facts()

    def mark_newer_facts(self) -> None:
        """Under snapshot isolation, mark in the catalog what is newer than the snapshot (rule S3)."""
        if self.hidden_indexes is not None and self.catalog is not None:
            self.catalog = self.catalog.with_newer_facts(self.hidden_indexes.newer_facts)

    def may_use(self, uses: frozenset[LookupKey]) -> bool:
        """Return whether a plan that depends on the catalog look-ups `uses` is valid under the current lease.

        If so, record them in the lease, so that DDL on those objects conflicts with this transaction (rule D9).
        """
        lease = self.lease
        if lease is not None and (uses not in lease.planned or lease.catalog is not self.base):
            if lease.catalog is not self.base or not lease.may_use(uses):
                return False
            lease.planned[uses] = lease.catalog
        return True

    def may_read_catalog(self) -> bool:
        """Return whether a statement may read arbitrary catalog objects, as a query on pg_class does.

        That requires the newest catalog version. If the answer is yes, this also fixes the snapshot's timestamp, so
        that the transaction keeps seeing this version (rule D10).
        """
        if self.lease is not None and not self.lease.is_newest():
            return False
        if self.snapshot is not None:
            self.snapshot.fix()
        return True

    def use(self, uses: frozenset[LookupKey]) -> None:
        """Record the catalog look-ups of a plan that is about to run, or of a statement whose planning failed.

        Raise `CatalogOutdatedError` if they may be out of date. The caller must then call `renew` and plan again.
        """
        if not self.may_use(uses):
            raise CatalogOutdatedError("the catalog changed before the statement ran")

    async def _wait_for_lease(self, waiting: Awaitable[T]) -> T:
        """Wait for a lease while DDL commits. The lock timeout applies, as for any other lock wait."""
        task = asyncio.current_task()
        self.services.lease_waiters.add(task)
        try:
            async with asyncio.timeout(self.lock_wait_us / 1e6 if self.lock_wait_us else None):
                return await waiting
        except TimeoutError:
            raise LockTimeoutError(detail="It waited for the catalog, which is being changed.") from None
        finally:
            self.services.lease_waiters.discard(task)

    def check_lease(self) -> None:
        """Raise a retryable error unless the catalog lease covers the data that was read. Call this before returning
        any data.

        A snapshot's timestamp must lie within the lease, or the rows could belong to another schema (rules D1, S2).
        """
        if self.lease is None:
            return
        # RESTART or DROP may have deleted a sequence's counter meanwhile.
        if self.snapshot is None or self.uses_sequences:
            self.check_not_ended()
        if self.snapshot is None:
            return
        snapshot_ts = self.snapshot.timestamp
        if snapshot_ts is None:
            if self.lease.is_outdated():
                raise CatalogOutdatedError("the catalog changed while the statement ran")
            return
        if not self.lease.not_before <= snapshot_ts <= self.lease.not_after:
            raise RetryError("the catalog changed while the statement ran")
        self.lease.note_use(snapshot_ts)

    def check_not_ended(self) -> None:
        """Raise `RetryError` if the transaction's catalog lease has ended.

        The transaction then cannot commit, and the data that it read may belong to a later schema or have been dropped
        (rules D1, K4). The clock alone cannot be trusted, because it may lag by more than its error bound. So the
        newest timestamp that was read is checked too, since data is only dropped above the lease's end (rules T5, D4).
        """
        lease = self.lease
        if lease is not None and not lease.is_usable(0 if self.txn is None else self.txn.newest):
            raise RetryError("the transaction outlived its catalog lease", hint="Retry the transaction.")

    async def error_to_report(self, error: TxndbError) -> TxndbError:
        """Return the error that the client should see when a statement has failed with `error`.

        If the transaction has lost a lock or its catalog lease, `error` may be the result of inconsistent reads, so
        `RetryError` is returned in its place (rule K4). `UnavailableError` is returned if that cannot be determined.
        """
        if isinstance(error, ERRORS_WITHOUT_DATA) or self.state.has_failed:
            return error
        try:
            if self.txn is not None:
                await self.txn.check()
            self.check_lease()
        except (RetryError, UnavailableError) as check_error:
            return check_error
        return error

    def count_commit(self) -> None:
        """Count the transaction as committed in pg_stat_database, unless it has been counted."""
        if self.counts is not None:
            self.counts.commits += 1
            self.counts = None

    def release(self) -> None:
        """Release the catalog lease and the transaction's advisory locks. Unless it has committed, it counts as rolled
        back.
        """
        if self.counts is not None:
            self.services.statements.count_abort(self.counts, self.state.abort_cause or AbortCause.ROLLBACK)
            self.counts = None
        self.state.end()
        self.open_objects = NONE_OPEN
        self.definitions = None
        if self.table_events:
            self.services.statistics.cache.discard(self.table_events)
        if self.lease is not None:
            # `check_lease` has noted a snapshot's timestamp.
            self.services.leases.release(self.lease, Timestamp(0))
            self.lease = None
        if self.locks is not None:
            self.releasing = self.locks.end_transaction()
            self.locks = None

    async def released(self) -> None:
        """Wait until the released advisory locks are free for other sessions."""
        if self.releasing is not None:
            await asyncio.shield(self.releasing)
            self.releasing = None

    async def note_private_ddl(self, temporary_schema: str) -> None:
        """Before the commit, decide whether the transaction's DDL concerns only its own session (rule D12)."""
        if self.lease is not None and self.services.kv.version_in_use >= Since.PRIVATE_DDL:
            catalog = (await self.current_catalog()).tracking(self.lease.noted)
            assert self.base is not None
            self.lease.is_private = is_private(self.base, catalog, temporary_schema)

    async def commit(self, batch_size: int = 1) -> None:
        """Commit the transaction, then write its audit lines and send its notifications.

        If it ran DDL, its last step before the commit is to revoke the catalog leases that the DDL outdates (rule D2).
        `batch_size` is the number of clients' transactions that wait for this commit.
        """
        try:
            if self.txn is not None:
                now_us = self.services.scheduler.now_us
                began_us = now_us()
                if self.lease is not None:
                    validity = (
                        self.lease
                        if self.advisory_lease is None
                        else CommitDeadline(self.lease, self.advisory_lease)
                    )
                    self.txn.commit_within(validity)
                if (self.own_ddl or self.written_references) and self.lease is not None:
                    await self._raise_reference_versions(self.txn, self.lease)
                if self.own_ddl and self.lease is not None:
                    assert self.base is not None and self.catalog is not None
                    changes = write_set(self.base, self.catalog)
                    self.lease.changes = with_older_spellings(self.services.kv.version_in_use, changes)
                    await self.services.leases.revoke(self.txn, self.lease)
                    if self.advisory_lease is not None:
                        self.txn.commit_within(self.advisory_lease)
                await self.txn.commit()
                statements = self.services.statements
                statements.commit_wait_us += batch_size * self.txn.commit_wait_us
                if self.txn.committed_range_count:
                    statements.commit_latency.observe(now_us() - began_us, batch_size)
                self._commit_statistics()
            self.count_commit()
        except OutcomeUnknownError as error:
            self.state.note_error(error)
            for line in self.audited:
                self.services.statements.log(f"{line} -- outcome unknown")
            if self.lease is not None:
                self.lease.note_use(self.lease.not_after)  # it may still commit, up to the lease's end (D4)
            raise
        except (Exception, asyncio.CancelledError) as error:
            self.state.note_error(error)
            if self.txn is not None:
                await self.txn.rollback()  # a failure before the commit itself leaves locks behind
            raise
        finally:
            self.release()
        for line in self.audited:
            self.services.statements.log(line)
        self.apply_notifies()
        if self.own_ddl:
            self._restart_subscriptions()
            await self._split_buckets()

    def _restart_subscriptions(self) -> None:
        """Make the jobs of changed subscriptions react now, instead of at the next poll."""
        assert self.base is not None and self.catalog is not None
        for before, after in self.catalog.changes_since(self.base):
            revision = before.revision if isinstance(before, SubscriptionDesc) else 0
            if isinstance(after, SubscriptionDesc) and after.revision != revision:
                self.services.jobs.restart(after.job_number)

    async def end_snapshot(self) -> None:
        """End the snapshot of a single query that has succeeded. It has nothing to commit."""
        self.count_commit()
        self.release()
        self.apply_notifies()
        await self.released()

    async def _split_buckets(self) -> None:
        """After the commit, split each bucket of a new hash-sharded index into its own range.

        A split before the commit could restart this transaction, and a rollback would not undo it. The leader of range
        1 retries splits that fail here.
        """
        assert self.base is not None and self.catalog is not None
        keys = new_bucket_starts(self.base, self.catalog)
        if keys and self.txn is not None:
            # The release of locks can miss one half of a split, where they then stay for seconds (rule K5).
            await self.txn.released(timeout_s=2.0)
        with best_effort():
            for key in keys:
                await self.services.admin.split(key)

    def apply_notifies(self) -> None:
        """Apply LISTEN and NOTIFY after the commit, or after a query that needs none."""
        pending_notifies = self.pending_notifies
        self.pending_notifies = None
        if pending_notifies is not None:
            pending_notifies.apply()

    async def rollback(self) -> None:
        """Roll back the transaction and release its locks and lease."""
        self.pending_notifies = None
        # An idle session still refers to its last transaction, which must not keep scratch files.
        self.deferred.waiting.clear()
        for savepoint in self.savepoints:
            waiting, *_ = savepoint.deferred
            waiting.clear()
        try:
            if self.txn is not None:
                await self.txn.rollback()
        finally:
            self.release()
        await self.released()

    # --- savepoints

    def savepoint(self, name: str, settings: Settings, holdings: Holdings) -> None:
        """Run SAVEPOINT. Raises 53200."""
        entry_count = len(settings.values) + len(settings.replaced) + len(self.deferred.said)
        size = SAVEPOINT_BYTES + len(name) + COPIED_ENTRY_BYTES * entry_count
        mark = SavepointMark(
            charge=holdings.charge(MemoryKind.SAVEPOINTS, size),
            definition_bytes=self.definitions.bytes if self.definitions is not None else 0,
            open_objects=self.open_objects,
            name=name,
            mark=self.txn.savepoint() if self.txn is not None else 0,
            locks=self.txn.lock_mark() if self.txn is not None else LockMark(),
            advisory=self.locks.mark() if self.locks is not None else 0,
            catalog=self.catalog,
            audited=self.audited,
            deferred=self.deferred.mark(),
            pending_notifies=len(self.pending_notifies or ()),
            table_events=len(self.table_events),
            written_references=self.written_references,
            writes_refused=self.writes_refused,
            settings=dict(settings.values),
            local_settings=dict(settings.replaced),
        )
        self.savepoints.append(mark)
        self._open_counts.clear()

    def _savepoint_index(self, name: str) -> int:
        for i in range(len(self.savepoints) - 1, -1, -1):
            if self.savepoints[i].name == name:
                return i
        raise sql_error(SqlState.INVALID_SAVEPOINT_SPECIFICATION, f'savepoint "{name}" does not exist')

    def release_savepoint(self, name: str) -> None:
        """Run RELEASE SAVEPOINT. READ ONLY set after the savepoint ends with it."""
        index = self._savepoint_index(name)
        self.writes_refused = self.savepoints[index].writes_refused
        self.end_savepoints(index)

    def end_savepoints(self, depth: int) -> None:
        """End all but the first `depth` savepoints, and keep what was done since."""
        if self.txn is not None:
            self.txn.release_savepoint(self.savepoints[depth].mark)
        del self.savepoints[depth:]

    def rollback_to(self, name: str) -> SavepointMark:
        """Run ROLLBACK TO SAVEPOINT. Return the mark, which holds the settings to restore."""
        index = self._savepoint_index(name)
        if self.state.is_aborted:
            raise sql_error(
                SqlState.IN_FAILED_SQL_TRANSACTION,
                "current transaction is aborted, commands ignored until end of transaction block",
            )
        savepoint = self.savepoints[index]
        if self.txn is not None:
            # This comes first, so that the block stays unchanged if a lock was lost (K7).
            self.txn.rollback_to(savepoint.mark)
        del self.savepoints[index + 1 :]
        if self.locks is not None:
            self.releasing = self.locks.rollback_to(savepoint.advisory)
        self.catalog = self.base if savepoint.catalog is None else savepoint.catalog
        self.mark_newer_facts()
        if self.definitions is not None:
            self.definitions.resize(savepoint.definition_bytes, may_refuse=False)
        if self.open_objects is not savepoint.open_objects:
            self.open_objects = after_rollback(self.open_objects, savepoint.open_objects)
        self.audited = savepoint.audited
        self.written_references = savepoint.written_references
        self.deferred.back_to(savepoint.deferred)
        self.services.statistics.cache.discard(self.table_events, savepoint.table_events)
        self._open_counts.clear()
        if self.pending_notifies is not None:
            self.pending_notifies.back_to(savepoint.pending_notifies)
        self.writes_refused = savepoint.writes_refused
        self.state.recover()
        return savepoint

    def set_catalog(self, catalog: Catalog) -> None:
        """Install the catalog that the transaction's own DDL produced."""
        if self.txn is None:
            raise InternalError("DDL changed the catalog of a read-only transaction")
        self.catalog = catalog
        self.own_ddl = True
        self.mark_newer_facts()


@contextmanager
def reading(services: SqlServices, block: Block | None) -> Iterator[Block]:
    """Yield the open transaction, or a temporary read-only one, for a statement that reads the catalog."""
    if block is not None:
        yield block
        return
    temporary = Block(services, explicit=False, read_only=True)
    try:
        yield temporary
    finally:
        temporary.release()
