"""The handler of each request, and the function that answers it once its proposed command has applied."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from txndb.ranges import api, command
from txndb.ranges.in_doubt import find_in_doubt
from txndb.ranges.leaseholder import (
    commits,
    ingest,
    locking_reads,
    merges,
    outcomes,
    prefetching,
    resolution,
    snapshot_reads,
    splits,
)
from txndb.ranges.leaseholder.parts import Parts
from txndb.ranges.leaseholder.proposals import Proposal
from txndb.ranges.leaseholder.replies import Reply
from txndb.ranges.outputs import Handle
from txndb.ranges.state import Effect
from txndb.resources.limits import RANGE_BYTES_SPLIT
from txndb.storage.extents.sizes import counted_spans, even_cuts


def _on_describe(parts: Parts, request: api.Describe, handle: Handle) -> Reply:
    state = parts.state
    if not state.descriptor.contains(request.key):
        return api.Moved([state.descriptor])
    size = state.estimate_bytes() if request.measure else state.measured_bytes
    end = min(request.count_until, state.descriptor.end)
    counted = counted_spans(state.engine.extents, request.key, end) if end else []
    span = state.descriptor.start, state.descriptor.end
    cuts = even_cuts(state.engine.extents, *span, RANGE_BYTES_SPLIT) if request.divides else []
    return api.Description(
        state.descriptor, state.replica_id, size, parts.meter.load, tuple(counted), tuple(cuts)
    )


def acknowledge(parts: Parts, proposal: Proposal, effect: Effect) -> None:
    parts.proposals.respond(proposal, api.Ok())


HANDLERS: Final[dict[type, Callable[[Parts, Any, Handle], Reply]]] = {
    api.Get: locking_reads.on_get,
    api.LockVacant: locking_reads.on_lock_vacant,
    api.Scan: locking_reads.on_scan,
    api.LockSpan: locking_reads.on_lock_span,
    api.Escalate: locking_reads.on_escalate,
    api.Validate: locking_reads.on_validate,
    api.Release: locking_reads.on_release,
    api.DowngradeLocks: locking_reads.on_downgrade_locks,
    api.Withdraw: locking_reads.on_withdraw,
    api.TransferLocks: locking_reads.on_transfer_locks,
    api.Prefetch: prefetching.on_prefetch,
    api.SnapshotGet: snapshot_reads.on_get,
    api.SnapshotScan: snapshot_reads.on_scan,
    api.ReadIndex: snapshot_reads.on_read_index,
    api.ReadChanges: snapshot_reads.on_read_changes,
    api.OnePhase: commits.on_one_phase,
    api.Prepare: commits.on_prepare,
    api.FixBound: commits.on_fix_bound,
    api.Decide: outcomes.on_decide,
    api.Recover: outcomes.on_recover,
    api.Fence: outcomes.on_fence,
    api.Forget: outcomes.on_forget,
    api.ForgetMany: outcomes.on_forget_many,
    api.Resolve: resolution.on_resolve,
    api.Settle: resolution.on_settle,
    api.PackedIngest: ingest.on_packed_ingest,
    api.FinishIngest: ingest.on_finish_ingest,
    api.SplitAt: splits.on_split_at,
    api.SetMergeable: merges.on_set_mergeable,
    api.Freeze: merges.on_freeze,
    api.Merge: merges.on_merge,
    api.Close: lambda parts, request, handle: parts.closed_timestamps.on_close(),
    api.Describe: _on_describe,
    api.FindInDoubt: lambda parts, request, handle: find_in_doubt(parts.state, request),
}

COMPLETIONS: Final[dict[type, Callable[[Parts, Proposal, Effect], None]]] = {
    command.OnePhaseCommand: outcomes.complete,
    command.DecideCommand: outcomes.complete,
    command.AbortCommand: outcomes.complete,
    command.FenceCommand: outcomes.complete_fence,
    command.PrepareCommand: commits.complete_prepare,
    command.FixBoundCommand: commits.complete_fix_bound,
    command.ResolveCommand: resolution.complete_resolve,
    command.SettleCommand: resolution.complete_settle,
    command.PackedIngestCommand: ingest.complete,
    command.MergeCommand: merges.complete_merge,
}
"""Other commands are answered by `acknowledge`. None of these runs if a new descriptor rejected it (R5)."""
