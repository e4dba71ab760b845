"""Reads at a timestamp, which take no locks (S1).

A snapshot read first raises the range's `read_ts`, so that later commits get higher timestamps. It then waits for any
transaction that is already committing on its keys and might still commit at or below the read's timestamp.
"""

from __future__ import annotations

from msgspec.structs import replace

from txndb.primitives.ids import Timestamp
from txndb.ranges import api
from txndb.ranges.leaseholder import resolution
from txndb.ranges.leaseholder.parts import Parts
from txndb.ranges.leaseholder.replies import Deferred, Reply
from txndb.ranges.locks import LockEntry
from txndb.ranges.outputs import Handle
from txndb.storage.changes import ChangePage


def on_get(parts: Parts, request: api.SnapshotGet | api.Get, handle: Handle) -> Reply:
    if (moved := parts.boundaries.check_keys(request.keys)) is not None:
        return moved
    if (reply := parts.timestamps.admit_snapshot(request, handle)) is not None:
        return reply
    if parts.locks.entries and (writer := pending_writer(parts, request.keys, request.at)) is not None:
        return _wait_for_writer(parts, *writer, handle, request)
    gathered = parts.reader.gather(request.keys, request.at)
    if gathered is None:
        return api.ANSWER_TOO_LARGE
    values, _ = gathered
    return api.Values(b"", values, Timestamp(0))


def pending_writer(parts: Parts, keys: list[bytes], at: Timestamp) -> tuple[LockEntry, bytes] | None:
    """Return a transaction that may still commit one of the keys at or below `at`, and that key."""
    locks = parts.locks
    for key in locks.written_among(keys):
        for entry in locks.committing(key, None, at):
            if _first_pending_key(parts, entry, key, key + b"\0") is not None:
                return entry, key
    return None


def on_scan(parts: Parts, request: api.SnapshotScan, handle: Handle) -> Reply:
    """Return one page of a snapshot scan.

    If a transaction is committing in the span, a forward scan ends the page before its first write. It waits for
    the transaction only if that write is at the start of the span. A reverse scan always waits.
    """
    if (moved := parts.boundaries.check_span(*api.bounding_span(request))) is not None:
        return moved
    if (reply := parts.timestamps.admit_snapshot(request, handle)) is not None:
        return reply
    readable_end = request.end
    for entry in parts.locks.committing(request.start, request.end, request.at):
        pending_key = _first_pending_key(parts, entry, request.start, request.end)
        if pending_key is None or entry.attempt == request.committing_attempt:
            continue
        if pending_key <= request.start or request.reverse:
            return _wait_for_writer(parts, entry, max(pending_key, request.start), handle, request)
        readable_end = min(readable_end, pending_key)
    if request.period is not None:
        return parts.reader.history(request, request.period, readable_end)
    if request.more and parts.locks.entries:
        request = _drop_blocked_spans(parts, request)
    if readable_end == request.end:
        return parts.reader.page(request, request.at)
    page = parts.reader.page(replace(request, end=readable_end), request.at)
    return page if page.resume else replace(page, resume=readable_end)


def _drop_blocked_spans(parts: Parts, request: api.SnapshotScan) -> api.SnapshotScan:
    """Drop the scan's additional spans (`request.more`) from the first one in which a transaction is committing.

    The gateway requests the dropped spans again.
    """
    for count, (start, end) in enumerate(request.more):
        if parts.locks.committing(start, end, request.at):
            return replace(request, more=request.more[:count])
    return request


def on_read_index(parts: Parts, request: api.ReadIndex, handle: Handle) -> Reply:
    if (reply := _resolve_timestamp(parts, [(request.start, request.end)], request, handle)) is not None:
        return reply
    parts.leadership.hurry_followers()
    return api.AppliedIndex(parts.state.range_id, parts.state.applied_index)


def on_read_changes(parts: Parts, request: api.ReadChanges, handle: Handle) -> Reply:
    state = parts.state
    if (reply := _resolve_timestamp(parts, request.spans, request, handle)) is not None:
        return reply
    if request.since < state.gc_threshold:
        return api.TOO_OLD
    page = ChangePage(state.engine, request.since, request.at)
    resume = page.read(request.spans, request.first_at) if state.max_applied_ts > request.since else None
    return api.Changes(page.changes, resume)


def _resolve_timestamp(
    parts: Parts, spans: list[tuple[bytes, bytes]], request: api.ReadIndex | api.ReadChanges, handle: Handle
) -> Reply | None:
    """Return None once the engine has every version that the sorted spans will ever have up to `request.at`."""
    lowest = spans[0][0]
    highest = spans[-1][1]
    if (moved := parts.boundaries.check_span(lowest, highest)) is not None:
        return moved
    if (reply := parts.timestamps.admit_snapshot(request, handle)) is not None:
        return reply
    for entry in parts.locks.committing(lowest, highest, request.at):
        for start, end in spans:
            if (pending_key := _first_pending_key(parts, entry, start, end)) is not None:
                return _wait_for_writer(parts, entry, pending_key, handle, request)
    return None


def _first_pending_key(parts: Parts, entry: LockEntry, start: bytes, end: bytes) -> bytes | None:
    """Return the lowest key in [start, end) that a committing transaction may write but has not made visible yet.

    Return None if there is none. Its locks alone do not tell: they may cover more than it writes, and a large
    transaction becomes visible part by part.
    """
    prepared = parts.state.prepares.get(entry.attempt)
    if prepared is None or not prepared.is_complete:
        return start
    if entry.commit_ts and parts.timestamps.wait_us_until_past(entry.commit_ts):
        return start  # Nothing is visible before commit wait is over on this node too (T3).
    number = prepared.part_of(start, end)
    return None if number is None else max(start, prepared.parts[number].first_key)


def _wait_for_writer(
    parts: Parts, entry: LockEntry, key: bytes, handle: Handle, request: api.Request
) -> Deferred:
    """Make a snapshot read wait for a committing transaction that writes `key`.

    If that transaction has committed and its writes are being made visible part by part, the part with `key` is
    resolved next. A read of several keys hurries all commits, so that it does not wait for one after the other (M9).
    """
    has_one_key = isinstance(request, api.SnapshotGet | api.Get) and len(request.keys) == 1
    parts.locking.hurry([entry] if has_one_key else parts.locks.entries.values())
    prepared = parts.state.prepares.get(entry.attempt)
    if entry.commit_ts and prepared is not None and prepared.is_complete:
        wait_us = parts.timestamps.wait_us_until_past(entry.commit_ts)
        if wait_us > 0:
            return parts.waits.for_time(wait_us, handle, request)
        if parts.boundaries.pending_split is not None:
            return parts.waits.for_descriptor(handle, request)
        resolution.resolve_part(parts, entry, key)
    return parts.waits.for_attempt(entry.attempt, handle, request)
