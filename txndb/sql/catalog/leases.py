"""Catalog leases: which catalog version a transaction may use, and until which commit timestamp.

Rules D1-D6, D9. `DirectLeases` is the plain implementation: every transaction reads the version row under a shared
lock (a snapshot reads it at its timestamp), so a DDL, which writes that row, conflicts with every user of the old
version; no lease exists beyond the transaction. A leasing implementation answers from memory through `cached` and
bounds the commit timestamp by [`not_before`, `not_after`].

A lease tracks its user's catalog read set, so that DDL affects only transactions that use what it changes (rule D9).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection
from typing import Protocol

from txndb.errors import RetryError
from txndb.ids import TIMESTAMP_MAX, Timestamp
from txndb.sql.catalog.readset import LookupKey
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.store import load_catalog, raise_version, read_version
from txndb.txn.api import ReadView, Txn

Age = tuple[Timestamp, bytes]

ANY_TIME_MIN = Timestamp(0)


class CatalogOutdatedError(RetryError):
    """An object that a statement needs has changed or is about to. The statement must be rebound under a newer
    lease."""


class CatalogLease:
    """Permission for a transaction to use a catalog version, if it ends within [not_before, not_after] (rule D1).

    While the transaction runs, a later version may replace this one if the objects in its read set are the same in
    both, and `not_after` may grow (rules D3, D9). Read these attributes as late as possible.
    """

    __slots__ = ("_not_after", "catalog", "changes", "not_before", "noted", "planned", "version")

    def __init__(
        self,
        catalog: Catalog,
        version: int,
        not_before: Timestamp = ANY_TIME_MIN,
        not_after: Timestamp = TIMESTAMP_MAX,
    ) -> None:
        self.catalog = catalog
        self.version = version
        self.not_before = not_before
        self._not_after = not_after
        self.planned: dict[frozenset[LookupKey], Catalog] = {}
        """The read sets of the plans that ran, each with its catalog. A plan reuses its set, so that running it again
        adds nothing."""
        self.noted: set[LookupKey] = set()
        """The look-ups made during execution."""
        self.changes: frozenset[LookupKey] | None = None
        """The write set of the transaction's own DDL. It is set when the transaction is about to commit."""

    def uses(self, touched: Collection[LookupKey]) -> bool:
        """Return whether the read set contains any of these keys."""
        return not self.noted.isdisjoint(touched) or any(not p.isdisjoint(touched) for p in self.planned)

    def may_use(self, uses: frozenset[LookupKey]) -> bool:
        """Return whether a statement may add these keys to the read set under this lease."""
        return True

    def is_newest(self) -> bool:
        """Return whether no catalog change is known or in progress since the lease was acquired."""
        return True

    def is_outdated(self) -> bool:
        """Return whether an object in the read set has changed."""
        return False

    @property
    def not_after(self) -> Timestamp:
        """The latest timestamp at which a transaction under this lease may end."""
        return self._not_after

    def is_usable(self) -> bool:
        """Return whether the lease is still valid: no conflicting DDL can have committed, so data just read matches
        this catalog.
        """
        return True

    def note_use(self, at: Timestamp) -> None:
        """Record that data was returned, or may still commit, at `at` without a commit wait (rule D4)."""


class CatalogLeases(Protocol):
    """A node's source of catalog leases."""

    def cached(self, age: Age | None) -> CatalogLease | None:
        """Acquire a lease that the node already holds, without waiting. On None, call `acquire`."""

    def current_catalog(self) -> Catalog | None:
        """Return the catalog of the node's latest lease, if any. Results derived from it are valid only under a lease
        on it.
        """

    async def acquire(self, age: Age | None, view: ReadView) -> CatalogLease:
        """A lease for the transaction reading through `view`."""

    async def acquire_at(self, view: ReadView) -> CatalogLease:
        """Return the catalog as of a historical view (rule S2). This lease has no time limit and needs no release."""

    async def renew(self, lease: CatalogLease) -> CatalogLease:
        """Return a lease on the newest version, possibly the same object. Raise `RetryError` if anything in the read
        set differs there (rule D9)."""

    def release(self, lease: CatalogLease, used_ts: Timestamp) -> None:
        """Release a lease. `used_ts` is the snapshot or commit timestamp if there was no commit wait (rule D4), or
        0."""

    async def revoke(self, txn: Txn, lease: CatalogLease) -> None:
        """Increment the catalog version as the last step before a DDL transaction bound under `lease` commits (rule
        D2). Raise `RetryError` if anything in the lease's read set has changed."""


CatalogLoader = Callable[[ReadView, int, Catalog | None], Awaitable[Catalog]]
"""A function that reads one version of the catalog, like `store.load_catalog`."""


class DirectLeases:
    """An implementation without leases: every transaction reads the version row. Catalogs are cached by version."""

    KEPT = 4

    def __init__(self, load: CatalogLoader = load_catalog) -> None:
        self._load = load
        self._by_version: dict[int, Catalog] = {}

    def cached(self, age: Age | None) -> CatalogLease | None:
        """Return None, because the transaction must read the version itself."""
        return None

    def current_catalog(self) -> Catalog | None:
        return None

    async def acquire(self, age: Age | None, view: ReadView) -> CatalogLease:
        """Read the version through the view; decode the catalog if it is a new one."""
        version = await read_version(view)
        catalog = self._by_version.get(version)
        if catalog is None:
            catalog = await self._load(view, version, next(reversed(self._by_version.values()), None))
            self._by_version[version] = catalog
            while len(self._by_version) > self.KEPT:
                del self._by_version[min(self._by_version)]
        return CatalogLease(catalog, version)

    async def acquire_at(self, view: ReadView) -> CatalogLease:
        """Acquire the catalog at the view's timestamp."""
        return await self.acquire(None, view)

    async def renew(self, lease: CatalogLease) -> CatalogLease:
        """Return the same lease, because the version cannot change under its user."""
        return lease

    def release(self, lease: CatalogLease, used_ts: Timestamp) -> None:
        """Do nothing, because the lock on the version row ends with the transaction."""

    async def revoke(self, txn: Txn, lease: CatalogLease) -> None:
        """Increment the version row. Its exclusive lock waits for, or wounds, every transaction that uses the old
        version.
        """
        await raise_version(txn)
