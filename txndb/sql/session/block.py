"""A session's transaction: what it reads through, its catalogue, its savepoints."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Iterator
from contextlib import contextmanager
from typing import Any, Protocol

from txndb.errors import (
    InternalError,
    LockTimeoutError,
    OutcomeUnknownError,
    QueryCanceledError,
    RetryError,
    TxndbError,
    UnavailableError,
    sql_error,
)
from txndb.ids import Timestamp
from txndb.sql.catalog.acl.historical import with_rights_of
from txndb.sql.catalog.leases import Age, CatalogLease, CatalogOutdatedError
from txndb.sql.catalog.readset import LookupKey
from txndb.sql.catalog.snapshot import Catalog, write_set
from txndb.sql.executor.deferred import Deferred
from txndb.sql.session.advisory.table import CommitDeadline, SessionLease
from txndb.sql.session.notifications import PendingNotifies
from txndb.sql.session.services import SqlServices
from txndb.txn.api import LockMark, ReadView, Snapshot, Txn
from txndb.versions import Since

WEAK_LEVELS = ("read committed", "read uncommitted")
"""The others are served as strict serializability."""
TELLS_NOTHING = (RetryError, QueryCanceledError, UnavailableError)
"""Errors that say nothing of what was read: there is nothing to check before they are given."""


class EndsWithTransaction(Protocol):
    """What a transaction holds beside its data."""

    def mark(self) -> int:
        """A mark among its locks, for a savepoint."""

    def rollback_to(self, mark: int) -> Awaitable[Any] | None:
        """Release the locks taken since the mark. Returns what to await until other sessions can have them."""

    def end_transaction(self) -> Awaitable[Any] | None:
        """Release all of its locks, with the same result."""


class SavepointMark:
    """One SAVEPOINT: the write buffer's mark and what else it takes back."""

    __slots__ = (
        "advisory",
        "audited",
        "catalog",
        "deferred",
        "garbage",
        "local_settings",
        "locks",
        "mark",
        "name",
        "settings",
        "wishes",
        "writes_refused",
    )

    def __init__(
        self,
        name: str,
        mark: int,
        block: Block,
        settings: dict[str, str],
        local_settings: dict[str, str | None],
    ) -> None:
        self.name = name
        self.mark = mark
        self.locks = block.txn.lock_mark() if block.txn is not None else LockMark()
        self.advisory = block.locks.mark() if block.locks is not None else 0
        self.catalog = block.catalog
        self.audited = block.audited
        self.garbage = len(block.garbage)
        self.deferred = block.deferred.mark()
        self.wishes = len(block.wishes) if block.wishes is not None else 0
        self.writes_refused = block.writes_refused
        self.settings = dict(settings)
        self.local_settings = dict(local_settings)


class Block:
    """One open transaction, explicit or implicit. Read-only ones have a snapshot, others a `Txn`.

    Invariants:
    1. All statements use the catalogue of one lease, own DDL excepted (rule K6). A newer one may take its place when
       all that was used is the same in both (rule D9).
    2. Once `dead` (a lock was lost) nothing but ROLLBACK is answered without 40001 or 25P02 (rule K7).
    """

    __slots__ = (
        "audited",
        "base",
        "catalog",
        "dead",
        "deferred",
        "explicit",
        "failed",
        "garbage",
        "isolation",
        "lease",
        "lock_wait_us",
        "locks",
        "must_be_newest",
        "own_ddl",
        "plans",
        "reads_committed",
        "releasing",
        "savepoints",
        "seen_s",
        "services",
        "snapshot",
        "start_settings",
        "tenure",
        "time_us",
        "txn",
        "uses_sequences",
        "view",
        "wishes",
        "writes_refused",
    )

    def __init__(
        self,
        services: SqlServices,
        *,
        explicit: bool,
        read_only: bool = False,
        age: Age | None = None,
        at: Timestamp | None = None,
        settings: dict[str, str] | None = None,
    ) -> None:
        self.services = services
        self.explicit = explicit
        self.isolation = ""
        """The level that was asked for; "": nothing was."""
        self.reads_committed = False
        """Whether each statement has a snapshot of its own."""
        self.failed = False
        self.dead = False
        self.writes_refused = False
        """It was made read-only when it had a `txn` already: what was written before is committed."""
        self.lease: CatalogLease | None = None
        self.catalog: Catalog | None = None
        self.base: Catalog | None = None
        """The lease's catalogue that `catalog` is, or is with own DDL."""
        self.must_be_newest = False
        """An attempt before it found something outdated only while it ran."""
        self.own_ddl = False
        self.audited: tuple[str, ...] = ()
        """For the log, once it has committed."""
        self.plans: dict[Any, Any] = {}
        """Plans made under own DDL."""
        self.savepoints: list[SavepointMark] = []
        self.garbage: list[tuple[int, int]] = []
        """Indexes whose data own DDL left without a descriptor."""
        self.deferred = Deferred()
        """Constraints that are tested before it commits."""
        self.start_settings = dict(settings) if settings is not None else {}
        self.txn: Txn | None = None
        self.snapshot: Snapshot | None = None
        self.wishes: PendingNotifies | None = None
        """What it asked for by LISTEN and NOTIFY."""
        self.locks: EndsWithTransaction | None = None
        """Advisory locks that it has taken until its end."""
        self.releasing: Awaitable[Any] | None = None
        self.tenure: SessionLease | None = None
        """Within which its session holds advisory locks."""
        self.uses_sequences = False
        """Whether it has called nextval() or setval(). Their counters are not read at its snapshot."""
        self.time_us = 0
        self.seen_s = 0.0
        """When a timeout of the transaction first asked for its age, by the loop's clock."""
        self.lock_wait_us = 0
        if read_only:
            self.snapshot = services.kv.snapshot(at)
            self.view: ReadView = self.snapshot
        else:
            self.txn = services.kv.begin(age)
            self.view = self.txn

    def limit_waits(self, lock_wait_us: int) -> None:
        """A wait for a lock is over after this long; 0: the node's own bound."""
        self.lock_wait_us = lock_wait_us
        if self.txn is not None:
            self.txn.lock_wait_us = lock_wait_us or self.services.kv.limits.lock_wait_us

    @property
    def is_sealed(self) -> bool:
        """Whether what decides its commit was sent (rule M7), or only advisory locks are left to release."""
        return (self.txn is not None and self.txn.sealed) or (
            self.releasing is not None and self.locks is None
        )

    @property
    def read_only(self) -> bool:
        """Whether it cannot write."""
        return self.txn is None or self.writes_refused

    @property
    def started(self) -> bool:
        """Whether anything was bound in it. Whatever reads or writes, by whichever way it comes, begins with the
        catalogue, so that nothing has to remember to say that it ran."""
        return self.catalog is not None

    def set_isolation(self, level: str) -> None:
        """Take the level that was asked for, 25001 where PostgreSQL refuses another one."""
        if level == self.isolation:
            return
        if self.started:
            raise sql_error("25001", "SET TRANSACTION ISOLATION LEVEL must be called before any query")
        if self.savepoints:
            raise sql_error("25001", "SET TRANSACTION ISOLATION LEVEL must not be called in a subtransaction")
        self.isolation = level
        if self.txn is not None:
            self.reads_committed = (
                level in WEAK_LEVELS and self.services.kv.version_in_use >= Since.READ_COMMITTED
            )
            self.txn.patient = self.reads_committed

    def set_read_only(self, read_only: bool) -> None:
        """READ ONLY or READ WRITE when something ran, or there are savepoints; 25001 for what PostgreSQL refuses."""
        if read_only:
            self.writes_refused = True  # which it allows at any time
        elif self.read_only and self.savepoints:
            raise sql_error("25001", "cannot set transaction read-write mode inside a read-only transaction")
        elif self.read_only:
            raise sql_error("25001", "transaction read-write mode must be set before any query")

    def write_txn(self, what: str) -> Txn:
        """The transaction to write through; 25006 if it is read-only."""
        if self.txn is None or self.writes_refused:
            raise sql_error("25006", f"cannot execute {what} in a read-only transaction")
        return self.txn

    async def current_catalog(self, *, past: bool = False) -> Catalog:
        """The catalogue to bind against: the lease's, or the private one after own DDL."""
        if self.catalog is None:
            leases = self.services.leases
            age = self.txn.age if self.txn is not None else None
            if past:
                lease = await leases.acquire_at(self.view)
                with reading(self.services, None) as today:
                    lease.catalog = with_rights_of(await today.tracking_catalog(), lease.catalog)
            else:
                held = leases.cached(age)
                lease = held if held is not None else await self._unlocked(leases.acquire(age, self.view))
            self.lease = lease
            self.catalog = self.base = lease.catalog
            if self.must_be_newest and not lease.is_newest():
                await self.renew()
        elif self.lease is not None and self.lease.catalog is not self.base:
            self._rebase(self.lease.catalog)
        return self.catalog

    def bound(self) -> Catalog | None:
        """The same at once, where nothing has to be waited for or carried over."""
        return self.catalog if self.lease is not None and self.lease.catalog is self.base else None

    async def catalog_for(self, *uses: LookupKey) -> Catalog:
        """The same, to look these up; what is looked up besides is noted."""
        while True:
            catalog = await self.current_catalog()
            try:
                self.use(frozenset(uses))
            except CatalogOutdatedError:
                await self.renew()
            else:
                return catalog.tracking(self.lease.noted) if self.lease is not None else catalog

    async def tracking_catalog(self) -> Catalog:
        """The same for statements that may look up anything: the newest there is, and what they look up is noted."""
        catalog = await self.current_catalog()
        if self.lease is None:
            return catalog
        if not self.lease.is_newest():
            await self.renew()
            catalog = await self.current_catalog()
        return catalog.tracking(self.lease.noted)

    async def renew(self) -> None:
        """Go on under a newer lease. Raises `RetryError` if something that was used is not the same there (D9)."""
        lease = self.lease
        assert lease is not None
        leases = self.services.leases
        if lease.catalog is not self.base:
            found = lease  # it was carried over already
        elif self.snapshot is not None and self.snapshot.timestamp is not None:
            self.check_lease()
            found = await leases.acquire_at(self.view)  # it has its time, and the catalogue of then (S2)
            found.noted, found.planned = lease.noted, lease.planned
        else:
            found = await self._unlocked(leases.renew(lease))
        self.lease = found
        if found.catalog is not self.base:
            self._rebase(found.catalog)

    def _rebase(self, catalog: Catalog) -> None:
        """Own DDL is the same change of a newer catalogue: whatever it looked at is unchanged there."""
        before, self.base = self.base, catalog
        assert before is not None and self.catalog is not None
        for mark in self.savepoints:
            if mark.catalog is not None:
                mark.catalog = mark.catalog.rebased(before, catalog)
        self.catalog = self.catalog.rebased(before, catalog)
        self.plans.clear()

    def may_use(self, uses: frozenset[LookupKey]) -> bool:
        """Whether what uses these may run as it was planned; then they are used from here on (D9)."""
        lease = self.lease
        if lease is not None and (uses not in lease.planned or lease.catalog is not self.base):
            if lease.catalog is not self.base or not lease.may_use(uses):
                return False
            lease.planned[uses] = lease.catalog
        return True

    def use(self, uses: frozenset[LookupKey]) -> None:
        """A plan that uses these is about to run, or could not be made. Raises `CatalogOutdatedError` if it has to be
        made anew first: after `renew`."""
        if not self.may_use(uses):
            raise CatalogOutdatedError("the catalogue changed before the statement ran")

    async def _unlocked(self, waiting: Awaitable[CatalogLease]) -> CatalogLease:
        """A lease, waiting for the end of DDL that commits: a wait for a lock like any other."""
        try:
            async with asyncio.timeout(self.lock_wait_us / 1e6 if self.lock_wait_us else None):
                return await waiting
        except TimeoutError:
            raise LockTimeoutError(detail="It waited for the catalogue, which is being changed.") from None

    def check_lease(self) -> None:
        """Before anything read is shown: a snapshot's timestamp must lie within its lease (rules D1, S2)."""
        if self.lease is None:
            return
        if (
            self.snapshot is None or self.uses_sequences
        ):  # RESTART or DROP may have deleted a counter meanwhile
            self.check_not_ended()
        if self.snapshot is None:
            return
        at = self.snapshot.timestamp
        if at is None:
            if self.lease.is_outdated():
                raise CatalogOutdatedError("the catalogue changed while the statement ran")
            return
        if not self.lease.not_before <= at <= self.lease.not_after:
            raise RetryError("the catalogue changed while the statement ran")
        self.lease.note_use(at)

    def check_not_ended(self) -> None:
        """Raise `RetryError` if no timestamp that the lease allows is left: it cannot commit, and what it read may be
        of a later catalogue, or gone with the old one (D1, K4). By its clock, and by what it read: a clock may be
        behind by more than E, but what is gone went above the lease's end (T5, D4)."""
        if self.lease is None:
            return
        newest = self.txn.newest if self.txn is not None else Timestamp(0)
        if not self.lease.is_usable() or newest >= self.lease.not_after:
            raise RetryError(
                "the transaction outlived its catalogue lease", hint="Replay the whole transaction."
            )

    async def true_error(self, error: TxndbError) -> TxndbError:
        """The error to give for one that came up in it: what may come of a mixed view is a lost transaction if a lock
        was lost or the catalogue is not its own any more, and an unknown one if nobody can tell (rule K4)."""
        if isinstance(error, TELLS_NOTHING) or self.dead or self.failed:
            return error
        try:
            if self.txn is not None:
                await self.txn.check()
            self.check_lease()
        except (RetryError, UnavailableError) as found:
            return found
        return error

    def release(self) -> None:
        """Give the lease back."""
        if self.lease is not None:
            self.services.leases.release(
                self.lease, Timestamp(0)
            )  # `check_lease` noted a snapshot's timestamp
            self.lease = None
        if self.locks is not None:
            self.releasing = self.locks.end_transaction()
            self.locks = None

    async def released(self) -> None:
        """Wait until the advisory locks that it has released are free for other sessions."""
        if self.releasing is not None:
            await asyncio.shield(self.releasing)
            self.releasing = None

    async def commit(self) -> None:
        """Commit; DDL revokes the leases first, as its last step (rule D2)."""
        try:
            if self.txn is not None:
                if self.lease is not None:
                    within = self.lease if self.tenure is None else CommitDeadline(self.lease, self.tenure)
                    self.txn.commit_within(within)
                if self.own_ddl and self.lease is not None:
                    assert self.base is not None and self.catalog is not None
                    self.lease.changes = write_set(self.base, self.catalog)
                    await self.services.leases.revoke(self.txn, self.lease)
                    if self.tenure is not None:
                        self.txn.commit_within(self.tenure)
                await self.txn.commit()
        except OutcomeUnknownError:
            for line in self.audited:
                self.services.statements.log(f"{line} -- outcome unknown")
            if self.lease is not None:
                self.lease.note_use(self.lease.not_after)  # it may yet commit, up to there (D4)
            raise
        except BaseException:
            if self.txn is not None:
                await self.txn.rollback()  # what failed before the commit itself left its locks
            raise
        finally:
            self.release()
        for line in self.audited:
            self.services.statements.log(line)
        self.grant_wishes()

    def grant_wishes(self) -> None:
        """It has committed, or was a query that needs no commit: LISTEN and NOTIFY take effect."""
        wishes, self.wishes = self.wishes, None
        if wishes is not None:
            wishes.grant()

    async def rollback(self) -> None:
        """Drop it."""
        self.wishes = None
        try:
            if self.txn is not None:
                await self.txn.rollback()
        finally:
            self.release()
        await self.released()

    # --- savepoints

    def savepoint(self, name: str, settings: dict[str, str], local_settings: dict[str, str | None]) -> None:
        """SAVEPOINT."""
        mark = self.txn.savepoint() if self.txn is not None else 0
        self.savepoints.append(SavepointMark(name, mark, self, settings, local_settings))

    def _find(self, name: str) -> int:
        for i in range(len(self.savepoints) - 1, -1, -1):
            if self.savepoints[i].name == name:
                return i
        raise sql_error("3B001", f'savepoint "{name}" does not exist')

    def release_savepoint(self, name: str) -> None:
        """RELEASE SAVEPOINT. READ ONLY was set for the inner level alone."""
        at = self._find(name)
        self.writes_refused = self.savepoints[at].writes_refused
        del self.savepoints[at:]

    def rollback_to(self, name: str) -> SavepointMark:
        """ROLLBACK TO SAVEPOINT, which has the settings as they were."""
        at = self._find(name)
        if self.dead:
            raise sql_error(
                "25P02", "current transaction is aborted, commands ignored until end of transaction block"
            )
        found = self.savepoints[at]
        if self.txn is not None:
            # First of all: where a lock was lost the block stays as it is (K7).
            self.txn.rollback_to(found.mark)
        del self.savepoints[at + 1 :]
        if self.locks is not None:
            self.releasing = self.locks.rollback_to(found.advisory)
        if found.catalog is not None:
            self.catalog = found.catalog
        else:
            self.catalog = self.base
        self.audited = found.audited
        del self.garbage[found.garbage :]
        self.deferred.back_to(found.deferred)
        if self.wishes is not None:
            self.wishes.back_to(found.wishes)
        self.writes_refused = found.writes_refused
        self.plans.clear()
        self.failed = False
        return found

    def set_catalog(self, catalog: Catalog) -> None:
        """Own DDL changed the catalogue."""
        if self.txn is None:
            raise InternalError("DDL in a read-only transaction")
        self.catalog = catalog
        self.own_ddl = True
        self.plans.clear()


@contextmanager
def reading(services: SqlServices, block: Block | None) -> Iterator[Block]:
    """The open transaction, or else a read-only one for as long as a statement looks at the catalogue."""
    if block is not None:
        yield block
        return
    own = Block(services, explicit=False, read_only=True)
    try:
        yield own
    finally:
        own.release()
