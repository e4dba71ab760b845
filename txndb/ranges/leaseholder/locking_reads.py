"""The reads of read-write transactions, which lock keys and return their newest versions.

Locks can be lost, so a transaction validates at its commit timestamp that it still holds them (M4). The requests that
release or pass on these locks are handled here too.
"""

from __future__ import annotations

from txndb.exceptions import reasons
from txndb.primitives.ids import TIMESTAMP_MAX, Timestamp
from txndb.ranges import api
from txndb.ranges.escalation import escalate
from txndb.ranges.leaseholder import snapshot_reads
from txndb.ranges.leaseholder.ingest_gate import POLL_US
from txndb.ranges.leaseholder.parts import Parts
from txndb.ranges.leaseholder.replies import DEFERRED, Reply
from txndb.ranges.lockitems import EXCLUSIVE, RUN_MIN, SHARED, Item, group_with_existence_keys, items_of_keys
from txndb.ranges.locks import EntryState, LockEntry
from txndb.ranges.outputs import Handle


def on_get(parts: Parts, request: api.Get, handle: Handle) -> Reply:
    keys = request.keys
    mode = request.mode
    if (moved := parts.boundaries.check_keys(keys)) is not None:
        return moved
    if request.at and (reply := _reply_unless_row_matches(parts, request, handle)) is not None:
        return reply
    entry = parts.locking.open(
        request.txn, request.token, no_wound=request.no_wound, yield_policy=request.yield_policy
    )
    if entry is None:
        return parts.locking.explain_loss(request.txn.attempt, request.token, keys[0])
    entry.origins.add_keys(request.statement_id, mode, keys)
    if request.escalate and _try_span(parts, entry, min(keys), max(keys) + b"\0", mode):
        return _read_locked(parts, request, entry, is_escalated=True)
    if len(keys) < RUN_MIN and parts.locks.are_unwanted(keys, mode):
        parts.locks.take(entry, keys, mode)
    elif request.wait_policy == api.WaitPolicy.SKIP_LOCKED:
        return _get_skip_locked(parts, request, entry, handle)
    elif not parts.locking.acquire(entry, items_of_keys(keys, mode), handle, request):
        return DEFERRED
    return _read_locked(parts, request, entry, is_escalated=False)


def _reply_unless_row_matches(parts: Parts, request: api.Get, handle: Handle) -> Reply | None:
    """Read a row at a READ COMMITTED statement's snapshot, and return None if the statement has to lock it."""
    entry = parts.locks.entries.get(request.txn.attempt)
    if entry is not None and entry.waited and entry.holds_all_exclusive(request.keys):
        return None  # The request has waited for the lock, and its snapshot may be too old by now.
    reply = snapshot_reads.on_get(parts, request, handle)
    if isinstance(reply, api.Values) and parts.reader.matches(reply.values[0], request.program):
        return None
    return reply


def _read_locked(parts: Parts, request: api.Get, entry: LockEntry, *, is_escalated: bool) -> Reply:
    if not request.want_values:
        newest = parts.timestamps.highest_used()
        return api.Values(entry.token, [], newest, waited=entry.waited, is_escalated=is_escalated)
    gathered = parts.reader.gather(request.keys, TIMESTAMP_MAX)
    if gathered is None:
        return api.ANSWER_TOO_LARGE
    values, newest = gathered
    return api.Values(entry.token, values, newest, waited=entry.waited, is_escalated=is_escalated)


def _try_span(parts: Parts, entry: LockEntry, start: bytes, end: bytes, mode: int) -> bool:
    """Lock [start, end) if that needs no wait, and return whether it did (W2)."""
    is_free = parts.locks.is_free(entry, start, end, mode)
    if is_free:
        parts.locks.take_spans(entry, [(start, end)], mode)
    return is_free


def _get_skip_locked(parts: Parts, request: api.Get, entry: LockEntry, handle: Handle) -> Reply:
    """Lock and read those keys that no running transaction has locked in a conflicting mode."""
    mode = request.mode
    locks = parts.locks
    free: list[bytes] = []
    skipped: list[bytes] = []
    for keys in group_with_existence_keys(request.keys):
        if not locks.are_unwanted(keys, mode) and parts.locking.is_taken(
            entry, items_of_keys(keys, mode), request.statement_id
        ):
            skipped += keys
        else:
            free += keys
    if locks.are_unwanted(free, mode):
        locks.take(entry, free, mode)
    elif not parts.locking.acquire(entry, [(key, None, mode) for key in free], handle, request):
        return DEFERRED
    gathered = parts.reader.gather(free, TIMESTAMP_MAX)
    if gathered is None:
        return api.ANSWER_TOO_LARGE
    values, newest = gathered
    by_key = dict(zip(free, values, strict=True))
    return api.Values(entry.token, [by_key.get(key) for key in request.keys], newest, tuple(skipped))


def on_lock_vacant(parts: Parts, request: api.LockVacant, handle: Handle) -> Reply:
    keys = request.keys
    if (moved := parts.boundaries.check_keys(keys)) is not None:
        return moved
    entry = parts.locking.open(request.txn, request.token, no_wound=True)
    if entry is None:
        return parts.locking.explain_loss(request.txn.attempt, request.token, keys[0])
    is_duplicate = entry.downgrade_number is None or request.number <= entry.downgrade_number
    if not is_duplicate:
        entry.downgrade_number = request.number
    count = 0
    for key in keys:
        if entry.points.get(key) != request.mode:
            if is_duplicate or not is_vacant(parts, entry, key, request.mode):
                break
            parts.locks.take(entry, [key], request.mode)
        count += 1
    return api.Values(entry.token, [], parts.timestamps.highest_used(), tuple(keys[count:]))


def is_vacant(parts: Parts, entry: LockEntry, existence_key: bytes, mode: int) -> bool:
    """Whether an existence key is free, and its row neither has a value nor is about to get one (K17)."""
    row_keys = [existence_key[:-1]]
    if existence_key == parts.state.descriptor.start:
        return False
    if not (
        parts.locks.can_take(entry, [existence_key], mode) and parts.locks.can_take(entry, row_keys, SHARED)
    ):
        return False
    gathered = parts.reader.gather_newest(row_keys)
    return gathered is not None and gathered[0][0] is None


def on_scan(parts: Parts, request: api.Scan, handle: Handle) -> Reply:
    """Read one page of rows, and then lock the part of the span that the page covers.

    If the locks are granted at once, the page is still current. If the request has to wait, it is read again
    afterwards.
    """
    if (moved := parts.boundaries.check_span(*api.bounding_span(request))) is not None:
        return moved
    if parts.state.pending_ingests.queues and not parts.ingest_gate.is_stored(request.start, request.end):
        # Otherwise the cleanup after an aborted load would miss rows, which would then stay for good.
        return parts.waits.for_time(POLL_US, handle, request)
    entry = parts.locking.open(
        request.txn, request.token, no_wound=request.no_wound, yield_policy=request.yield_policy
    )
    if entry is None:
        return parts.locking.explain_loss(request.txn.attempt, request.token, request.start)
    page = parts.reader.page(request, TIMESTAMP_MAX)
    start, end = page.covered(request.start, request.end, request.reverse)
    entry.origins.add_span(request.statement_id, request.mode, start, end)
    is_escalated = (
        request.escalate and len(page.rows) >= RUN_MIN and _try_span(parts, entry, start, end, EXCLUSIVE)
    )
    items = [] if is_escalated else _items_of_page(start, end, page, request.mode)
    is_optimistic = request.allow_optimistic and _should_skip_span_lock(parts, request, entry, start, end)
    if is_optimistic:
        items = [item for item in items if item[1] is None]
    if request.more:
        entry.origins.add_span(request.statement_id, request.mode, *api.bounding_span(request))
    for span, next_page in zip(request.more, page.more, strict=False):
        items += _items_of_page(*next_page.covered(*span, request.reverse), next_page, request.mode)
    if not parts.locking.acquire(entry, items, handle, request):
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


def _should_skip_span_lock(
    parts: Parts, request: api.Scan, entry: LockEntry, start: bytes, end: bytes
) -> bool:
    """Whether a running writer would block a lock on [start, end), and the scan can safely read past it."""
    may_wound = request.wait_policy == api.WaitPolicy.BLOCK
    if not parts.locks.has_writer(entry, start, end, only_older=may_wound):
        return False
    # Never skip a prepared write: its client may already know that it committed.
    return all(prepared.part_of(start, end) is None for prepared in parts.state.prepares.values())


def on_lock_span(parts: Parts, request: api.LockSpan, handle: Handle) -> Reply:
    if (moved := parts.boundaries.check_span(request.start, request.end)) is not None:
        return moved
    entry = parts.locking.open(request.txn, request.token, no_wound=request.no_wound)
    if entry is None:
        return parts.locking.explain_loss(request.txn.attempt, request.token, request.start)
    entry.origins.add_span(request.statement_id, EXCLUSIVE, request.start, request.end)
    if not parts.locking.acquire(entry, [(request.start, request.end, EXCLUSIVE)], handle, request):
        return DEFERRED
    return api.Values(entry.token, [], parts.timestamps.highest_used())


def on_escalate(parts: Parts, request: api.Escalate, handle: Handle) -> Reply:
    if (moved := parts.boundaries.check_span(request.start, request.end)) is not None:
        return moved
    entry = parts.locks.find(request.txn.attempt, request.token)
    if entry is None or entry.state is not EntryState.ACTIVE:
        return parts.locking.explain_loss(request.txn.attempt, request.token, request.start)
    return api.Escalated(escalate(parts.locks, entry, (request.start, request.end), request.mode))


def on_validate(parts: Parts, request: api.Validate, handle: Handle) -> Reply:
    starts = list(map(api.key_of, request.locks))
    moved = parts.boundaries.check_keys(starts) or parts.boundaries.check_locked_spans(request.locks)
    if moved is not None:
        return moved
    entry = parts.locks.find(request.txn.attempt, request.token)
    if entry is None or not entry.protects(request.locks, written=[]):
        return parts.locking.explain_loss(
            request.txn.attempt, request.token, starts[0], reasons.READ_LOCKS_LOST
        )
    if parts.timestamps.park_if_future(request.at, handle, request):
        return DEFERRED
    parts.timestamps.record_read(request.at)
    return api.Ok()


# -- releasing ---------------------------------------------------------------------------------------------


def on_release(parts: Parts, request: api.Release, handle: Handle) -> Reply:
    attempt = request.txn.attempt
    entry = parts.locks.find(attempt, request.token) if request.token else parts.locks.entries.get(attempt)
    if entry is not None and entry.state is EntryState.ACTIVE:
        parts.locking.end(entry)
    return api.Ok()


def on_downgrade_locks(parts: Parts, request: api.DowngradeLocks, handle: Handle) -> Reply:
    """Downgrade or release some of a transaction's locks.

    The request takes effect even if the response is `Moved`, because this range must record its sequence number in
    order to ignore delayed duplicates.
    """
    entry = parts.locks.find(request.txn.attempt, request.token)
    if entry is not None:
        parts.locks.downgrade(entry, request)
    moved = parts.boundaries.check_keys(request.shared + request.freed)
    return moved or parts.boundaries.check_locked_spans([span[:2] for span in request.spans]) or api.Ok()


def on_withdraw(parts: Parts, request: api.Withdraw, handle: Handle) -> Reply:
    """End the waits of an attempt's lock requests, and tell its gateway the token of whatever they have got (K14)."""
    if (moved := parts.boundaries.check_span(request.start, request.end)) is not None:
        return moved
    parts.locking.withdraw(request.attempt)
    entry = parts.locks.entries.get(request.attempt)
    return api.Values(b"" if entry is None else entry.token, [], Timestamp(0))


def on_transfer_locks(parts: Parts, request: api.TransferLocks, handle: Handle) -> Reply:
    """Record which later attempt of a transaction inherits its locks when the current attempt ends.

    If the locks are not found, the later attempt learns that from its own next request (K1). A gateway that could
    reclaim them is told at once, because its abort might release them (Y4).
    """
    if (moved := parts.boundaries.check_span(request.start, request.end)) is not None:
        return moved
    entry = parts.locks.find(request.attempt, request.token)
    if entry is not None:
        entry.successor = request.successor
        # A cancelled statement may still wait for a lock, which would hold the others back.
        if entry.waiters:
            parts.locking.cancel_waits(entry, api.Wounded(reasons.COMMIT_BEGUN))
        entry.confirm_alive(parts.time.monotonic_us())
    elif parts.locks.epochs.may_reclaim(request.successor.gateway, request.token):
        return parts.locking.explain_loss(request.attempt, request.token, request.start)
    return api.Ok()


def _items_of_page(start: bytes, end: bytes, page: api.Rows, mode: int) -> list[Item]:
    """Return the locks that a scanned page needs: a shared lock on its span, which prevents phantoms, and exclusive
    locks on its rows if they are to be written (K2).
    """
    items: list[Item] = [(start, end, SHARED)]
    if mode == EXCLUSIVE:
        items += [(key, None, EXCLUSIVE) for key, _ in page.rows]
    return items
