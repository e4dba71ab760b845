"""Storage for advisory locks: rows in the cluster, changed by separate short transactions.

| row | holds |
|---|---|
| LOCKS + name | the sessions that hold the lock or wait for it |
| LEASE_PREFIX + node | the lease under which that node's sessions hold their locks |

A node whose sessions hold advisory locks renews its lease every few seconds. A dead node's locks are
free once its lease expires or it starts a new one.

A transaction may also hold a lock *in memory*, by locking the existence key of its row (`in_memory`). No such lock is
granted while the row exists or is locked. So whoever has locked the row needs to look for them only once (rule K17).

Invariants:
1. A lock is exclusive, or shared by several sessions. Entries under an expired lease are ignored.
2. A lease that any node has found expired stays expired, whatever its own node's clock says. A session that held a lock
   under it commits nothing after its end (`SessionLease` is a `Validity`).
3. A release removes only the acquisition that it belongs to, however late it arrives.
4. A lock without holders goes to the session that has waited longest. Others never wait for a session in the queue
   that could not take the lock at once, so the queue causes no deadlock.
"""

from __future__ import annotations

import asyncio
import enum
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Sequence
from contextlib import asynccontextmanager, suppress
from itertools import count
from typing import Any, Final, NamedTuple, Protocol

import msgspec

from txndb.encoding.keys import CLUSTER
from txndb.exceptions import (
    DiskFullError,
    LockTimeoutError,
    OutcomeUnknownError,
    RetryError,
    UnavailableError,
    reasons,
)
from txndb.primitives.ids import Timestamp, make_timestamp, physical_us
from txndb.txn.api import KV, Lock, Txn, Validity, existence_key_of
from txndb.txn.run import run

LOCKS: Final = CLUSTER + b"advisory\0lock\0"
LEASE_PREFIX: Final = CLUSTER + b"advisory\0node\0"
LEASE_US: Final = 12_000_000
RENEW_S: Final = 3.0
JOINING_LEFT_US: Final = 8_000_000
"""When a session starts to use the node's lease, the lease is renewed first if it has less than this time left. That
can happen because it is not renewed while no lock is held.
"""
RELEASE_RETRY_S: Final = 0.5
PROBE_RELEASE_WAIT_S: Final = 1.0

_TRANSIENT_ERRORS: Final = (UnavailableError, OutcomeUnknownError, RetryError, DiskFullError)


class SessionHost(Protocol):
    """The node that hosts the sessions."""

    @property
    def node(self) -> int:
        """The node's id."""

    @property
    def incarnation(self) -> int:
        """The incarnation number of the node's process."""

    def spawn(self, work: Coroutine[Any, Any, Any], name: str) -> asyncio.Task[Any]:
        """Run `work` in the background."""


class SessionId(NamedTuple):
    """The cluster-wide id of a session that uses advisory locks: its node, the number of that node's lease, and its
    pid.
    """

    node: int
    lease_number: int
    process_id: int


class Holder(msgspec.Struct, frozen=True, array_like=True):
    """A session that holds a lock."""

    session: SessionId
    shared: bool
    number: int = 0
    """An id for this acquisition of the lock, which stops a delayed release from removing a later acquisition."""
    incarnation: int = 0
    """The number that identifies this start of the node's process. It is needed because `number` begins again at 1
    after a restart.
    """


class LockRow(msgspec.Struct, frozen=True, array_like=True):
    """One advisory lock. `wanted` means that a session is waiting and must be notified of the release."""

    holders: tuple[Holder, ...] = ()
    wanted: bool = False
    queue: tuple[Holder, ...] = ()
    """The waiting sessions, oldest first."""


class SessionLeaseRow(msgspec.Struct, frozen=True, array_like=True):
    """A node's stored lease: its number and its expiration timestamp."""

    number: int
    end: Timestamp


class Attempted(enum.Enum):
    """The result of an attempt to store a lock."""

    TAKEN = enum.auto()
    BEHIND_STORED = enum.auto()
    """A session in the row is in the way. It sends a notification when it leaves."""
    BEHIND_MEMORY = enum.auto()
    """Only locks in memory are in the way. Their holders do not know of the waiter."""


def lock_name(database_id: int, numbers: Sequence[int]) -> bytes:
    """Encode a lock's name. One-number and two-number keys are distinct, and each database has its own locks."""
    parts = [number.to_bytes(8, "big", signed=True) for number in (database_id, *numbers)]
    return bytes([len(numbers)]) + b"".join(parts)


def key_mode(shared: bool) -> Lock:
    return Lock.SHARED if shared else Lock.EXCLUSIVE


_encode: Final = msgspec.msgpack.Encoder().encode
_decode_lock: Final = msgspec.msgpack.Decoder(LockRow).decode
_decode_lease: Final = msgspec.msgpack.Decoder(SessionLeaseRow).decode


def _predecessor_of(waiter: Holder, queue: tuple[Holder, ...]) -> Holder | None:
    """Return the nearest entry ahead of `waiter` that has the same lease, and so cannot expire before it."""
    lease = waiter.session.node, waiter.session.lease_number
    for entry in reversed(queue[: queue.index(waiter)]):
        if (entry.session.node, entry.session.lease_number) == lease:
            return entry
    return None


class SessionLease:
    """The period in which the advisory locks of this node's sessions are valid.

    It implements `Validity`, the interval in which a transaction's commit timestamp must fall.
    """

    __slots__ = ("not_after", "not_before", "number")

    def __init__(self, number: int, end: Timestamp) -> None:
        self.number = number
        self.not_before = Timestamp(0)
        self.not_after = end

    def end_reason(self) -> str:
        return reasons.ADVISORY_LEASE_EXPIRED


class CommitDeadline:
    """The interval in which a transaction may commit: the overlap of its catalog lease and its advisory lock lease."""

    __slots__ = ("_lease", "_session_lease")

    def __init__(self, lease: Validity, session_lease: SessionLease) -> None:
        self._lease = lease
        self._session_lease = session_lease

    @property
    def not_before(self) -> Timestamp:
        """The start of the catalog lease."""
        return self._lease.not_before

    @property
    def not_after(self) -> Timestamp:
        """The end of the lease that expires first."""
        return min(self._lease.not_after, self._session_lease.not_after)

    def end_reason(self) -> str:
        first = self._lease if self._lease.not_after == self.not_after else self._session_lease
        return first.end_reason()


class AdvisoryLockTable:
    """A node's access to the stored locks. `on_release` wakes a lock's waiters on every node."""

    def __init__(self, kv: KV, host: SessionHost, on_release: Callable[[bytes], None]) -> None:
        self.kv = kv
        self.host = host
        self._on_release = on_release
        self._lease: SessionLease | None = None
        self._renewal_lock = asyncio.Lock()
        self._users = 0
        """The number of sessions that hold locks or are acquiring one."""
        self._pending_releases: dict[int, list[tuple[bytes, int]]] = {}
        """Released locks that may still be stored, as (name, acquisition number)."""
        self._predecessors: dict[Holder, Holder | None] = {}
        """Each waiter of this node, with the nearest one ahead of it in the stored queue that has the same lease."""
        self._numbers = count(1)
        self._maintenance_task: asyncio.Task[Any] | None = None

    # --- leases

    def is_over(self, lease: SessionLease) -> bool:
        """Return whether the lease has expired, so that other sessions may hold its locks."""
        return self._left_us(lease) <= 0

    def _left_us(self, lease: SessionLease) -> int:
        return physical_us(lease.not_after) - self.kv.clock.time.running_us()

    async def join(self) -> SessionLease:
        """Add a session to the node's lease and return the lease. The caller must call `leave` later."""
        self._users += 1
        try:
            async with self._renewal_lock:
                if self._lease is None or self._left_us(self._lease) < JOINING_LEFT_US:
                    self._lease = await self._renew_lease(self._lease)
        except BaseException:
            self._users -= 1
            raise
        if self._maintenance_task is None or self._maintenance_task.done():
            self._maintenance_task = self.host.spawn(self._maintain(), "advisory locks")
        return self._lease

    def leave(self) -> None:
        """Remove a session that no longer holds locks from the lease."""
        self._users -= 1

    async def _renew_lease(self, lease: SessionLease | None) -> SessionLease:
        """Extend `lease`, or start a new lease if it is None or expired."""
        key = LEASE_PREFIX + self.host.node.to_bytes(4, "big")

        async def renew(txn: Txn) -> SessionLease:
            (data,) = await txn.get([key], Lock.EXCLUSIVE)
            stored = None if data is None else _decode_lease(data)
            end = make_timestamp(physical_us(txn.start) + LEASE_US)
            is_same_lease = (
                lease is not None and stored is not None and stored.number == lease.number and stored.end
            )
            if lease is not None and is_same_lease and txn.start < lease.not_after:
                txn.put(key, _encode(SessionLeaseRow(lease.number, end)))
                await txn.commit()
                lease.not_after = end
                return lease
            number = 1 if stored is None else stored.number + 1
            txn.put(key, _encode(SessionLeaseRow(number, end)))
            await txn.commit()
            return SessionLease(number, end)

        return await run(self.kv, renew)

    async def _maintain(self) -> None:
        """Renew the lease and retry failed releases while there are lock holders or pending releases."""
        while self._users or self._pending_releases:
            await asyncio.sleep(RELEASE_RETRY_S if self._pending_releases else RENEW_S)
            with suppress(*_TRANSIENT_ERRORS):  # retry in the next round; the lease expires by itself
                await self.keep_up()

    async def keep_up(self) -> None:
        """Renew the lease and retry pending releases."""
        if self._lease is not None and not self.is_over(self._lease):
            async with self._renewal_lock:
                self._lease = await self._renew_lease(self._lease)
        for release_id in list(self._pending_releases):
            await self._delete_released(release_id)

    # --- locks

    def new_number(self) -> int:
        """Return a new id, unique within this process, for the acquisition or the release of a lock."""
        return next(self._numbers)

    async def take(self, name: bytes, holder: Holder, *, waits: bool) -> Attempted:
        """Try to acquire a lock that the session does not hold in memory. With `waits`, a blocked session is stored as
        a waiter.
        """
        key = LOCKS + name
        own_id = holder.session

        def conflicts(entry: Holder) -> bool:
            return entry.session != own_id and not (holder.shared and entry.shared)

        async def take(txn: Txn) -> Attempted:
            (data,) = await txn.get([key], Lock.EXCLUSIVE)
            row = LockRow() if data is None else _decode_lock(data)
            conflicting = list(filter(conflicts, (*row.holders, *row.queue)))
            expired = await self._expire_holders(txn, conflicting)
            live_holders = tuple(entry for entry in row.holders if entry not in expired)
            queue = tuple(entry for entry in row.queue if entry not in expired)
            is_behind_stored = any(map(conflicts, live_holders or queue[:1]))
            in_memory = Lock.NONE
            if not (live_holders and (is_behind_stored or holder.shared)):
                in_memory = await self._mode_in_memory(txn, key, live_holders)
            if in_memory is Lock.SHARED and holder.shared:
                result = Attempted.TAKEN  # It passes the queue, as it would beside a stored holder.
            elif is_behind_stored:
                result = Attempted.BEHIND_STORED
            else:
                result = Attempted.TAKEN if in_memory is Lock.NONE else Attempted.BEHIND_MEMORY
            is_blocked = result is not Attempted.TAKEN
            if is_blocked and not waits:
                return result
            if is_blocked:
                if holder not in queue:
                    queue += (holder,)
                if row != (waiting := LockRow(live_holders, wanted=True, queue=queue)):
                    txn.put(key, _encode(waiting))
            else:
                txn.put(
                    key,
                    _encode(
                        LockRow(
                            (*live_holders, holder),
                            row.wanted,
                            tuple(entry for entry in queue if entry != holder),
                        )
                    ),
                )
            await txn.commit()
            if is_blocked:
                self._predecessors[holder] = _predecessor_of(holder, queue)
            return result

        return await run(self.kv, take)

    async def _mode_in_memory(self, txn: Txn, key: bytes, stored_holders: Sequence[Holder]) -> Lock:
        """Return the mode in which transactions hold a lock in memory. `txn` must have locked its row."""
        keys = [existence_key_of(key)]
        if not all(entry.shared for entry in stored_holders) or await txn.get_free(keys, Lock.EXCLUSIVE):
            return Lock.NONE
        async with self._probe() as probe:  # Unlike `txn`, it passes the waiters.
            if stored_holders:
                await probe.get(keys, Lock.SHARED)  # Only `wait_for_memory` can be in the way, and briefly.
            elif not await probe.get_free(keys, Lock.SHARED):
                return Lock.EXCLUSIVE
            return Lock.NONE if await probe.get_free(keys, Lock.EXCLUSIVE) else Lock.SHARED

    async def wait_for_memory(self, name: bytes, *, shared: bool) -> None:
        """Wait until no transaction holds a conflicting lock in memory. This may also return earlier."""
        async with self._probe() as probe:
            with suppress(RetryError, LockTimeoutError, UnavailableError):
                await probe.get([existence_key_of(LOCKS + name)], key_mode(shared))

    @asynccontextmanager
    async def _probe(self) -> AsyncIterator[Txn]:
        """Yield a transaction that wounds no holder, and then release its locks."""
        probe = self.kv.begin()
        probe.waits.no_wound = True
        try:
            yield probe
        finally:
            await probe.rollback()
            await probe.released(PROBE_RELEASE_WAIT_S)

    async def store_held(self, name: bytes, holder: Holder, confirm: Callable[[], Awaitable[None]]) -> None:
        """Store a lock that the session holds in memory. `confirm` raises `RetryError` if it was lost."""
        key = LOCKS + name

        async def store(txn: Txn) -> RetryError | None:
            (data,) = await txn.get([key], Lock.EXCLUSIVE)
            row = LockRow() if data is None else _decode_lock(data)
            try:
                await confirm()
            except RetryError as loss:
                return loss  # `run` would retry it.
            txn.put(key, _encode(LockRow((*row.holders, holder), row.wanted, row.queue)))
            await txn.commit()
            return None

        if (loss := await run(self.kv, store)) is not None:
            raise loss

    def is_behind_local_waiter(self, waiter: Holder) -> bool:
        """Whether another session of this node is still waiting ahead of this one for the same lock."""
        return self._predecessors.get(waiter) in self._predecessors

    def end_wait(self, waiter: Holder) -> None:
        """Note that a session will not call `take` again for this acquisition."""
        self._predecessors.pop(waiter, None)

    async def _expire_holders(self, txn: Txn, holders: Sequence[Holder]) -> list[Holder]:
        """Return the holders whose node's lease has expired.

        Each expired lease is also marked as ended in `txn`, so that a node with a slow clock cannot renew it
        afterwards.
        """
        expired: list[Holder] = []
        for node in sorted({holder.session.node for holder in holders}):
            key = LEASE_PREFIX + node.to_bytes(4, "big")
            (data,) = await txn.get([key])
            lease = None if data is None else _decode_lease(data)
            if lease is not None and lease.end <= txn.start:
                if lease.end:
                    txn.put(key, _encode(SessionLeaseRow(lease.number, Timestamp(0))))
                lease = None
            number = -1 if lease is None else lease.number
            expired += [
                holder
                for holder in holders
                if holder.session.node == node and holder.session.lease_number != number
            ]
        return expired

    def release_locks(self, acquisitions: list[tuple[bytes, int]]) -> Awaitable[object]:
        """Release stored locks, given as (name, acquisition number). A release that fails now is retried later."""
        release_id = self.new_number()
        self._pending_releases[release_id] = acquisitions

        async def delete_released() -> None:
            with suppress(*_TRANSIENT_ERRORS):  # `_maintain` retries it
                await self._delete_released(release_id)

        return self.host.spawn(delete_released(), "giving back advisory locks")

    async def _delete_released(self, release_id: int) -> None:
        acquisitions = self._pending_releases.get(release_id)
        if acquisitions is None:
            return
        released = set(acquisitions)

        async def free(txn: Txn) -> list[bytes]:
            wanted: list[bytes] = []
            names = sorted({name for name, _ in acquisitions})
            rows = await txn.get([LOCKS + name for name in names], Lock.EXCLUSIVE)
            for name, data in zip(names, rows, strict=True):
                row = LockRow() if data is None else _decode_lock(data)
                holders, queue = (
                    tuple(
                        entry
                        for entry in entries
                        if not self._is_local(entry) or (name, entry.number) not in released
                    )
                    for entries in (row.holders, row.queue)
                )
                if (holders, queue) == (row.holders, row.queue):
                    continue
                if row.wanted:
                    wanted.append(name)
                if holders or queue:
                    txn.put(LOCKS + name, _encode(LockRow(holders, wanted=bool(queue), queue=queue)))
                else:
                    txn.delete(LOCKS + name)
            await txn.commit()
            return wanted

        wanted = await run(self.kv, free)
        self._pending_releases.pop(release_id, None)
        for name in wanted:
            self._on_release(name)

    def _is_local(self, holder: Holder) -> bool:
        return holder.session.node == self.host.node and holder.incarnation == self.host.incarnation
