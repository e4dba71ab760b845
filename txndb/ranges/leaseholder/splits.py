"""The leaseholder's steps in a split: it proposes the split, and divides the lock table when that has applied (R1)."""

from __future__ import annotations

from typing import Final

from txndb.encoding.keys import META_END
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.ids import AttemptId
from txndb.ranges import api
from txndb.ranges.command import SplitCommand
from txndb.ranges.descriptor import RangeDescriptor, make_replica_id
from txndb.ranges.leaseholder import ingest_gate, merges
from txndb.ranges.leaseholder.parts import Parts
from txndb.ranges.leaseholder.replies import DEFERRED, Reply
from txndb.ranges.lockitems import is_existence_key_of_any
from txndb.ranges.locks import LockEntry
from txndb.ranges.outputs import Handle

PARTS_DIVIDED_MAX: Final = 8
"""The most prepare records of one transaction that a split will divide between its halves.

If a transaction has more, the split waits for it.
"""


def on_split_at(parts: Parts, request: api.SplitAt, handle: Handle) -> Reply:
    descriptor = parts.state.descriptor
    if not descriptor.contains(request.key):
        return api.Moved([descriptor])
    if request.key == descriptor.start:
        if request.mergeable:
            return api.Ok()
        return merges.on_set_mergeable(parts, api.SetMergeable(request.key, mergeable=False), handle)
    if request.right_id <= descriptor.merged_id_max:
        # This may be a late duplicate. Every node has that range's tombstone, and would delete the right half (P5).
        return api.Moved([descriptor])
    if descriptor.outgoing:
        return api.Moved([])  # A joint configuration cannot be split, but it ends by itself (G7).
    if request.key < META_END:
        return api.Refused(SqlState.FEATURE_NOT_SUPPORTED, "the index of ranges must stay in one range")
    if parts.boundaries.pending_split is not None:
        return parts.waits.for_descriptor(handle, request)
    for attempt, prepared in parts.state.prepares.items():
        if len(prepared.parts) > PARTS_DIVIDED_MAX:
            return parts.waits.for_attempt(AttemptId(attempt), handle, request)
    for entry in parts.locks.entries.values():
        # The right half would get no prepare record for a lock that this commit carries (M8).
        if is_existence_key_of_any(request.key, entry.writes) and entry.covers(request.key, None):
            return parts.waits.for_attempt(entry.attempt, handle, request)
    if not parts.ingest_gate.is_nearly_stored(descriptor.start, descriptor.end):
        return parts.waits.for_time(ingest_gate.POLL_US, handle, request)
    command = SplitCommand(
        term=parts.proposals.term,
        generation=descriptor.generation,
        cut=request.key,
        right_id=request.right_id,
        right_replicas=tuple(make_replica_id(node, 1) for node in descriptor.nodes()),
        mergeable=request.mergeable,
    )
    parts.boundaries.begin_split(parts.proposals.propose(command, handle))
    _redirect_waiters(parts, request.key, api.Moved([]))
    return DEFERRED


def divide_locks(parts: Parts, right: RangeDescriptor) -> list[LockEntry]:
    """Remove the locks of the right half from the table, and return them as entries for its leaseholder."""
    _redirect_waiters(parts, right.start, api.Moved([right]))
    # A staged part that the split has divided has a new last key, which its lock entry must list (R4).
    for attempt, prepared in parts.state.prepares.items():
        if (entry := parts.locks.entries.get(attempt)) is not None:
            entry.writes.update(dict.fromkeys(prepared.known_keys()))
    entries = parts.locks.split(right.start)
    parts.locking.drain()
    for entry in entries:  # Requests may wait for an attempt that has now left this half.
        parts.locking.wake_waiters_for(entry.attempt)
    return entries


def _redirect_waiters(parts: Parts, cut: bytes, response: api.Moved) -> None:
    """Answer the requests that wait for locks at or above `cut`."""
    for waiter in parts.locks.waiters():
        if any((end or start + b"\0") > cut for start, end, _ in waiter.items):
            parts.locking.cancel_waits(waiter.entry, response)
