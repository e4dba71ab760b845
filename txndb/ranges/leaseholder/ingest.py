"""Bulk writes to keys that no reader can see yet, such as those of a new index. They bypass the commit protocol.

A request carries its own timestamp, so a late duplicate writes the same versions again and cannot undo later writes.
"""

from __future__ import annotations

from txndb.exceptions import reasons
from txndb.ranges import api
from txndb.ranges.command import FinishIngestCommand, PackedIngestCommand
from txndb.ranges.leaseholder.parts import Parts
from txndb.ranges.leaseholder.proposals import Proposal
from txndb.ranges.leaseholder.replies import DEFERRED, Reply
from txndb.ranges.outputs import Handle
from txndb.ranges.state import Effect, Verdict


def on_packed_ingest(parts: Parts, request: api.PackedIngest, handle: Handle) -> Reply:
    if (moved := parts.boundaries.check_keys([request.lowest, request.highest])) is not None:
        return moved
    if parts.boundaries.pending_split is not None:
        return parts.waits.for_descriptor(handle, request)
    at = request.at
    if parts.timestamps.park_if_future(at, handle, request) or parts.throttle.park_if_paused(handle, request):
        return DEFERRED
    if not parts.ingest_gate.is_open:
        return api.Declined()
    generation = parts.state.descriptor.generation
    command = PackedIngestCommand(
        parts.proposals.term, generation, at, request.lowest, request.highest, request.writes
    )
    parts.proposals.propose(command, handle)
    return DEFERRED


def on_finish_ingest(parts: Parts, request: api.FinishIngest, handle: Handle) -> Reply:
    """Propose a command even if nothing is pending here, because the followers may not have stored all of it."""
    if (moved := parts.boundaries.check_span(request.start, request.end)) is not None:
        return moved
    if not parts.ingest_gate.is_nearly_stored(request.start, request.end):
        return api.Declined()
    generation = parts.state.descriptor.generation
    command = FinishIngestCommand(parts.proposals.term, generation, request.start, request.end, waits=True)
    parts.proposals.propose(command, handle)
    return DEFERRED


def complete(parts: Parts, proposal: Proposal, effect: Effect) -> None:
    assert isinstance(proposal.command, PackedIngestCommand)
    if effect.verdict is Verdict.TOO_OLD:
        parts.proposals.respond(proposal, api.Wounded(reasons.OUTLIVED_VERSIONS))
    else:
        parts.proposals.respond(proposal, api.Prepared(proposal.command.at))
