"""Resolves prepared writes once their outcome is known: they become versions at the commit timestamp, or are dropped.

A large transaction prepares its writes in several parts, and each `Resolve` request handles one of them. A `Settle`
request decides or resolves many parallel commits in one log entry.
"""

from __future__ import annotations

from txndb.clock import TimeSource
from txndb.primitives.ids import AttemptId, Timestamp
from txndb.ranges import api
from txndb.ranges.command import ResolveCommand, SettleCommand
from txndb.ranges.leaseholder.boundaries import Boundaries
from txndb.ranges.leaseholder.commit_wait import CommitWait
from txndb.ranges.leaseholder.locking import Locking
from txndb.ranges.leaseholder.proposals import Proposal, Proposals
from txndb.ranges.leaseholder.replies import DEFERRED, Reply
from txndb.ranges.leaseholder.timestamps import Timestamps
from txndb.ranges.leaseholder.waits import Waits
from txndb.ranges.locks import LOWEST_BOUND, EntryState, LockEntry, LockTable
from txndb.ranges.outputs import Handle
from txndb.ranges.pacing import POLL_US, ResolvePacer
from txndb.ranges.state import Effect, RangeState


class Resolution:
    """The second phase of two-phase commit: handles `Resolve` and `Settle`, which commit or drop prepared writes."""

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
        pacer: ResolvePacer,
        time: TimeSource,
    ) -> None:
        self._state = state
        self._locks = locks
        self._locking = locking
        self._boundaries = boundaries
        self._timestamps = timestamps
        self._waits = waits
        self._proposals = proposals
        self._commit_wait = commit_wait
        self._pacer = pacer
        self._time = time

    def on_resolve(self, request: api.Resolve, handle: Handle) -> Reply:
        attempt = request.attempt
        descriptor = self._state.descriptor
        if not any(descriptor.contains(key) for key in request.keys):
            return api.Moved([descriptor])
        if self._boundaries.pending_split is not None:
            return self._waits.for_split(handle, request)
        if attempt in self._proposals.by_attempt:
            return self._waits.for_attempt(attempt, handle, request)
        entry = self._locks.entries.get(attempt)
        if attempt not in self._state.prepares:
            if entry is not None and entry.state is EntryState.COMMITTING:
                return self._waits.for_attempt(attempt, handle, request)
            if entry is not None and entry.state is EntryState.ACTIVE and not request.at:
                self._locking.end(entry)
            return api.Resolved(descriptor.start, descriptor.end)
        if entry is not None:
            entry.commit_ts = request.at
        if self._state.prepares[attempt].has_large_parts:
            now_us = self._time.monotonic_us()
            if not self._pacer.try_turn(
                attempt, descriptor.range_id, now_us, is_awaited=bool(self._locks.queue)
            ):
                return self._waits.for_time(POLL_US, handle, request)
        command = ResolveCommand(self._proposals.term, descriptor.generation, attempt, request.at)
        self._proposals.propose(command, handle, self._complete_resolve, attempts=(attempt,), entry=entry)
        return DEFERRED

    def resolve_part(self, entry: LockEntry, key: bytes) -> None:
        """Propose making visible the part of a large committed transaction's writes that contains `key`.

        Does nothing if another command for the transaction is in flight.
        """
        attempt = entry.attempt
        if attempt not in self._proposals.by_attempt:
            command = ResolveCommand(
                term=self._proposals.term,
                generation=self._state.descriptor.generation,
                attempt=attempt,
                at=entry.commit_ts,
                key=key,
            )
            self._proposals.propose(command, None, self._complete_resolve, attempts=(attempt,), entry=entry)

    def _complete_resolve(self, proposal: Proposal, effect: Effect) -> None:
        assert isinstance(proposal.command, ResolveCommand)
        descriptor = self._state.descriptor
        entry = self._locks.entries.get(proposal.command.attempt)
        commit_ts = proposal.command.at
        if effect.resume:  # Other parts remain. They stay locked until further requests resolve them.
            if entry is not None:
                self._release_part(entry, commit_ts, effect)
            response = api.Resolved(descriptor.start, effect.resume)
            self._commit_wait.finish_when_past(commit_ts, None, proposal.handles, response)
            return
        self._pacer.end_turn(proposal.command.attempt, descriptor.range_id)
        if entry is not None:
            entry.state = EntryState.COMMITTING
            entry.bound = commit_ts or entry.bound or LOWEST_BOUND
        response = api.Resolved(descriptor.start, descriptor.end)
        self._commit_wait.finish_when_past(commit_ts, entry, proposal.handles, response)

    def _release_part(self, entry: LockEntry, commit_ts: Timestamp, effect: Effect) -> None:
        """Update a large transaction's lock entry after one part of its writes was resolved.

        The part's keys stop counting as pending writes, so that a later split considers only unresolved ones (R4).
        Their locks are released too, if commit wait is over (T3).
        """
        entry.resolved_until = effect.resume
        written = list(map(api.key_of, effect.part))
        for key in list(filter(entry.writes.__contains__, written)):
            del entry.writes[key]
        if self._timestamps.commit_wait_us(commit_ts) <= 0:
            self._locks.release_below(entry, written, effect.resume)
            self._locking.drain()

    def on_settle(self, request: api.Settle, handle: Handle) -> Reply:
        """Propose one command that decides or resolves several parallel commits.

        A transaction is skipped unless it has exactly one prepare here and no other command in flight.
        """
        if self._boundaries.pending_split is not None:
            return self._waits.for_split(handle, request)
        descriptor = self._state.descriptor
        highest_allowed = self._timestamps.highest_allowed()
        accepted: dict[AttemptId, api.Settlement] = {}
        for settlement in request.settlements:
            prepared = self._state.prepares.get(settlement.attempt)
            if (
                prepared is None
                or len(prepared.parts) != 1
                or settlement.attempt in self._proposals.by_attempt
            ):
                continue
            if settlement.participants:  # It is a decision.
                is_anchored_here = descriptor.start <= prepared.anchor < descriptor.end
                if not is_anchored_here or settlement.at > highest_allowed:
                    continue
            accepted[settlement.attempt] = settlement
        if not accepted:
            return api.Settled([], b"", b"")
        command = SettleCommand(self._proposals.term, descriptor.generation, list(accepted.values()))
        self._proposals.propose(command, handle, self._complete_settle, attempts=tuple(accepted))
        return DEFERRED

    def _complete_settle(self, proposal: Proposal, effect: Effect) -> None:
        """Finish an applied `Settle`: release each transaction's locks after its own commit wait, and respond once all
        of these waits are over (T3).
        """
        commits = [
            (self._locks.entries.get(settlement.attempt), settlement.at) for settlement in effect.settled
        ]
        # Mark all entries first, because ending one dispatches requests that may meet another.
        for entry, commit_ts in commits:
            if entry is not None:
                entry.state = EntryState.COMMITTING
                entry.bound = commit_ts
        descriptor = self._state.descriptor
        attempts = [settlement.attempt for settlement in effect.settled]
        response = api.Settled(attempts, descriptor.start, descriptor.end)
        highest_ts = Timestamp(0)
        for entry, commit_ts in commits:
            self._commit_wait.finish_when_past(commit_ts, entry, [], response)
            highest_ts = max(highest_ts, commit_ts)
        self._commit_wait.finish_when_past(highest_ts, None, proposal.handles, response)
