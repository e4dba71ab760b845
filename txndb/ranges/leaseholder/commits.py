"""One-phase commits and prepares, which put a transaction's writes into the log.

Both fix a *bound*: the lowest timestamp at which the writes may commit in this range (M3). A one-phase commit uses its
bound as the commit timestamp (M2). After a prepare, the commit timestamp is the highest bound of all ranges. A large
transaction is *staged*: it prepares many parts without a bound, and fixes the bound last, so that readers wait briefly.

The bound is chosen, proposed and recorded in the lock entry in one step, so no read can come in between.
"""

from __future__ import annotations

from itertools import filterfalse

import msgspec

from txndb.exceptions import reasons
from txndb.primitives.ids import Timestamp
from txndb.ranges import api
from txndb.ranges.command import Command, FixBoundCommand, OnePhaseCommand, PrepareCommand
from txndb.ranges.leaseholder import commit_locks, outcomes
from txndb.ranges.leaseholder.parts import Parts
from txndb.ranges.leaseholder.proposals import Proposal
from txndb.ranges.leaseholder.replies import DEFERRED, Reply
from txndb.ranges.lockitems import EXCLUSIVE, SHARED, is_existence_key_of_any
from txndb.ranges.locks import EntryState, LockEntry
from txndb.ranges.outputs import Handle
from txndb.ranges.state import UNBOUNDED, Effect, Verdict


class _Admitted(msgspec.Struct):
    """The lock entry and the lowest commit timestamp of a request that has passed all checks.

    They are valid only until the leaseholder handles another event, so the request must be proposed at once.
    """

    entry: LockEntry
    bound: Timestamp


# -- requests ------------------------------------------------------------------------------------------------


def on_one_phase(parts: Parts, request: api.OnePhase, handle: Handle) -> Reply:
    attempt = request.txn.attempt
    if (reply := outcomes.reply_if_decided(parts, attempt, request.anchor, handle)) is not None:
        return reply
    # The commit timestamp must lie within the catalog lease, from `not_before` to `not_after` (D1).
    admitted = _admit(parts, request, max(request.candidate, request.not_before), handle)
    if not isinstance(admitted, _Admitted):
        return admitted
    entry = admitted.entry
    commit_ts = admitted.bound
    if commit_ts > request.not_after:
        if parts.locking.park_until_recalled(attempt, handle, request):
            return DEFERRED
        refusal = api.Wounded(reasons.PAST_VALIDITY, request.anchor)
        parts.locking.end_refused(entry, refusal)
        return refusal
    command = OnePhaseCommand(
        term=parts.proposals.term,
        generation=parts.state.descriptor.generation,
        attempt=attempt,
        at=commit_ts,
        anchor=request.anchor,
        writes=request.writes,
    )
    parts.proposals.propose(command, handle, attempts=(attempt,), entry=entry)
    parts.locking.begin_commit(entry, commit_ts, request)
    return DEFERRED


def on_prepare(parts: Parts, request: api.Prepare, handle: Handle) -> Reply:
    attempt = request.txn.attempt
    if (reply := outcomes.reply_if_decided(parts, attempt, request.anchor, handle)) is not None:
        return reply
    prepared = parts.state.prepares.get(attempt)
    if prepared is not None and not parts.state.unprepared(attempt, list(map(api.key_of, request.writes))):
        # The request is a duplicate. After a split, the record answers only for this half (R3).
        moved = parts.boundaries.check_keys([key for key, _ in request.writes])
        return moved or api.Prepared(prepared.bound)
    admitted = _admit(parts, request, request.candidate, handle)
    if not isinstance(admitted, _Admitted):
        return admitted
    entry = admitted.entry
    if request.parallel and admitted.bound > request.not_after:
        # The bound may become the commit timestamp, which a parallel commit does not check again (M8, D1).
        return api.Wounded(reasons.PAST_VALIDITY, request.anchor)
    command = PrepareCommand(
        term=parts.proposals.term,
        generation=parts.state.descriptor.generation,
        txn=request.txn,
        bound=admitted.bound,
        anchor=request.anchor,
        writes=request.writes,
        parallel=request.parallel,
        listed_keys=request.listed_keys,
        carried_locks=_carried_locks(request, entry) if request.parallel and request.locks else [],
    )
    parts.proposals.propose(command, handle, attempts=(attempt,), entry=entry)
    parts.locking.begin_commit(entry, admitted.bound, request)
    return DEFERRED


def _carried_locks(request: api.Prepare, entry: LockEntry) -> list[tuple[bytes, int]]:
    """Return a parallel commit's locks on the existence keys of its writes, with the modes in which they are held."""
    written = dict(request.writes)
    return [
        (key, EXCLUSIVE if entry.holds_all_exclusive([key]) else SHARED)
        for key, _ in request.locks
        if is_existence_key_of_any(key, written)
    ]


def on_fix_bound(parts: Parts, request: api.FixBound, handle: Handle) -> Reply:
    """Choose the lowest commit timestamp for a large transaction whose writes have all been prepared (M3).

    From then on, reads of its keys at or above that timestamp wait for its outcome.
    """
    attempt = request.txn.attempt
    if (reply := outcomes.reply_if_decided(parts, attempt, request.anchor, handle)) is not None:
        return reply
    if (moved := parts.boundaries.check_keys([request.key])) is not None:
        return moved
    descriptor = parts.state.descriptor
    prepared = parts.state.prepares.get(attempt)
    if prepared is None:
        # This range lies between two keys of a part, or the attempt has an outcome, which the anchor reports.
        return api.BoundFixed(Timestamp(0), descriptor.start, descriptor.end)
    if prepared.is_complete:
        return api.BoundFixed(prepared.bound, descriptor.start, descriptor.end)
    if attempt in parts.proposals.by_attempt:
        return parts.waits.for_attempt(attempt, handle, request)
    if parts.boundaries.pending_split is not None:
        return parts.waits.for_descriptor(handle, request)
    bound = parts.timestamps.choose_bound(request.candidate)
    if (reply := parts.timestamps.admit_commit(bound, handle, request)) is not None:
        return reply
    entry = parts.locks.entries.get(attempt)
    command = FixBoundCommand(parts.proposals.term, descriptor.generation, attempt, bound)
    parts.proposals.propose(command, handle, attempts=(attempt,), entry=entry)
    if entry is not None:
        entry.bound = min(entry.bound, bound)
    return DEFERRED


# -- the checks before a proposal ----------------------------------------------------------------------------


def _admit(
    parts: Parts, request: api.CommitRequest, candidate: Timestamp, handle: Handle
) -> _Admitted | Reply:
    """Check a commit request's keys, its locks and the clock, and choose its lowest commit timestamp.

    If it cannot be proposed yet or at all, return the reply to give instead.
    """
    boundaries = parts.boundaries
    written = list(map(api.key_of, request.writes))
    moved = boundaries.check_keys([*written, *map(api.key_of, request.locks)])
    if moved is None and request.locks:
        moved = boundaries.check_locked_spans(request.locks)
    if moved is not None:
        return moved

    entry = _find_entry(parts, request, handle)
    if not isinstance(entry, LockEntry):
        return entry
    if request.unlocked:
        written = list(filterfalse(set(request.unlocked).__contains__, written))
    if (written or request.locks) and not entry.protects(request.locks, written):
        return api.Wounded(reasons.LOCKS_INCOMPLETE, request.anchor)

    if boundaries.pending_split is not None and boundaries.split_key() is not None:
        return parts.waits.for_descriptor(handle, request)
    if parts.leadership.config_index() > parts.state.applied_index:
        # The command would be rejected behind that entry (C1), and a lease transfer meanwhile would drop its locks.
        return parts.waits.for_descriptor(handle, request)
    if parts.throttle.park_if_paused(handle, request):
        return DEFERRED

    if isinstance(request, api.Prepare) and request.staged:
        return _Admitted(entry, UNBOUNDED)
    bound = parts.timestamps.choose_bound(candidate)
    if (reply := parts.timestamps.admit_commit(bound, handle, request)) is not None:
        return reply
    if request.unlocked or request.absent:
        if (declined := commit_locks.decline(request, entry, parts.locks, parts.state)) is not None:
            return declined
    return _Admitted(entry, bound)


def _find_entry(parts: Parts, request: api.CommitRequest, handle: Handle) -> LockEntry | Reply:
    """Return the transaction's lock-table entry if its commit request may be proposed, or else the
    reply to give.
    """
    attempt = request.txn.attempt
    entry: LockEntry | None
    if request.unlocked and not request.token:
        if not parts.leadership.lease_valid():
            # No earlier request has shown that there is a quorum. Without one, a proposal's outcome is unknown.
            return parts.waits.for_lease_renewal(handle, request)
        entry = parts.locks.entries.get(attempt) or parts.locks.new_entry(request.txn)
    else:
        entry = parts.locks.find(attempt, request.token)
    if entry is None:
        return parts.locking.explain_loss(request.txn.attempt, request.token, request.anchor)
    if entry.resolved_until:
        # This is a late duplicate. A split would overlook its writes among the keys that are resolved (R4).
        return api.Wounded(reasons.BEING_RESOLVED)
    if entry.state is EntryState.ACTIVE:
        if parts.state.too_old(attempt):  # The command would be rejected when it applies (M6).
            refusal = api.Wounded(reasons.OUTLIVED_RETENTION)
            parts.locking.end_refused(entry, refusal)
            return refusal
        return entry
    if isinstance(request, api.Prepare) and _accepts_another_part(parts, entry):
        if request.parallel or request.unlocked:
            # Two ranges were merged, and the first part's bound does not hold for this part.
            return commit_locks.BUSY
        return entry
    proposal = parts.proposals.by_attempt.get(attempt)
    if proposal is not None and _is_duplicate(request, proposal.command):
        proposal.handles.append(handle)
        return DEFERRED
    return parts.waits.for_attempt(attempt, handle, request)


def _accepts_another_part(parts: Parts, entry: LockEntry) -> bool:
    # A part that is proposed behind a resolve in flight would stay prepared without a lock.
    if entry.state is not EntryState.PREPARED or entry.attempt in parts.proposals.by_attempt:
        return False
    prepared = parts.state.prepares.get(entry.attempt)
    return prepared is None or not prepared.is_complete


# -- applied commands ----------------------------------------------------------------------------------------


def complete_prepare(parts: Parts, proposal: Proposal, effect: Effect) -> None:
    entry = proposal.entry
    assert entry is not None and isinstance(proposal.command, PrepareCommand)
    if effect.outcome is None and effect.verdict is not Verdict.TOO_OLD:
        entry.state = EntryState.PREPARED
        entry.writes.update(dict.fromkeys(map(api.key_of, effect.part)))
        if parts.locks.queue and parts.locks.may_block(entry):
            parts.locking.hurry([entry])
        parts.proposals.respond(proposal, api.Prepared(proposal.command.bound))
        return
    refusal = api.Wounded(reasons.OUTLIVED_RETENTION if effect.outcome is None else reasons.RECOVERED)
    if entry.attempt in parts.state.prepares:
        entry.state = EntryState.PREPARED  # Its earlier parts stay prepared until recovery ends them (M7).
    else:
        parts.locking.end_refused(entry, refusal)
    parts.proposals.respond(proposal, refusal)


def complete_fix_bound(parts: Parts, proposal: Proposal, effect: Effect) -> None:
    (attempt,) = proposal.attempts
    prepared = parts.state.prepares.get(attempt)
    if prepared is None:  # Recovery has aborted the attempt.
        parts.proposals.respond(proposal, api.Wounded(reasons.PREPARE_GONE))
        return
    descriptor = parts.state.descriptor
    parts.proposals.respond(proposal, api.BoundFixed(prepared.bound, descriptor.start, descriptor.end))


def undo_proposal(parts: Parts, entry: LockEntry) -> None:
    """Return a PROPOSED lock entry to its earlier state, because its Raft command was rejected (R5)."""
    if entry.attempt in parts.state.prepares:
        entry.state = EntryState.PREPARED
    else:
        parts.locks.reactivate(entry)


def _is_duplicate(request: api.CommitRequest, command: Command) -> bool:
    """Whether a proposed command already contains all writes of the request. It may not if a retry divided the writes
    into different parts (C2).
    """
    if not isinstance(command, OnePhaseCommand | PrepareCommand):
        return False
    is_same_kind = isinstance(command, PrepareCommand) == isinstance(request, api.Prepare)
    return is_same_kind and {key for key, _ in request.writes} <= {key for key, _ in command.writes}
