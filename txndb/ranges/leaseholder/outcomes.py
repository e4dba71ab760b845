"""Records and reports whether transactions have committed.

Each attempt (try) of a transaction has at most one outcome. It is stored in the range of the attempt's *anchor*, one of
its written keys. A one-phase commit or a `Decide` records COMMITTED (M5), and recovery records ABORTED (M7). Whichever
comes first in the log wins, and all requests are answered with the recorded outcome.

A parallel commit may have succeeded without a record. Before recovery aborts one, it must therefore *fence* one of its
keys, which prevents that key from ever being prepared (M8).
"""

from __future__ import annotations

from txndb.exceptions import reasons
from txndb.primitives.ids import AttemptId, Timestamp
from txndb.ranges import api
from txndb.ranges.command import (
    AbortCommand,
    DecideCommand,
    FenceCommand,
    ForgetCommand,
    ForgetManyCommand,
    OnePhaseCommand,
)
from txndb.ranges.leaseholder.parts import Parts
from txndb.ranges.leaseholder.proposals import Proposal
from txndb.ranges.leaseholder.replies import DEFERRED, Reply
from txndb.ranges.locks import LOWEST_BOUND, EntryState
from txndb.ranges.outputs import Handle
from txndb.ranges.state import Effect, Verdict


def reply_if_decided(parts: Parts, attempt: AttemptId, anchor: bytes, handle: Handle) -> Reply | None:
    """Reply with the attempt's outcome if one is recorded or proposed here, and otherwise return None.

    Handlers call this before they look at locks, which makes it safe to send a commit again (C2).
    """
    if not parts.state.descriptor.contains(anchor):
        return None
    record = parts.state.outcome(attempt, anchor)
    if record is not None:
        outcome = api.Outcome(record.status, record.at, record.participants)
        if parts.timestamps.wait_us_until_past(record.at):  # The response makes the commit visible (T3).
            parts.commit_wait.finish_when_past(record.at, None, [handle], outcome)
            return DEFERRED
        return outcome
    proposal = parts.proposals.by_attempt.get(attempt)
    if proposal is not None and isinstance(proposal.command, OnePhaseCommand | DecideCommand | AbortCommand):
        proposal.handles.append(handle)
        return DEFERRED
    return None


# -- recording an outcome ------------------------------------------------------------------------------------


def on_decide(parts: Parts, request: api.Decide, handle: Handle) -> Reply:
    attempt = request.txn.attempt
    if (moved := parts.boundaries.check_keys([request.anchor])) is not None:
        return moved
    if (reply := reply_if_decided(parts, attempt, request.anchor, handle)) is not None:
        return reply
    if attempt not in parts.state.prepares:
        return api.Wounded(reasons.ANCHOR_PREPARE_GONE, request.anchor)
    if attempt in parts.proposals.by_attempt:
        return parts.waits.for_attempt(attempt, handle, request)
    if parts.timestamps.park_if_future(request.at, handle, request):
        return DEFERRED
    if not request.is_from_gateway and parts.locking.park_until_recalled(attempt, handle, request):
        return DEFERRED
    command = DecideCommand(
        term=parts.proposals.term,
        generation=parts.state.descriptor.generation,
        attempt=attempt,
        at=request.at,
        anchor=request.anchor,
        participants=request.participants,
    )
    entry = parts.locks.entries.get(attempt)
    parts.proposals.propose(command, handle, attempts=(attempt,), entry=entry)
    return DEFERRED


def on_recover(parts: Parts, request: api.Recover, handle: Handle) -> Reply:
    attempt = request.attempt
    if (moved := parts.boundaries.check_keys([request.anchor])) is not None:
        return moved
    if (reply := reply_if_decided(parts, attempt, request.anchor, handle)) is not None:
        return reply
    if attempt in parts.proposals.by_attempt:
        return parts.waits.for_attempt(attempt, handle, request)
    if parts.state.too_old(attempt) and attempt not in parts.state.prepares:
        return _unknown_outcome()
    if not request.force and (prepared := parts.state.undecided(attempt)) is not None:
        return api.Undecided(prepared.txn, prepared.listed_keys)
    if not request.is_from_gateway and parts.locking.park_until_recalled(attempt, handle, request):
        return DEFERRED
    command = AbortCommand(
        term=parts.proposals.term,
        generation=parts.state.descriptor.generation,
        attempt=attempt,
        anchor=request.anchor,
        force=request.force,
    )
    entry = parts.locks.entries.get(attempt)
    parts.proposals.propose(command, handle, attempts=(attempt,), entry=entry)
    return DEFERRED


def complete(parts: Parts, proposal: Proposal, effect: Effect) -> None:
    """Answer an applied one-phase commit, `Decide` or abort with the recorded outcome, after commit wait (T3)."""
    if effect.verdict is Verdict.PREPARED:
        # The abort met a parallel commit. The sender asks again, and is then answered `Undecided` (M8).
        parts.proposals.respond(proposal, api.Moved([]))
        return
    (attempt,) = proposal.attempts
    entry = None if proposal.entry is None else parts.locks.entries.get(attempt)
    record = effect.outcome
    if record is None:
        if entry is not None and entry.state is EntryState.PROPOSED:
            parts.locking.end_refused(entry)
        if effect.verdict is Verdict.NO_RECORD:
            parts.proposals.respond(proposal, api.Wounded(reasons.ANCHOR_PREPARE_GONE))
        else:
            parts.proposals.respond(proposal, _unknown_outcome())
    elif attempt in parts.state.prepares:
        # The attempt has several parts here. It keeps its locks while they are resolved one by one.
        if entry is not None:
            entry.commit_ts = record.at
        outcome = api.Outcome(record.status, record.at, record.participants)
        parts.commit_wait.finish_when_past(record.at, None, proposal.handles, outcome)
    else:
        if entry is not None:
            entry.state = EntryState.COMMITTING
            entry.bound = record.at or LOWEST_BOUND
        descriptor = parts.state.descriptor
        outcome = api.Outcome(record.status, record.at, record.participants, descriptor.start, descriptor.end)
        parts.commit_wait.finish_when_past(record.at, entry, proposal.handles, outcome)


# -- fences --------------------------------------------------------------------------------------------------


def on_fence(parts: Parts, request: api.Fence, handle: Handle) -> Reply:
    attempt = request.attempt
    if (moved := parts.boundaries.check_keys(request.keys)) is not None:
        return moved
    if attempt in parts.proposals.by_attempt:
        return parts.waits.for_attempt(attempt, handle, request)
    missing = parts.state.unprepared(attempt, request.keys)
    if not missing:
        return api.Prepared(parts.state.prepares[attempt].bound)
    command = FenceCommand(parts.proposals.term, parts.state.descriptor.generation, attempt, missing[0])
    parts.proposals.propose(command, handle, attempts=(attempt,))
    return DEFERRED


def complete_fence(parts: Parts, proposal: Proposal, effect: Effect) -> None:
    is_fenced = effect.verdict is Verdict.APPLIED
    parts.proposals.respond(proposal, api.Fenced() if is_fenced else api.Moved([]))


# -- forgetting the participants of a decision ---------------------------------------------------------------


def on_forget(parts: Parts, request: api.Forget, handle: Handle) -> Reply:
    attempt = request.attempt
    if (moved := parts.boundaries.check_keys([request.anchor])) is not None:
        return moved
    if attempt in parts.proposals.by_attempt:
        return parts.waits.for_attempt(attempt, handle, request)
    record = parts.state.outcome(attempt, request.anchor)
    if record is None or not record.participants:
        return api.Ok()
    command = ForgetCommand(parts.proposals.term, parts.state.descriptor.generation, attempt, request.anchor)
    parts.proposals.propose(command, handle, attempts=(attempt,))
    return DEFERRED


def on_forget_many(parts: Parts, request: api.ForgetMany, handle: Handle) -> Reply:
    attempts = [attempt for attempt in request.attempts if attempt in parts.state.decisions]
    if not attempts:
        return api.Ok()
    command = ForgetManyCommand(parts.proposals.term, parts.state.descriptor.generation, attempts)
    parts.proposals.propose(command, handle)
    return DEFERRED


def _unknown_outcome() -> api.Outcome:
    """Return the response for an attempt that is so old that its record may have been collected (M6)."""
    return api.Outcome(api.OutcomeStatus.UNKNOWN_TOO_OLD, Timestamp(0), [])
