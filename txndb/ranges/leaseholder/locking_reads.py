"""The reads of read-write transactions, which lock keys and return their newest versions.

Locks can be lost, so a transaction validates at its commit timestamp that it still holds them (M4).
"""

from __future__ import annotations

from txndb.primitives.ids import TIMESTAMP_MAX, Timestamp
from txndb.ranges import api, compat
from txndb.ranges.escalation import escalate
from txndb.ranges.leaseholder.boundaries import Boundaries
from txndb.ranges.leaseholder.locking import Locking
from txndb.ranges.leaseholder.replies import DEFERRED, Reply
from txndb.ranges.leaseholder.snapshot_reads import SnapshotReads
from txndb.ranges.leaseholder.timestamps import Timestamps
from txndb.ranges.lockitems import (
    EXCLUSIVE,
    RUN_MIN,
    SHARED,
    Item,
    group_with_existence_keys,
    items_of_keys,
)
from txndb.ranges.locks import EntryState, LockEntry, LockTable
from txndb.ranges.outputs import Handle
from txndb.ranges.reading import ReplicaReader
from txndb.ranges.state import RangeState


class LockingReads:
    """Serves the reads of read-write transactions (`Get`, `Scan`, `LockSpan`), and checks their locks at commit."""

    def __init__(
        self,
        *,
        snapshot_reads: SnapshotReads,
        state: RangeState,
        reader: ReplicaReader,
        locks: LockTable,
        locking: Locking,
        boundaries: Boundaries,
        timestamps: Timestamps,
    ) -> None:
        self._snapshot_reads = snapshot_reads
        self._state = state
        self._reader = reader
        self._locks = locks
        self._locking = locking
        self._boundaries = boundaries
        self._timestamps = timestamps

    def on_get(self, request: api.Get, handle: Handle) -> Reply:
        keys = request.keys
        mode = request.mode
        if (moved := self._boundaries.check_keys(keys)) is not None:
            return moved
        if request.at and (reply := self._reply_unless_row_matches(request, handle)) is not None:
            return reply
        entry = self._locking.open(
            request.txn, request.token, no_wound=request.no_wound, yield_policy=request.yield_policy
        )
        if entry is None:
            return self._locking.explain_loss(request.txn.attempt, keys[0])
        if mode == compat.FREE_ONLY:
            return self._get_skip_locked(request, entry, handle)
        entry.origins.add_keys(request.statement_id, mode, keys)
        if request.escalate and self._try_span(entry, min(keys), max(keys) + b"\0", mode):
            return self._read_locked(request, entry, is_escalated=True)
        if len(keys) < RUN_MIN and self._locks.are_unwanted(keys, mode):
            self._locks.take(entry, keys, mode)
        elif request.wait_policy == api.WaitPolicy.SKIP_LOCKED:
            return self._get_skip_locked(request, entry, handle)
        elif not self._locking.acquire(entry, items_of_keys(keys, mode), handle, request):
            return DEFERRED
        return self._read_locked(request, entry, is_escalated=False)

    def _reply_unless_row_matches(self, request: api.Get, handle: Handle) -> Reply | None:
        """Read a row at a READ COMMITTED statement's snapshot, and return None if the statement has to lock it."""
        entry = self._locks.entries.get(request.txn.attempt)
        if entry is not None and entry.waited and entry.holds_all_exclusive(request.keys):
            return None  # The request has waited for the lock, and its snapshot may be too old by now.
        reply = self._snapshot_reads.on_get(request, handle)
        if isinstance(reply, api.Values) and self._reader.matches(reply.values[0], request.program):
            return None
        return reply

    def _read_locked(self, request: api.Get, entry: LockEntry, *, is_escalated: bool) -> Reply:
        if not request.want_values:
            # The locks are for writes, whose bound will be above all versions here anyway (M3, T4).
            return api.Values(entry.token, [], Timestamp(0), waited=entry.waited, is_escalated=is_escalated)
        gathered = self._reader.gather(request.keys, TIMESTAMP_MAX)
        if gathered is None:
            return api.ANSWER_TOO_LARGE
        values, newest = gathered
        return api.Values(entry.token, values, newest, waited=entry.waited, is_escalated=is_escalated)

    def _try_span(self, entry: LockEntry, start: bytes, end: bytes, mode: int) -> bool:
        """Lock [start, end) if that needs no wait, and return whether it did (W2)."""
        is_free = self._locks.is_free(entry, start, end, mode)
        if is_free:
            self._locks.take_spans(entry, [(start, end)], mode)
        return is_free

    def _get_skip_locked(self, request: api.Get, entry: LockEntry, handle: Handle) -> Reply:
        """Lock and read those keys that no running transaction has locked in a conflicting mode."""
        mode = compat.lock_mode(request)
        locks = self._locks
        free: list[bytes] = []
        skipped: list[bytes] = []
        for keys in group_with_existence_keys(request.keys):
            if not locks.are_unwanted(keys, mode) and self._locking.is_taken(
                entry, items_of_keys(keys, mode), request.statement_id
            ):
                skipped += keys
            else:
                free += keys
        if locks.are_unwanted(free, mode):
            locks.take(entry, free, mode)
        elif not self._locking.acquire(entry, [(key, None, mode) for key in free], handle, request):
            return DEFERRED
        gathered = self._reader.gather(free, TIMESTAMP_MAX)
        if gathered is None:
            return api.ANSWER_TOO_LARGE
        values, newest = gathered
        by_key = dict(zip(free, values, strict=True))
        return api.Values(entry.token, [by_key.get(key) for key in request.keys], newest, tuple(skipped))

    def on_scan(self, request: api.Scan, handle: Handle) -> Reply:
        """Read one page of rows, and then lock the part of the span that the page covers.

        If the locks are granted at once, the page is still current. If the request has to wait, it is read again
        afterwards.
        """
        if (moved := self._boundaries.check_span(*api.bounding_span(request))) is not None:
            return moved
        entry = self._locking.open(
            request.txn, request.token, no_wound=request.no_wound, yield_policy=request.yield_policy
        )
        if entry is None:
            return self._locking.explain_loss(request.txn.attempt, request.start)
        page = self._reader.page(request, TIMESTAMP_MAX)
        start, end = page.covered(request.start, request.end, request.reverse)
        entry.origins.add_span(request.statement_id, request.mode, start, end)
        is_escalated = (
            request.escalate and len(page.rows) >= RUN_MIN and self._try_span(entry, start, end, EXCLUSIVE)
        )
        items = [] if is_escalated else _items_of_page(start, end, page, request.mode)
        is_optimistic = request.allow_optimistic and self._should_skip_span_lock(request, entry, start, end)
        if is_optimistic:
            items = [item for item in items if item[1] is None]
        if request.more:
            entry.origins.add_span(request.statement_id, request.mode, *api.bounding_span(request))
        for span, next_page in zip(request.more, page.more, strict=False):
            items += _items_of_page(*next_page.covered(*span, request.reverse), next_page, request.mode)
        if not self._locking.acquire(entry, items, handle, request):
            return DEFERRED
        return api.Rows(
            entry.token,
            page.rows,
            page.newest,
            page.resume,
            is_optimistic=is_optimistic,
            more=page.more,
            is_escalated=is_escalated,
        )

    def _should_skip_span_lock(self, request: api.Scan, entry: LockEntry, start: bytes, end: bytes) -> bool:
        """Whether a running writer would block a lock on [start, end), and the scan can safely read past it."""
        may_wound = request.wait_policy == api.WaitPolicy.BLOCK
        if not self._locks.has_writer(entry, start, end, only_older=may_wound):
            return False
        # Never skip a prepared write: its client may already know that it committed.
        return all(prepared.part_of(start, end) is None for prepared in self._state.prepares.values())

    def on_lock_span(self, request: api.LockSpan, handle: Handle) -> Reply:
        if (moved := self._boundaries.check_span(request.start, request.end)) is not None:
            return moved
        entry = self._locking.open(request.txn, request.token)
        if entry is None:
            return self._locking.explain_loss(request.txn.attempt, request.start)
        entry.origins.add_span(request.statement_id, EXCLUSIVE, request.start, request.end)
        if not self._locking.acquire(entry, [(request.start, request.end, EXCLUSIVE)], handle, request):
            return DEFERRED
        return api.Values(entry.token, [], Timestamp(0))

    def on_escalate(self, request: api.Escalate, handle: Handle) -> Reply:
        if (moved := self._boundaries.check_span(request.start, request.end)) is not None:
            return moved
        entry = self._locks.find(request.txn.attempt, request.token)
        if entry is None or entry.state is not EntryState.ACTIVE:
            return self._locking.explain_loss(request.txn.attempt, request.start)
        return api.Escalated(escalate(self._locks, entry, (request.start, request.end), request.mode))

    def on_validate(self, request: api.Validate, handle: Handle) -> Reply:
        starts = list(map(api.key_of, request.locks))
        moved = self._boundaries.check_keys(starts) or self._boundaries.check_locked_spans(request.locks)
        if moved is not None:
            return moved
        entry = self._locks.find(request.txn.attempt, request.token)
        if entry is None or not entry.protects(request.locks, written=[]):
            return self._locking.explain_loss(request.txn.attempt, starts[0], "its read locks were lost")
        if self._timestamps.park_if_future(request.at, handle, request):
            return DEFERRED
        self._timestamps.record_read(request.at)
        return api.Ok()


def _items_of_page(start: bytes, end: bytes, page: api.Rows, mode: int) -> list[Item]:
    """Return the locks that a scanned page needs: a shared lock on its span, which prevents phantoms, and exclusive
    locks on its rows if they are to be written (K2).
    """
    items: list[Item] = [(start, end, SHARED)]
    if mode == EXCLUSIVE:
        items += [(key, None, EXCLUSIVE) for key, _ in page.rows]
    return items
