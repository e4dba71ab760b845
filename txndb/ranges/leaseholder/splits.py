"""The leaseholder's steps in a split: it proposes the split, and divides the lock table when that has applied (R1)."""

from __future__ import annotations

from typing import Final

from txndb.encoding.keys import META_END
from txndb.errors.sqlstate import SqlState
from txndb.primitives.ids import AttemptId
from txndb.ranges import api
from txndb.ranges.command import SplitCommand
from txndb.ranges.descriptor import RangeDescriptor, make_replica_id
from txndb.ranges.leaseholder.boundaries import Boundaries
from txndb.ranges.leaseholder.locking import Locking
from txndb.ranges.leaseholder.merges import Merges
from txndb.ranges.leaseholder.proposals import Proposals
from txndb.ranges.leaseholder.replies import DEFERRED, Reply
from txndb.ranges.leaseholder.waits import Waits
from txndb.ranges.locks import LockEntry, LockTable
from txndb.ranges.outputs import Handle
from txndb.ranges.state import RangeState

PARTS_DIVIDED_MAX: Final = 8
"""The most prepare records of one transaction that a split will divide between its halves.

If a transaction has more, the split waits for it.
"""


class Splits:
    """The leaseholder's side of a range split: it proposes `SplitAt` requests, and divides the locks afterwards."""

    def __init__(
        self,
        *,
        state: RangeState,
        locks: LockTable,
        locking: Locking,
        boundaries: Boundaries,
        waits: Waits,
        proposals: Proposals,
        merges: Merges,
    ) -> None:
        self._state = state
        self._locks = locks
        self._locking = locking
        self._boundaries = boundaries
        self._waits = waits
        self._proposals = proposals
        self._merges = merges

    def on_split_at(self, request: api.SplitAt, handle: Handle) -> Reply:
        descriptor = self._state.descriptor
        if not descriptor.contains(request.key):
            return api.Moved([descriptor])
        if request.key == descriptor.start:
            if request.mergeable:
                return api.Ok()
            return self._merges.on_set_mergeable(api.SetMergeable(request.key, mergeable=False), handle)
        if request.right_id <= descriptor.merged_id_max:
            # This may be a late duplicate. Every node has that range's tombstone, and would delete the right half (P5).
            return api.Moved([descriptor])
        if descriptor.outgoing:
            return api.Moved([])  # A joint configuration cannot be split, but it ends by itself (G7).
        if request.key < META_END:
            return api.Refused(SqlState.FEATURE_NOT_SUPPORTED, "the index of ranges must stay in one range")
        if self._boundaries.pending_split is not None:
            return self._waits.for_split(handle, request)
        for attempt, prepared in self._state.prepares.items():
            if len(prepared.parts) > PARTS_DIVIDED_MAX:
                return self._waits.for_attempt(AttemptId(attempt), handle, request)
        command = SplitCommand(
            term=self._proposals.term,
            generation=descriptor.generation,
            cut=request.key,
            right_id=request.right_id,
            right_replicas=tuple(make_replica_id(node, 1) for node in descriptor.nodes()),
            mergeable=request.mergeable,
        )
        self._boundaries.begin_split(self._proposals.propose(command, handle))
        self._redirect_waiters(request.key, api.Moved([]))
        return DEFERRED

    def divide_locks(self, right: RangeDescriptor) -> list[LockEntry]:
        """Remove the locks of the right half from the table, and return them as entries for its leaseholder."""
        self._redirect_waiters(right.start, api.Moved([right]))
        # A staged part that the split has divided has a new last key, which its lock entry must list (R4).
        for attempt, prepared in self._state.prepares.items():
            if (entry := self._locks.entries.get(attempt)) is not None:
                entry.writes.update(dict.fromkeys(prepared.known_keys()))
        entries = self._locks.split(right.start)
        self._locking.drain()
        for entry in entries:  # Requests may wait for an attempt that has now left this half.
            self._locking.wake_waiters_for(entry.attempt)
        return entries

    def _redirect_waiters(self, cut: bytes, response: api.Moved) -> None:
        """Answer the requests that wait for locks at or above `cut`."""
        for waiter in self._locks.waiters():
            if any((end or start + b"\0") > cut for start, end, _ in waiter.items):
                self._locking.cancel_waits(waiter.entry, response)
