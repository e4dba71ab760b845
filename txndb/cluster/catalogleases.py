"""One node's catalog leases: permission to use a catalog version within a range of commit times (rules D1–D6, D9).

Each node holds one lease, a row of range 1: (number, expiry). While it lasts, statements bind against the cached
catalog without any request, and every user's final timestamp lies in [not_before, not_after], checked where it
becomes final. A DDL transaction ends the leases for what it changes as the last steps of its commit:

1. It asks each holder whether an older transaction uses a changed object, until none does. This blocks no transaction.
2. It locks the version row exclusively, so that no lease can be acquired, and asks each holder to end its lease for the
   changed objects. Younger users are wounded. New users of those objects wait for a newer lease.
3. It commits above every returned `used_ts` and every expiry not returned.

The holders then acquire a lease on the new version, and carry over the transactions that use no changed object. While
the cluster version in use is below `Since.CATALOG_READ_SETS`, a DDL revokes whole leases instead (`Revoke`): steps 2
and 3 then apply to all users of the catalog.

Invariants (`validate` checks 1, 3, 7 and 8):
1. A lease is usable only once its acquisition is known to have committed. It is not usable for objects that it was
   ended for, or at all if its number was revoked (D3, D5).
2. An object that a lease was ended for has no user left that could commit at or above `used_ts`: its users ended, were
   wounded, are snapshots at or below it, or have an unknown outcome and end by `used_ts` (D2, D4).
3. An acquisition has the age of the oldest transaction that waits for it (D6).
4. Only the process that acquired a lease returns it, because an earlier process's commits may still succeed up to its
   expiry (D4).
5. A DDL commits on the version it was bound against, or on one where its read set is unchanged. It compares the
   versions under its exclusive lock (D2, D9).
6. An older user never loses to a younger DDL, unless it has read a whole list that the DDL changes. While the DDL waits
   for such a user, the lease is renewed with the user's age (D6). The renewal needs the version row, so it wounds the
   DDL, which restarts and asks again. All users then hold the lease as before (D3: the version is unchanged). A DDL
   that is proposed is not wounded (C3): by then every lease was returned or has expired.
7. Two versions of one object are never usable at the same timestamp: for the objects that a later version changes, a
   lease on an earlier version ends before the later one was first read.
8. Every object that a read-write transaction has used is unchanged in its lease's current version (D9).

Clocks only decide when to renew; safety rests on timestamps (D1). A DDL waits for an idle older transaction as for any
lock holder, up to the lock timeout.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection
from typing import Final
from weakref import WeakKeyDictionary

import msgspec

from txndb.cluster.role import NodeRole
from txndb.encoding.keys import CLUSTER, prefix_end
from txndb.errors import (
    InternalError,
    LockTimeoutError,
    OutcomeUnknownError,
    RetryError,
    SnapshotTooOldError,
    UnavailableError,
)
from txndb.ids import TIMESTAMP_MAX, NodeId, Timestamp, make_timestamp, physical_us
from txndb.limits import CATALOG_LEASE_BOUNDS, CATALOG_LEASE_GIVE_UP_S
from txndb.sql.catalog.leases import Age, CatalogLease, CatalogLoader, DirectLeases
from txndb.sql.catalog.readset import LookupKey, is_list
from txndb.sql.catalog.snapshot import Catalog, write_set
from txndb.sql.catalog.store import VERSION_KEY, decode_counter, load_catalog, log_changes, raise_version
from txndb.txn.api import Lock, ReadView, Txn
from txndb.txn.attempt import Attempt
from txndb.txn.coordinator import Transaction
from txndb.txn.gather import gather
from txndb.txn.run import run
from txndb.txn.snapshots import SnapshotReads
from txndb.versions import Since

LEASES: Final = CLUSTER + b"lease\0"
ASK_AGAIN_US: Final = 300_000
ACQUIRE_ATTEMPTS_MAX: Final = 100
USERS_POLL_S: Final = 0.002
NUMBER_MAX: Final = 1 << 62
WAITED_FOR_USERS: Final = "It waited for older transactions that use the catalog as it is."
CHANGED: Final = "the catalog changed under it"
ASK_FIRST_US: Final = 10_000
CHECK_TURNS: Final = 50
"""A waiting DDL validates its locks once in this many polls, as that costs a request to every range it locked."""


def lease_key(node: NodeId) -> bytes:
    """A node's lease row."""
    return LEASES + node.to_bytes(4, "big")


class LeaseRow(msgspec.Struct, frozen=True, array_like=True):
    """A node's lease: its number, the timestamp it ends at, and the incarnation that took it."""

    number: int
    expiry: Timestamp
    incarnation: int = 0


class Revoke(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """A request by a DDL of this age to revoke leases up to `number`."""

    request: int
    number: int
    age_ts: Timestamp
    age_id: bytes
    incarnation: int


class LeasesReturned(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """The reply that leases were returned, and that none of their users ends above `used_ts`."""

    request: int
    used_ts: Timestamp


class ChangeNotice(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """A notice that a DDL of this age is about to change the objects in `uses`. Unless `last` is set, it only asks
    whether the DDL would have to wait, and `InUseReply` replies. Otherwise leases up to `number` end for these objects,
    and `LeasesReturned` replies (D9)."""

    request: int
    number: int
    age_ts: Timestamp
    age_id: bytes
    incarnation: int
    uses: list[LookupKey]
    last: bool


class InUseReply(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """The reply that says whether an older transaction uses any of the objects."""

    request: int
    older: bool


_encode = msgspec.msgpack.Encoder().encode
_decode_row = msgspec.msgpack.Decoder(LeaseRow).decode
_decode_message: Callable[[bytes], Revoke | LeasesReturned | ChangeNotice | InUseReply] = (
    msgspec.msgpack.Decoder(Revoke | LeasesReturned | ChangeNotice | InUseReply).decode
)


class HeldLease:
    """The node's lease in memory, shared by its users."""

    __slots__ = ("__weakref__", "catalog", "ended", "not_after", "not_before", "number", "used_us", "users")

    def __init__(self, catalog: Catalog, number: int, not_before: Timestamp, not_after: Timestamp) -> None:
        self.catalog = catalog
        self.number = number
        self.not_before = not_before
        self.not_after = not_after
        self.used_us = 0
        self.users: dict[UserLease, None] = {}
        """The read-write transactions that use the lease. Snapshots are tracked only by their timestamps (D4)."""
        self.ended: dict[LookupKey, Timestamp] = {}
        """The last usable timestamp of each object that DDL is changing or has changed. It is `TIMESTAMP_MAX` while a
        DDL waits for the remaining users, when no new users are admitted (D9)."""


class UserLease(CatalogLease):
    """One user's share of a lease. It grows with renewals of the same version (D3), is capped when the lease is
    returned (D4), and moves to a later version in which its read set is unchanged (D9)."""

    __slots__ = ("age", "earlier", "held", "leases")

    def __init__(self, leases: NodeLeases, held: HeldLease, age: Age | None) -> None:
        super().__init__(held.catalog, held.catalog.version, held.not_before, TIMESTAMP_MAX)
        self.leases = leases
        self.held = held
        self.age = age
        self.earlier: tuple[tuple[set[LookupKey], set[LookupKey]], ...] = ()
        """For each earlier version, the look-ups made in it, which may still grow, and the changes since."""

    @property
    def not_after(self) -> Timestamp:
        held = self.held
        return self._used_until(held) if held.ended else held.not_after

    def _used_until(self, held: HeldLease) -> Timestamp:
        ends = [end for use, end in held.ended.items() if self.uses((use,))]
        return min(held.not_after, min(ends, default=TIMESTAMP_MAX))

    def uses(self, touched: Collection[LookupKey]) -> bool:
        """Return whether the read set contains any of these keys."""
        return super().uses(touched) or any(not noted.isdisjoint(touched) for noted, _ in self.earlier)

    def may_use(self, uses: frozenset[LookupKey]) -> bool:
        """Return whether a statement may start to use these keys. A DDL that waits for users admits no new ones. A
        snapshot precedes the DDL as long as the DDL has not been cleared to commit."""
        ended = self.held.ended
        if not ended or ended.keys().isdisjoint(uses):
            return True
        if self.age is None:
            latest = self.leases.latest()
            return all(ended.get(use, latest) >= latest for use in uses)
        return all(use not in ended or (ended[use] == TIMESTAMP_MAX and self.uses((use,))) for use in uses)

    def is_newest(self) -> bool:
        return not self.held.ended

    def is_outdated(self) -> bool:
        ended = self.held.ended
        return bool(ended) and self.leases.latest() > self._used_until(self.held)

    def is_usable(self) -> bool:
        return self.read_set_is_current() and self.leases.latest() <= self.not_after

    def read_set_is_current(self) -> bool:
        """Return whether no look-up in an earlier version found an object that has changed since."""
        return all(noted.isdisjoint(changed) for noted, changed in self.earlier)

    def note_use(self, at: Timestamp) -> None:
        if at > self.leases.used_ts:
            self.leases.used_ts = at

    def move(self, held: HeldLease, changed: frozenset[LookupKey]) -> None:
        """Move to a later version, whose changes (`changed`) are outside the read set."""
        self.earlier += ((self.noted, set()),)
        for _, since in self.earlier:
            since |= changed
        self.noted = set()
        del self.held.users[self]
        held.users[self] = None
        self.held, self.catalog, self.version = held, held.catalog, held.catalog.version
        self.not_before = max(self.not_before, held.not_before)

    def validate(self) -> None:
        """Raise `InternalError` if something that was used has changed in the version that is in use."""
        for uses, catalog in self.planned.items():
            if catalog is not self.catalog and not uses.isdisjoint(write_set(catalog, self.catalog)):
                raise InternalError(
                    f"catalog leases, invariant 8: {self.age} goes on in version {self.version}, which has changed "
                    f"what it used in version {catalog.version}"
                )


class NodeLeases:
    """The catalog leases of one node (`txndb.sql.catalog.leases.CatalogLeases`)."""

    def __init__(self, node: NodeRole, load: CatalogLoader = load_catalog) -> None:
        self._node = node
        self._load, self._past = load, DirectLeases(self._load_past)
        self._held: HeldLease | None = None
        self._shortest_us = node.options.catalog_lease_us
        self.used_ts = Timestamp(0)
        """The highest timestamp of a user that did no commit wait, or whose outcome is unknown (D4)."""
        self._revoked_up_to = 0
        """The highest lease number that was revoked (D5)."""
        self._superseded: WeakKeyDictionary[HeldLease, dict[UserLease, None]] = WeakKeyDictionary()
        """Unexpired leases on earlier versions, under which snapshots may use unchanged objects (D9). They get no new
        shares, so each is dropped with its last share. The values hold the shares of read-write transactions."""
        self._changing: dict[LookupKey, tuple[int, Timestamp]] = {}
        """For each object that DDL changes, the highest lease number that ends for it, and when. This includes a lease
        that is still being acquired (D5)."""
        self._draining: list[HeldLease] = []
        """Revoked leases that still have users, or snapshots that could still fix their timestamp."""
        self._revoking: dict[Age, None] = {}
        """This node's DDL transactions that wait for leases to return. Their own leases need no renewal."""
        self._acquiring: asyncio.Task[None] | None = None
        self._acquiring_age: Age | None = None
        self._begun_age: Age | None = None
        """The age of the transaction that runs the current acquisition."""
        self._oldest_waiter: Age | None = None
        """The oldest transaction that has waited for this acquisition."""
        self._installed = 0
        """The number of the latest acquisition that came into use."""
        self._found = (0, 0)
        """The newest version that an acquisition found, and the number of the first lease on it."""
        self._newest: tuple[Catalog, Timestamp] | None = None
        """The newest version that was read, and the first timestamp it was found at."""
        self._request = 0
        self._answers: dict[int, tuple[NodeId, asyncio.Future[Timestamp]]] = {}
        self._returning: dict[tuple[NodeId, int], None] = {}
        self.acquired_count = 0
        self._stopping = False

    @property
    def _lease_us(self) -> int:
        """The duration of a new lease. It is long compared with E, which may have been raised since the node
        started."""
        return max(self._shortest_us, CATALOG_LEASE_BOUNDS * self._node.clock.latest_bound_us)

    # -- using ---------------------------------------------------------------------------------------------

    def cached(self, age: Age | None) -> CatalogLease | None:
        """Return a share of the current lease, or None if there is no usable one."""
        held = self._held
        if held is None or self._stopping:
            return None
        wall_us = self._node.env.time.wall_us()
        if physical_us(held.not_after) - wall_us < self._lease_us // 4:
            return None
        held.used_us = wall_us
        user = UserLease(self, held, age)
        if age is not None:
            held.users[user] = None
        return user

    def current_catalog(self) -> Catalog | None:
        return None if self._held is None else self._held.catalog

    async def acquire(self, age: Age | None, view: ReadView) -> CatalogLease:
        """Return a share, waiting for an acquisition if there is no lease."""
        while True:
            lease = self.cached(age)
            if lease is not None:
                return lease
            self._check_not_stopping()
            await self._acquisition(age)

    def _check_not_stopping(self) -> None:
        if self._stopping:
            raise UnavailableError("the node is stopping")

    async def renew(self, lease: CatalogLease) -> CatalogLease:
        """Return a share of a renewed lease, or of a lease on a newer version."""
        if not isinstance(lease, UserLease):
            return lease
        before = lease.held
        number = before.number
        while lease.held is before and before.number == number and self._held in (before, None):
            self._check_not_stopping()
            await self._acquisition(lease.age)
        if lease.age is None:
            found = await self.acquire(None, self._node.snapshot())
            assert isinstance(found, UserLease)
            if found.catalog is not lease.catalog and lease.uses(write_set(lease.catalog, found.catalog)):
                raise RetryError(CHANGED)
            found.noted = lease.noted
            found.planned = lease.planned
            return found
        if lease.held is before and before.number == number:
            raise RetryError(CHANGED)
        return lease

    def latest(self) -> Timestamp:
        """The highest value true time may have now."""
        return self._node.clock.latest()

    async def acquire_at(self, view: ReadView) -> CatalogLease:
        """Return the catalog as of a historical view (S2)."""
        return await self._past.acquire_at(view)

    async def _load_past(self, view: ReadView, version: int, known: Catalog | None) -> Catalog:
        """Load a version from the nearer of `known` and the newest leased catalog, so that few descriptors are read."""
        if self._newest is not None and (known.version if known else 0) < self._newest[0].version <= version:
            known = self._newest[0]
        return await self._load(view, version, known)

    def release(self, lease: CatalogLease, used_ts: Timestamp) -> None:
        """Release a user's share. `used_ts` matters if no commit wait has moved the clock past it (D4)."""
        lease.note_use(used_ts)
        if not isinstance(lease, UserLease) or lease.age is None:
            return
        lease.held.users.pop(lease, None)

    def on_time(self) -> None:
        """Renew a lease that is in use before it ends (D3: renewal is an acquisition)."""
        if self._stopping:
            return
        self._forget_superseded()
        oldest = self._oldest_draining_user()
        if oldest is not None and (self._acquiring is None or self._is_older(oldest)):
            self._restart_acquiring(oldest)
        held = self._held
        if held is None or self._acquiring is not None:
            return
        in_use = bool(held.users) or self._node.env.time.wall_us() - held.used_us < self._lease_us
        if (in_use and self._ends_soon(held)) or held.ended:
            self._start_acquiring(None)

    def _ends_soon(self, lease: HeldLease) -> bool:
        return physical_us(lease.not_after) - self._node.env.time.wall_us() < self._lease_us // 2

    def _oldest_draining_user(self) -> Age | None:
        """Return the age of the oldest user of a revoked lease that expires soon, or of a lease whose renewal is
        overdue because a younger DDL blocks it."""
        leases = [lease for lease in self._draining if self._ends_soon(lease)]
        held = self._held
        if (
            held is not None
            and physical_us(held.not_after) - self._node.env.time.wall_us() < self._lease_us // 4
        ):
            leases.append(held)
        ages = [user.age for lease in leases for user in lease.users if user.age is not None]
        if not ages:
            return None
        alive = {attempt.age for attempt in self._waited_for() if not attempt.state.is_sealed}
        return min((age for age in ages if age in alive and age not in self._revoking), default=None)

    def _waited_for(self) -> list[Attempt]:
        """The attempts of this node that can still commit."""
        return [attempt for attempt in self._node.transactions.values() if attempt.can_commit]

    # -- acquiring -----------------------------------------------------------------------------------------

    async def _acquisition(self, age: Age | None) -> None:
        """Wait for the running acquisition, or start one. An older waiter restarts it (D6)."""
        task = self._acquiring
        if task is None:
            task = self._start_acquiring(age)
        elif age is not None and self._is_older(age):
            task = self._restart_acquiring(age)
        if age is not None:
            self._oldest_waiter = age if self._oldest_waiter is None else min(age, self._oldest_waiter)
        await asyncio.shield(asyncio.gather(task, return_exceptions=True))
        error = task.exception() if not task.cancelled() else None
        if isinstance(error, LockTimeoutError):
            raise LockTimeoutError(detail=error.detail)
        if isinstance(error, RetryError | UnavailableError | OutcomeUnknownError):
            # An unknown outcome concerns only the acquisition, because the statement has sent nothing yet.
            raise UnavailableError(
                "no catalog lease could be taken", detail=error.message, hint="Range 1 must have a quorum."
            )
        if error is not None:
            raise error

    def _is_older(self, age: Age) -> bool:
        """Return whether `age` is older than the running acquisition, or than the transaction that it serves."""
        known = self._acquiring_age or self._begun_age
        return known is None or age < known

    def _restart_acquiring(self, age: Age) -> asyncio.Task[None]:
        if self._acquiring is not None:
            self._acquiring.cancel()
        return self._start_acquiring(age)

    def _start_acquiring(self, age: Age | None) -> asyncio.Task[None]:
        task: asyncio.Task[None] = self._node.spawn(self._acquire(age), "catalog lease")
        self._acquiring = task
        self._acquiring_age = age
        self._begun_age = self._oldest_waiter = None
        task.add_done_callback(self._on_acquired)
        return task

    def _on_acquired(self, task: asyncio.Task[None]) -> None:
        if self._acquiring is task:
            self._acquiring = self._acquiring_age = None

    async def _acquire(self, age: Age | None) -> None:
        """Take or renew the lease: number and expiry are fixed under the row's exclusive lock (D3)."""
        node = self._node
        # Use an age just younger than the waiting transaction, but older than all younger ones (K3, D6).
        own_age = None if age is None else (age[0], age[1] + b"\0")

        async def take(txn: Txn) -> None:
            if self._acquiring is not asyncio.current_task():
                return  # replaced during its commit, which cannot be cancelled (M7)
            self._begun_age = txn.age
            row, version = await self._write_row(txn)
            at = await txn.commit()
            try:
                await self._install(row, version, at)
            except SnapshotTooOldError as error:
                raise RetryError("its outcome came too late to read the catalog as of then") from error

        exhausted_message = "the catalog stayed locked"
        await run(
            node, take, age=own_age, attempts_max=ACQUIRE_ATTEMPTS_MAX, exhausted_message=exhausted_message
        )

    async def _write_row(self, txn: Txn) -> tuple[LeaseRow, int]:
        node = self._node
        (version,) = await txn.get([VERSION_KEY], Lock.SHARED)
        if version is None:
            raise InternalError("the catalog has no version row: the cluster was not bootstrapped")
        key = lease_key(node.node)
        (old,) = await txn.get([key], Lock.EXCLUSIVE)
        before = _decode_row(old) if old is not None else LeaseRow(0, Timestamp(0))
        expiry = make_timestamp(node.env.time.wall_us() + self._lease_us)
        if before.incarnation != node.incarnation:
            # The previous process's commits may succeed up to that expiry, so returns must cover it (invariant 4).
            self.used_ts = max(self.used_ts, before.expiry)
        row = LeaseRow(before.number + 1, max(expiry, before.expiry), node.incarnation)
        txn.put(key, _encode(row))
        return row, decode_counter(version)

    async def _install(self, row: LeaseRow, version: int, at: Timestamp) -> None:
        """Install a lease whose acquisition committed at `at`, unless it was revoked meanwhile (D5)."""
        if version > self._found[0]:
            self._found = (version, row.number)
        if self._needs_no_new_lease(row, version):
            return
        known = self._newest[0] if self._newest is not None else None
        catalog = await self._load(SnapshotReads(self._node, at), version, known)
        if self._newest is None or version > self._newest[0].version:
            self._newest = (catalog, at)
        if self._was_revoked(row.number):
            return
        # Another acquisition may have finished meanwhile, and DDL must still find its lease's users (D2).
        if self._needs_no_new_lease(row, version):
            return
        self._installed = row.number
        self.acquired_count += 1
        before = self._held
        self._held = HeldLease(catalog, row.number, at, row.expiry)
        self._end_for_changes(self._held)
        if before is not None:
            self._superseded[before] = before.users
            self._carry_over(before, self._held)

    def _was_revoked(self, number: int) -> bool:
        """Return whether a lease was revoked during its acquisition, so that it must never be used (D5)."""
        return number <= self._revoked_up_to

    def _needs_no_new_lease(self, row: LeaseRow, version: int) -> bool:
        """Return whether an acquisition needs no new lease, because a later one is in use or it is a renewal."""
        if row.number <= self._installed:
            return True  # its outcome was learned late
        held = self._held
        if held is None:
            held = next((lease for lease in self._draining if lease.catalog.version == version), None)
        if held is None or held.catalog.version != version:
            return False
        if row.number > self._revoked_up_to:
            held.number = row.number
            held.not_after = row.expiry
            self._installed = row.number
            self._end_for_changes(held)
            if held in self._draining:  # the DDL that revoked it has lost (invariant 6)
                self._draining.remove(held)
                self._held = held
        return True

    def _end_for_changes(self, lease: HeldLease) -> None:
        """End a lease for the changed objects if it was acquired before the DDL ended, however late that is learned
        (D5). A lease acquired afterwards is unrestricted."""
        self._changing = {use: found for use, found in self._changing.items() if found[0] >= lease.number}
        lease.ended = {use: end for use, (_, end) in self._changing.items()}

    def _carry_over(self, before: HeldLease, after: HeldLease) -> None:
        """Move the users of unchanged objects to the newer version. For the other users the old lease ends (D9).
        Snapshots are not moved (S2)."""
        changed = write_set(before.catalog, after.catalog)
        for user in list(before.users):
            if not user.uses(changed):
                user.move(after, changed)

    def _forget_superseded(self) -> None:
        earliest = self._node.clock.earliest()
        for lease in [lease for lease in self._superseded if lease.not_after < earliest]:
            del self._superseded[lease]

    # -- serving requests ----------------------------------------------------------------------------------

    def on_message(self, sender: NodeId, payload: bytes) -> None:
        """Handle a lease message from another node."""
        message = _decode_message(payload)
        if isinstance(message, Revoke):
            if message.incarnation != self._node.incarnation:
                return  # the previous process acquired this lease, so it has to expire (invariant 4)
            key = (sender, message.request)
            if key not in self._returning:
                self._returning[key] = None
                self._node.spawn(self._answer(sender, message), "return lease")
        elif isinstance(message, ChangeNotice):
            self._on_change(sender, message)
        else:
            found = self._answers.get(message.request)
            if found is not None and found[0] == sender and not found[1].done():
                older = isinstance(message, InUseReply) and message.older
                used_ts = message.used_ts if isinstance(message, LeasesReturned) else Timestamp(0)
                found[1].set_result(TIMESTAMP_MAX if older else used_ts)

    def _on_change(self, sender: NodeId, message: ChangeNotice) -> None:
        if message.incarnation != self._node.incarnation:
            return  # the previous process's lease has to expire (invariant 4)
        key = (sender, message.request)
        if not message.last:
            older = self._has_older(frozenset(message.uses), (message.age_ts, message.age_id), None)
            self._node.send_session(sender, _encode(InUseReply(message.request, older)))
        elif key not in self._returning:
            self._returning[key] = None
            self._node.spawn(self._answer(sender, message), "end what changes")

    async def _answer(self, sender: NodeId, message: Revoke | ChangeNotice) -> None:
        age = (message.age_ts, message.age_id)
        try:
            if isinstance(message, ChangeNotice):
                used_ts = await self._end_uses(message.number, age, None, frozenset(message.uses))
            else:
                used_ts = await self._return_leases(message.number, age, None)
            self._node.send_session(sender, _encode(LeasesReturned(message.request, used_ts)))
        finally:
            self._returning.pop((sender, message.request), None)

    async def _return_leases(self, number: int, age: Age, ddl: Transaction | None) -> Timestamp:
        """Return leases up to `number`: wound younger users that have not sent their commit, and await the rest
        (D2)."""
        self._revoked_up_to = max(self._revoked_up_to, number)
        if self._held is not None and self._held.number <= self._revoked_up_to:
            self._draining.append(self._held)
            self._held = None
        for lease in [lease for lease in self._superseded if lease.number <= self._revoked_up_to]:
            self._draining.append(lease)
            del self._superseded[lease]
        used_ts = await self._unused(number, age, ddl, None)
        self._cap(number, used_ts)
        self._draining = [lease for lease in self._draining if lease.number > number]
        return used_ts

    async def _unused(
        self, number: int, age: Age, ddl: Transaction | None, uses: frozenset[LookupKey] | None
    ) -> Timestamp:
        """Wait until these objects (None: all) have no user under a lease up to `number`. Return the highest timestamp
        at which they may have been used (D4)."""
        turns = 0
        since_us = self._node.env.time.monotonic_us()
        while self._is_blocked(number, age, ddl, uses):
            await asyncio.sleep(USERS_POLL_S)
            turns += 1
            if ddl is not None and turns % CHECK_TURNS == 0:
                self._check_lock_timeout(ddl, since_us)
                await ddl.check()
        clock = self._node.clock
        return max(clock.latest(), clock.now(), self.used_ts)

    async def _end_uses(
        self, number: int, age: Age, ddl: Transaction | None, uses: frozenset[LookupKey]
    ) -> Timestamp:
        """Serve the last step of a DDL that holds the version row. Its changed objects get no new users, and after the
        last user has ended they are unusable at any later timestamp. Other objects are unaffected (D9)."""
        for use in uses:
            known, end = self._changing.get(use, (0, TIMESTAMP_MAX))
            self._changing[use] = (max(known, number), end)
        self._end_for(number, uses, TIMESTAMP_MAX)
        used_ts = await self._unused(number, age, ddl, uses)
        for use in uses:
            if use in self._changing:
                known, end = self._changing[use]
                self._changing[use] = (known, min(end, used_ts))
        self._end_for(number, uses, used_ts)
        if self._acquiring is None and not self._stopping:
            self._start_acquiring(None)  # it waits for the DDL, and then fetches the new version
        return used_ts

    def _end_for(self, number: int, uses: frozenset[LookupKey], at: Timestamp) -> None:
        for lease in self._leases(number):
            for use in uses:
                lease.ended[use] = min(lease.ended.get(use, TIMESTAMP_MAX), at)

    def _leases(self, number: int) -> list[HeldLease]:
        """Return the leases up to `number` that may still be in use."""
        held = [] if self._held is None else [self._held]
        return [lease for lease in (*held, *self._draining, *self._superseded) if lease.number <= number]

    def _has_older(self, uses: frozenset[LookupKey], age: Age, ddl: Transaction | None) -> bool:
        """Return whether the DDL must wait for an older user of these objects. Lists are excluded, because a reader of
        a list loses to any DDL that changes it (D9)."""
        listed = frozenset(use for use in uses if not is_list(use))
        earliest = self._node.clock.earliest()
        users = [user for lease in self._leases(NUMBER_MAX) for user in lease.users]
        ages = {
            user.age: None
            for user in users
            if user.age is not None and user.age < age and user.uses(listed) and user.not_after >= earliest
        }
        return bool(ages) and any(
            a.age in ages for a in self._waited_for() if ddl is None or a is not ddl.attempt
        )

    def _cap(self, number: int, used_ts: Timestamp) -> None:
        """Cap the returned leases, so that their users commit no later than the timestamp reported to the DDL (D4)."""
        for lease in self._draining:
            if lease.number <= number:
                lease.not_after = min(lease.not_after, used_ts)

    async def give_up(self) -> None:
        """Give up the lease at a graceful stop, so that no DDL waits for its expiry. This ends its users and shortens
        the lease row. It is best effort, with a timeout."""
        self._stopping = True
        giving = self._node.spawn(self._give_up(), "giving the catalog lease up")
        try:
            # Cancelling would wait for a commit in flight. The task ends with the node at the latest.
            await asyncio.wait_for(asyncio.shield(giving), CATALOG_LEASE_GIVE_UP_S)
        except TimeoutError:
            return  # the lease will expire instead

    async def _give_up(self) -> None:
        node = self._node
        if self._acquiring is not None:
            # It would renew the lease for a full period. If its commit was already sent, it precedes ours.
            self._acquiring.cancel()
            await asyncio.wait([self._acquiring])
        used_ts = await self._return_leases(NUMBER_MAX, (Timestamp(0), b""), None)

        async def shorten(txn: Txn) -> None:
            (old,) = await txn.get([lease_key(node.node)], Lock.EXCLUSIVE)
            before = _decode_row(old) if old is not None else None
            if before is not None and before.incarnation == node.incarnation and before.expiry > used_ts:
                row = LeaseRow(before.number + 1, used_ts, node.incarnation)
                txn.put(lease_key(node.node), _encode(row))
            await txn.commit()

        try:
            await run(node, shorten, attempts_max=1)
        except (UnavailableError, RetryError, OutcomeUnknownError) as error:
            node.env.event(f"the catalog lease runs out by itself: {error.message}")

    def _is_blocked(
        self, number: int, age: Age, ddl: Transaction | None, uses: frozenset[LookupKey] | None = None
    ) -> bool:
        """Return whether a user of these objects (None: all) must still be waited for. Wound the other users."""
        loses: dict[Age, bool] = {}
        earliest = self._node.clock.earliest()
        changed = None if uses is None else frozenset(use for use in uses if not is_list(use))
        for lease in self._draining if uses is None else self._leases(number):
            if lease.number > number or lease.not_after < earliest:
                continue  # they cannot commit any more (D1)
            for user in lease.users:
                if user.age is not None and (uses is None or user.uses(uses)):
                    # A reader of a list loses regardless of age.
                    loses[user.age] = user.age > age or (changed is not None and not user.uses(changed))
        if not loses:
            return False
        blocking = False
        for attempt in self._waited_for():
            if (ddl is not None and attempt is ddl.attempt) or attempt.age not in loses:
                continue
            if loses[attempt.age] and not attempt.state.is_sealed:
                attempt.on_wound(CHANGED)
            else:
                blocking = True
        return blocking

    # -- invariants ----------------------------------------------------------------------------------------

    def validate(self) -> None:
        """Raise `InternalError` if an invariant of the module docstring does not hold."""
        held = self._held
        if held is not None and held.number <= self._revoked_up_to:
            raise InternalError(
                f"catalog leases, invariant 1: number {held.number} was asked back, and is used"
            )
        for use, (number, _) in self._changing.items():
            if held is not None and held.number <= number and use not in held.ended:
                raise InternalError(
                    f"catalog leases, invariant 1: number {held.number} was ended for {use}, and is used"
                )
        begun = self._begun_age
        waiter = self._oldest_waiter
        if self._acquiring is not None and begun and waiter and begun > (waiter[0], waiter[1] + b"\0"):
            raise InternalError(
                f"catalog leases, invariant 3: one is taken at the age {begun}, and {waiter} waits for it"
            )
        version, number = self._found
        for lease in self._leases(NUMBER_MAX):
            if lease.catalog.version < version and lease.number >= number:
                raise InternalError(
                    f"catalog leases, invariant 7: number {lease.number} is used for version "
                    f"{lease.catalog.version}, and number {number} was taken of version {version}"
                )
        if self._newest is None:
            return
        newest, at = self._newest
        for lease in self._leases(NUMBER_MAX):
            if lease.catalog.version < newest.version:
                for use in write_set(lease.catalog, newest):
                    end = min(lease.not_after, lease.ended.get(use, TIMESTAMP_MAX))
                    if end >= at:
                        raise InternalError(
                            f"catalog leases, invariant 7: {use} of version {lease.catalog.version} may be used "
                            f"until {end}, and was changed in version {newest.version}, which was there at {at}"
                        )
        for user in held.users if held is not None else ():
            user.validate()

    # -- revoking (DDL) ------------------------------------------------------------------------------------

    async def revoke(self, txn: Txn, lease: CatalogLease) -> None:
        """Ensure that no transaction uses the DDL's changed objects at or above its commit timestamp (D2)."""
        if not isinstance(txn, Transaction):
            raise InternalError("only a transaction of this node can revoke")
        uses = lease.changes if self._node.version.in_use >= Since.CATALOG_READ_SETS else None
        since_us = self._node.env.time.monotonic_us()
        self._revoking[txn.age] = None
        # A younger DDL may hold the version row and wait for this one, which no probe finds (K9).
        txn.waits.grace_us = 0
        try:
            # Wait until no older user is left. Renewals continue meanwhile, as the version row is unlocked (D9).
            while uses is not None:
                rows = await self._lease_rows(self._node.snapshot())
                if not any(
                    await gather([self._wait_for_older(txn, n, row, uses, since_us) for n, row in rows])
                ):
                    break
            version = await raise_version(txn)
            await self._check_read_set(txn, lease, version - 1)
            if uses is not None and self._node.version.in_use >= Since.CATALOG_CHANGE_LOG:
                log_changes(txn, version, sorted(key for key in uses if isinstance(key, int)))
            floor = lease.not_before
            rows = await self._lease_rows(txn)
            for bound in await gather([self._ask(txn, holder, row, uses) for holder, row in rows]):
                floor = max(floor, bound)
        finally:
            del self._revoking[txn.age]
        # The floor may come from a faster clock or a user with an unknown outcome, so wait for it (T2).
        while wait_us := self._node.clock.wait_us_until_allowed(floor):
            await asyncio.sleep(min(wait_us, ASK_AGAIN_US) / 1e6)
            self._check_lock_timeout(txn, since_us)
            await txn.check()
        txn.lift_lease_deadline(Timestamp(floor + 1))

    async def _lease_rows(self, view: ReadView) -> list[tuple[NodeId, LeaseRow]]:
        """Return every lease row with its holder."""
        found: list[tuple[NodeId, LeaseRow]] = []
        async for batch in view.scan(LEASES, prefix_end(LEASES)):
            found += [(NodeId(int.from_bytes(k[-4:], "big")), _decode_row(v)) for k, v in batch]
        return found

    async def _check_read_set(self, txn: Transaction, lease: CatalogLease, version: int) -> None:
        """Check that the DDL's read set is unchanged in `version`, the version that it replaces (D2, D9)."""
        if isinstance(lease, UserLease) and not lease.read_set_is_current():
            raise txn.attempt.fail("the catalog changed while its own change was made")
        if version == lease.version:
            return
        newest = await self._load(self._node.snapshot(), version, lease.catalog)
        if lease.uses(write_set(lease.catalog, newest)):
            raise txn.attempt.fail("the catalog changed before its own change of it")

    async def _wait_for_older(
        self, txn: Transaction, holder: NodeId, row: LeaseRow, uses: frozenset[LookupKey], since_us: int
    ) -> bool:
        """Wait until the holder has no older user of these objects or its lease expires. Return whether it had one."""
        node = self._node
        waited = False
        own = holder == node.node and row.incarnation == node.incarnation
        pause_us = ASK_FIRST_US
        while node.clock.earliest() <= row.expiry or own:
            if own:
                older: bool | None = self._has_older(uses, txn.age, txn)
            else:
                older = await self._ask_for_older(txn, holder, row, uses)
            if older is False:
                break
            self._check_lock_timeout(txn, since_us)
            await txn.check()
            if older:
                waited = True
                await asyncio.sleep(pause_us / 1e6)
                pause_us = min(2 * pause_us, ASK_AGAIN_US)
                # A holder that responds is also renewing its lease.
                renewed = make_timestamp(node.env.time.wall_us() + self._lease_us)
                row = msgspec.structs.replace(row, expiry=max(row.expiry, renewed))
        return waited

    async def _ask_for_older(
        self, txn: Transaction, holder: NodeId, row: LeaseRow, uses: frozenset[LookupKey]
    ) -> bool | None:
        """Ask whether the holder has an older user of these objects. Return None if it does not reply."""
        request, answer = self._expect(holder)
        try:
            if holder != self._node.node:
                self._node.send_session(holder, self._change(request, txn, row, uses, last=False))
            return answer.result() != 0 if await wait_briefly(answer, ASK_AGAIN_US) else None
        finally:
            self._answers.pop(request, None)

    def _expect(self, holder: NodeId) -> tuple[int, asyncio.Future[Timestamp]]:
        """Allocate a request id and a future for its reply."""
        # Ids are unique across restarts, so that a reply to the previous process is not mistaken for ours.
        self._request += 1
        request = self._node.incarnation << 32 | self._request
        answer: asyncio.Future[Timestamp] = asyncio.get_running_loop().create_future()
        self._answers[request] = (holder, answer)
        return request, answer

    def _change(
        self, request: int, txn: Transaction, row: LeaseRow, uses: frozenset[LookupKey], *, last: bool
    ) -> bytes:
        age_ts, age_id = txn.age
        return _encode(
            ChangeNotice(request, row.number, age_ts, age_id, row.incarnation, sorted(uses, key=str), last)
        )

    async def _ask(
        self, txn: Transaction, holder: NodeId, row: LeaseRow, uses: frozenset[LookupKey] | None
    ) -> Timestamp:
        """Return the timestamp that the DDL's commit must exceed: the lease's `used_ts` or else its expiry (D4)."""
        node = self._node
        if holder == node.node and row.incarnation == node.incarnation:
            if uses is not None:
                return await self._end_uses(row.number, txn.age, txn, uses)
            return await self._return_leases(row.number, txn.age, txn)
        request, answer = self._expect(holder)
        if uses is not None:
            message = self._change(request, txn, row, uses, last=True)
        else:
            message = _encode(Revoke(request, row.number, txn.age[0], txn.age[1], row.incarnation))
        since_us = node.env.time.monotonic_us()
        try:
            while node.clock.earliest() <= row.expiry:
                if holder != node.node:  # this node's lease from before a restart has to expire (invariant 4)
                    node.send_session(holder, message)
                if await wait_briefly(answer, ASK_AGAIN_US):
                    # The holder's clock may be wrong, but the lease was never used beyond its expiry (D1, S2).
                    return min(answer.result(), row.expiry)
                self._check_lock_timeout(txn, since_us)
                await txn.check()
            return row.expiry
        finally:
            self._answers.pop(request, None)

    def _check_lock_timeout(self, ddl: Transaction, since_us: int) -> None:
        waited_us = self._node.env.time.monotonic_us() - since_us
        if ddl.waits.timeout_us and waited_us >= ddl.waits.timeout_us:
            raise LockTimeoutError(detail=WAITED_FOR_USERS)


async def wait_briefly(answer: asyncio.Future[Timestamp], timeout_us: int) -> bool:
    """Wait for a reply or a timeout, and return whether the reply arrived."""
    loop = asyncio.get_running_loop()
    over = loop.create_future()
    timer = loop.call_later(timeout_us / 1e6, _wake, over)

    def on_answer(_: asyncio.Future[Timestamp]) -> None:
        _wake(over)

    answer.add_done_callback(on_answer)
    try:
        await over
    finally:
        timer.cancel()
        answer.remove_done_callback(on_answer)
    return answer.done()


def _wake(future: asyncio.Future[None]) -> None:
    if not future.done():
        future.set_result(None)
