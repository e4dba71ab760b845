"""Connects requests to the lock table, which itself knows neither time nor responses.

A change of the table may grant waiting requests and wound transactions. The table only lists them, and `Locking.drain`
then dispatches the granted requests again and notifies the wounded transactions.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import partial

from txndb.clock import TimeSource
from txndb.exceptions import SqlError, reasons
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.ids import AttemptId, Timestamp
from txndb.ranges import api
from txndb.ranges.contention import ContentionLog
from txndb.ranges.deadlocks import Deadlocks
from txndb.ranges.leaseholder.recalls import Purpose, Recalls
from txndb.ranges.leaseholder.waits import Parked, Waits
from txndb.ranges.lockitems import EXCLUSIVE, Item
from txndb.ranges.locks import EntryState, LockEntry, LockRequest, LockTable, Waiter
from txndb.ranges.outputs import Handle, HurryCommit, NotifyWounded, Outbox, SendResponse
from txndb.ranges.readers import ASK_AGAIN_US, Readers
from txndb.ranges.state import UNBOUNDED


class Locking:
    """Acquires and releases locks for requests, and answers the requests that wait for locks."""

    def __init__(
        self,
        *,
        locks: LockTable,
        waits: Waits,
        time: TimeSource,
        out: Outbox,
        redispatch: Callable[[Sequence[Parked]], None],
        contention: ContentionLog,
        recalls: Recalls,
    ) -> None:
        self._locks = locks
        self._waits = waits
        self._time = time
        self._out = out
        self._redispatch = redispatch
        self._contention = contention
        self._recalls = recalls
        self._deadlocks = Deadlocks(locks, out)
        self._readers = Readers(locks, out)

    # -- acquiring -------------------------------------------------------------------------------------------

    def open(
        self,
        txn: api.TxnMeta,
        token: bytes,
        *,
        no_wound: bool = False,
        yield_policy: int = api.YieldPolicy.NEVER,
    ) -> LockEntry | None:
        """Return a transaction's entry in the lock table, creating it on the first request (with an empty `token`).

        Return None if the transaction has lost its locks or has begun to commit.
        """
        entry = self._locks.open(txn, token)
        if entry is None or entry.state is not EntryState.ACTIVE:
            return None
        if not entry.heard_us:
            entry.heard_us = self._time.monotonic_us()
            if entry.is_started_here:
                entry.no_wound = no_wound
        has_begun_writing = entry.yield_policy and not yield_policy
        entry.yield_policy = yield_policy
        if has_begun_writing and entry.next_yield_request_us:
            self._readers.on_refusal(entry.attempt)
            return self._locks.find(entry.attempt, entry.token)
        if entry.no_wound and not no_wound:
            # Age decides from now on, so an older waiter may wound this entry at once.
            entry.no_wound = False
            self._locks.pump()
            return self._locks.find(entry.attempt, entry.token)
        return entry

    def acquire(
        self, entry: LockEntry, items: list[Item], handle: Handle, request: api.LockingRequest
    ) -> bool:
        """Lock the keys and spans in `items` and return True, or queue the request for them and return False."""
        if request.wait_policy == api.WaitPolicy.NOWAIT and self.is_taken(entry, items, request.statement_id):
            raise SqlError(SqlState.LOCK_NOT_AVAILABLE, "could not obtain lock")
        now_us = self._time.monotonic_us()
        due_us = now_us + request.wait_us if request.wait_us else 0
        keeps_place = (
            request.keeps_place if isinstance(request, api.Scan) else isinstance(request, api.LockSpan)
        )
        is_granted = self._locks.acquire(
            entry,
            items,
            (handle, request),
            due_us,
            request.grace_us,
            request.statement_id,
            keeps_place=keeps_place,
        )
        if self._locks.queue and self._readers.has_reader_with_delay():
            # A reader that gets its lock may obstruct the requests that are waiting already.
            for waiter in self._locks.queue if is_granted and entry.yield_policy else entry.waiters:
                self._readers.report_obstruction(waiter, now_us)
            self._waits.add_deadline(now_us + ASK_AGAIN_US)
        if is_granted:
            return True
        for waiter in entry.waiters:
            self.hurry(self._locks.holders(waiter))
            if waiter.counted is None and (conflict := self._locks.conflict_of(waiter)) is not None:
                waiter.counted = self._contention.begin_wait(conflict)
        for check_us in (self._deadlocks.on_wait(entry, now_us), due_us):
            if check_us:
                self._waits.add_deadline(check_us)
        return False

    def hurry(self, entries: Iterable[LockEntry]) -> None:
        """Ask the gateways of those entries that are prepared to settle them without delay (M9)."""
        for entry in entries:
            if entry.state is EntryState.PREPARED and not entry.is_hurried:
                entry.is_hurried = True
                self._out.append(HurryCommit(entry.txn))

    def is_taken(self, entry: LockEntry, items: list[Item], statement_id: int) -> bool:
        """Whether a request that does not wait must do without these locks. Readers in its way are told so (K10)."""
        is_taken = self._locks.is_taken(entry, items)
        if is_taken and self._readers.has_reader_with_delay():
            self._readers.report_obstruction(
                LockRequest(entry, items, statement_id), self._time.monotonic_us()
            )
        return is_taken

    def begin_commit(self, entry: LockEntry, bound: Timestamp, request: api.CommitRequest) -> None:
        """Mark a lock entry as PROPOSED after its writes went to Raft, and lock the request's `unlocked` keys.

        The transaction may commit from this point on, so it can no longer be wounded (C3).
        """
        entry.state = EntryState.PROPOSED
        entry.bound = entry.bound or bound  # The first part's bound is the lowest.
        writes = request.writes
        if bound == UNBOUNDED:  # Only the first and the last key of a staged part stay in memory (W3).
            writes = [writes[0], writes[-1]]
        entry.writes.update(dict.fromkeys(map(api.key_of, writes)))
        if request.unlocked:
            self._locks.take(entry, request.unlocked, EXCLUSIVE)
            entry.heard_us = entry.heard_us or self._time.monotonic_us()
        if entry.waited:  # A cancelled statement may still wait for a lock.
            self.cancel_waits(entry, api.Wounded(reasons.COMMIT_BEGUN))

    def explain_loss(
        self, attempt: bytes, token: bytes, key: bytes, reason: str = reasons.LOCKS_LOST
    ) -> api.Wounded:
        """Return the response for a transaction that has lost its locks. `reason` applies if the cause is unknown."""
        locks = self._locks
        if token in locks.causes:
            return locks.causes[token]
        if locks.is_of_former_leader(token) and locks.find(attempt, token) is None:
            return api.Wounded(reasons.NEW_LEADER)
        return api.Wounded(reason, key)

    # -- releasing -------------------------------------------------------------------------------------------

    def end(self, entry: LockEntry) -> None:
        """Release an entry's locks, and run the requests that waited for them.

        The transaction's commit must already be visible, have certainly failed, or not have begun (C3).
        """
        entry.state = EntryState.ACTIVE
        entry.bound = Timestamp(0)
        locks = self._locks
        if entry.waited:
            self._respond(locks.waiters_of(entry), locks.causes.get(entry.token, api.Wounded(reasons.ENDED)))
        locks.release(entry)
        if locks.wounded or locks.granted or locks.spared:
            self.drain()
        if self._waits.by_attempt:
            self.wake_waiters_for(entry.attempt)

    def drop(self, entry: LockEntry) -> None:
        """End an ACTIVE entry whose gateway has died or forgotten it, as soon as it cannot come back (K5, Y2)."""
        if entry.state is not EntryState.ACTIVE:
            return
        if self._locks.may_take(entry) or self._locks.passes_on(entry):
            self._locks.note_loss(entry, api.Wounded(reasons.DROPPED))
            self.end(entry)
        else:
            self._recalls.recall(entry, Purpose.DROP, partial(self.drop, entry))

    def end_refused(self, entry: LockEntry, refusal: api.Wounded | None = None) -> None:
        """End an entry whose commit is refused for good. If it could come back, its gateway ends it (Y2).

        Further copies of the commit request get the same `refusal`.
        """
        if self._locks.may_take(entry):
            if refusal is not None:
                self._locks.note_loss(entry, refusal)
            self.end(entry)
        else:
            self._locks.reactivate(entry)
            self.drain()

    def park_until_recalled(self, attempt: AttemptId, handle: Handle, request: api.Request) -> bool:
        """Park a request that would end an attempt's entry against its gateway's will, if rule Y2 demands that."""
        entry = self._locks.entries.get(attempt)
        if entry is None or self._locks.may_take(entry):
            return False
        self._recalls.recall(entry, Purpose.REQUEST, partial(self.wake_waiters_for, attempt))
        self._waits.for_attempt(attempt, handle, request)
        return True

    # -- waiting requests ------------------------------------------------------------------------------------

    def drain(self) -> None:
        """Notify the transactions that were wounded or spared, and dispatch the requests that got their locks."""
        locks = self._locks
        while locks.wounded or locks.granted or locks.spared:
            if locks.spared:
                self._ask_spared()
            wounded = locks.wounded
            locks.wounded = []
            granted = locks.granted
            locks.granted = []
            for entry, waiters in wounded:
                if entry.wounded_for is not None:
                    self._contention.count_abort(entry.wounded_for)
                response = self.explain_loss(
                    entry.attempt, entry.token, key=b"", reason=reasons.OLDER_TRANSACTION
                )
                self._respond(waiters, response)
                self._out.append(NotifyWounded(entry, response))
            self._redispatch([waiter.parked for waiter in granted])
            for entry, _ in wounded:
                self.wake_waiters_for(entry.attempt)

    def _ask_spared(self) -> None:
        now_us = self._time.monotonic_us()
        for holder, (waiter, key) in self._locks.spared.items():
            if holder.yield_policy:
                self._readers.ask_spared(holder, waiter, key, now_us)
                self._waits.add_deadline(now_us + ASK_AGAIN_US)
            elif not self._locks.may_take(holder):
                self._recalls.recall(
                    holder, Purpose.WOUND, partial(self._wound_recalled, holder, waiter, key)
                )
        self._locks.spared.clear()

    def _wound_recalled(self, holder: LockEntry, waiter: Waiter, key: bytes) -> None:
        locks = self._locks
        if waiter in locks.queue and waiter.entry.may_wound(holder) and holder in locks.holders(waiter):
            locks.wound_or_spare(holder, waiter, key)
        locks.pump()
        self.drain()

    def wake_waiters_for(self, attempt: AttemptId) -> None:
        """Dispatch the requests that waited for this attempt to end, or for its proposal to apply."""
        if self._waits.by_attempt:
            self._redispatch(self._waits.take_for_attempt(attempt))

    def cancel_waits(self, entry: LockEntry, response: api.Response) -> None:
        """Answer an entry's waiting requests with `response`. The entry keeps its locks."""
        waiters = self._locks.waiters_of(entry)
        if waiters:
            self._locks.cancel_wait(entry)
            self._respond(waiters, response)

    def withdraw(self, attempt: AttemptId) -> None:
        """End the waits of an attempt's lock requests, wherever they are parked (K14).

        They are answered `Moved`. So if a delayed withdrawal meets a later request, its gateway only sends that again.
        """
        for handle in self._waits.take_lock_requests(attempt):
            self._out.append(SendResponse(handle, api.Moved([])))
        if (entry := self._locks.entries.get(attempt)) is not None:
            self.cancel_waits(entry, api.Moved([]))

    def _respond(self, waiters: list[Waiter], response: api.Response) -> None:
        for waiter in waiters:
            handle, _ = waiter.parked
            self._out.append(SendResponse(handle, response))

    def handles(self) -> list[Handle]:
        """Return the reply handles of all requests that wait for locks."""
        return [waiter.parked[0] for waiter in self._locks.queue]

    # -- deadlocks and timeouts ------------------------------------------------------------------------------

    def on_probe(self, probe: api.Probe) -> None:
        """Follow a deadlock probe through this range (K9)."""
        self._deadlocks.on_probe(probe)
        self.drain()

    def on_yield_refusal(self, attempt: AttemptId) -> None:
        """Handle a gateway's answer that its transaction cannot yield (K10)."""
        self._readers.on_refusal(attempt)
        self.drain()

    def check_deadlocks(self, now_us: int) -> int:
        """Send due deadlock probes, and let requests that have waited out their grace period wound younger holders.

        This also repeats recalls and requests to yield. Return when to check again, or 0. Then call `drain`.
        """
        checks_us = [timed.on_time(now_us) for timed in (self._recalls, self._deadlocks, self._readers)]
        return min(filter(None, checks_us), default=0)

    def fail_overdue(self, now_us: int) -> int:
        """Fail the requests whose lock timeout is over. Return the next timeout, or 0. The caller must call `drain`."""
        overdue, next_us = self._locks.end_overdue(now_us)
        for waiter in overdue:
            handle, request = waiter.parked
            blockers = self._locks.blockers(waiter)
            behind = f" behind transaction {blockers[0].attempt.hex()}" if blockers else ""
            refusal = api.Refused(
                SqlState.LOCK_NOT_AVAILABLE,
                "canceling statement due to lock timeout",
                f"It waited for {request.wait_us // 1000} ms{behind}.",
            )
            self._out.append(SendResponse(handle, refusal))
        return next_us
