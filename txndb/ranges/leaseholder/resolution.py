"""Resolves prepared writes once their outcome is known: they become versions at the commit timestamp, or are dropped.

A large transaction prepares its writes in several parts, and each `Resolve` request handles one of them. A `Settle`
request decides or resolves many parallel commits in one log entry.
"""

from __future__ import annotations

from txndb.primitives.ids import AttemptId, Timestamp
from txndb.ranges import api
from txndb.ranges.command import ResolveCommand, SettleCommand
from txndb.ranges.leaseholder.parts import Parts
from txndb.ranges.leaseholder.proposals import Proposal
from txndb.ranges.leaseholder.replies import DEFERRED, Reply
from txndb.ranges.locks import LOWEST_BOUND, EntryState, LockEntry
from txndb.ranges.outputs import Handle
from txndb.ranges.pacing import POLL_US
from txndb.ranges.state import Effect


def on_resolve(parts: Parts, request: api.Resolve, handle: Handle) -> Reply:
    attempt = request.attempt
    descriptor = parts.state.descriptor
    if not any(descriptor.contains(key) for key in request.keys):
        return api.Moved([descriptor])
    if parts.boundaries.pending_split is not None:
        return parts.waits.for_descriptor(handle, request)
    if attempt in parts.proposals.by_attempt:
        return parts.waits.for_attempt(attempt, handle, request)
    if not request.is_from_gateway and parts.locking.park_until_recalled(attempt, handle, request):
        return DEFERRED
    entry = parts.locks.entries.get(attempt)
    if attempt not in parts.state.prepares:
        if entry is not None and entry.state is EntryState.COMMITTING:
            return parts.waits.for_attempt(attempt, handle, request)
        if entry is not None and entry.state is EntryState.ACTIVE and not request.at:
            parts.locking.end(entry)
        return api.Resolved(descriptor.start, descriptor.end)
    if entry is not None:
        entry.commit_ts = request.at
    if parts.state.prepares[attempt].has_large_parts:
        now_us = parts.time.monotonic_us()
        if not parts.pacer.try_turn(attempt, descriptor.range_id, now_us, is_awaited=bool(parts.locks.queue)):
            return parts.waits.for_time(POLL_US, handle, request)
    command = ResolveCommand(parts.proposals.term, descriptor.generation, attempt, request.at)
    parts.proposals.propose(command, handle, attempts=(attempt,), entry=entry)
    return DEFERRED


def resolve_part(parts: Parts, entry: LockEntry, key: bytes) -> None:
    """Propose making visible the part of a large committed transaction's writes that contains `key`.

    Does nothing if another command for the transaction is in flight.
    """
    attempt = entry.attempt
    if attempt not in parts.proposals.by_attempt:
        command = ResolveCommand(
            term=parts.proposals.term,
            generation=parts.state.descriptor.generation,
            attempt=attempt,
            at=entry.commit_ts,
            key=key,
        )
        parts.proposals.propose(command, None, attempts=(attempt,), entry=entry)


def complete_resolve(parts: Parts, proposal: Proposal, effect: Effect) -> None:
    assert isinstance(proposal.command, ResolveCommand)
    descriptor = parts.state.descriptor
    entry = parts.locks.entries.get(proposal.command.attempt)
    commit_ts = proposal.command.at
    if effect.resume:  # Other parts remain. They stay locked until further requests resolve them.
        if entry is not None:
            _release_part(parts, entry, commit_ts, effect)
        response = api.Resolved(descriptor.start, effect.resume)
        parts.commit_wait.finish_when_past(commit_ts, None, proposal.handles, response)
        return
    parts.pacer.end_turn(proposal.command.attempt, descriptor.range_id)
    if entry is not None:
        entry.state = EntryState.COMMITTING
        entry.bound = commit_ts or entry.bound or LOWEST_BOUND
    response = api.Resolved(descriptor.start, descriptor.end)
    parts.commit_wait.finish_when_past(commit_ts, entry, proposal.handles, response)


def _release_part(parts: Parts, entry: LockEntry, commit_ts: Timestamp, effect: Effect) -> None:
    """Update a large transaction's lock entry after one part of its writes was resolved.

    The part's keys stop counting as pending writes, so that a later split considers only unresolved ones (R4).
    Their locks are released too, if commit wait is over (T3).
    """
    entry.resolved_until = effect.resume
    written = list(map(api.key_of, effect.part))
    for key in list(filter(entry.writes.__contains__, written)):
        del entry.writes[key]
    if parts.timestamps.commit_wait_us(commit_ts) <= 0:
        parts.locks.release_below(entry, written, effect.resume)
        parts.locking.drain()


def on_settle(parts: Parts, request: api.Settle, handle: Handle) -> Reply:
    """Propose one command that decides or resolves several parallel commits.

    A transaction is skipped unless it has exactly one prepare here and no other command in flight.
    """
    if parts.boundaries.pending_split is not None:
        return parts.waits.for_descriptor(handle, request)
    descriptor = parts.state.descriptor
    highest_allowed = parts.timestamps.highest_allowed()
    accepted: dict[AttemptId, api.Settlement] = {}
    for settlement in request.settlements:
        prepared = parts.state.prepares.get(settlement.attempt)
        if prepared is None or len(prepared.parts) != 1 or settlement.attempt in parts.proposals.by_attempt:
            continue
        if settlement.participants:  # It is a decision.
            is_anchored_here = descriptor.start <= prepared.anchor < descriptor.end
            if not is_anchored_here or settlement.at > highest_allowed:
                continue
        accepted[settlement.attempt] = settlement
    if not accepted:
        return api.Settled([], b"", b"")
    command = SettleCommand(parts.proposals.term, descriptor.generation, list(accepted.values()))
    parts.proposals.propose(command, handle, attempts=tuple(accepted))
    return DEFERRED


def complete_settle(parts: Parts, proposal: Proposal, effect: Effect) -> None:
    """Finish an applied `Settle`: release each transaction's locks after its own commit wait, and respond once all
    of these waits are over (T3).
    """
    commits = [(parts.locks.entries.get(settlement.attempt), settlement.at) for settlement in effect.settled]
    # Mark all entries first, because ending one dispatches requests that may meet another.
    for entry, commit_ts in commits:
        if entry is not None:
            entry.state = EntryState.COMMITTING
            entry.bound = commit_ts
    descriptor = parts.state.descriptor
    attempts = [settlement.attempt for settlement in effect.settled]
    response = api.Settled(attempts, descriptor.start, descriptor.end)
    highest_ts = Timestamp(0)
    for entry, commit_ts in commits:
        parts.commit_wait.finish_when_past(commit_ts, entry, [], response)
        highest_ts = max(highest_ts, commit_ts)
    parts.commit_wait.finish_when_past(highest_ts, None, proposal.handles, response)
