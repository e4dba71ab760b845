"""Catalog leases: which catalog version a transaction may use, and until which commit timestamp (rules D1-D6, D9).

`DirectLeases` is the simple implementation, in which no lease outlives its transaction. Every transaction reads the row
that holds the catalog version under a shared lock (a snapshot reads it at its timestamp). DDL writes that row, and so
conflicts with every user of the old version. An implementation with real leases answers from memory through `cached`,
and restricts the commit timestamp to [`not_before`, `not_after`].

A lease also tracks its transaction's *read set*, the catalog look-ups that it depends on. DDL then affects only the
transactions that use an object that it changes (rule D9).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection
from typing import Protocol

from txndb.exceptions import RetryError, reasons
from txndb.exceptions.retry_causes import RetryCause
from txndb.primitives.ids import TIMESTAMP_MAX, Timestamp
from txndb.sql.catalog.readset import LookupKey
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.statement_lookups import StatementLookups
from txndb.sql.catalog.store import load_catalog, raise_version, read_version
from txndb.sql.catalog.uses import Keys
from txndb.txn.api import ReadView, Txn

Age = tuple[Timestamp, bytes]
Wait = Callable[[int], Awaitable[None]]
"""Waits until a statement may go on. Its argument is the session's lock timeout, or 0."""

ANY_TIME_MIN = Timestamp(0)


class CatalogOutdatedError(RetryError):
    """An object that a statement needs has changed or is about to. The statement must be rebound under a newer
    lease."""

    cause = RetryCause.SCHEMA_CHANGE


class CatalogLease:
    """Permission for a transaction to use a catalog version, if it ends within [not_before, not_after] (rule D1).

    While the transaction runs, `not_after` may grow, and a later version may replace this one if all catalog objects
    that the transaction has looked up (its read set) are the same in both (rules D3, D9). Read these attributes as late
    as possible.
    """

    __slots__ = (
        "_not_after",
        "attempt",
        "catalog",
        "changes",
        "earlier",
        "is_private",
        "lookups",
        "no_wound",
        "not_before",
        "noted",
        "planned",
        "runs_ddl",
        "version",
    )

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
        """The catalog look-ups of each plan that ran, mapped to the catalog in which they were made. A plan always uses
        the same set object, so running it again adds no entry.
        """
        self.noted: set[LookupKey] = set()
        """The catalog look-ups that the transaction made while executing statements, as opposed to planning them."""
        self.earlier: tuple[tuple[set[LookupKey], set[LookupKey]], ...] = ()
        """One pair for each catalog version that this lease has moved away from: the keys looked up in that version,
        and the keys that DDL has changed since. The first set can still grow after the move.
        """
        self.changes: frozenset[LookupKey] | None = None
        """The catalog look-ups whose results the transaction's own DDL changes. It is set when the transaction is about
        to commit.
        """
        self.is_private = False
        """Whether those changes concern only the session's own temporary objects (rule D12)."""
        self.no_wound = False
        """Whether the transaction and DDL wait for each other (rule Y5). Only then is `attempt` set."""
        self.attempt: bytes
        self.runs_ddl = False
        """Whether a tentative DDL statement is running, whose look-ups and changes the lease does not know yet."""
        self.lookups: StatementLookups | None = None
        """At READ COMMITTED, the look-ups of earlier statements, which have left `planned` and `noted` (rule Y7)."""

    def mark(self) -> tuple[int, int]:
        """Return the size of the read set before a statement that may have to wait."""
        return len(self.planned), 0 if self.lookups is None else len(self.lookups.of_ddl)

    def forget_since(self, mark: tuple[int, int]) -> None:
        """Remove the look-ups of a statement that has had no effect, so that nobody waits for it while it waits."""
        plan_count, ddl_count = mark
        while len(self.planned) > plan_count:
            self.planned.popitem()
        while self.lookups is not None and len(self.lookups.of_ddl) > ddl_count:
            self.lookups.of_ddl.popitem()

    def read_set_is_current(self) -> bool:
        """Return whether no look-up in an earlier version found an object that has changed since."""
        keys_of = frozenset if self.lookups is None else self.lookups.noted_keys
        return all(changed.isdisjoint(keys_of(noted)) for noted, changed in self.earlier if noted)

    def close_noted(self) -> bool:
        """Move the look-ups of `noted` to `planned`, and return True, unless one of them is outdated."""
        if self.earlier and not self.read_set_is_current():
            return False
        for noted, _ in self.earlier:
            self.noted |= noted
            noted.clear()
        if self.noted:
            self.planned[frozenset(self.noted)] = self.catalog
            self.noted.clear()
        return True

    def end_statement(self, *, has_cursors: bool) -> None:
        """At READ COMMITTED, keep of the running statement's look-ups only what rule Y7 demands."""
        lookups = self.lookups
        if lookups is None or ((self.noted or self.earlier) and not self.close_noted()):
            return
        (lookups.of_writers if lookups.has_written else lookups.of_queries).update(self.planned)
        if lookups.has_defined and lookups.is_exact:
            lookups.of_ddl.update(self.planned)
        if has_cursors:
            lookups.of_cursors.update(self.planned)
        else:
            lookups.of_cursors.clear()
            self.earlier = ()  # Nothing is left that could look into an earlier version.
        self.planned.clear()
        lookups.may_write = lookups.has_written = False
        lookups.is_exact = lookups.has_defined = False

    def has_run_out(self, newest_read_ts: int = 0) -> bool:
        """Return whether the lease is at or near its expiry, so that a renewal is worth waiting for (rule Y8)."""
        return False

    def uses(self, touched: Collection[LookupKey]) -> bool:
        """Return whether the transaction depends on any of these catalog look-ups."""
        return not self.noted.isdisjoint(touched) or any(not p.isdisjoint(touched) for p in self.planned)

    def is_unused(self) -> bool:
        """Return whether the transaction depends on no catalog look-up so far."""
        lookups = self.lookups
        return not (self.noted or any(self.planned) or (lookups and (lookups.of_ddl or lookups.of_writers)))

    def may_use(self, uses: frozenset[LookupKey]) -> bool:
        """Return whether a statement that depends on these catalog look-ups may run under this lease."""
        return True

    def is_newest(self) -> bool:
        """Return whether no catalog change is known or in progress since the lease was acquired."""
        return True

    def has_ended_for(self, key: LookupKey) -> bool:
        """Return whether DDL has ended this lease for a look-up, even if only from a future timestamp on."""
        return False

    def was_outdated_at_start(self) -> bool:
        """Return whether a catalog object that the transaction has used may have changed before it took the lease."""
        return False

    @property
    def not_after(self) -> Timestamp:
        """The latest timestamp at which a transaction under this lease may end."""
        return self._not_after

    @property
    def confirmed_ts(self) -> Timestamp:
        """The latest timestamp at which this catalog version is known to have been the newest (rule N9).

        It is 0 for a historical catalog, and wherever no node's lease stands behind this one.
        """
        return ANY_TIME_MIN

    def end_reason(self) -> str:
        """Return why the lease cannot be used for longer."""
        return reasons.CATALOG_LEASE_EXPIRED

    def is_usable(self, newest_read_ts: int = 0) -> bool:
        """Return whether the lease is still valid: no conflicting DDL can have committed, so data just read matches
        this catalog. It must also reach beyond the newest version that the transaction has read.
        """
        return newest_read_ts < self._not_after

    def note_use(self, at: Timestamp) -> None:
        """Record that the transaction returned data, or may still commit, at timestamp `at` without a commit wait.

        A later DDL transaction must commit above that timestamp (rule D4).
        """

    def pin(self, read_ts: Timestamp) -> None:
        """Record that the transaction has become a snapshot at `read_ts`, which lies within the lease (rule K10).

        The lease then never moves to a later version, and DDL no longer waits for it.
        """


class CatalogLeases(Protocol):
    """A node's source of catalog leases."""

    def cached(self, age: Age | None) -> CatalogLease | None:
        """Return a lease without waiting, if the node already holds one. If this returns None, call `acquire`."""

    def current_catalog(self) -> Catalog | None:
        """Return the catalog of the node's latest lease, or None, without acquiring a lease.

        Anything derived from it is valid only once the caller holds a lease on that same catalog.
        """

    async def acquire(self, age: Age | None, view: ReadView) -> CatalogLease:
        """Acquire a lease for the transaction that reads through `view`, waiting if necessary."""

    async def acquire_at(self, view: ReadView) -> CatalogLease:
        """Return the catalog as of a historical view (rule S2). This lease has no time limit and needs no release."""

    async def renew(self, lease: CatalogLease) -> CatalogLease:
        """Return the node's next lease, which may be `lease` itself. DDL may have outdated that one too.

        Raise `RetryError` if a catalog object that the transaction has used is different in that version (rule D9).
        """

    async def catch_up(self, age: Age | None) -> int:
        """Wait until the node has a lease on the newest version, even if only private DDL has made that (rule D12).

        Return a version that later leases have at least.
        """

    def release(self, lease: CatalogLease, used_ts: Timestamp) -> None:
        """Release a lease when its transaction ends.

        If the transaction did no commit wait, `used_ts` is its snapshot or commit timestamp, which later DDL must
        commit above (rule D4). Otherwise it is 0.
        """

    @property
    def lock_changes(self) -> int:
        """How often the metadata locks that this node knows of have changed."""

    def obstacle(
        self, lease: CatalogLease, lookups: Keys, *, may_write: bool, is_exact: bool = False
    ) -> Wait | None:
        """Return the wait for a metadata lock, if a no-wound statement with these look-ups needs one (rule Y5)."""

    def locked_ids(self) -> Collection[int]:
        """Return the ids of the objects that any metadata lock has or wants."""

    async def lock_metadata(self, txn: Txn, keys: Keys, lock_timeout_us: int, *, is_ddl: bool) -> None:
        """Add keys to a transaction's metadata lock (rule Y5)."""

    def let_lapse(self, txn: Txn, keys: Keys) -> None:
        """Name the keys of a transaction's metadata lock that are released if its session stays idle."""

    def unlock_metadata(self, txn: Txn, kept: Keys) -> None:
        """Release all keys of a transaction's metadata lock but those that are `kept`."""

    async def revoke(self, txn: Txn, lease: CatalogLease, lock_timeout_us: int = 0) -> None:
        """Increment the catalog version, as the last step before the DDL transaction that holds `lease` commits (rule
        D2).

        Raise `RetryError` if a catalog object that the transaction has used has changed.
        """


CatalogLoader = Callable[[ReadView, int, Catalog | None], Awaitable[Catalog]]
"""A function that reads one version of the catalog, like `store.load_catalog`."""


class DirectLeases:
    """An implementation without leases: every transaction reads the version row. Catalogs are cached by version."""

    KEPT = 4
    lock_changes = 0

    def __init__(self, load: CatalogLoader = load_catalog) -> None:
        self._load = load
        self._by_version: dict[int, Catalog] = {}

    def cached(self, age: Age | None) -> CatalogLease | None:
        """Return None, because this implementation holds no leases: each transaction must read the catalog version
        itself.
        """
        return None

    def current_catalog(self) -> Catalog | None:
        return None

    async def acquire(self, age: Age | None, view: ReadView) -> CatalogLease:
        """Read the current catalog version through `view`, and return a lease on it. The catalog is loaded unless it is
        cached.
        """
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
        """Return the same lease, because the catalog version cannot change while a transaction uses it."""
        return lease

    async def catch_up(self, age: Age | None) -> int:
        """Return 0 at once, because every transaction reads the newest version."""
        return 0

    def release(self, lease: CatalogLease, used_ts: Timestamp) -> None:
        """Do nothing, because the lock on the version row ends with the transaction."""

    def obstacle(
        self, lease: CatalogLease, lookups: Keys, *, may_write: bool, is_exact: bool = False
    ) -> Wait | None:
        """Return None, because the lock on the version row takes the place of metadata locks."""
        return None

    def locked_ids(self) -> Collection[int]:
        return ()

    async def lock_metadata(self, txn: Txn, keys: Keys, lock_timeout_us: int, *, is_ddl: bool) -> None:
        """Do nothing; see `obstacle`."""

    def let_lapse(self, txn: Txn, keys: Keys) -> None:
        """Do nothing; see `obstacle`."""

    def unlock_metadata(self, txn: Txn, kept: Keys) -> None:
        """Do nothing; see `obstacle`."""

    async def revoke(self, txn: Txn, lease: CatalogLease, lock_timeout_us: int = 0) -> None:
        """Increment the version row. Its exclusive lock waits for, or wounds, every transaction that uses the old
        version.
        """
        await raise_version(txn)
