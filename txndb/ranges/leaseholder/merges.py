"""The leaseholder's steps in a merge: the right range freezes, and the left range then absorbs it (G14, R2).

Neither range may hold a lock when they are merged. The reason is that a transaction proves that it still holds its
locks by a token, and both halves of an earlier split use the same tokens. After a merge, a token that was still valid
in the left half would hide that the right half had lost the locks (K1).
"""

from __future__ import annotations

from txndb.ranges import api
from txndb.ranges.command import FreezeCommand, MergeCommand, SetMergeableCommand
from txndb.ranges.leaseholder.parts import Parts
from txndb.ranges.leaseholder.proposals import Proposal
from txndb.ranges.leaseholder.replies import DEFERRED, Deferred, Reply
from txndb.ranges.outputs import Handle
from txndb.ranges.state import Effect


def on_set_mergeable(parts: Parts, request: api.SetMergeable, handle: Handle) -> Reply:
    descriptor = parts.state.descriptor
    if not descriptor.contains(request.key):
        return api.Moved([descriptor])
    if descriptor.start != request.key or descriptor.mergeable == request.mergeable:
        return api.Ok()
    return _start_next_generation(parts, handle, mergeable=request.mergeable)


def _start_next_generation(parts: Parts, handle: Handle, *, mergeable: bool) -> Deferred:
    command = SetMergeableCommand(parts.proposals.term, parts.state.descriptor.generation, mergeable)
    parts.proposals.propose(command, handle)
    return DEFERRED


def on_freeze(parts: Parts, request: api.Freeze, handle: Handle) -> Reply:
    state = parts.state
    if not parts.is_at_rest() or not state.descriptor.mergeable or state.pending_ingests.queues:
        parts.locking.hurry(parts.locks.entries.values())
        return api.Moved([])
    command = FreezeCommand(
        term=parts.proposals.term,
        generation=parts.state.descriptor.generation,
        left=request.left,
        read_ts=parts.timestamps.read_ts,
    )
    parts.boundaries.begin_merge(parts.proposals.propose(command, handle))
    return DEFERRED


def on_merge(parts: Parts, request: api.Merge, handle: Handle) -> Reply:
    descriptor = parts.state.descriptor
    if descriptor != request.left:
        return api.Moved([descriptor])
    if request.right is None:  # A new generation rules the merge out, which lets the right range thaw.
        return _start_next_generation(parts, handle, mergeable=descriptor.mergeable)
    if not parts.is_at_rest() or not descriptor.may_merge(request.right):
        parts.locking.hurry(parts.locks.entries.values())
        return api.Moved([])
    command = MergeCommand(parts.proposals.term, descriptor.generation, request.right)
    parts.boundaries.begin_merge(parts.proposals.propose(command, handle))
    return DEFERRED


def complete_merge(parts: Parts, proposal: Proposal, effect: Effect) -> None:
    # Nothing may be written below a read that the right range has served (R2).
    parts.timestamps.record_read(effect.read_ts)
    parts.locks.epochs = parts.state.lock_epochs
    parts.proposals.respond(proposal, api.Ok())
