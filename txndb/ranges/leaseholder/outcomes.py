"""Records and reports whether transactions have committed.

Each attempt (try) of a transaction has at most one outcome. It is stored in the range of the attempt's *anchor*, one of
its written keys. A one-phase commit or a `Decide` records COMMITTED (M5), and recovery records ABORTED (M7). Whichever
comes first in the log wins, and all requests are answered with the recorded outcome.

A parallel commit may have succeeded without a record. Before recovery aborts one, it must therefore *fence* one of its
keys, which prevents that key from ever being prepared (M8).
"""

from __future__ import annotations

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
from txndb.ranges.leaseholder.boundaries import Boundaries
from txndb.ranges.leaseholder.commit_wait import CommitWait
from txndb.ranges.leaseholder.locking import Locking
from txndb.ranges.leaseholder.proposals import Proposal, Proposals
from txndb.ranges.leaseholder.replies import DEFERRED, Reply
from txndb.ranges.leaseholder.timestamps import Timestamps
from txndb.ranges.leaseholder.waits import Waits
from txndb.ranges.locks import LOWEST_BOUND, EntryState, LockTable
from txndb.ranges.outputs import Handle
from txndb.ranges.state import Effect, RangeState, Verdict


class Outcomes:
    """Handles the requests that record, look up or clean up a transaction's outcome (committed or aborted).

    These are `Decide`, `Recover`, `Fence`, `Forget` and `ForgetMany`.
    """

    def __init__(
        self,
        *,
        state: RangeState,
        locks: LockTable,
        locking: Locking,
        boundaries: Boundaries,
        timestamps: Timestamps,
        waits: Waits,
        proposals: Proposals,
        commit_wait: CommitWait,
    ) -> None:
        self._state = state
        self._locks = locks
        self._locking = locking
        self._boundaries = boundaries
        self._timestamps = timestamps
        self._waits = waits
        self._proposals = proposals
        self._commit_wait = commit_wait

    def reply_if_decided(self, attempt: AttemptId, anchor: bytes, handle: Handle) -> Reply | None:
        """Reply with the attempt's outcome if one is recorded or proposed here, and otherwise return None.

        Handlers call this before they look at locks, which makes it safe to send a commit again (C2).
        """
        if not self._state.descriptor.contains(anchor):
            return None
        record = self._state.outcome(attempt, anchor)
        if record is not None:
            outcome = api.Outcome(record.status, record.at, record.participants)
            if self._timestamps.wait_us_until_past(record.at):  # The response makes the commit visible (T3).
                self._commit_wait.finish_when_past(record.at, None, [handle], outcome)
                return DEFERRED
            return outcome
        proposal = self._proposals.by_attempt.get(attempt)
        if proposal is not None and isinstance(
            proposal.command, OnePhaseCommand | DecideCommand | AbortCommand
        ):
            proposal.handles.append(handle)
            return DEFERRED
        return None

    # -- recording an outcome --------------------------------------------------------------------------------

    def on_decide(self, request: api.Decide, handle: Handle) -> Reply:
        attempt = request.txn.attempt
        if (moved := self._boundaries.check_keys([request.anchor])) is not None:
            return moved
        if (reply := self.reply_if_decided(attempt, request.anchor, handle)) is not None:
            return reply
        if attempt not in self._state.prepares:
            return api.Wounded("its prepare record at the anchor is gone", request.anchor)
        if attempt in self._proposals.by_attempt:
            return self._waits.for_attempt(attempt, handle, request)
        if self._timestamps.park_if_future(request.at, handle, request):
            return DEFERRED
        command = DecideCommand(
            term=self._proposals.term,
            generation=self._state.descriptor.generation,
            attempt=attempt,
            at=request.at,
            anchor=request.anchor,
            participants=request.participants,
        )
        entry = self._locks.entries.get(attempt)
        self._proposals.propose(command, handle, self.complete, attempts=(attempt,), entry=entry)
        return DEFERRED

    def on_recover(self, request: api.Recover, handle: Handle) -> Reply:
        attempt = request.attempt
        if (moved := self._boundaries.check_keys([request.anchor])) is not None:
            return moved
        if (reply := self.reply_if_decided(attempt, request.anchor, handle)) is not None:
            return reply
        if attempt in self._proposals.by_attempt:
            return self._waits.for_attempt(attempt, handle, request)
        if self._state.too_old(attempt) and attempt not in self._state.prepares:
            return _unknown_outcome()
        if not request.force and (prepared := self._state.undecided(attempt)) is not None:
            return api.Undecided(prepared.txn, prepared.listed_keys)
        command = AbortCommand(
            term=self._proposals.term,
            generation=self._state.descriptor.generation,
            attempt=attempt,
            anchor=request.anchor,
            force=request.force,
        )
        entry = self._locks.entries.get(attempt)
        self._proposals.propose(command, handle, self.complete, attempts=(attempt,), entry=entry)
        return DEFERRED

    def complete(self, proposal: Proposal, effect: Effect) -> None:
        """Answer an applied one-phase commit, `Decide` or abort with the recorded outcome, after commit wait (T3)."""
        if effect.verdict is Verdict.PREPARED:
            # The abort met a parallel commit. The sender asks again, and is then answered `Undecided` (M8).
            self._proposals.respond(proposal, api.Moved([]))
            return
        (attempt,) = proposal.attempts
        entry = None if proposal.entry is None else self._locks.entries.get(attempt)
        record = effect.outcome
        if record is None:
            if entry is not None and entry.state is EntryState.PROPOSED:
                self._locking.end(entry)
            if effect.verdict is Verdict.NO_RECORD:
                self._proposals.respond(proposal, api.Wounded("its prepare record at the anchor is gone"))
            else:
                self._proposals.respond(proposal, _unknown_outcome())
        elif attempt in self._state.prepares:
            # The attempt has several parts here. It keeps its locks while they are resolved one by one.
            if entry is not None:
                entry.commit_ts = record.at
            outcome = api.Outcome(record.status, record.at, record.participants)
            self._commit_wait.finish_when_past(record.at, None, proposal.handles, outcome)
        else:
            if entry is not None:
                entry.state = EntryState.COMMITTING
                entry.bound = record.at or LOWEST_BOUND
            descriptor = self._state.descriptor
            outcome = api.Outcome(
                record.status, record.at, record.participants, descriptor.start, descriptor.end
            )
            self._commit_wait.finish_when_past(record.at, entry, proposal.handles, outcome)

    # -- fences ----------------------------------------------------------------------------------------------

    def on_fence(self, request: api.Fence, handle: Handle) -> Reply:
        attempt = request.attempt
        if (moved := self._boundaries.check_keys(request.keys)) is not None:
            return moved
        if attempt in self._proposals.by_attempt:
            return self._waits.for_attempt(attempt, handle, request)
        missing = self._state.unprepared(attempt, request.keys)
        if not missing:
            return api.Prepared(self._state.prepares[attempt].bound)
        command = FenceCommand(self._proposals.term, self._state.descriptor.generation, attempt, missing[0])
        self._proposals.propose(command, handle, self._complete_fence, attempts=(attempt,))
        return DEFERRED

    def _complete_fence(self, proposal: Proposal, effect: Effect) -> None:
        is_fenced = effect.verdict is Verdict.APPLIED
        self._proposals.respond(proposal, api.Fenced() if is_fenced else api.Moved([]))

    # -- forgetting the participants of a decision -----------------------------------------------------------

    def on_forget(self, request: api.Forget, handle: Handle) -> Reply:
        attempt = request.attempt
        if (moved := self._boundaries.check_keys([request.anchor])) is not None:
            return moved
        if attempt in self._proposals.by_attempt:
            return self._waits.for_attempt(attempt, handle, request)
        record = self._state.outcome(attempt, request.anchor)
        if record is None or not record.participants:
            return api.Ok()
        command = ForgetCommand(
            self._proposals.term, self._state.descriptor.generation, attempt, request.anchor
        )
        self._proposals.propose(command, handle, attempts=(attempt,))
        return DEFERRED

    def on_forget_many(self, request: api.ForgetMany, handle: Handle) -> Reply:
        attempts = [attempt for attempt in request.attempts if attempt in self._state.decisions]
        if not attempts:
            return api.Ok()
        command = ForgetManyCommand(self._proposals.term, self._state.descriptor.generation, attempts)
        self._proposals.propose(command, handle)
        return DEFERRED


def _unknown_outcome() -> api.Outcome:
    """Return the response for an attempt that is so old that its record may have been collected (M6)."""
    return api.Outcome(api.OutcomeStatus.UNKNOWN_TOO_OLD, Timestamp(0), [])
