"""Catalogue leases: which version of the catalogue a transaction may use, and until which commit timestamp.

Rules D1-D6, D9. `DirectLeases` is the plain implementation: every transaction reads the version row under a shared
lock (a snapshot reads it at its timestamp), so a DDL, which writes that row, conflicts with every user of the old
version; no lease exists beyond the transaction. A leasing implementation answers from memory through `cached` and
bounds the commit timestamp by [`not_before`, `not_after`].

A lease knows what of the catalogue its user uses, so that DDL disturbs nobody else (rule D9).
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Protocol

from txndb.errors import RetryError
from txndb.ids import Timestamp
from txndb.sql.catalog.readset import LookupKey
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.store import load_catalog, raise_version, read_version
from txndb.txn.api import ReadView, Txn

Age = tuple[Timestamp, bytes]

ANY_TIME_MIN = Timestamp(0)
ANY_TIME_MAX = Timestamp(2**63 - 1)


class CatalogOutdatedError(RetryError):
    """What a statement is about to use was changed, or is about to be: it has to be bound anew under a newer lease."""


class CatalogLease:
    """The right to use one catalogue version; the user's final timestamp lies in [not_before, not_after] (rule D1).

    While the user runs, a later version may take the place of this one if all that is used is the same in both, and
    `not_after` may grow (rules D3, D9): read them late.
    """

    __slots__ = ("_not_after", "catalog", "changes", "not_before", "noted", "planned", "version")

    def __init__(
        self,
        catalog: Catalog,
        version: int,
        not_before: Timestamp = ANY_TIME_MIN,
        not_after: Timestamp = ANY_TIME_MAX,
    ) -> None:
        self.catalog = catalog
        self.version = version
        self.not_before = not_before
        self._not_after = not_after
        self.planned: dict[frozenset[LookupKey], Catalog] = {}
        """What the plans use that were run, and where it was found. Each plan keeps its set, so that running it again
        adds nothing."""
        self.noted: set[LookupKey] = set()
        """What was looked up while statements ran."""
        self.changes: frozenset[LookupKey] | None = None
        """What its user's own DDL touches, once that is about to commit."""

    def uses(self, touched: Collection[LookupKey]) -> bool:
        """Whether its user uses any of these."""
        return not self.noted.isdisjoint(touched) or any(not p.isdisjoint(touched) for p in self.planned)

    def may_use(self, uses: frozenset[LookupKey]) -> bool:
        """Whether a statement may begin to use these under this lease."""
        return True

    def is_newest(self) -> bool:
        """Whether no change of the catalogue is known of or under way since it was taken."""
        return True

    def is_outdated(self) -> bool:
        """Whether something that its user uses was changed."""
        return False

    @property
    def not_after(self) -> Timestamp:
        """The last timestamp a user may end at."""
        return self._not_after

    def is_usable(self) -> bool:
        """Whether no DDL can have committed over it yet: then what a statement just read was of this catalogue."""
        return True

    def note_use(self, at: Timestamp) -> None:
        """Something was shown, or may yet commit, at `at` without a commit wait (rule D4)."""


class CatalogLeases(Protocol):
    """A node's door to the catalogue."""

    def cached(self, age: Age | None) -> CatalogLease | None:
        """A lease held by the node right now, without waiting (counts as an acquisition); None: use `acquire`."""

    async def acquire(self, age: Age | None, view: ReadView) -> CatalogLease:
        """A lease for the transaction reading through `view`."""

    async def acquire_at(self, view: ReadView) -> CatalogLease:
        """The catalogue as of a view in the past (rule S2); bounded by nothing, released by nothing."""

    async def renew(self, lease: CatalogLease) -> CatalogLease:
        """A lease of what is newest, which may be the same object; what the user uses so far is the same there. Raises
        `RetryError` if it is not (rule D9)."""

    def release(self, lease: CatalogLease, used_ts: Timestamp) -> None:
        """The user ended; `used_ts` is its s or c if it did no commit wait (rule D4), else 0."""

    async def revoke(self, txn: Txn, lease: CatalogLease) -> None:
        """Last step before the COMMIT of a transaction that did DDL, bound under `lease` (rule D2): raises the version
        in it. Raises `RetryError` if what was used under the lease has changed since."""


class DirectLeases:
    """No leases: the version row is read in every transaction. Decoded catalogues are kept by version."""

    KEPT = 4

    def __init__(self) -> None:
        self._by_version: dict[int, Catalog] = {}

    def cached(self, age: Age | None) -> CatalogLease | None:
        """Never: the version must be read by the transaction itself."""
        return None

    async def acquire(self, age: Age | None, view: ReadView) -> CatalogLease:
        """Read the version through the view; decode the catalogue if it is a new one."""
        version = await read_version(view)
        catalog = self._by_version.get(version)
        if catalog is None:
            catalog = await load_catalog(view, version)
            self._by_version[version] = catalog
            while len(self._by_version) > self.KEPT:
                del self._by_version[min(self._by_version)]
        return CatalogLease(catalog, version)

    async def acquire_at(self, view: ReadView) -> CatalogLease:
        """The same: the view says when."""
        return await self.acquire(None, view)

    async def renew(self, lease: CatalogLease) -> CatalogLease:
        """Never needed: the version cannot change under its user."""
        return lease

    def release(self, lease: CatalogLease, used_ts: Timestamp) -> None:
        """Nothing is held beyond the transaction."""

    async def revoke(self, txn: Txn, lease: CatalogLease) -> None:
        """The exclusive lock on the version row waits for, or wounds, every user of the old version."""
        await raise_version(txn)
