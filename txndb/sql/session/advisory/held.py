"""The advisory locks of one session.

Invariants:
1. A lock is stored, or held in memory, from before the acquiring function returns until it has been released as often
   as it was acquired, or the transaction that acquired it or the session has ended.
2. A transaction during which the session held a stored lock commits within that lock's lease, even if the lock was
   released earlier. A session is terminated if other sessions may have acquired its stored locks.
3. The client learns of a transaction's end only after its locks were released, unless the cluster is unreachable.
4. A lock in memory is the session's only one of that name, and belongs to its transaction. So a session never finds
   its own lock in the way (rule K17).
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from itertools import takewhile
from typing import Any, Final

from txndb.exceptions import (
    LockTimeoutError,
    RetryError,
    SessionTimeoutError,
    SqlError,
    TxndbError,
    sql_error,
)
from txndb.exceptions.sqlstate import SqlState
from txndb.memory.budget import MemoryKind
from txndb.memory.holdings import Holdings
from txndb.releases.versions import Since
from txndb.sql.catalog.virtual import LockRequest, SessionInfo
from txndb.sql.session.advisory.in_memory import LocksInMemory
from txndb.sql.session.advisory.table import (
    AdvisoryLockTable,
    Attempted,
    Holder,
    SessionId,
    SessionLease,
    lock_name,
)
from txndb.sql.session.notifications import NO_DATABASE, Notification, Notifications
from txndb.txn.api import Txn

POLL_INTERVAL_S: Final = 1.0
"""How often a session that waits for a lock checks for a dead holder, which sends no notification."""
HELD_MAX: Final = 10_000
LOCK_BYTES: Final = 320
LOCKS_PER_REQUEST: Final = 500


SessionCounts = dict[tuple[bytes, bool], int]


class AdvisoryWaiter:
    """A listener for the release of a lock."""

    def __init__(self, is_in_turn: Callable[[], bool]) -> None:
        self.free = asyncio.Event()
        self.failure: TxndbError | None = None
        self._is_in_turn = is_in_turn

    def take(self, notification: Notification) -> None:
        """Wake the waiter: the lock was released."""
        if self._is_in_turn():
            self.free.set()


class AdvisoryLocks:
    """The advisory locks that one session holds."""

    def __init__(
        self,
        table: AdvisoryLockTable,
        notifications: Notifications,
        info: SessionInfo,
        holdings: Holdings,
        lock_wait_us: Callable[[], int],
    ) -> None:
        self._lock_wait_us = lock_wait_us
        self._table = table
        self._charge = holdings.charge(MemoryKind.ADVISORY_LOCKS)
        self._notifications = notifications
        self._info = info
        self.check_disk_space: Callable[[], None] = lambda: None
        """Raises if a full disk has no room for another lock of this session."""
        self.warn: Callable[[str], None] = lambda text: None
        self._session_locks: SessionCounts = {}
        """How many times the session holds each session-level lock, by (lock name, whether it is shared)."""
        self._transaction_locks: dict[tuple[bytes, bool], None] = {}
        """The locks that the transaction holds, in the order in which it first took them."""
        self.advisory_lease: SessionLease | None = None
        """The lease under which the session holds its locks."""
        self._session_id: SessionId | None = None
        self._acquisition_numbers: dict[tuple[bytes, bool], int] = {}
        """The id under which each held lock is stored in the cluster. A release names this id, so that it cannot remove
        a later acquisition of the same lock.
        """
        self._in_memory: LocksInMemory | None = None
        self._commit_needs_lease = False
        """Whether the open transaction has released a lock, and so must keep the lease until it commits."""
        self.wanted: tuple[bytes, bool] | None = None
        """The lock that the session is waiting for."""
        self.wait_number = 0
        """Identifies that wait."""
        self._waiter: AdvisoryWaiter | None = None

    @property
    def holds_any(self) -> bool:
        return bool(self._acquisition_numbers or self._transaction_locks)

    @property
    def holds_session_locks(self) -> bool:
        """Whether the session has a lock that outlasts its transaction."""
        return bool(self._session_locks)

    def fail_wait(self, error: TxndbError) -> None:
        """Make the function that waits for a lock raise `error`, which PL/pgSQL may catch."""
        assert self._waiter is not None
        self._waiter.failure = error
        self._waiter.free.set()

    def held(self) -> list[tuple[bytes, bool]]:
        """Return (name, shared) for each held lock."""
        return [*self._acquisition_numbers, *(self._in_memory.held.items() if self._in_memory else ())]

    # --- function calls

    async def serve(self, request: LockRequest) -> bool:
        """Carry out a request to acquire or release an advisory lock."""
        self.check_lease()
        return await (self._free(request) if request.action == "free" else self._take(request))

    def session_counts(self) -> SessionCounts:
        """Return how often the session holds each of its session-level locks."""
        return self._session_locks.copy()

    async def restore_session_counts(self, counts: SessionCounts) -> None:
        """Reset the session-level lock counts to `counts`, which were saved before a statement that is about to be
        retried.

        Locks that the statement acquired are released. A lock that it fully released is not acquired again.
        """
        for name, shared in list(self._session_locks):
            self._session_locks[name, shared] = counts.get((name, shared), 1)
            if (name, shared) not in counts:
                await self._free(LockRequest("free", name, shared))

    # --- acquiring

    def _check_not_yielded(self) -> None:
        """Raise `RetryError` if the transaction has yielded: it would miss the last holder's writes (rule K10)."""
        block = self._info.running
        if block is not None and block.has_yielded:
            block.forbid_yield()

    async def _take(self, request: LockRequest) -> bool:
        self._check_not_yielded()
        lock = request.name, request.shared
        if lock not in self._session_locks and lock not in self._transaction_locks:
            if len(self._session_locks) + len(self._transaction_locks) >= HELD_MAX:
                raise sql_error(
                    SqlState.OUT_OF_MEMORY, f"a session may hold at most {HELD_MAX} advisory locks"
                )
            if not await self._take_new(request):
                return False
        elif not request.of_transaction:
            await self._store_held(request.name)
        if request.of_transaction:
            self._transaction_locks[lock] = None
            if self._info.running is not None:
                self._info.running.locks = self
        else:
            self._session_locks[lock] = self._session_locks.get(lock, 0) + 1
        self.check_lease()  # the lease may have ended during the wait
        return True

    async def _take_new(self, request: LockRequest) -> bool:
        if request.of_transaction and await self._take_in_memory([request.name], shared=request.shared):
            return True
        await self._store_held(request.name)
        self.check_disk_space()
        self._charge.resize(LOCK_BYTES * (self._count() + 1))
        return await self._try_store(request, self._lock_wait_us())

    def _count(self) -> int:
        return len(self._acquisition_numbers) + (len(self._in_memory.held) if self._in_memory else 0)

    async def take_ahead(self, keys: Sequence[Sequence[int]], *, shared: bool) -> None:
        """Take the transaction-level locks that the next calls will ask for, up to the first that is not free."""
        self.check_lease()
        self._check_not_yielded()
        database_id = self._info.database_id
        room = HELD_MAX - len(self._session_locks) - len(self._transaction_locks)
        for first in range(0, min(len(keys), room), LOCKS_PER_REQUEST):
            page = keys[first : min(first + LOCKS_PER_REQUEST, room)]
            names = dict.fromkeys(lock_name(database_id, key) for key in page)
            missing = [name for name in names if (name, shared) not in self._transaction_locks]
            if await self._take_in_memory(missing, shared=shared) < len(missing):
                return
            await asyncio.sleep(0)

    async def _take_in_memory(self, names: list[bytes], *, shared: bool) -> int:
        """Take transaction-level locks in order, up to the first that needs its row. Return how many were taken."""
        block = self._info.running
        kv = self._table.kv
        names = list(takewhile(self._is_new, names))
        if not names or block is None or kv.version_in_use < Since.ADVISORY_LOCKS_IN_MEMORY:
            return 0
        block.locks = self
        self._charge.resize(LOCK_BYTES * (self._count() + len(names)))
        if self._in_memory is None:
            self._in_memory = LocksInMemory(kv)
        count = await self._in_memory.take(names, shared=shared)
        self._transaction_locks.update(((name, shared), None) for name in names[:count])
        self._check_not_yielded()
        return count

    def _is_new(self, name: bytes) -> bool:
        stored = self._acquisition_numbers
        is_in_memory = self._in_memory is not None and name in self._in_memory.held
        return not (is_in_memory or (name, False) in stored or (name, True) in stored)

    async def _store_held(self, name: bytes) -> None:
        """If the session holds this lock in memory, move it into its row, to which the session wants to add another."""
        in_memory = self._in_memory
        if in_memory is None or (shared := in_memory.held.get(name)) is None:
            return
        self.check_disk_space()
        holder = await self._new_holder(shared=shared)
        try:
            await self._table.store_held(name, holder, in_memory.confirm)
        except BaseException:
            self._table.release_locks([(name, holder.number)])
            self._release_lease()
            raise
        self._acquisition_numbers[name, shared] = holder.number
        del in_memory.held[name]
        await in_memory.release([name])
        await in_memory.confirm()

    async def _new_holder(self, *, shared: bool) -> Holder:
        table = self._table
        if self._session_id is None:
            self.advisory_lease = await table.join()
            self._session_id = SessionId(table.host.node, self.advisory_lease.number, self._info.backend_pid)
        return Holder(self._session_id, shared, table.new_number(), table.host.incarnation)

    async def _try_store(self, request: LockRequest, lock_wait_us: int) -> bool:
        """Store the lock and return whether it was acquired. An error or a cancel leaves nothing stored."""
        table = self._table
        holder = await self._new_holder(shared=request.shared)
        number = holder.number
        waits = request.action == "take"
        try:
            acquired = await table.take(request.name, holder, waits=False) is Attempted.TAKEN
            if waits and not acquired:
                with self._info.timing_lock_wait():
                    await self._wait(request, holder, lock_wait_us)
            if waits or acquired:
                self._check_not_yielded()
                self._acquisition_numbers[request.name, request.shared] = number
                return True
            self._release_lease()
            return False
        except BaseException as error:
            releasing = table.release_locks([(request.name, number)])
            self._release_lease()
            # The session leaves the queue before the client sees the error.
            if isinstance(error, LockTimeoutError | RetryError | SqlError):
                await asyncio.shield(releasing)
            raise

    async def _wait(self, request: LockRequest, holder: Holder, lock_wait_us: int) -> None:
        table = self._table
        notifications = self._notifications
        clock = asyncio.get_running_loop().time
        until_s = clock() + lock_wait_us / 1e6 if lock_wait_us else math.inf
        holds_locks = self.holds_any

        def is_in_turn() -> bool:
            # A shared request or a holder may pass the queue.
            return request.shared or holds_locks or not table.is_behind_local_waiter(holder)

        waiter = self._waiter = AdvisoryWaiter(is_in_turn)
        self.wait_number = holder.number
        self.wanted = request.name, request.shared
        notifications.begin(NO_DATABASE, request.name.hex(), waiter)
        watch: asyncio.Task[None] | None = None

        async def watch_memory() -> None:
            await table.wait_for_memory(request.name, shared=request.shared)
            waiter.free.set()

        try:
            while waiter.failure is None:
                waiter.free.clear()
                if is_in_turn():
                    result = await table.take(request.name, holder, waits=True)
                    if result is Attempted.TAKEN:
                        return
                    if result is Attempted.BEHIND_MEMORY and (watch is None or watch.done()):
                        watch = table.host.spawn(watch_memory(), "waiting for an advisory lock")
                left_s = until_s - clock()
                if left_s <= 0:
                    raise LockTimeoutError
                try:
                    async with asyncio.timeout(min(left_s, POLL_INTERVAL_S)):
                        await waiter.free.wait()
                except TimeoutError:
                    if left_s <= POLL_INTERVAL_S:
                        until_s = clock()  # The event loop rounds timers, so this one may have fired early.
                self._check_not_yielded()
                txn = self._info.running.txn if self._info.running is not None else None
                if txn is not None:
                    await txn.check()
            raise waiter.failure
        finally:
            if watch is not None:
                watch.cancel()
            self.wanted = self._waiter = None
            table.end_wait(holder)
            notifications.end(NO_DATABASE, request.name.hex(), waiter)

    # --- releasing

    async def _free(self, request: LockRequest) -> bool:
        lock = request.name, request.shared
        count = self._session_locks.get(lock, 0)
        if not count:
            kind = "ShareLock" if request.shared else "ExclusiveLock"
            self.warn(f"you don't own a lock of type {kind}")
            return False
        if count > 1:
            self._session_locks[lock] = count - 1
            return True
        del self._session_locks[lock]
        if lock not in self._transaction_locks:
            self._keep_commit_deadline()
            await asyncio.shield(self._release_locks([lock]))
        return True

    async def free_all(self) -> str:
        """Run pg_advisory_unlock_all()."""
        held = [lock for lock in self._session_locks if lock not in self._transaction_locks]
        self._session_locks.clear()
        if held:
            self._keep_commit_deadline()
            await asyncio.shield(self._release_locks(held))
        return ""

    def _keep_commit_deadline(self) -> None:
        """Keep the advisory lock lease until the open transaction ends, so that it must commit before that lease
        expires.

        This is called when a lock is released in mid-transaction: the work done so far still relied on the lock.
        """
        block = self._info.running
        if block is not None and block.txn is not None and block.catalog_use.lease is not None:
            block.locks = self
            self._commit_needs_lease = True

    def _release_locks(self, held: list[tuple[bytes, bool]]) -> Awaitable[object]:
        releasing = self._table.release_locks(
            [(lock[0], self._acquisition_numbers.pop(lock)) for lock in held]
        )
        self._release_lease()
        return releasing

    def _release_lease(self) -> None:
        """Give up the lease if the session no longer needs it, and the memory of released locks."""
        if self._charge.bytes:
            self._charge.resize(LOCK_BYTES * self._count(), may_refuse=False)
        if self._session_id is not None and not (self._acquisition_numbers or self._commit_needs_lease):
            self._session_id = self.advisory_lease = None
            self._table.leave()

    def mark(self) -> int:
        """Return the number of transaction-level locks held, which a savepoint stores and later passes to
        `rollback_to`.
        """
        return len(self._transaction_locks)

    def rollback_to(self, mark: int) -> Awaitable[object] | None:
        """Release the transaction-level locks taken since `mark`. Return an awaitable for the release, or None if no
        lock becomes free.
        """
        undone = [self._transaction_locks.popitem()[0] for _ in range(len(self._transaction_locks) - mark)]
        stored = [
            lock for lock in undone if lock in self._acquisition_numbers and lock not in self._session_locks
        ]
        releasing = self._release_locks(stored) if stored else None
        if (in_memory := self._in_memory) is None:
            return releasing
        names = [name for name, _ in undone if in_memory.held.pop(name, None) is not None]
        self._release_lease()
        if not (names or in_memory.companion.has_abandoned_requests):
            return releasing
        return self._in_background(in_memory.release(names), releasing)

    def _in_background(
        self, work: Coroutine[Any, Any, None], other: Awaitable[object] | None
    ) -> Awaitable[object]:
        """Start to release locks in memory, and return an awaitable for that and for another release."""
        task = self._table.host.spawn(work, "giving back advisory locks")
        return task if other is None else asyncio.gather(task, other)

    async def confirm(self) -> None:
        """Raise `RetryError` if the transaction may have lost a lock that it has held in memory."""
        if self._in_memory is not None:
            await self._in_memory.confirm()

    async def guard_commit(self, txn: Txn) -> None:
        """Make the commit of `txn`, which must come next, fail if a lock in memory is lost before it (rule K17)."""
        in_memory = self._in_memory
        if in_memory is not None and in_memory.held and txn.has_writes:
            await in_memory.settle()
            txn.commit_beside(in_memory.companion)
        else:
            await self.confirm()

    def end_transaction(self) -> Awaitable[object] | None:
        """Release all transaction-level locks. Return an awaitable for the release, or None if no lock becomes free."""
        in_memory = self._in_memory
        self._in_memory = None
        self._commit_needs_lease = False
        self._release_lease()
        releasing = self.rollback_to(0)
        return releasing if in_memory is None else self._in_background(in_memory.close(), releasing)

    def close(self) -> None:
        """Release all locks at the end of the session."""
        self._transaction_locks.update(dict.fromkeys(self._session_locks))
        self._session_locks.clear()
        self.end_transaction()

    # --- lease expiry

    def check_lease(self) -> None:
        """Terminate the session if its lease has expired, because other sessions may now hold its locks."""
        if self.advisory_lease is not None and self._table.is_over(self.advisory_lease):
            raise SessionTimeoutError(
                SqlState.ADMIN_SHUTDOWN,
                "terminating connection: its advisory locks were lost",
                detail="Its node could not reach the cluster for too long.",
            )
