"""A catalog lease in memory, and the share of it that each transaction holds."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from txndb.clock import Clock
from txndb.exceptions import InternalError, reasons
from txndb.primitives.ids import TIMESTAMP_MAX, Timestamp, make_timestamp, physical_us
from txndb.sql.catalog.leases import Age, CatalogLease
from txndb.sql.catalog.readset import ALL_WRITERS, LookupKey, is_list
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.uses import Use, changed_keys, qualified

RENEWAL_MARGIN: Final = make_timestamp(100_000)
"""A no-wound transaction waits for a renewal if less than this is left, since its commit takes time too."""


class LatestUse:
    """Tracks the highest timestamp at which this node's leases may have been used (D4)."""

    __slots__ = ("clock", "inherited_ts", "recorded_ts")

    def __init__(self, clock: Clock) -> None:
        self.clock = clock
        self.recorded_ts = Timestamp(0)
        """The highest reported timestamp of use. It covers transactions that the clock may not have passed yet: those
        that did no commit wait, or whose outcome is unknown.
        """
        self.inherited_ts = Timestamp(0)
        """The expiry of the lease of the node's previous process, whose commits may succeed until then."""

    def upper_bound(self, *, is_private: bool = False) -> Timestamp:
        """Return a timestamp at or above that of every finished transaction that used this node's leases.

        With `is_private`, leave out the previous process, which cannot have used this one's temporary objects.
        """
        bound = max(self.clock.latest(), self.clock.now(), self.recorded_ts)
        return bound if is_private else max(bound, self.inherited_ts)


class HeldLease:
    """A catalog lease as the node holds it in memory: a catalog version, and the timestamps at which it may be used.

    All of the node's transactions share it, each through its own `UserLease`.
    """

    __slots__ = (
        "__weakref__",
        "catalog",
        "confirmed_ts",
        "end_reason",
        "ended",
        "not_after",
        "not_before",
        "number",
        "used_us",
        "users",
    )

    def __init__(self, catalog: Catalog, number: int, not_before: Timestamp, not_after: Timestamp) -> None:
        self.catalog = catalog
        self.number = number
        self.not_before = not_before
        self.not_after = not_after
        self.end_reason = reasons.CATALOG_LEASE_EXPIRED
        self.confirmed_ts = not_before
        """The commit timestamp of the last acquisition or renewal that found this catalog version (N9)."""
        self.used_us = 0
        """The database time at which a transaction last started to use the lease."""
        self.users: dict[UserLease, None] = {}
        """The read-write transactions that use the lease. Snapshots are tracked only by their timestamps (D4)."""
        self.ended: dict[LookupKey, Timestamp] = {}
        """For each object that DDL is changing or has changed, the last timestamp at which this lease may use it (D9).

        The value is `TIMESTAMP_MAX` while the DDL waits for the transactions that already use the object. No other
        read-write transaction may start to use it then.
        """


class UserLease(CatalogLease):
    """One transaction's share of the node's catalog lease, which tracks the catalog objects that it has used.

    Its deadline, `not_after`, is extended when the lease is renewed on the same version (D3), and lowered when a DDL
    ends the lease (D4). The share moves to a later catalog version if that version changes nothing that the transaction
    has used (D9).
    """

    __slots__ = ("_began_us", "_latest_use", "age", "held")

    def __init__(self, latest_use: LatestUse, held: HeldLease, age: Age | None) -> None:
        super().__init__(held.catalog, held.catalog.version, held.not_before, TIMESTAMP_MAX)
        self._latest_use = latest_use
        self._began_us = held.used_us
        self.held = held
        self.age = age
        """The age of the read-write transaction, or None for a snapshot."""

    @property
    def not_after(self) -> Timestamp:
        held = self.held
        return self._used_until(held) if held.ended else held.not_after

    @property
    def confirmed_ts(self) -> Timestamp:
        return self.held.confirmed_ts

    def _used_until(self, held: HeldLease) -> Timestamp:
        ends = [held.ended[key] for key in self._held_keys() & held.ended.keys()]
        return min(held.not_after, min(ends, default=TIMESTAMP_MAX))

    def uses(self, touched: Collection[LookupKey]) -> bool:
        """Return whether the transaction has looked up any of these catalog keys, in this or an earlier version."""
        return not self._held_keys().isdisjoint(touched)

    def uses_singly(self, touched: frozenset[LookupKey]) -> bool:
        """Do the same without the keys that stand for lists of catalog objects.

        A DDL that changes a list aborts the transactions that read it, instead of waiting for them (D9).
        """
        return not all(map(is_list, self._held_keys() & touched))

    def _held_keys(self) -> set[LookupKey]:
        noted = self.noted.union(*(noted for noted, _ in self.earlier))
        implied = () if self.age is None else (ALL_WRITERS,)
        lookups = self.lookups
        if lookups is None:
            return noted.union(implied, *self.planned)
        running = map(lookups.running_keys, self.planned)
        return lookups.kept_keys().union(implied, lookups.noted_keys(noted), *running)

    def has_run_out(self, newest_read_ts: int = 0) -> bool:
        return max(self._latest_use.clock.latest(), newest_read_ts) > self.held.not_after - RENEWAL_MARGIN

    def is_unused(self) -> bool:
        return super().is_unused() and not any(noted for noted, _ in self.earlier)

    def may_use(self, uses: frozenset[LookupKey]) -> bool:
        """Return whether a statement may use these catalog keys, given the DDL that is changing objects.

        While a DDL waits for the users of an object, only read-write transactions that already use the object may
        continue. Snapshot reads may use it until the lease has been ended for it, because they are ordered before the
        DDL.
        """
        ended = self.held.ended
        if not ended or ended.keys().isdisjoint(uses):
            return True
        if self.age is None:
            latest = self._latest_use.clock.latest()
            return all(ended.get(use, latest) >= latest for use in uses)
        if self.lookups is not None:
            closed = {key for key, end in ended.items() if end == TIMESTAMP_MAX}
            return closed >= uses & ended.keys() and self.uses(closed)
        return all(use not in ended or (ended[use] == TIMESTAMP_MAX and self.uses((use,))) for use in uses)

    def is_newest(self) -> bool:
        return not self.held.ended

    def has_ended_for(self, key: LookupKey) -> bool:
        return self.held.ended.get(key, TIMESTAMP_MAX) != TIMESTAMP_MAX

    def was_outdated_at_start(self) -> bool:
        if not self.held.ended:
            return False
        clock = self._latest_use.clock
        elapsed_us = clock.time.now_us() - self._began_us
        return make_timestamp(physical_us(clock.latest()) - elapsed_us + 1) > self._used_until(self.held)

    def end_reason(self) -> str:
        if self.not_after < self.held.not_after or not self.read_set_is_current():
            return reasons.SCHEMA_CHANGED
        return self.held.end_reason

    def is_usable(self, newest_read_ts: int = 0) -> bool:
        if self.earlier and not self.read_set_is_current():
            return False
        return max(self._latest_use.clock.latest(), newest_read_ts + 1) <= self.not_after

    def note_use(self, at: Timestamp) -> None:
        if at > self._latest_use.recorded_ts:
            self._latest_use.recorded_ts = at

    def pin(self, read_ts: Timestamp) -> None:
        """Move this share to a private copy of its lease, which neither expires nor hears of later DDL.

        Such DDL commits above `read_ts` (D4). Only the objects whose lease has ended before `read_ts` may differ from
        this catalog, so they stay unusable.
        """
        self.note_use(read_ts)
        held = self.held
        held.users.pop(self, None)
        self.held = HeldLease(held.catalog, held.number, held.not_before, TIMESTAMP_MAX)
        self.held.confirmed_ts = held.confirmed_ts
        self.held.ended = {key: Timestamp(0) for key, end in held.ended.items() if end < read_ts}

    def move(self, held: HeldLease, changed: frozenset[LookupKey]) -> None:
        """Move this share to the lease on a later catalog version. The transaction must have used no key in
        `changed`.
        """
        self.earlier += ((self.noted, set()),)
        for _, since in self.earlier:
            since |= changed
        self.noted = set()
        del self.held.users[self]
        held.users[self] = None
        self.held = held
        self.catalog = held.catalog
        self.version = held.catalog.version
        self.not_before = max(self.not_before, held.not_before)

    def validate(self) -> None:
        """Raise `InternalError` if the share has moved to a version that changed an object that it used
        (invariant 8).
        """
        for uses, catalog in self.planned.items():
            if catalog is self.catalog:
                continue
            keys = uses if self.lookups is None else qualified(uses, Use.RUNNING)
            if not keys.isdisjoint(changed_keys(catalog, self.catalog)):
                raise InternalError(
                    f"catalog leases, invariant 8: transaction {self.age} switched from catalog version "
                    f"{catalog.version} to {self.version}, although an object that it had already used "
                    "differs between them"
                )
