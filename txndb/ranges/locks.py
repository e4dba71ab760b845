"""The lock table of one range: shared and exclusive locks on keys (points) and spans, with wound-wait.

Wound-wait follows Rosenkrantz, Stearns and Lewis, "System Level Concurrency Control for Distributed Database Systems"
(1978), §3. The table exists only in the leaseholder's memory. After a change of leader, `adopt_prepared` rebuilds the
locks of prepared writes from their records, and gateways reclaim the others (Y1).

Each attempt (try) of a transaction has one `LockEntry` here. Its gateway identifies the entry by a *token*, so an
unknown token shows that the locks were lost. A request wounds (aborts) a conflicting holder that is younger and has not
begun to commit. Otherwise it waits, in one queue ordered by age. Between two *no-wound* (READ COMMITTED) entries age
does not count: neither wounds the other or queues behind it, and their gateways look for deadlocks. Only a
migration's request for a span *keeps its place*, and is passed only by the holders that it waits for (Y6).

A request with a *grace period* waits for younger holders too, until the period ends or `txndb.ranges.deadlocks` finds a
cycle (K9). Meanwhile those holders may overtake it in the queue, since it cannot be granted before they end anyway.

A holder that has only read is *spared* instead of wounded, until `txndb.ranges.readers` has asked it to yield (K10).
So is any holder until its locks have been recalled (Y2).

Invariants (checked by `validate`):

1. No two entries hold conflicting locks on overlapping keys. The only exception is a span that a new leader has
   locked for staged writes, which may overlap the locks of other committing entries (W3).
2. An entry is in `entries` exactly while its token is valid. If any lock is taken from it, the whole entry is removed
   (K1).
3. No waiter is granted ahead of an older conflicting waiter (K3), unless both are no-wound or the older one is in its
   grace period (K9).
4. An entry that is proposed or prepared is never wounded (C3), and never waits (K2).
5. Every waiter conflicts with some holder that it may not wound yet, or with some older waiter.

The table chooses no timestamps and reads no clock. After every call, the leaseholder processes and empties
`wounded`, `spared` and `granted`.
"""

from __future__ import annotations

import enum
from bisect import insort
from collections.abc import Hashable, Iterable, Iterator, Sequence
from itertools import chain, islice
from operator import attrgetter
from typing import Final

from txndb.encoding.keys import decode_table_prefix
from txndb.exceptions import InternalError, LimitError, reasons
from txndb.primitives.ids import RangeId, Timestamp, Token
from txndb.ranges.api import DowngradeLocks, LockingRequest, Span, TxnMeta, Wounded, YieldPolicy
from txndb.ranges.contention import Conflict, LockOrigins, OpenWait
from txndb.ranges.lock_epochs import NO_EPOCHS, is_issued_by, make_token
from txndb.ranges.lockitems import EXCLUSIVE, SHARED, Item, ItemSet, items_conflict
from txndb.ranges.lockqueue import Age as Age
from txndb.ranges.lockqueue import WaitersByKey
from txndb.ranges.pointlocks import PointLocks
from txndb.ranges.spans import HeldSpans
from txndb.resources.limits import LOCK_WAITERS_MAX

WOUND_CAUSES_MAX = 1024
LISTED_WAITERS_MAX = 64
"""The longest queue for which `LockTable.blockers` lists all requests ahead of a waiter."""
MANY_KEYS = 64
"""For more keys than this, first check whether a single span covers them all."""
WALKED_POINTS_MAX = 1024
"""If a span contains more single-key locks than this, and more than a sixteenth of all, its conflicts are found by
going through the transactions instead of the locked keys.
"""

LOWEST_BOUND: Final = Timestamp(1)
"""The `LockEntry.bound` of an aborted transaction until its locks are released.

An abort has no timestamp, and 0 cannot be used because it means that the commit has not begun.
"""

ParkedLockRequest = tuple[Hashable, LockingRequest]
"""A waiting request and its reply handle. The table stores the pair for the leaseholder, and does not look into it."""

_order_of = attrgetter("order")
_age_of = attrgetter("age")


class EntryState(enum.IntEnum):
    """The state of an attempt at this range. The values are sent in lease transfers.

    | From | To | When |
    |---|---|---|
    | ACTIVE | PROPOSED | A one-phase commit or a prepare is proposed. |
    | PROPOSED | PREPARED | The prepare applies, or is rejected while earlier parts are prepared. |
    | PROPOSED | COMMITTING | The one-phase commit applies. |
    | PROPOSED | ACTIVE | The command is rejected, and nothing is prepared. |
    | PREPARED | PROPOSED | Another part is proposed. |
    | PREPARED | COMMITTING | The last part is resolved, which a decision or an abort may do too. |
    | PREPARED | ACTIVE | A split leaves this half without any of the writes (R4). |
    | ACTIVE | COMMITTING | Recovery records an abort. |
    | COMMITTING | released | Commit wait is over. An abort does not wait. |
    | ACTIVE | released | The attempt ends, is wounded, or has lost its gateway. |
    """

    ACTIVE = 0
    """The attempt may take more locks. Only in this state can it be wounded or dropped."""
    PROPOSED = 1
    """A one-phase commit or a prepare was proposed and has not applied (rule C3)."""
    PREPARED = 2
    """The writes are in a prepare record, and wait to be resolved."""
    COMMITTING = 3
    """The outcome is applied, but commit wait is not over (rule T3)."""


class LockEntry:
    """The locks and the commit state of one transaction attempt (one try of a transaction) in this range."""

    __slots__ = (
        "age",
        "asked_us",
        "attempt",
        "bound",
        "commit_ts",
        "downgrade_number",
        "heard_us",
        "is_hurried",
        "is_recalled",
        "is_started_here",
        "next_yield_request_us",
        "no_wound",
        "origins",
        "points",
        "resolved_until",
        "spans",
        "state",
        "successor",
        "token",
        "txn",
        "waited",
        "waiters",
        "wounded_for",
        "writes",
        "yield_policy",
    )

    def __init__(self, txn: TxnMeta, token: Token) -> None:
        self.txn = txn
        self.attempt = txn.attempt
        self.age: Age = (txn.age_ts, txn.age_id)
        self.token = token
        self.state = EntryState.ACTIVE
        self.bound = Timestamp(0)
        """The lowest timestamp at which the transaction may commit, or 0 while it is ACTIVE.

        Snapshot reads of its writes at or above this timestamp must wait.
        """
        self.commit_ts = Timestamp(0)
        """The commit timestamp of a large transaction that has committed but still has unresolved writes here, or 0."""
        self.points: dict[bytes, int] = {}
        self.spans = HeldSpans()
        self.writes: dict[bytes, None] = {}
        """The keys that a proposed or prepared entry writes here. Of a staged part, only the first and the last key
        are listed (W3). It is not a set, which the garbage collector would scan.
        """
        self.resolved_until = b""
        """The keys below this one are resolved, and no longer count as writes."""
        self.asked_us = 0
        """When the gateway was asked whether the attempt is alive (monotonic), or 0 if no answer is outstanding."""
        self.heard_us = 0
        """When the gateway last showed that the transaction is still running (monotonic)."""
        self.no_wound = False
        self.yield_policy: int = YieldPolicy.NEVER
        """The policy in the attempt's latest request. The attempt may have begun to write in another range since."""
        self.next_yield_request_us = 0
        """When a request to yield may be repeated (monotonic)."""
        self.origins = LockOrigins()
        self.wounded_for: Conflict | None = None
        self.waited = False
        """Whether one of its requests has been queued."""
        self.waiters: list[Waiter] = []
        """The attempt's requests that are in the queue."""
        self.successor: TxnMeta | None = None
        """The transaction's next attempt, if that is to inherit these locks when this one ends."""
        self.downgrade_number: int | None = None
        """The sequence number of the last `DowngradeLocks` request, by which delayed duplicates are recognized.

        It is None in an entry that was rebuilt from a prepare record, which ignores these requests.
        """
        self.is_started_here = False
        """Whether a request to this leaseholder has created the entry."""
        self.is_hurried = False
        """Whether the gateway was told that a request waits for this commit (M9)."""
        self.is_recalled = False
        """Whether the gateway has promised not to reclaim these locks (Y2)."""

    def copy_settings(self, other: LockEntry) -> None:
        """Take over all that an attempt's requests have set in another of its entries, apart from locks."""
        self.no_wound = other.no_wound
        self.yield_policy = other.yield_policy
        self.successor = other.successor
        self.downgrade_number = other.downgrade_number

    def may_wound(self, holder: LockEntry) -> bool:
        """Whether this entry wounds a conflicting holder instead of waiting for it (K3, C3)."""
        younger = holder.state is EntryState.ACTIVE and self.age < holder.age
        return younger and not (self.no_wound and holder.no_wound)

    def __repr__(self) -> str:
        return f"<{self.attempt.hex()[-6:]} {self.state.name}>"

    def covers(self, start: bytes, end: bytes | None) -> bool:
        """Whether a lock of this entry (any mode) covers the point `start` or the whole span [start, end)."""
        if end is None and start in self.points:
            return True
        return self.spans.covers(start, end, SHARED) or self.spans.covers(start, end, EXCLUSIVE)

    def protects(self, read: list[Span], written: list[bytes]) -> bool:
        """Whether the entry has a lock on every key and span in `read`, and an exclusive one on every key in `written`.

        A transaction may commit only if this holds (R3, K2).
        """
        points = self.points
        for start, end in read:
            if not (end is None and start in points) and not self.covers(start, end):
                return False
        return self.holds_all_exclusive(written)

    def confirm_alive(self, now_us: int) -> None:
        """Record that the gateway still runs this attempt."""
        self.asked_us = 0
        self.heard_us = now_us

    def holds_all_exclusive(self, keys: list[bytes]) -> bool:
        """Whether this entry holds an exclusive lock on all of `keys`. It is fastest for ascending keys in
        few spans.
        """
        if len(keys) > MANY_KEYS and self.spans.end_around(min(keys), EXCLUSIVE) > max(keys):
            return True
        points = self.points
        span_end = b""
        last = b"\xff\xff"
        for key in keys:
            if last <= key < span_end:
                continue
            if points.get(key) != EXCLUSIVE:
                span_end = self.spans.end_around(key, EXCLUSIVE)
                if not span_end:
                    return False
                last = key
        return True


class LockRequest:
    """The keys and spans (`items`) that a transaction wants to lock, together with its lock entry and its age."""

    __slots__ = ("_wanted", "entry", "items", "order", "statement_id")

    def __init__(self, entry: LockEntry, items: list[Item], statement_id: int = 0) -> None:
        self.entry = entry
        self.statement_id = statement_id
        self.items = items
        self.order = entry.age
        self._wanted: ItemSet | None = None

    @property
    def wanted(self) -> ItemSet:
        """`items` indexed for conflict checks. It is built on first use, since only span locks and waiters need it."""
        if self._wanted is None:
            self._wanted = ItemSet(self.items)
        return self._wanted

    def conflict_with(self, blocker: LockEntry, key: bytes) -> Conflict | None:
        """Describe a conflict at `key` for the reports of lock waits, or return None if the key is in no table."""
        prefix = decode_table_prefix(key)
        if prefix is None:
            return None
        return Conflict(prefix[0], self.statement_id, blocker.origins.statement_blocking(self.wanted))


class Waiter(LockRequest):
    """A lock request that can wait in the queue. All of its times are monotonic."""

    __slots__ = ("counted", "due_us", "grace_us", "keeps_place", "parked", "probe_us", "since_us")

    def __init__(
        self,
        entry: LockEntry,
        items: list[Item],
        parked: ParkedLockRequest,
        due_us: int = 0,
        grace_us: int = 0,
        statement_id: int = 0,
    ) -> None:
        super().__init__(entry, items, statement_id)
        self.parked = parked
        self.keeps_place = False
        """Whether it is no-wound, but younger no-wound requests queue behind it all the same (Y6)."""
        self.due_us = due_us
        """When the wait times out, or 0 if it never does."""
        self.grace_us = grace_us
        """The length of the grace period, after which the request wounds younger holders. It is 0 afterwards (K9)."""
        self.since_us = 0
        """When the grace period began."""
        self.probe_us = 0
        """When the request is next checked for a deadlock."""
        self.counted: OpenWait | None = None
        """The wait as the contention log counts it. It ends when the request leaves the queue."""


class LockTable:
    """All lock entries of one range in one term of leadership."""

    def __init__(self, range_id: RangeId, term: int) -> None:
        self.range_id = range_id
        self.term = term
        self.entries: dict[bytes, LockEntry] = {}
        self.wounded: list[tuple[LockEntry, list[Waiter]]] = []
        """The entries wounded since the list was last drained, each with the requests it had waiting."""
        self.spared: dict[LockEntry, tuple[Waiter, bytes]] = {}
        """The holders that would have been wounded, each with the request that it blocks and the contended key."""
        self.causes: dict[bytes, Wounded] = {}
        """Why entries were recently removed, by their tokens. This is only used in error messages."""
        self.granted: list[Waiter] = []
        """The waiting requests that were granted their locks, and that the leaseholder has not resumed yet."""
        self._points: PointLocks[LockEntry] = PointLocks()
        self._span_holders: dict[int, dict[LockEntry, None]] = {SHARED: {}, EXCLUSIVE: {}}
        """For each mode, the entries that hold spans in it."""
        self.queue: list[Waiter] = []
        """The waiters, oldest first. Callers only read it."""
        self._by_key: WaitersByKey[Waiter] = WaitersByKey()
        self._counter = 0
        self.epochs = NO_EPOCHS
        """The range's applied lock epochs, which the leaseholder keeps up to date."""

    # -- entries -------------------------------------------------------------------------------------------

    def may_take(self, entry: LockEntry) -> bool:
        """Whether an entry may be removed without its gateway's request, because it cannot come back (Y2)."""
        return entry.is_recalled or not self.epochs.may_reclaim(entry.txn.gateway, entry.token)

    def passes_on(self, entry: LockEntry) -> bool:
        """Whether `release` would give an entry's locks to its successor."""
        successor = entry.successor
        return successor is not None and not entry.resolved_until and successor.attempt not in self.entries

    def is_of_former_leader(self, token: bytes) -> bool:
        """Whether a token was issued in another term, or by a range that has since been split or merged."""
        return bool(token) and not is_issued_by(token, self.range_id, self.term)

    def open(self, txn: TxnMeta, token: bytes) -> LockEntry | None:
        """Return a transaction's lock entry, creating it if this is its first request (`token` is empty).

        Return None if the token is unknown, which means that the transaction has lost its locks (K1).
        """
        entry = self.entries.get(txn.attempt)
        if token:
            if entry is not None and entry.token == token:
                return entry
            return self.find(txn.attempt, token)
        if entry is None:
            entry = self.entries[txn.attempt] = self.new_entry(txn)
        return entry

    def new_entry(self, txn: TxnMeta) -> LockEntry:
        """Make an entry that is not in the table yet."""
        self._counter += 1
        entry = LockEntry(txn, make_token(self.range_id, self.term, self._counter, self.epochs.current))
        entry.is_started_here = True
        entry.downgrade_number = 0
        return entry

    def find(self, attempt: bytes, token: bytes) -> LockEntry | None:
        """Return the attempt's lock entry if it has this token, or None if the attempt has lost its locks (K1)."""
        entry = self.entries.get(attempt) or self._inherit(attempt)
        if entry is None or entry.token != token:
            return None
        return entry

    def _inherit(self, attempt: bytes) -> LockEntry | None:
        """Give `attempt` the locks that an earlier attempt of its transaction left to it, and return its entry, if any.

        Normally this happens when the earlier attempt's locks are released, but that request may have missed one half
        of a split. It is safe here because an attempt sends requests only after its predecessor has aborted.
        """
        for entry in self.entries.values():
            if entry.successor is not None and entry.successor.attempt == attempt:
                if entry.state is EntryState.ACTIVE and not self.waiters_of(entry):
                    self.release(entry)
                break
        return self.entries.get(attempt)

    # -- acquiring -----------------------------------------------------------------------------------------

    def acquire(
        self,
        entry: LockEntry,
        items: list[Item],
        parked: ParkedLockRequest,
        due_us: int = 0,
        grace_us: int = 0,
        statement_id: int = 0,
        *,
        keeps_place: bool = False,
    ) -> bool:
        """Lock `items` for an ACTIVE entry and return True, or queue the request and return False.

        A queued request waits until it is granted, or until `end_overdue` is called after `due_us`. Raises
        `LimitError` if too many requests wait.
        """
        if entry.state is not EntryState.ACTIVE:  # It cannot be wounded, so a wait could deadlock (K2).
            raise InternalError("a transaction requested a lock after it had begun to commit")
        missing = self._missing(entry, items)
        if entry.no_wound and len(missing) < len(items):
            # A savepoint may release the exclusive span around a shared lock, which must then remain.
            self._grant(
                entry,
                [item for item in items if item[2] == SHARED and entry.spans.covers(*item[:2], EXCLUSIVE)],
            )
        if not missing:
            return True
        wounded_before = len(self.wounded)
        if len(self.queue) >= LOCK_WAITERS_MAX:  # checked first, so that a refused request wounds no entry
            raise LimitError(f"more than {LOCK_WAITERS_MAX} requests wait for locks of range {self.range_id}")
        request = Waiter(entry, missing, parked, due_us, grace_us, statement_id)
        request.keeps_place = keeps_place and entry.no_wound
        blocked = self._wound_conflicting(request) or self._older_waits(request)
        if blocked:
            self._enqueue(request)
            entry.waited = True
        else:
            self._grant(entry, missing)
        # A new waiter may let the holders that block it pass, and a holder that has passed may be wounded (K9).
        if (self.queue and (grace_us or keeps_place or not blocked)) or len(self.wounded) != wounded_before:
            self.pump()
        return not blocked

    def _enqueue(self, waiter: Waiter) -> None:
        insort(self.queue, waiter, key=_order_of)
        self._by_key.add(waiter)
        waiter.entry.waiters.append(waiter)

    def _dequeue(self, waiters: Iterable[Waiter], *, ends_wait: bool = True) -> None:
        for waiter in waiters:
            self.queue.remove(waiter)
            self._by_key.remove(waiter)
            waiter.entry.waiters.remove(waiter)
            if ends_wait and waiter.counted is not None:
                waiter.counted.end()

    def are_unwanted(self, keys: list[bytes], mode: int) -> bool:
        """Whether a quick check shows that no entry holds these keys in a conflicting mode, or waits for them. It may
        return False for keys that are free.
        """
        points = self._points
        spans = self._span_holders
        if spans[EXCLUSIVE] or (points.exclusive and not points.exclusive.keys().isdisjoint(keys)):
            return False
        if mode == EXCLUSIVE and (
            spans[SHARED] or (points.shared and not points.shared.keys().isdisjoint(keys))
        ):
            return False
        return not (self.queue and self._by_key.may_want(keys))

    def may_block(self, entry: LockEntry) -> bool:
        """Whether a waiting request may want one of the entry's locks. It may return True although none does."""
        return bool(entry.spans) or len(entry.points) > MANY_KEYS or self._by_key.may_want(list(entry.points))

    def can_take(self, entry: LockEntry, keys: list[bytes], mode: int = EXCLUSIVE) -> bool:
        """Whether the entry can lock these keys without waiting for another or wounding it."""
        if self.are_unwanted(keys, mode):
            return True
        request = LockRequest(entry, self._missing(entry, [(key, None, mode) for key in keys]))
        return not self.holders(request) and not self._older_waits(request)

    def take(self, entry: LockEntry, keys: list[bytes], mode: int) -> None:
        """Lock keys that `are_unwanted` or `can_take` has just found free. The entry may be new."""
        self.entries[entry.attempt] = entry
        fresh = dict.fromkeys(keys, mode)
        if entry.points and not entry.points.keys().isdisjoint(fresh):
            self._grant(entry, [(key, None, mode) for key in keys])
        else:
            entry.points.update(fresh)
            self._points.add(entry, fresh, mode)

    def take_spans(self, entry: LockEntry, spans: Iterable[tuple[bytes, bytes]], mode: int) -> None:
        """Lock spans that consist of the entry's own locks, and of gaps that `is_free` has just found free."""
        self._grant(entry, [(start, end, mode) for start, end in spans])

    def points_in(self, entry: LockEntry, start: bytes, end: bytes, mode: int) -> list[bytes]:
        """Return the keys in [start, end) on which the entry has single-key locks of `mode`, in no particular order."""
        points = entry.points
        count, keys = self._points.between(start, end)
        if 4 * count < len(points):
            return [key for key in keys if points.get(key) == mode]
        return [key for key, held_mode in points.items() if held_mode == mode and start <= key < end]

    def drop_points(self, entry: LockEntry, keys: Iterable[bytes]) -> None:
        """Remove the entry's single-key locks on `keys`, if it has any. This grants no waiting request."""
        points = entry.points
        if points:
            self._points.remove(entry, {key: points.pop(key) for key in keys if key in points})

    def drop_spans(self, entry: LockEntry) -> None:
        """Remove all of the entry's span locks."""
        entry.spans = HeldSpans()
        self._spans_shrank(entry)

    def ahead_of(self, request: LockRequest) -> Iterator[Waiter]:
        """Yield the older conflicting requests that must be granted first (K3). If the requester holds a lock that
        blocks a waiter in its grace period, it overtakes that waiter and all later ones, which may be queued behind
        it (K9).
        """
        entry = request.entry
        passes_from = 0
        for place, waiter in enumerate(self.queue):
            if waiter.order >= request.order:
                return
            if self._waits_conflict(waiter, request):
                if entry.points or entry.spans:
                    for earlier in self.queue[passes_from : place + 1]:
                        is_patient = earlier.grace_us or (entry.no_wound and earlier.keeps_place)
                        if is_patient and entry in self.holders(earlier):
                            return
                    passes_from = place + 1
                yield waiter

    def _older_waits(self, request: LockRequest) -> bool:
        return bool(self.queue) and next(self.ahead_of(request), None) is not None

    def _waits_conflict(self, a: Waiter, b: LockRequest) -> bool:
        return (a.keeps_place or not (a.entry.no_wound and b.entry.no_wound)) and a.wanted.conflicts(b.wanted)

    def _wound_conflicting(self, request: Waiter) -> bool:
        """Wound every younger ACTIVE holder of a conflicting lock (K3), and return whether any holder still blocks.

        No holder is wounded during the request's grace period (K9).
        """
        blocked = False
        entry = request.entry
        for holder, key in self._holders(request):
            if holder is entry or self.entries.get(holder.attempt) is not holder:
                continue  # A holder may be listed twice, and is then wounded already.
            may_wound = not request.grace_us and entry.may_wound(holder)
            if not (may_wound and self.wound_or_spare(holder, request, key)):
                blocked = True
        return blocked

    def holders(self, request: LockRequest) -> dict[LockEntry, bytes]:
        """Return the other entries whose locks conflict with the request, each with a contended key."""
        items = request.items
        exclusive = self._points.exclusive
        if len(items) == 1 and items[0][1] is None and items[0][0] in exclusive:  # it has no other holder
            contended = {exclusive[items[0][0]]: items[0][0]}
        else:
            contended = {}
            for item in items:
                contended.update(dict.fromkeys(self._holders_of_points(item), item[0]))
            contended.update(self._holders_of_spans(request))
        contended.pop(request.entry, None)
        return contended

    def _holders(self, request: LockRequest) -> Iterator[tuple[LockEntry, bytes]]:
        """Yield, in a stable order, the entries whose locks conflict with the request, each with the key. The requester
        itself may be among them."""
        for item in request.items:
            for holder in self._holders_of_points(item):
                yield holder, item[0]
        yield from self._holders_of_spans(request)

    def _holders_of_spans(self, request: LockRequest) -> Iterator[tuple[LockEntry, bytes]]:
        for mode, holders in self._span_holders.items():
            if not holders or (mode == SHARED and all(item[2] == SHARED for item in request.items)):
                continue
            wanted = request.wanted
            for holder in tuple(holders):  # a wound in between removes its entry
                key = holder.spans.first_conflict(wanted, mode)
                if key is not None:
                    yield holder, key

    def _holders_of_points(self, item: Item) -> list[LockEntry]:
        start, end, mode = item
        points = self._points
        if end is None:
            return points.holders(start, mode)
        count, keys = points.between(start, end)
        if count > WALKED_POINTS_MAX and 16 * count > len(points):
            return [entry for entry in self.entries.values() if self._holds_point_in(entry, start, end, mode)]
        return [holder for key in keys for holder in points.holders(key, mode)]

    @staticmethod
    def _holds_point_in(entry: LockEntry, start: bytes, end: bytes, mode: int) -> bool:
        """Whether one of the entry's single-key locks conflicts with a lock of `mode` on [start, end)."""
        points = entry.points.items()
        return any(start <= key < end and (mode == EXCLUSIVE or held == EXCLUSIVE) for key, held in points)

    @staticmethod
    def _missing(entry: LockEntry, items: list[Item]) -> list[Item]:
        """Return the requested keys and spans that the entry has not already locked in a strong enough mode."""
        points = entry.points
        spans = entry.spans
        missing: list[Item] = []
        for item in items:
            start, end, mode = item
            held = end is None and points.get(start, 0) >= mode
            if not (held or spans.covers(start, end, EXCLUSIVE)):
                if mode == EXCLUSIVE or not spans.covers(start, end, SHARED):
                    missing.append(item)
        return missing

    def _grant(self, entry: LockEntry, items: Iterable[Item]) -> None:
        points = entry.points
        fresh: dict[int, dict[bytes, None]] = {SHARED: {}, EXCLUSIVE: {}}
        for start, end, mode in items:
            if end is not None:
                entry.spans.add(start, end, mode)
                self._span_holders[mode][entry] = None
            elif start not in points:
                points[start] = mode
                fresh[mode][start] = None
            elif points[start] < mode:
                points[start] = mode
                if start in fresh[SHARED]:
                    fresh[EXCLUSIVE][start] = fresh[SHARED].pop(start)
                else:
                    self._points.upgrade(entry, start)
        for mode, keys in fresh.items():
            if keys:
                self._points.add(entry, keys, mode)

    # -- releasing -----------------------------------------------------------------------------------------

    def release(self, entry: LockEntry) -> None:
        """Remove an entry with all its locks, and grant the waiters that can proceed.

        If the entry names a `successor` (the transaction's next attempt), the locks and the token pass to that attempt
        instead, so that the locks are held without a gap.
        """
        if self.entries.get(entry.attempt) is not entry:
            return
        successor = None
        if entry.successor is not None and self.passes_on(entry):
            successor = LockEntry(entry.successor, entry.token)
            successor.points = entry.points
            successor.spans = HeldSpans(entry.spans)
            successor.no_wound = entry.no_wound
            successor.origins = entry.origins
            successor.heard_us = entry.heard_us
        self._remove(entry)
        if successor is not None:
            self.adopt(successor)
        if self.queue:
            self.pump()

    def wound_or_spare(self, holder: LockEntry, request: Waiter, key: bytes) -> bool:
        """Wound a holder for `request` and return True, unless it must first be asked to yield, or be recalled."""
        if holder.yield_policy or not self.may_take(holder):
            self.spared.setdefault(holder, (request, key))
            return False
        holder.wounded_for = request.conflict_with(holder, key)
        self.wound(holder, request.entry, key)
        return True

    def wound(self, entry: LockEntry, winner: LockEntry, key: bytes) -> None:
        """Kill an ACTIVE entry for `winner`, which wants `key` (K1, K3). Its waiting requests are reported in
        `wounded`. The caller must call `pump`."""
        if entry.state is not EntryState.ACTIVE:  # It may have committed (C3).
            raise InternalError(
                f"cannot abort transaction {entry} in favor of the older transaction {winner}: it has "
                "already begun to commit"
            )
        waiters = self.waiters_of(entry)
        self._remove(entry)
        self.note_loss(entry, Wounded(reasons.OLDER_TRANSACTION, key, winner.attempt))
        self.wounded.append((entry, waiters))

    def note_loss(self, entry: LockEntry, why: Wounded) -> None:
        self.causes[entry.token] = why
        if len(self.causes) > WOUND_CAUSES_MAX:
            del self.causes[next(iter(self.causes))]

    def _remove(self, entry: LockEntry) -> None:
        del self.entries[entry.attempt]
        if entry.waiters:
            self._dequeue(self.waiters_of(entry))
        self._points.remove(entry, entry.points)
        entry.points = {}
        if entry in self._span_holders[SHARED] or entry in self._span_holders[EXCLUSIVE]:
            for holders in self._span_holders.values():
                holders.pop(entry, None)
            entry.spans = HeldSpans()

    def release_below(self, entry: LockEntry, written: list[bytes], end: bytes) -> None:
        """Release a large committed transaction's locks below `end`, up to which its writes have become visible.

        `written` holds the keys that were resolved last. Waiters that can proceed are granted.
        """
        self.drop_points(entry, written)
        entry.spans.cut_below(end)
        self._spans_shrank(entry)

    def downgrade(self, entry: LockEntry, request: DowngradeLocks) -> None:
        """Downgrade or release some of an entry's locks, and grant the waiters that can go on."""
        if (
            entry.state is not EntryState.ACTIVE
            or entry.downgrade_number is None
            or request.number <= entry.downgrade_number
        ):
            return
        entry.downgrade_number = request.number
        # Escalation may have replaced a key's lock by a span, and that span may be among those to release.
        kept_shared = [key for key in request.shared if entry.covers(key, None)]
        self.drop_points(entry, (*request.shared, *request.freed))
        self._grant(entry, [(key, None, SHARED) for key in kept_shared])
        for span in request.spans:
            if request.sweeps:
                self._sweep(entry, *span)
            entry.spans.remove(*span)
        self._spans_shrank(entry)

    def _sweep(self, entry: LockEntry, start: bytes, end: bytes, mode: int) -> None:
        """Drop the entry's single-key locks of `mode` in [start, end). If they are exclusive, add shared locks for them
        and for the exclusive spans there, which the caller removes (K14).
        """
        keys = [key for key in self._points.between(start, end)[1] if entry.points.get(key) == mode]
        self.drop_points(entry, keys)
        if mode == EXCLUSIVE:
            self._grant(entry, [(key, None, SHARED) for key in keys])
            self._grant(entry, [(*span, SHARED) for span in entry.spans.parts_in(start, end, EXCLUSIVE)])

    def _spans_shrank(self, entry: LockEntry) -> None:
        for mode, holders in self._span_holders.items():
            if not entry.spans.has(mode):
                holders.pop(entry, None)
        self.pump()

    def reactivate(self, entry: LockEntry) -> None:
        """Make an entry ACTIVE again after its proposal certainly failed (R5). Waiters may now wound it (K3)."""
        entry.state = EntryState.ACTIVE
        entry.bound = Timestamp(0)
        entry.writes = {}
        self.pump()

    def cancel_wait(self, entry: LockEntry) -> None:
        """Withdraw an entry's waiting requests; its locks stay."""
        self._dequeue(self.waiters_of(entry))
        self.pump()

    def end_overdue(self, now_us: int) -> tuple[list[Waiter], int]:
        """Remove the waiting requests that have timed out, and return them with the next timeout (0 if there is none).

        An entry that is left without locks or waiters is removed too, unless it is a no-wound (READ COMMITTED) entry,
        whose gateway will repeat the request.
        """
        overdue = [queued for queued in self.queue if queued.due_us and queued.due_us <= now_us]
        if overdue:
            self._dequeue(overdue)
            for waiter in overdue:
                entry = waiter.entry
                if not (entry.points or entry.spans or entry.no_wound or self.waiters_of(entry)):
                    # The entry may have been removed with another of its waiters.
                    if self.entries.get(entry.attempt) is entry:
                        self._remove(entry)
            self.pump()
        return overdue, min([queued.due_us for queued in self.queue if queued.due_us], default=0)

    def is_taken(self, entry: LockEntry, items: list[Item]) -> bool:
        """Whether locking `items` would mean waiting for a running transaction or wounding one.

        NOWAIT and SKIP LOCKED use this. A holder that is committing does not count, because its client may already know
        that it has ended.
        """
        request = LockRequest(entry, self._missing(entry, items))
        running = any(holder.state is EntryState.ACTIVE for holder in self.holders(request))
        return running or self._older_waits(request)

    def is_free(self, entry: LockEntry, start: bytes, end: bytes, mode: int) -> bool:
        """Whether no other entry holds or awaits a lock that conflicts with one of `mode` on [start, end)."""
        request = LockRequest(entry, [(start, end, mode)])
        if any(waiter.wanted.conflicts(request.wanted) for waiter in self.queue):
            return False
        if len(self.entries) == 1:
            return True
        _, keys = self._points.between(start, end)
        return all(holder is entry for key in keys for holder in self._points.holders(key, mode)) and all(
            holder is entry for holder, _ in self._holders_of_spans(request)
        )

    def has_writer(self, entry: LockEntry, start: bytes, end: bytes, *, only_older: bool) -> bool:
        """Whether another transaction that has not begun to commit holds something in [start, end) EXCLUSIVE."""
        return any(
            holder is not entry
            and holder.state is EntryState.ACTIVE
            and (holder.age < entry.age or not only_older)
            for holder, _ in self._holders(LockRequest(entry, [(start, end, SHARED)]))
        )

    def blockers(self, waiter: Waiter) -> list[LockEntry]:
        """Return the entries that a waiter waits for: the conflicting holders, then those ahead of it in the queue.

        In a long queue, the lists of all waiters would have quadratic size. The result then has only the holders, or
        else the first request ahead. A deadlock with a later request shows when those have ended.
        """
        if len(self.queue) > LISTED_WAITERS_MAX:
            return list(self.obstacles(waiter, ahead_max=1))
        return list(dict.fromkeys([*self.holders(waiter), *(ahead.entry for ahead in self.ahead_of(waiter))]))

    def obstacles(self, request: LockRequest, ahead_max: int | None = None) -> dict[LockEntry, bytes]:
        """Return the holders that block a request, or else the entries queued ahead of it, each with a key."""
        if holders := self.holders(request):
            return holders
        return {ahead.entry: request.items[0][0] for ahead in islice(self.ahead_of(request), ahead_max)}

    def conflict_of(self, request: LockRequest) -> Conflict | None:
        """Describe a request's conflict with the first entry in its way."""
        for blocker, key in self.obstacles(request, ahead_max=1).items():
            return request.conflict_with(blocker, key)
        return None

    def pump(self) -> None:
        """Grant waiting lock requests, oldest first. Each grant checks again for younger holders to wound (K3)."""
        exclusive = self._points.exclusive
        again = True
        while again:
            again = False
            youngest_span_age = max(map(_age_of, chain(*self._span_holders.values())), default=None)
            examined: set[Hashable] = set()
            for waiter in self._by_key.not_behind_older(exclusive):
                key, end, _ = waiter.items[0]
                if (
                    waiter.grace_us
                    and end is None
                    and key in exclusive
                    and exclusive[key] is not waiter.entry
                ):
                    continue
                before = len(self.wounded)
                if self._may_have_victim(waiter, examined, youngest_span_age):
                    blocked = self._wound_conflicting(waiter)
                else:
                    blocked = any(holder is not waiter.entry for holder, _ in self._holders(waiter))
                blocked = blocked or self._older_waits(waiter)
                if not blocked:
                    self._take(waiter)
                if not blocked or len(self.wounded) != before:
                    again = True  # the queue changed under the loop: start over
                    break

    def _may_have_victim(
        self, waiter: Waiter, examined: set[Hashable], youngest_span_age: Age | None
    ) -> bool:
        """Whether `pump` must look for a holder that the waiter wounds. Otherwise one blocker is enough, which saves
        comparing hundreds of waiters with hundreds of shared holders.

        `examined` collects the requests of the older waiters. They have wounded nobody, so an equal request of a
        younger waiter will not either.
        """
        if waiter.grace_us:
            return False
        request = (waiter.entry.no_wound, *waiter.items)
        if request in examined:
            return False
        examined.add(request)
        if youngest_span_age is None or waiter.order < youngest_span_age:
            return True
        return any(map(self._holders_of_points, waiter.items))

    def _take(self, waiter: Waiter) -> None:
        self._dequeue([waiter])
        self._grant(waiter.entry, waiter.items)
        self.granted.append(waiter)

    # -- snapshot reads and recovery - ---------------------------------------------------------------------

    def committing(self, start: bytes, end: bytes | None, at: Timestamp) -> list[LockEntry]:
        """Return the committing transactions that write in [start, end) and may commit at or below `at`.

        If `end` is None, only the key `start` is checked. A snapshot read at `at` must wait for them (S1).
        """
        holders: list[LockEntry]
        if end is None:
            holders = self._points.holders(start, SHARED)
        else:
            holders = self._holders_of_points((start, end, SHARED))
        if self._span_holders[EXCLUSIVE]:
            holders += [
                entry for entry in self._span_holders[EXCLUSIVE] if entry.spans.meets(start, end, EXCLUSIVE)
            ]
        return [
            entry
            for entry in dict.fromkeys(holders)
            if entry.state is not EntryState.ACTIVE and entry.bound <= at
        ]

    def written_among(self, keys: list[bytes]) -> Iterable[bytes]:
        """Filter `keys` cheaply to those that may be locked exclusively. The result may include keys that are not."""
        return keys if self._span_holders[EXCLUSIVE] else filter(self._points.exclusive.__contains__, keys)

    def adopt_prepared(
        self,
        txn: TxnMeta,
        bound: Timestamp,
        keys: Sequence[bytes],
        staged: Sequence[tuple[bytes, bytes]] = (),
    ) -> LockEntry:
        """Rebuild the lock entry of a prepared transaction from its stored record, after a change of leader (L1).

        Its written `keys` are locked exclusively. So is the span of each part in `staged`, which gives
        the first and the last key, even if other prepared transactions write there too (W3). Its read locks are not
        restored.
        """
        self._counter += 1
        entry = LockEntry(txn, make_token(self.range_id, self.term, self._counter, epoch=0))
        entry.state = EntryState.PREPARED
        entry.bound = bound
        entry.writes = dict.fromkeys(chain(keys, *staged))
        self.entries[entry.attempt] = entry
        self._grant(entry, [(key, None, EXCLUSIVE) for key in keys])
        self._grant(entry, [(first, last + b"\0", EXCLUSIVE) for first, last in staged])
        return entry

    def waiters(self) -> Iterator[Waiter]:
        """Return all waiters, oldest first."""
        return iter(tuple(self.queue))

    def waiters_of(self, entry: LockEntry) -> list[Waiter]:
        """The requests of one entry that wait."""
        return list(entry.waiters)

    # -- splits --------------------------------------------------------------------------------------------

    def split(self, cut: bytes) -> list[LockEntry]:
        """Remove all locks at or above the split key `cut`, and return them as entries with the same tokens (R1).

        If a prepared transaction has no write in one half, it becomes an ACTIVE reader there, and may be wounded (R4).
        If it is in commit wait, it keeps its locks in both halves, or their next holder could read below its commit.

        Waiting requests stay in the queue. The caller must already have answered those that touch the right half.
        """
        right: list[LockEntry] = []
        waiters = list(self.queue)
        self._dequeue(waiters, ends_wait=False)
        overlapping = set(filter(self._overlaps_another, self.entries.values()))
        for entry in list(self.entries.values()):
            writes = [key for key in sorted(entry.writes) if key >= entry.resolved_until]
            right_half = LockEntry(entry.txn, entry.token)
            right_half.state = entry.state
            right_half.bound = entry.bound
            right_half.heard_us = entry.heard_us
            right_half.commit_ts = entry.commit_ts
            right_half.origins = LockOrigins(entry.origins)
            right_half.copy_settings(entry)
            left_items: list[Item] = [
                (point, None, mode) for point, mode in entry.points.items() if point < cut
            ]
            right_half.points = {point: mode for point, mode in entry.points.items() if point >= cut}
            for start, end, mode in entry.spans:
                if start < cut:
                    left_items.append((start, min(end, cut), mode))
                if end > cut:
                    right_half.spans.add(max(start, cut), end, mode)
            right_half.writes = {point: None for point in writes if point >= cut}
            has_right = bool(right_half.points or right_half.spans)
            self._remove(entry)
            entry.writes = {point: None for point in writes if point < cut}
            waits = any(queued.entry is entry for queued in waiters)
            right_half.resolved_until = entry.resolved_until
            has_left = bool(left_items) or waits or not has_right
            if entry in overlapping:  # It has no read locks, and must not become ACTIVE (W3).
                has_left = bool(entry.writes)
                has_right = bool(right_half.writes)
            if has_left and self._outlives_split(entry):
                self.entries[entry.attempt] = entry
                self._grant(entry, left_items)
            if has_right and self._outlives_split(right_half):
                right.append(right_half)
        for waiter in waiters:
            self._enqueue(waiter)
        self.pump()
        return right

    def _overlaps_another(self, entry: LockEntry) -> bool:
        """Whether a new leader has locked spans for this entry that contain another entry's locks (W3)."""
        if entry.state is EntryState.ACTIVE:
            return False
        return not all(self.is_free(entry, start, end, mode) for start, end, mode in entry.spans)

    def _outlives_split(self, half: LockEntry) -> bool:
        """Whether a transaction keeps its lock entry in this half of a split range. If it has no write there, it is
        treated as a reader, or is removed if its commit wait is over (R4).
        """
        if half.state in (EntryState.ACTIVE, EntryState.COMMITTING) or half.writes:
            return True
        if half.resolved_until:
            return False
        half.state = EntryState.ACTIVE
        half.bound = Timestamp(0)
        return True

    def adopt(self, entry: LockEntry) -> None:
        """Add an entry with its locks and its token, after a split or a lease transfer, or from an earlier attempt."""
        if self.entries.get(entry.attempt) is entry:
            return  # It came with `take_over`.
        items: list[Item] = [(key, None, mode) for key, mode in entry.points.items()]
        items += entry.spans
        entry.points = {}
        entry.spans = HeldSpans()
        self.entries[entry.attempt] = entry
        self._grant(entry, items)

    def adopt_part(self, part: LockEntry) -> None:
        """Add some locks of an entry that arrives in pieces. The first part becomes the entry."""
        entry = self.entries.get(part.attempt)
        if entry is None:
            self.adopt(part)
        else:
            self._grant(entry, chain(((key, None, mode) for key, mode in part.points.items()), part.spans))

    def take_over(self, other: LockTable) -> None:
        """Take all locks of another table that nobody waits in, without indexing them again. This one must be empty."""
        assert not self.entries
        self.entries.update(other.entries)
        self._points = other._points
        self._span_holders = other._span_holders

    # -- invariants ----------------------------------------------------------------------------------------

    def _blocks(self, holder: LockEntry, waiter: Waiter) -> bool:
        is_spared = waiter.grace_us or holder.yield_policy or not self.may_take(holder)
        return bool(is_spared) or not waiter.entry.may_wound(holder)

    def validate(self) -> None:
        """Raise `InternalError` if an invariant of the module docstring does not hold."""
        if not self.entries and not self.queue and not self._points:
            return
        held: list[tuple[Item, LockEntry]] = []
        for entry in self.entries.values():
            held += [((point, None, mode), entry) for point, mode in entry.points.items()]
            held += [((start, end, mode), entry) for start, end, mode in entry.spans]
            if entry.state is not EntryState.ACTIVE and self.waiters_of(entry):
                raise InternalError(
                    f"lock table of range {self.range_id}: transaction {entry} is waiting for a lock "
                    "although it has begun to commit"
                )
            if entry.state is EntryState.ACTIVE and entry.bound:
                raise InternalError(
                    f"lock table of range {self.range_id}: transaction {entry} has a minimum commit "
                    "timestamp although it has not begun to commit"
                )
        for i, (item, entry) in enumerate(held):
            for other_item, other in held[i + 1 :]:
                if other is entry or not items_conflict(item, other_item):
                    continue
                are_committing = EntryState.ACTIVE not in (entry.state, other.state)
                are_writes = item[2] == other_item[2] == EXCLUSIVE
                if not (are_committing and are_writes and (item[1] or other_item[1])):
                    raise InternalError(
                        f"lock table of range {self.range_id}: transactions {entry} and {other} hold "
                        "conflicting locks"
                    )
        of_entries = [waiter for entry in self.entries.values() for waiter in entry.waiters]
        if not set(self.queue) == set(self._by_key) == set(of_entries):
            raise InternalError("the lock queue and its indexes hold different waiters")
        for waiter in self.queue:
            if self.entries.get(waiter.entry.attempt) is not waiter.entry:
                raise InternalError(
                    f"lock table of range {self.range_id}: transaction {waiter.entry} is in the wait queue, "
                    "but has no entry in the lock table"
                )
            if not any(
                self._blocks(blocker, waiter) for blocker in self.holders(waiter)
            ) and not self._older_waits(waiter):
                raise InternalError(
                    f"lock table of range {self.range_id}: transaction {waiter.entry} is waiting for a lock "
                    "although no other transaction blocks it"
                )
        for key in (*self._points.exclusive, *self._points.shared):
            for holder in self._points.holders(key, EXCLUSIVE):
                if key not in holder.points or self.entries.get(holder.attempt) is not holder:
                    raise InternalError(
                        f"lock table of range {self.range_id}: key {key.hex()} is marked as locked by "
                        f"transaction {holder}, which has no record of holding that lock"
                    )
