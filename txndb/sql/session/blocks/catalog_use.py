"""A transaction's use of the catalog: its lease, its own DDL, and the reference tables that the lease covers.

Invariants:
1. All statements see the catalog version of one catalog lease, plus the transaction's own DDL (rule K6). A newer lease
   may replace it if it changes nothing on which the transaction still relies (rules D9 and Y7).
2. Once the transaction has yielded, it sees the catalog as of that snapshot (rule K10).
3. A reference table that the transaction has locked or written is no longer read from the cache (rule N9).
4. A read-write transaction has no lease on a standby's catalog, unless it `writes_on_standby` (rule J22). Its first
   lease is checked, and it never moves to a version in which the cluster has another role.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import nullcontext
from typing import Final, Protocol, TypeVar

from txndb.exceptions import (
    InternalError,
    LockTimeoutError,
    RetryError,
    reasons,
    sql_error,
)
from txndb.exceptions.retry_causes import RetryCause
from txndb.exceptions.sqlstate import SqlState
from txndb.memory.holdings import Charge
from txndb.primitives.ids import Timestamp
from txndb.sql.catalog.acl.historical import with_privileges_of
from txndb.sql.catalog.descriptors import ROOT_ROLE_ID, Descriptor, ForeignKeyDesc, SequenceDesc, TableDesc
from txndb.sql.catalog.leases import ANY_TIME_MIN, CatalogLease, CatalogOutdatedError, Wait
from txndb.sql.catalog.readset import LookupKey
from txndb.sql.catalog.snapshot import Catalog, ChosenTime
from txndb.sql.catalog.statement_lookups import StatementLookups
from txndb.sql.catalog.store import write_changes
from txndb.sql.catalog.temporary import is_private
from txndb.sql.catalog.uses import (
    NO_KEYS,
    Keys,
    changed_keys,
    counter_keys,
    is_harmless,
    prepare_changed_keys,
)
from txndb.sql.catalog.virtual import SessionInfo
from txndb.sql.executor.executable import Executable
from txndb.sql.plan.physical import Plan
from txndb.sql.session.blocks import migrations, reference_tables
from txndb.sql.session.blocks.block_state import BlockState, ReadMode
from txndb.sql.session.blocks.present_privileges import PresentPrivileges
from txndb.sql.session.blocks.schema_locks import SchemaLocks, StartAgainError
from txndb.sql.session.blocks.snapshot_isolation import HiddenIndexes
from txndb.sql.session.shared.services import SqlServices
from txndb.txn.api import ReadView, Snapshot, Span, Txn

T = TypeVar("T")

NO_TABLES: Final[frozenset[int]] = frozenset()


class CatalogMark(Protocol):
    """The part of a savepoint that concerns the catalog."""

    catalog: Catalog | None
    written_references: frozenset[int]
    definition_bytes: int
    metadata_keys: Keys
    writer_count: int


class CatalogUse:
    """The catalog as one transaction sees it. Exactly one of `txn` and `snapshot` is set.

    It does not refer to its `Block`, so that a finished transaction is freed without the garbage collector.
    """

    __slots__ = (
        "_last_checks",
        "_obstacle",
        "_present",
        "_present_privileges",
        "_removed_sequences",
        "_savepoints",
        "_services",
        "_state",
        "_uncommitted_counters",
        "base",
        "catalog",
        "definitions",
        "follows_privileges",
        "has_chosen_time",
        "hidden_indexes",
        "lease",
        "lock_wait_us",
        "locks",
        "must_be_newest",
        "own_ddl",
        "session",
        "snapshot",
        "txn",
        "uncached_references",
        "uses_sequences",
        "writes_on_standby",
        "written_references",
        "yield_after_us",
    )

    def __init__(
        self,
        services: SqlServices,
        state: BlockState,
        txn: Txn | None,
        snapshot: Snapshot | None,
        savepoints: Sequence[CatalogMark],
    ) -> None:
        self._services = services
        self._state = state
        self.txn = txn
        self.snapshot = snapshot
        self._savepoints = savepoints
        """The transaction's current savepoints, whose catalogs must follow the lease to a newer version."""
        self.hidden_indexes: HiddenIndexes | None = None
        self.lease: CatalogLease | None = None
        self.catalog: Catalog | None = None
        self.base: Catalog | None = None
        """The leased catalog. `catalog` is this plus the transaction's own DDL."""
        self.must_be_newest = False
        """Whether the transaction must start with the newest catalog version, because it is the retry of one whose
        catalog turned out to be outdated while a statement ran.
        """
        self.own_ddl = False
        self.writes_on_standby = False
        """Whether this is the server's own work, which only `Transactions.on_standby` begins."""
        self.written_references = self.uncached_references = NO_TABLES
        """The ids of the reference tables that the transaction has written to, and of those that it no longer reads
        from the cache (rule N9).
        """
        self.definitions: Charge | None = None
        """The memory of the descriptors that the transaction's DDL has made."""
        self.uses_sequences = False
        """Whether the transaction has called nextval() or setval(), which do not read at its snapshot."""
        self._removed_sequences: dict[int, SequenceDesc] | None = None
        """The sequences whose ids have gone while the transaction ran. A running plan may still have such an id."""
        self._uncommitted_counters: dict[int, int] | None = None
        self._present: Catalog | None = None
        """Today's catalog, for a historical query that is no part of another transaction."""
        self._last_checks: tuple[Callable[[Catalog], Awaitable[None]], ...] = ()
        self.follows_privileges = False
        """Whether each statement needs the present privileges too, once the transaction reads at a fixed timestamp."""
        self.has_chosen_time = False
        """Whether the snapshot's timestamp stems from AS OF SYSTEM TIME."""
        self._present_privileges: PresentPrivileges | None = None
        self.session: SessionInfo | None = None
        """The session whose statements are charged with the waits for metadata locks."""
        self.lock_wait_us = 0
        self.yield_after_us = 0
        self.locks: SchemaLocks | None = None
        self._obstacle: Wait | None = None
        """What the statement that was refused last has to wait for, if that is not a newer lease."""

    @property
    def _view(self) -> ReadView:
        view = self.snapshot if self.txn is None else self.txn
        assert view is not None
        return view

    @property
    def has_yielded(self) -> bool:
        """Whether the transaction has released its locks, so that its lease must stay at the version that it has."""
        return self.txn is not None and self.txn.yield_ts != 0

    # --- taking and renewing the lease

    async def current_catalog(
        self, *, past: bool = False, today: Catalog | None = None, chosen: ChosenTime | None = None
    ) -> Catalog:
        """Return the catalog that statements resolve names in, including the transaction's own DDL.

        The first call takes a catalog lease. With `past`, that is the catalog as of the snapshot's timestamp, with
        today's privileges. A caller that already has the newest committed catalog passes it as `today`. `chosen` is
        given for AS OF SYSTEM TIME.
        """
        if self.catalog is None:
            leases = self._services.leases
            age = self.txn.age if self.txn is not None else None
            if past:
                self._state.reads_past = True
                self.has_chosen_time = chosen is not None
                lease = await leases.acquire_at(self._view)
                if today is None:
                    today = self._present = await _present_catalog(self._services)
                lease.catalog = with_privileges_of(today, lease.catalog, chosen)
            else:
                cached = leases.cached(age)
                lease = (
                    cached
                    if cached is not None
                    else await self._wait_for_lease(leases.acquire(age, self._view))
                )
            if not self._start_with(lease):
                raise CatalogOutdatedError("the cluster has become a standby")
            if self.must_be_newest and not lease.is_newest():
                await self.renew()
        elif self.lease is not None and self.lease.catalog is not self.base:
            await self._rebase(self.lease)
        assert self.catalog is not None
        self.catalog.name_types()
        return self.catalog

    def _start_with(self, lease: CatalogLease) -> bool:
        """Take the first lease and return True, unless the transaction should have begun as a snapshot."""
        txn = self.txn
        if lease.catalog.standby is not None and txn is not None and not self.writes_on_standby:
            self._services.leases.release(lease, ANY_TIME_MIN)
            self._services.site_role.on_catalog(lease.catalog)
            return False
        self.lease = lease
        self.catalog = self.base = lease.catalog
        if txn is None:
            return True
        if not txn.waits.no_wound:
            self.allow_yield()
        else:
            lease.no_wound = True
            lease.attempt = txn.attempt_id
            if self._state.read_mode is ReadMode.SNAPSHOT_PER_STATEMENT:
                lease.lookups = StatementLookups()
        return True

    def start_at_once(self) -> Catalog | None:
        """Take the first catalog lease if the node holds one, and return its catalog."""
        lease = self._services.leases.cached(self.txn.age if self.txn is not None else None)
        if lease is not None:
            self._start_with(lease)
        return self.catalog

    def allow_yield(self) -> None:
        """Let a serializable transaction that has only read yield its locks, with its current delay (rule K10)."""
        if (
            self._state.has_only_read
            and self._state.read_mode is ReadMode.SERIALIZABLE
            and self.txn is not None
            and self.lease is not None
        ):
            self.txn.allow_yield(self.lease, self.yield_after_us)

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
                await self.wait_until_usable()
            else:
                return self._tracking_exactly(catalog)

    def _tracking_exactly(self, catalog: Catalog) -> Catalog:
        lease = self.lease
        if lease is None:
            return catalog
        if lease.lookups is not None and not lease.lookups.is_exact:
            lease.close_noted()
            lease.lookups.is_exact = True
        return catalog.tracking(lease.noted)

    async def tracking_catalog(self) -> Catalog:
        """Return the newest catalog, which records each look-up as a dependency of the transaction.

        This is for statements that cannot say in advance which objects they will look up.
        """
        return self._tracking_exactly(await self.newest_catalog())

    async def newest_catalog(self) -> Catalog:
        """Return the newest catalog. The caller must see to it that its look-ups join the read set."""
        catalog = await self.current_catalog()
        lease = self.lease
        if lease is not None and (not lease.is_newest() or (lease.no_wound and lease.has_run_out())):
            await self._renew_past_committed_ddl()
            catalog = await self.current_catalog()
        if self.follows_privileges and not self._has_present_privileges(NO_KEYS):
            await self.wait_for_obstacle()
            catalog = await self.current_catalog()
        return catalog.tracking(None)

    async def _renew_past_committed_ddl(self) -> None:
        """Switch to a version that has all DDL which has committed by now (rule D10).

        A renewal may have been under way since before that DDL. Renewing until the lease is the newest would never end
        while DDL follows DDL, so the present version is the goal.
        """
        await self.renew()
        assert self.lease is not None
        if not self.lease.is_newest():
            version = await self.catch_up()
            if self.lease.catalog.version < version:
                await self.renew()

    async def catch_up(self) -> int:
        """Make the next statement see the temporary objects of all sessions as they are now, as DDL must (rule D12).

        Return the catalog version that it will at least see.
        """
        return await self._wait_for_lease(
            self._services.leases.catch_up(self.txn.age if self.txn is not None else None)
        )

    async def renew(self) -> None:
        """Switch to a lease on a newer catalog version. Raise `RetryError` if an object that the transaction has used
        is different there (rule D9).
        """
        lease = self.lease
        assert lease is not None
        leases = self._services.leases
        if lease.catalog is not self.base:
            new_lease = lease  # the lease was already carried over
        elif self.has_yielded or (self.snapshot is not None and self.snapshot.timestamp is not None):
            self.check_lease()
            new_lease = await leases.acquire_at(
                self._view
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
            await self.hidden_indexes.load_catalog(self._services)
            self.hidden_indexes.follow(lease.catalog)
        catalog = lease.catalog
        before = self.base
        self.base = catalog
        assert before is not None and self.catalog is not None
        for was, now in catalog.changes_since(before) if lease.lookups is not None else ():
            if isinstance(was, SequenceDesc) and now is None:
                self._removed_sequences = self._removed_sequences or {}
                self._removed_sequences[was.id] = was
        for mark in self._savepoints:
            if mark.catalog is not None:
                mark.catalog = mark.catalog.rebased(before, catalog)
        self.catalog = self.catalog.rebased(before, catalog)
        self.mark_newer_facts()

    def mark_newer_facts(self) -> None:
        """Under snapshot isolation, mark in the catalog what is newer than the snapshot (rule S3)."""
        if self.hidden_indexes is not None and self.catalog is not None:
            self.catalog = self.catalog.with_newer_facts(self.hidden_indexes.newer_facts)

    async def _wait_for_lease(self, waiting: Awaitable[T]) -> T:
        """Wait for a lease while DDL commits. The lock timeout applies, as for any other lock wait."""
        task = asyncio.current_task()
        self._services.lease_waiters.add(task)
        try:
            async with asyncio.timeout(self.lock_wait_us / 1e6 if self.lock_wait_us else None):
                return await waiting
        except TimeoutError:
            raise LockTimeoutError(detail="It waited for the catalog, which is being changed.") from None
        finally:
            self._services.lease_waiters.discard(task)

    # --- checking statements against the lease

    def may_use(self, uses: Keys, plan: Plan | None = None) -> bool:
        """Return whether a plan that depends on the catalog look-ups `uses` may run under the current lease.

        If so, record them in the lease, so that DDL on those objects conflicts with this transaction (rule D9).
        Otherwise the caller must call `wait_until_usable`, and plan again.
        """
        lease = self.lease
        if lease is None:
            return True
        self._obstacle = None
        if lease.catalog is not self.base:
            return False
        if not lease.no_wound:
            if uses not in lease.planned:
                if not lease.may_use(uses):
                    return False
                lease.planned[uses] = lease.catalog
            return not self.follows_privileges or self._has_present_privileges(uses)
        # A no-wound transaction waits for metadata locks and renewals (rules Y5 and Y8).
        may_write = plan is not None and (plan.locks or plan.may_write or plan.has_effects)
        if uses not in lease.planned:
            if not lease.may_use(uses) or lease.has_run_out():
                return False
            self._obstacle = self._services.leases.obstacle(lease, uses, may_write=may_write)
            if self._obstacle is not None:
                return False
            lease.planned[uses] = lease.catalog
        if plan is not None and may_write and (lookups := lease.lookups) is not None:
            lookups.may_write = True
            lookups.has_written |= plan.locks
        return True

    def _has_present_privileges(self, uses: Keys) -> bool:
        """Return False if privileges may have changed that the lease does not hold in place (rule S2)."""
        assert self.session is not None and self.base is not None
        if self.session.role_id == ROOT_ROLE_ID or self._fixed_timestamp() is None:
            return True
        if self._present_privileges is None:
            self._present_privileges = PresentPrivileges(self._services)
        if self._present_privileges.are_in(self.base, uses):
            return True
        self._obstacle = self._follow_privileges
        return False

    def _fixed_timestamp(self) -> Timestamp | None:
        if self.snapshot is not None:
            return self.snapshot.timestamp
        return self.txn.yielded_ts if self.txn is not None else None

    async def _follow_privileges(self, _lock_wait_us: int) -> None:
        read_ts = self._fixed_timestamp()
        assert self._present_privileges is not None and self.lease is not None and read_ts is not None
        self.lease.catalog = await self._wait_for_lease(
            self._present_privileges.follow(self.lease.catalog, read_ts)
        )

    def may_keep(self, of_ddl: Keys, others: Keys) -> bool:
        """Like `may_use`, for look-ups that are known to be current. Those `of_ddl` stay until the transaction ends."""
        lease = self.lease
        assert lease is not None
        if lease.no_wound:
            keys = of_ddl | (others if lease.lookups is None else lease.lookups.running_keys(others))
            self._obstacle = self._services.leases.obstacle(lease, keys, may_write=False, is_exact=True)
            if self._obstacle is not None:
                return False
        lease.planned[others] = lease.catalog
        (lease.planned if lease.lookups is None else lease.lookups.of_ddl)[of_ddl] = lease.catalog
        return True

    def has_locks_for(self, executable: Executable) -> bool:
        """Return whether a plan needs no further metadata or descriptor lock. Otherwise call `wait_until_usable`."""
        if self.txn is None or self.lease is None:
            return True
        assert self.base is not None and self.catalog is not None
        self._obstacle = self.schema_locks().needed_by(executable, self.base, self.catalog)
        return self._obstacle is None

    async def expect_write(self) -> None:
        """Begin a cursor or a routine, which may still be running when the transaction waits to write (rule Y5)."""
        await self.current_catalog()
        if self.lease is not None and self.lease.lookups is not None:
            self.lease.lookups.may_write = True

    async def wait_until_usable(self) -> None:
        """Wait for whatever has made a statement unusable."""
        if not await self.wait_for_obstacle():
            await self.renew()

    async def wait_for_obstacle(self) -> bool:
        """If a statement was refused because of a lock, wait for that, and return True."""
        obstacle = self._obstacle
        self._obstacle = None
        if obstacle is None:
            return False
        if self.txn is None:
            await obstacle(self.lock_wait_us)
            return True
        self.txn.waits.is_shut_out = True
        try:
            with nullcontext() if self.session is None else self.session.timing_lock_wait():
                await obstacle(self.lock_wait_us)
        finally:
            self.txn.waits.is_shut_out = False
        return True

    def schema_locks(self) -> SchemaLocks:
        assert self.txn is not None
        if self.locks is None:
            self.locks = SchemaLocks(self._services, self.txn)
            if self.session is not None:
                self.txn.waits.timing_metadata_wait = self.session.timing_lock_wait
        return self.locks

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

    def use(self, uses: Keys, plan: Plan | None = None) -> None:
        """Record the catalog look-ups of a plan that is about to run, or of a statement whose planning failed.

        Raise `CatalogOutdatedError` if they may be out of date. The caller must then plan again, as for `may_use`.
        """
        if not self.may_use(uses, plan):
            raise CatalogOutdatedError("the catalog changed before the statement ran")

    async def confirm_lease(self) -> None:
        """Like `check_lease`, but a no-wound transaction waits if its lease has merely expired (rule Y8)."""
        try:
            self.check_lease()
        except RetryError:
            await self.await_renewal()
            self.check_lease()

    async def await_renewal(self) -> None:
        """If a no-wound transaction's lease has run out, wait until the node has renewed it."""
        lease = self.lease
        while (
            lease is not None
            and lease.no_wound
            and self.txn is not None
            and lease.has_run_out(self.txn.newest)
        ):
            await self._wait_for_lease(self._services.leases.renew(lease))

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
            # Without a read, the transaction takes effect at its start, however long it runs.
            if self.lease.was_outdated_at_start():
                raise CatalogOutdatedError("the catalog changed while the statement ran")
            return
        if snapshot_ts > self.lease.not_after:
            raise reasons.retry_error(self.lease.end_reason())
        if snapshot_ts < self.lease.not_before:
            raise RetryError("the catalog changed while the statement ran").with_cause(
                RetryCause.SCHEMA_CHANGE
            )
        self.lease.note_use(snapshot_ts)

    def check_not_ended(self) -> None:
        """Raise `RetryError` if the transaction's catalog lease has ended.

        The transaction then cannot commit, and the data that it read may belong to a later schema or have been dropped
        (rules D1, K4). The clock alone cannot be trusted, because it may lag by more than its error bound. So the
        newest timestamp that was read is checked too, since data is only dropped above the lease's end (rules T5, D4).
        """
        lease = self.lease
        if lease is not None and not lease.is_usable(0 if self.txn is None else self.txn.newest):
            raise reasons.retry_error(lease.end_reason())

    # --- sequences

    def restarted_sequence(self, old_id: int) -> Descriptor | None:
        """Return the sequence that another transaction's RESTART has put in the place of the one with this id."""
        if self._removed_sequences is None or (old := self._removed_sequences.get(old_id)) is None:
            return None
        assert self.catalog is not None
        return self.catalog.tracking(None).relation(old.database_id, old.name, old.schema_id)

    def note_uncommitted_counter(self, sequence: SequenceDesc) -> None:
        """Have the counter of a sequence that this transaction created or restarted deleted if that is rolled back."""
        self._uncommitted_counters = self._uncommitted_counters or {}
        self._uncommitted_counters[sequence.storage_id] = sequence.id

    def is_unchanged_today(self, sequence: SequenceDesc) -> bool:
        """Return whether a historical query knows that a sequence still has the same options and counter."""
        return self._present is not None and is_harmless(sequence, self._present.descriptors.get(sequence.id))

    def may_draw(self, sequence: SequenceDesc) -> bool:
        """Return whether nextval or setval may use a sequence at once. Otherwise call `wait_for_sequence`."""
        self.uses_sequences = True
        lease = self.lease
        if lease is None or not lease.no_wound:
            return True
        if lease.runs_ddl:
            self._obstacle = self._services.leases.obstacle(lease, counter_keys(sequence.id), may_write=False)
            if self._obstacle is not None:
                raise StartAgainError
            lease.noted |= counter_keys(sequence.id)
            return True
        assert self.catalog is not None
        return self.catalog.descriptors.get(sequence.id) is sequence and self.may_use(
            counter_keys(sequence.id)
        )

    async def wait_for_sequence(self, sequence: SequenceDesc) -> SequenceDesc:
        """Wait for DDL on a sequence, and return it as it is then. The DDL may have replaced it."""
        while True:
            catalog = (await self.current_catalog()).tracking(None)
            current = catalog.by_id(sequence.id) or catalog.relation(
                sequence.database_id, sequence.name, sequence.schema_id
            )
            if not isinstance(current, SequenceDesc):
                raise sql_error(SqlState.UNDEFINED_TABLE, f'relation "{sequence.name}" does not exist')
            if self.may_draw(current):
                return current
            await self.wait_until_usable()

    # --- reference tables

    def reference_view(self, table: TableDesc, ordinary: ReadView) -> ReadView | None:
        """Return a view that reads a reference table without locks, or None if `ordinary` must be used (rule N9)."""
        if (
            self.lease is None
            or table.id in self.uncached_references
            or (self.own_ddl and self._state.read_mode is ReadMode.ONE_SNAPSHOT)
        ):
            return None
        return reference_tables.leased_view(self._services, self.lease, table, ordinary)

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
        copy = self._services.references.loaded_copy(table, span)
        return None if copy is None else copy.get(keys)

    def bypass_cache(self, table_ids: frozenset[int], *, writes: bool) -> None:
        """Begin a statement that locks rows of these reference tables, or that `writes` to one of them.

        A writer will commit as DDL. Without metadata locks, the older users that it waits for must be able to wound it.
        """
        self.uncached_references |= table_ids
        if writes and self.txn is not None and not (self.lease and self.lease.no_wound):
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
            self.base, self._tracking_exactly(catalog), self.written_references
        )
        if tables:
            write_changes(txn, tables, ())
            self.set_catalog(catalog.with_changes(tables, ()))
            lease.is_private = False

    # --- the transaction's own DDL

    def set_catalog(self, catalog: Catalog, *, has_settled: bool = False) -> None:
        """Install the catalog that the transaction's own DDL produced.

        All of the statement's look-ups are kept, unless it `has_settled` which ones it needs.
        """
        if self.txn is None:
            raise InternalError("DDL changed the catalog of a read-only transaction")
        self.catalog = catalog
        self.own_ddl = True
        if self.lease is not None and self.lease.lookups is not None:
            self.lease.lookups.has_defined |= not has_settled
        self.mark_newer_facts()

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

    async def note_private_ddl(self, temporary_schema: str) -> None:
        """Before the commit, decide whether the transaction's DDL concerns only its own session (rule D12)."""
        if self.lease is not None:
            catalog = self._tracking_exactly(await self.current_catalog())
            assert self.base is not None
            self.lease.is_private = is_private(self.base, catalog, temporary_schema)

    def reachable_catalogs(self) -> list[Catalog]:
        """Return the transaction's catalog, and those to which a rollback can return it."""
        catalogs = self.catalog, self.base, *(mark.catalog for mark in self._savepoints)
        return [catalog for catalog in catalogs if catalog is not None]

    def changes(self) -> Iterable[tuple[Descriptor | None, Descriptor | None]]:
        """Return each descriptor that the transaction's DDL has changed, as it was before and as it is now."""
        assert self.base is not None and self.catalog is not None
        return self.catalog.changes_since(self.base)

    @property
    def changes_site_role(self) -> bool:
        """Whether the transaction's DDL makes the cluster a standby, or a primary."""
        assert self.base is not None and self.catalog is not None
        return self.base.standby != self.catalog.standby

    # --- ending

    def rollback_to(self, mark: CatalogMark) -> None:
        """Undo the DDL and the writes to reference tables since a savepoint."""
        self.catalog = self.base if mark.catalog is None else mark.catalog
        self.mark_newer_facts()
        if self.definitions is not None:
            self.definitions.resize(mark.definition_bytes, may_refuse=False)
        self.written_references = mark.written_references
        if self.locks is not None:
            self.locks.rollback_to(mark.metadata_keys)
        if self.lease is not None and self.lease.lookups is not None:
            self.lease.lookups.undo_writers(mark.writer_count)

    async def revoke_outdated_leases(self) -> None:
        """As the last step before the commit, revoke the leases that the transaction's changes outdate (rule D2)."""
        assert self.txn is not None and self.lease is not None
        if not self.writes_on_standby:  # A step copies the versions that its source has raised (rule J19).
            await self._raise_reference_versions(self.txn, self.lease)
        if self.own_ddl:
            assert self.base is not None and self.catalog is not None
            await prepare_changed_keys(self.base, self.catalog)
            self.lease.changes = changed_keys(self.base, self.catalog)
            await self.schema_locks().revoke_leases(self.lease, self.lock_wait_us)
            for check in self._last_checks:
                await check(self.catalog)

    def check_before_commit(self, check: Callable[[Catalog], Awaitable[None]]) -> None:
        """Have the final catalog passed to `check` once no node can use the objects that the DDL has changed."""
        self._last_checks += (check,)

    def release(self) -> None:
        """Release the lease, and the memory of the transaction's descriptors."""
        if self._uncommitted_counters is not None:
            self._services.orphaned_counters.candidates.update(self._uncommitted_counters)
        self.definitions = self._obstacle = self._uncommitted_counters = self._present_privileges = None
        self._last_checks = ()
        if self.locks is not None:
            self.locks.release()
        if self.lease is not None:
            # `check_lease` has noted a snapshot's timestamp.
            self._services.leases.release(self.lease, ANY_TIME_MIN)
            self.lease = None


async def _present_catalog(services: SqlServices) -> Catalog:
    present = CatalogUse(
        services, BlockState(may_yield=False), txn=None, snapshot=services.kv.snapshot(), savepoints=()
    )
    try:
        return (await present.tracking_catalog()).tracking(None)
    finally:
        present.release()
