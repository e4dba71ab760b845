"""The leaseholder's steps in a merge: the right range freezes, and the left range then absorbs it (G14, R2).

Neither range may hold a lock when they are merged. The reason is that a transaction proves that it still holds its
locks by a token, and both halves of an earlier split use the same tokens. After a merge, a token that was still valid
in the left half would hide that the right half had lost the locks (K1).
"""

from __future__ import annotations

from collections.abc import Callable

from txndb.ranges import api
from txndb.ranges.command import FreezeCommand, MergeCommand, SetMergeableCommand
from txndb.ranges.leaseholder.boundaries import Boundaries
from txndb.ranges.leaseholder.proposals import Proposal, Proposals
from txndb.ranges.leaseholder.replies import DEFERRED, Deferred, Reply
from txndb.ranges.leaseholder.timestamps import Timestamps
from txndb.ranges.outputs import Handle
from txndb.ranges.state import Effect, RangeState


class Merges:
    """The leaseholder's side of a range merge: it handles the `SetMergeable`, `Freeze` and `Merge` requests."""

    def __init__(
        self,
        *,
        state: RangeState,
        boundaries: Boundaries,
        timestamps: Timestamps,
        proposals: Proposals,
        is_at_rest: Callable[[], bool],
    ) -> None:
        self._state = state
        self._boundaries = boundaries
        self._timestamps = timestamps
        self._proposals = proposals
        self._is_at_rest = is_at_rest

    def on_set_mergeable(self, request: api.SetMergeable, handle: Handle) -> Reply:
        descriptor = self._state.descriptor
        if not descriptor.contains(request.key):
            return api.Moved([descriptor])
        if descriptor.start != request.key or descriptor.mergeable == request.mergeable:
            return api.Ok()
        return self._start_next_generation(handle, mergeable=request.mergeable)

    def _start_next_generation(self, handle: Handle, *, mergeable: bool) -> Deferred:
        command = SetMergeableCommand(self._proposals.term, self._state.descriptor.generation, mergeable)
        self._proposals.propose(command, handle)
        return DEFERRED

    def on_freeze(self, request: api.Freeze, handle: Handle) -> Reply:
        if not self._is_at_rest() or not self._state.descriptor.mergeable:
            return api.Moved([])
        command = FreezeCommand(
            term=self._proposals.term,
            generation=self._state.descriptor.generation,
            left=request.left,
            read_ts=self._timestamps.read_ts,
        )
        self._boundaries.begin_merge(self._proposals.propose(command, handle))
        return DEFERRED

    def on_merge(self, request: api.Merge, handle: Handle) -> Reply:
        descriptor = self._state.descriptor
        if descriptor != request.left:
            return api.Moved([descriptor])
        if request.right is None:  # A new generation rules the merge out, which lets the right range thaw.
            return self._start_next_generation(handle, mergeable=descriptor.mergeable)
        if not self._is_at_rest() or not descriptor.may_merge(request.right):
            return api.Moved([])
        command = MergeCommand(self._proposals.term, descriptor.generation, request.right)
        self._boundaries.begin_merge(self._proposals.propose(command, handle, self._complete_merge))
        return DEFERRED

    def _complete_merge(self, proposal: Proposal, effect: Effect) -> None:
        # Nothing may be written below a read that the right range has served (R2).
        self._timestamps.record_read(effect.read_ts)
        self._proposals.respond(proposal, api.Ok())
