"""One-phase commits and prepares, which put a transaction's writes into the log.

Both fix a *bound*: the lowest timestamp at which the writes may commit in this range (M3). A one-phase commit uses its
bound as the commit timestamp (M2). After a prepare, the commit timestamp is the highest bound of all ranges. A large
transaction is *staged*: it prepares many parts without a bound, and fixes the bound last, so that readers wait briefly.

The bound is chosen, proposed and recorded in the lock entry in one step, so no read can come in between.
"""

from __future__ import annotations

from itertools import filterfalse
from typing import Final

import msgspec

from txndb.primitives.ids import Timestamp
from txndb.ranges import api
from txndb.ranges.command import Command, FixBoundCommand, OnePhaseCommand, PrepareCommand
from txndb.ranges.leaseholder import commit_locks
from txndb.ranges.leaseholder.boundaries import Boundaries
from txndb.ranges.leaseholder.locking import Locking
from txndb.ranges.leaseholder.outcomes import Outcomes
from txndb.ranges.leaseholder.proposals import Leadership, Proposal, Proposals
from txndb.ranges.leaseholder.replies import DEFERRED, Reply
from txndb.ranges.leaseholder.throttle import WriteThrottle
from txndb.ranges.leaseholder.timestamps import Timestamps
from txndb.ranges.leaseholder.waits import Waits
from txndb.ranges.locks import EntryState, LockEntry, LockTable
from txndb.ranges.outputs import Handle
from txndb.ranges.state import UNBOUNDED, Effect, RangeState, Verdict

_CATALOG_LEASE_ENDED: Final = "its catalog lease ended before its commit timestamp"


class _Admitted(msgspec.Struct):
    """The lock entry and the lowest commit timestamp of a request that has passed all checks.

    They are valid only until the leaseholder handles another event, so the request must be proposed at once.
    """

    entry: LockEntry
    bound: Timestamp


class Commits:
    """The leaseholder's side of committing: it checks and proposes `OnePhase`, `Prepare` and `FixBound` requests."""

    def __init__(
        self,
        *,
        state: RangeState,
        leadership: Leadership,
        locks: LockTable,
        locking: Locking,
        boundaries: Boundaries,
        timestamps: Timestamps,
        waits: Waits,
        proposals: Proposals,
        throttle: WriteThrottle,
        outcomes: Outcomes,
    ) -> None:
        self._state = state
        self._leadership = leadership
        self._locks = locks
        self._locking = locking
        self._boundaries = boundaries
        self._timestamps = timestamps
        self._waits = waits
        self._proposals = proposals
        self._throttle = throttle
        self._outcomes = outcomes

    # -- requests --------------------------------------------------------------------------------------------

    def on_one_phase(self, request: api.OnePhase, handle: Handle) -> Reply:
        attempt = request.txn.attempt
        if (reply := self._outcomes.reply_if_decided(attempt, request.anchor, handle)) is not None:
            return reply
        # The commit timestamp must lie within the catalog lease, from `not_before` to `not_after` (D1).
        admitted = self._admit(request, max(request.candidate, request.not_before), handle)
        if not isinstance(admitted, _Admitted):
            return admitted
        entry = admitted.entry
        commit_ts = admitted.bound
        if commit_ts > request.not_after:
            self._locking.end(entry)
            return api.Wounded(_CATALOG_LEASE_ENDED, request.anchor)
        command = OnePhaseCommand(
            term=self._proposals.term,
            generation=self._state.descriptor.generation,
            attempt=attempt,
            at=commit_ts,
            anchor=request.anchor,
            writes=request.writes,
        )
        self._proposals.propose(command, handle, self._outcomes.complete, attempts=(attempt,), entry=entry)
        self._locking.begin_commit(entry, commit_ts, request)
        return DEFERRED

    def on_prepare(self, request: api.Prepare, handle: Handle) -> Reply:
        attempt = request.txn.attempt
        if (reply := self._outcomes.reply_if_decided(attempt, request.anchor, handle)) is not None:
            return reply
        prepared = self._state.prepares.get(attempt)
        if prepared is not None and not self._state.unprepared(
            attempt, list(map(api.key_of, request.writes))
        ):
            # The request is a duplicate. After a split, the record answers only for this half (R3).
            moved = self._boundaries.check_keys([key for key, _ in request.writes])
            return moved or api.Prepared(prepared.bound)
        admitted = self._admit(request, request.candidate, handle)
        if not isinstance(admitted, _Admitted):
            return admitted
        entry = admitted.entry
        if request.parallel and admitted.bound > request.not_after:
            # The bound may become the commit timestamp, which a parallel commit does not check again (M8, D1).
            return api.Wounded(_CATALOG_LEASE_ENDED, request.anchor)
        command = PrepareCommand(
            term=self._proposals.term,
            generation=self._state.descriptor.generation,
            txn=request.txn,
            bound=admitted.bound,
            anchor=request.anchor,
            writes=request.writes,
            parallel=request.parallel,
            listed_keys=request.listed_keys,
        )
        self._proposals.propose(command, handle, self._complete_prepare, attempts=(attempt,), entry=entry)
        self._locking.begin_commit(entry, admitted.bound, request)
        return DEFERRED

    def on_fix_bound(self, request: api.FixBound, handle: Handle) -> Reply:
        """Choose the lowest commit timestamp for a large transaction whose writes have all been prepared (M3).

        From then on, reads of its keys at or above that timestamp wait for its outcome.
        """
        attempt = request.txn.attempt
        if (reply := self._outcomes.reply_if_decided(attempt, request.anchor, handle)) is not None:
            return reply
        if (moved := self._boundaries.check_keys([request.key])) is not None:
            return moved
        descriptor = self._state.descriptor
        prepared = self._state.prepares.get(attempt)
        if prepared is None:
            # This range lies between two keys of a part, or the attempt has an outcome, which the anchor reports.
            return api.BoundFixed(Timestamp(0), descriptor.start, descriptor.end)
        if prepared.is_complete:
            return api.BoundFixed(prepared.bound, descriptor.start, descriptor.end)
        if attempt in self._proposals.by_attempt:
            return self._waits.for_attempt(attempt, handle, request)
        if self._boundaries.pending_split is not None:
            return self._waits.for_split(handle, request)
        bound = self._timestamps.choose_bound(request.candidate)
        if (reply := self._timestamps.admit_commit(bound, handle, request)) is not None:
            return reply
        entry = self._locks.entries.get(attempt)
        command = FixBoundCommand(self._proposals.term, descriptor.generation, attempt, bound)
        self._proposals.propose(command, handle, self._complete_fix_bound, attempts=(attempt,), entry=entry)
        if entry is not None:
            entry.bound = min(entry.bound, bound)
        return DEFERRED

    # -- the checks before a proposal ------------------------------------------------------------------------

    def _admit(self, request: api.CommitRequest, candidate: Timestamp, handle: Handle) -> _Admitted | Reply:
        """Check a commit request's keys, its locks and the clock, and choose its lowest commit timestamp.

        If it cannot be proposed yet or at all, return the reply to give instead.
        """
        boundaries = self._boundaries
        written = list(map(api.key_of, request.writes))
        moved = boundaries.check_keys([*written, *map(api.key_of, request.locks)])
        if moved is None and request.locks:
            moved = boundaries.check_locked_spans(request.locks)
        if moved is not None:
            return moved

        entry = self._find_entry(request, handle)
        if not isinstance(entry, LockEntry):
            return entry
        if request.unlocked:
            written = list(filterfalse(set(request.unlocked).__contains__, written))
        if (written or request.locks) and not entry.protects(request.locks, written):
            return api.Wounded("its locks do not cover what it commits", request.anchor)

        if boundaries.pending_split is not None and boundaries.split_key() is not None:
            return self._waits.for_split(handle, request)
        if self._throttle.until_us and self._throttle.park_if_paused(handle, request):
            return DEFERRED

        if isinstance(request, api.Prepare) and request.staged:
            return _Admitted(entry, UNBOUNDED)
        bound = self._timestamps.choose_bound(candidate)
        if (reply := self._timestamps.admit_commit(bound, handle, request)) is not None:
            return reply
        if request.unlocked or request.absent:
            if (declined := commit_locks.decline(request, entry, self._locks, self._state)) is not None:
                return declined
        return _Admitted(entry, bound)

    def _find_entry(self, request: api.CommitRequest, handle: Handle) -> LockEntry | Reply:
        """Return the transaction's lock-table entry if its commit request may be proposed, or else the
        reply to give.
        """
        attempt = request.txn.attempt
        entry: LockEntry | None
        if request.unlocked and not request.token:
            if not self._leadership.lease_valid():
                # No earlier request has shown that there is a quorum. Without one, a proposal's outcome is unknown.
                return self._waits.for_lease_renewal(handle, request)
            entry = self._locks.entries.get(attempt) or self._locks.new_entry(request.txn)
        else:
            entry = self._locks.find(attempt, request.token)
        if entry is None:
            return self._locking.explain_loss(attempt, request.anchor)
        if entry.resolved_until:
            # This is a late duplicate. A split would overlook its writes among the keys that are resolved (R4).
            return api.Wounded("its outcome is being resolved")
        if entry.state is EntryState.ACTIVE:
            if self._state.too_old(attempt):  # The command would be rejected when it applies (M6).
                self._locking.end(entry)
                return api.Wounded(api.OUTLIVED_RETENTION)
            return entry
        if isinstance(request, api.Prepare) and self._accepts_another_part(entry):
            if request.parallel or request.unlocked:
                # Two ranges were merged, and the first part's bound does not hold for this part.
                return commit_locks.BUSY
            return entry
        proposal = self._proposals.by_attempt.get(attempt)
        if proposal is not None and _is_duplicate(request, proposal.command):
            proposal.handles.append(handle)
            return DEFERRED
        return self._waits.for_attempt(attempt, handle, request)

    def _accepts_another_part(self, entry: LockEntry) -> bool:
        # A part that is proposed behind a resolve in flight would stay prepared without a lock.
        if entry.state is not EntryState.PREPARED or entry.attempt in self._proposals.by_attempt:
            return False
        prepared = self._state.prepares.get(entry.attempt)
        return prepared is None or not prepared.is_complete

    # -- applied commands ------------------------------------------------------------------------------------

    def _complete_prepare(self, proposal: Proposal, effect: Effect) -> None:
        entry = proposal.entry
        assert entry is not None and isinstance(proposal.command, PrepareCommand)
        if effect.outcome is None and effect.verdict is not Verdict.TOO_OLD:
            entry.state = EntryState.PREPARED
            entry.writes.update(dict.fromkeys(map(api.key_of, effect.part)))
            self._proposals.respond(proposal, api.Prepared(proposal.command.bound))
            return
        if entry.attempt in self._state.prepares:
            entry.state = (
                EntryState.PREPARED
            )  # Its earlier parts stay prepared until recovery ends them (M7).
        else:
            self._locking.end(entry)
        reason = api.OUTLIVED_RETENTION if effect.outcome is None else "it was aborted by recovery"
        self._proposals.respond(proposal, api.Wounded(reason))

    def _complete_fix_bound(self, proposal: Proposal, effect: Effect) -> None:
        (attempt,) = proposal.attempts
        prepared = self._state.prepares.get(attempt)
        if prepared is None:  # Recovery has aborted the attempt.
            self._proposals.respond(proposal, api.Wounded("its prepare record is gone"))
            return
        descriptor = self._state.descriptor
        self._proposals.respond(proposal, api.BoundFixed(prepared.bound, descriptor.start, descriptor.end))

    def undo_proposal(self, entry: LockEntry) -> None:
        """Return a PROPOSED lock entry to its earlier state, because its Raft command was rejected (R5)."""
        if entry.attempt in self._state.prepares:
            entry.state = EntryState.PREPARED
        else:
            self._locks.reactivate(entry)


def _is_duplicate(request: api.CommitRequest, command: Command) -> bool:
    """Whether a proposed command already contains all writes of the request. It may not if a retry divided the writes
    into different parts (C2).
    """
    if not isinstance(command, OnePhaseCommand | PrepareCommand):
        return False
    is_same_kind = isinstance(command, PrepareCommand) == isinstance(request, api.Prepare)
    return is_same_kind and {key for key, _ in request.writes} <= {key for key, _ in command.writes}
