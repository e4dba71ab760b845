"""The leaseholder's life cycle, and the dispatch of requests, applied entries and timers to its parts.

No request is answered from the range's state before the leaseholder serves (L1), or without a check of the lease after
the request's last effect (L2).

Invariants (checked by `validate`):
1. A leaseholder that is STARTING has no locks. Only one that is `serving` has proposals or commit waits.
2. A pending split or merge is a proposal in flight.
3. Every committing lock entry has something that will advance it: a PROPOSED entry has a proposal (C3), a PREPARED
   entry has a prepare record or a proposal, and a COMMITTING entry is in commit wait.
4. A PREPARED entry locks the first and the last key of each of its staged parts (W3).
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Mapping, Sequence
from itertools import chain
from typing import Final

from txndb.clock import Clock
from txndb.exceptions import InternalError, TxndbError, UnavailableError
from txndb.primitives.ids import AttemptId, NodeId, Timestamp, make_timestamp
from txndb.ranges import api
from txndb.ranges.command import RevokeLocksCommand
from txndb.ranges.contention import ContentionLog
from txndb.ranges.descriptor import RangeDescriptor
from txndb.ranges.handover import HANDOVER_LOCKS_MAX, cut_into_pieces, encode_announcement, encode_handover
from txndb.ranges.leaseholder import commits, liveness, reclaim, splits, takeover
from txndb.ranges.leaseholder.boundaries import Boundaries
from txndb.ranges.leaseholder.closed_timestamps import ClosedTimestamps
from txndb.ranges.leaseholder.commit_wait import CommitWait
from txndb.ranges.leaseholder.dispatch import COMPLETIONS, HANDLERS, acknowledge
from txndb.ranges.leaseholder.ingest_gate import IngestGate
from txndb.ranges.leaseholder.locking import Locking
from txndb.ranges.leaseholder.parts import Parts
from txndb.ranges.leaseholder.proposals import Leadership, Proposal, Proposals
from txndb.ranges.leaseholder.recalls import Purpose, Recalls
from txndb.ranges.leaseholder.replies import DEFERRED, respond
from txndb.ranges.leaseholder.throttle import WriteThrottle
from txndb.ranges.leaseholder.timestamps import CLOCK_POLL_US, CLOCK_WAIT_MAX_US, Timestamps
from txndb.ranges.leaseholder.waits import LEASE_POLL_US, RECLAIM, Parked, Waits
from txndb.ranges.locks import EntryState, LockEntry, LockTable
from txndb.ranges.meter import Meter
from txndb.ranges.outputs import AskForLocks, Handle, Handover, OfferLocks, Outbox, SendResponse, WakeIn
from txndb.ranges.pacing import ResolvePacer
from txndb.ranges.pages import PageLru
from txndb.ranges.reading import Matcher, ReplicaReader
from txndb.ranges.state import Effect, PreparedAttempt, RangeState, Verdict
from txndb.resources.limits import GET_KEYS_MAX

REDISPATCH_US_MAX: Final = 20_000
"""The longest time spent on resuming waiting requests before other work gets a turn."""
LONG_US: Final = 3_000_000
"""The age from which a transaction that holds span locks counts as long-running (`has_long_transaction`)."""
_NEED_NO_LOCKS: Final = frozenset(
    {api.SnapshotGet, api.SnapshotScan, api.ReadIndex, api.ReadChanges, api.Describe, api.FindInDoubt}
)


class Phase(enum.Enum):
    """The stages of a leaseholder's term.

    STARTING -> RECLAIMING -> SERVING -> FROZEN -> TRANSFERRED
       |           |             |
       +-----------+-------------+-----> STOPPED

    A lease transfer may also begin while it is RECLAIMING.
    """

    STARTING = enum.auto()
    """Requests are parked until the term's first entry has applied and the clock allows serving (L1)."""
    RECLAIMING = enum.auto()
    """Only snapshot reads are served, until the table has every lock that a gateway could still reclaim (Y1)."""
    SERVING = enum.auto()
    FROZEN = enum.auto()
    """A lease transfer has begun. New requests are redirected, but proposed commands still complete (L4)."""
    TRANSFERRED = enum.auto()
    """The term has ended after a lease transfer began."""
    STOPPED = enum.auto()
    """The term has ended without a lease transfer."""


class Leaseholder:
    """Answers the requests for one range while this replica is its Raft leader, for one term."""

    def __init__(
        self,
        leadership: Leadership,
        out: Outbox,
        state: RangeState,
        clock: Clock,
        term: int,
        compile_program: Callable[[bytes], Matcher],
        lru: PageLru | None = None,
        pacer: ResolvePacer | None = None,
        contention: ContentionLog | None = None,
    ) -> None:
        self.state = state
        self.clock = clock
        self.term = term
        self.locks = LockTable(state.range_id, term)
        self.meter = Meter(clock.source.monotonic_us())
        self._leadership = leadership
        self._out = out
        self._reader = ReplicaReader(state, clock, compile_program, lru if lru is not None else PageLru())
        self._enter(Phase.STARTING)

        self._waits = Waits(clock.source, out)
        self._boundaries = Boundaries(state)
        self._proposals = Proposals(leadership, term, out)
        self._timestamps = Timestamps(clock, state, self._waits)
        self._throttle = WriteThrottle(clock.source, self._waits)
        self.ingest_gate = IngestGate(state, self._proposals, clock.source, out)
        self._recalls = Recalls(
            state=state,
            locks=self.locks,
            proposals=self._proposals,
            waits=self._waits,
            time=clock.source,
            out=out,
        )
        self._left_out: list[LockEntry] | None = None
        """The entries that the table did not take at the start of the term. It is None until the reports arrive."""
        self._locking = Locking(
            recalls=self._recalls,
            locks=self.locks,
            waits=self._waits,
            time=self.clock.source,
            out=out,
            redispatch=self._redispatch,
            contention=contention or ContentionLog(clock.source),
        )
        self._commit_wait = CommitWait(self._timestamps, self._locking, out)
        self.closed_timestamps = ClosedTimestamps(
            state=state,
            leadership=leadership,
            term=term,
            timestamps=self._timestamps,
            time=clock.source,
            may_change=self.may_change,
        )
        self._parts = Parts(
            state=state,
            reader=self._reader,
            leadership=leadership,
            time=clock.source,
            locks=self.locks,
            locking=self._locking,
            boundaries=self._boundaries,
            timestamps=self._timestamps,
            closed_timestamps=self.closed_timestamps,
            commit_wait=self._commit_wait,
            waits=self._waits,
            proposals=self._proposals,
            throttle=self._throttle,
            ingest_gate=self.ingest_gate,
            pacer=pacer or ResolvePacer(),
            meter=self.meter,
            is_at_rest=self.is_at_rest,
            may_answer=self._may_answer,
        )

    # -- the beginning and the end of the term ---------------------------------------------------------------

    def _enter(self, phase: Phase) -> None:
        """Change the phase. The flags derived from it are stored, because every request reads them."""
        self.phase = phase
        self.serving = phase in (Phase.RECLAIMING, Phase.SERVING, Phase.FROZEN)
        self.is_reclaiming = phase is Phase.RECLAIMING
        self.frozen = phase in (Phase.FROZEN, Phase.TRANSFERRED)

    def maybe_serve(self, handover: Handover | None) -> bool:
        """Start serving and return True if the clock allows it. Otherwise set a timer to try again, and return False.

        Call this only after the term's first, empty log entry has applied, so that the state is up to date (L1).
        `handover` holds the locks and read timestamp of the previous leader, if it passed them on.
        """
        if self.serving:
            return True
        if handover is not None and handover.is_arriving:
            return False  # The caller tries again when the last piece has arrived.
        wait_us = self._serving_delay_us()
        if wait_us > 0:
            self._out.append(WakeIn(wait_us))
            return False
        self.locks.epochs = self.state.lock_epochs
        if handover is not None and handover.fits(self.state.descriptor):
            self._timestamps.record_read(handover.read_ts)
            if handover.table is not None:
                self.locks.take_over(handover.table)
            self._leave_out(
                takeover.restore_locks(self.state, self.locks, self._commit_wait, handover.entries)
            )
        else:
            takeover.restore_locks(self.state, self.locks, self._commit_wait, handed=[])
            self._timestamps.record_read(self._timestamps.highest_earlier_read())
            if self.locks.epochs.current and self.state.freeze is None:
                self._out.append(AskForLocks())
            else:  # No token can be reclaimed in epoch 0, and a range freezes only without locks.
                self._leave_out([])
        self._timestamps.record_read(self.state.closed_ts)
        self._enter(Phase.RECLAIMING)
        self._maybe_end_reclaim()
        self._redispatch(self._waits.take_for_lease())
        return True

    def on_reports(self, reports: Mapping[NodeId, list[LockEntry]]) -> None:
        """Restore the locks of the gateways that have answered in full, and revoke the tokens of all others (Y1)."""
        if self.is_reclaiming and self._left_out is None:
            self._recalls.revoke_all_but(reports)
            self._leave_out(reclaim.restore_reported(self.state, self.locks, chain(*reports.values())))

    def _leave_out(self, entries: list[LockEntry]) -> None:
        self._left_out = [entry for entry in entries if not self.locks.may_take(entry)]
        for entry in self._left_out:
            self._recalls.recall(entry, Purpose.LEFT_OUT, self._maybe_end_reclaim)

    def _maybe_end_reclaim(self) -> None:
        if not self.is_reclaiming or self._left_out is None or self._recalls.is_revoking_all:
            return
        if all(map(self.locks.may_take, self._left_out)):
            self._left_out.clear()
            self._enter(Phase.SERVING)
            self._locking.wake_waiters_for(RECLAIM)

    def start_lock_epochs(self) -> None:
        """Leave epoch 0, in which releases before cluster version 18 stored their ranges."""
        if self.may_change():
            self._recalls.revoke_all_but(())

    def _serving_delay_us(self) -> int:
        """Return how long a new leader must wait until all applied commits lie in the past (L1)."""
        if not self._leadership.clock_trusted():
            return CLOCK_POLL_US  # With a wrong clock, `read_ts` could begin below earlier reads (T1).
        wait_us = self._timestamps.wait_us_until_past(self.state.max_applied_ts)
        return min(wait_us, CLOCK_WAIT_MAX_US)

    def freeze(self, locks_max: int = HANDOVER_LOCKS_MAX) -> bytes:
        """Stop serving for a lease transfer, and return the encoded locks and `read_ts` for the next leader (L4).

        More than `locks_max` locks are only announced, and offered in pieces.
        """
        if self.is_reclaiming:
            self._enter(
                Phase.FROZEN
            )  # The table is incomplete, so the next leader must ask the gateways itself.
        if self.phase is not Phase.SERVING:
            return b""
        self._enter(Phase.FROZEN)
        descriptor = self.state.descriptor
        entries = list(self.locks.entries.values())
        if payload := encode_handover(
            descriptor.generation, self.read_ts, entries, descriptor.end, locks_max
        ):
            return payload
        self._out.append(OfferLocks(self.term + 1, cut_into_pieces(entries, locks_max)))
        return encode_announcement(descriptor.generation, self.read_ts, descriptor.end)

    def stop(self) -> None:
        """End the term, and answer every waiting request (L4). Proposed commands may still commit."""
        self._enter(Phase.TRANSFERRED if self.frozen else Phase.STOPPED)
        parked = self._waits.handles() + self._locking.handles()
        respond(self._out, parked, self._redirect())
        proposed = self._proposals.handles() + self._commit_wait.handles()
        respond(self._out, proposed, self._redirect(unknown=True))
        self._waits.clear()
        self._commit_wait.clear()
        self._proposals.clear()

    # -- requests --------------------------------------------------------------------------------------------

    def handle(self, request: api.Request, handle: Handle) -> api.Response | None:
        """Return the response to a request, or None if a `SendResponse` output will carry it later."""
        if self.frozen or self._boundaries.pending_merge is not None or self.state.freeze is not None:
            return self._redirect()
        if not self.serving:
            self._waits.for_lease(handle, request)
            return None
        if not self._leadership.clock_trusted():
            self._waits.for_lease_renewal(handle, request)
            return None
        if self.is_reclaiming and type(request) not in _NEED_NO_LOCKS:
            self._waits.for_attempt(RECLAIM, handle, request)
            return None
        try:
            reply = HANDLERS[type(request)](self._parts, request, handle)
        except UnavailableError:
            # This replica no longer leads, or is transferring (L4). Nothing was proposed, so the sender retries.
            reply = self._redirect()
        except TxndbError as error:
            reply = api.Refused(error.code, error.message, error.detail)
        if self.locks.wounded or self.locks.granted or self.locks.spared:
            self._locking.drain()
        if reply is DEFERRED:
            return None
        if not self._may_answer():
            # An acknowledgement in flight may renew the lease. If not, the leader steps down and answers all parked
            # requests.
            self._waits.for_lease_renewal(handle, request)
            return None
        return reply

    def parts_if_serving(self) -> Parts | None:
        """Return the parts for a function of `at_once`, or None if `handle` would redirect or park any request."""
        if (
            self.phase is Phase.SERVING
            and self._boundaries.pending_merge is None
            and self.state.freeze is None
        ):
            return self._parts
        return None

    def _may_answer(self) -> bool:
        """Whether the lease still holds. This is checked after the last effect of a request, because the process may
        have been suspended since the request began (L2)."""
        return self._leadership.lease_valid()

    def _redirect(self, *, unknown: bool = False) -> api.NotLeaseholder:
        """Make a redirect. `unknown` means that the request may have been proposed, and may still take effect."""
        return api.NotLeaseholder(self.state.range_id, self._leadership.leader_hint(), unknown=unknown)

    def _redispatch(self, parked: Sequence[Parked]) -> None:
        """Run waiting requests again from the start, and queue their responses.

        Hundreds of scans may have waited for the same commit, so any that remain after `REDISPATCH_US_MAX` are
        postponed to a timer.
        """
        monotonic_us = self.clock.source.monotonic_us
        deadline_us = monotonic_us() + REDISPATCH_US_MAX if len(parked) > 1 else 0
        for count, (handle, request) in enumerate(parked, 1):
            response = self.handle(request, handle)
            if response is not None:
                self._out.append(SendResponse(handle, response))
            if deadline_us and monotonic_us() >= deadline_us:
                for postponed in parked[count:]:
                    self._waits.for_time(0, *postponed)
                return

    def promise_idle(self, at: Timestamp) -> bool:
        """If the range is idle and `at` is past, keep all later commits of this term above it, and return True.

        This needs no lease. It counts only once a quorum has afterwards confirmed the term (X4).
        """
        if not (self.may_change() and self.is_at_rest()) or self.state.prepares:
            return False
        if not self._leadership.clock_trusted() or at > self._timestamps.highest_past():
            return False
        self._timestamps.record_read(at)
        return True

    def on_probe(self, probe: api.Probe) -> None:
        """Follow a deadlock probe through this range (K9)."""
        if self.phase is Phase.SERVING:
            self._locking.on_probe(probe)

    def on_yield_refusal(self, attempt: AttemptId) -> None:
        """Handle a gateway's answer that its transaction cannot yield (K10)."""
        if self.phase is Phase.SERVING:
            self._locking.on_yield_refusal(attempt)

    def on_recalled(self, attempt: AttemptId) -> None:
        """Handle a gateway's acknowledgement of a recall (Y2)."""
        if self.serving:
            self._recalls.on_acknowledged(attempt)

    def on_silent_gateway(self, gateway: NodeId) -> None:
        """Revoke the tokens of a gateway that a recall cannot reach."""
        if self.serving and not self.frozen:
            self._recalls.on_silent(gateway)

    # -- applied entries -------------------------------------------------------------------------------------

    def on_applied(self, effect: Effect) -> None:
        """Complete the proposal of an applied log entry, and dispatch the requests that waited for it."""
        proposal = self._proposals.take_applied(effect)
        if proposal is None:
            if effect.command is None:  # The entry may have been a configuration.
                self._redispatch(self._waits.take_for_descriptor())
            return
        if proposal is self._boundaries.pending_merge:
            self._boundaries.end_merge()
        if type(proposal.command) is RevokeLocksCommand:
            self._recalls.on_revocation(proposal.command, is_applied=effect.verdict is Verdict.APPLIED)
            self._maybe_end_reclaim()
        elif effect.verdict is Verdict.OTHER_GENERATION:
            self._on_rejected(proposal)
        else:
            COMPLETIONS.get(type(proposal.command), acknowledge)(self._parts, proposal, effect)
        if proposal is self._boundaries.pending_split:
            self._boundaries.end_split()
            self._redispatch(self._waits.take_for_descriptor())
        if self._waits.by_attempt:
            for attempt in proposal.attempts:
                self._locking.wake_waiters_for(attempt)

    def _on_rejected(self, proposal: Proposal) -> None:
        """Handle a proposal that had no effect because the descriptor changed (R5)."""
        if proposal.entry is not None and proposal.entry.state is EntryState.PROPOSED:
            commits.undo_proposal(self._parts, proposal.entry)
        self._proposals.respond(proposal, api.Moved([self.state.descriptor]))
        self._locking.drain()

    def on_split_applied(self, right: RangeDescriptor, first_term: int) -> Handover:
        """Divide the lock table after a split, and return the locks and `read_ts` for the new right range (R1)."""
        entries = splits.divide_locks(self._parts, right)
        return Handover(first_term, self.read_ts, entries)

    # -- timers and the lease --------------------------------------------------------------------------------

    def on_lease(self) -> None:
        """Dispatch the requests that waited for the lease again, if it was renewed."""
        if self._waits.awaiting_lease and self.serving and self._leadership.lease_valid():
            self._redispatch(self._waits.take_for_lease())

    def on_time(self) -> None:
        """Handle a timer: finish commit waits, dispatch delayed requests, and fail the requests that timed out."""
        waits = self._waits
        if not self.serving:
            # A new leader may wait long for its clock, and its requests must still time out.
            if waits.deadline_us:
                self._fail_overdue()
            return
        if self._commit_wait.waiting:
            self._commit_wait.finish_due()
        self._redispatch(waits.take_due())
        self.on_lease()
        if waits.awaiting_lease:
            self._out.append(WakeIn(LEASE_POLL_US))
        if waits.deadline_us:
            self._fail_overdue()
        # The wall clock may run slower than the timer's clock, so wait again for any remainder.
        if self._commit_wait.waiting:
            self._commit_wait.set_timer()
        waits.set_delay_timer()

    def _fail_overdue(self) -> None:
        """Fail the requests that have waited too long, and set a timer for the next deadline."""
        now_us = self.clock.source.monotonic_us()
        if now_us >= self._waits.deadline_us:
            next_probe_us = 0 if self.frozen else self._locking.check_deadlocks(now_us)
            next_timeout_us = self._locking.fail_overdue(now_us)
            overdue = self._waits.take_overdue(now_us, [next_timeout_us, next_probe_us])
            if overdue:
                # An earlier copy of a request may have been proposed. Only the gateway knows whether it sent one.
                respond(self._out, overdue, self._redirect(unknown=True))
            self._locking.drain()
        self._waits.set_deadline_timer(now_us)

    @property
    def writes_from_us(self) -> int:
        """The time until which new writes are throttled (monotonic)."""
        return self._throttle.until_us

    @writes_from_us.setter
    def writes_from_us(self, until_us: int) -> None:
        self._throttle.until_us = until_us

    def hold_writes_while(self, condition: Callable[[], bool]) -> None:
        """Make new writes wait whenever `condition` is true."""
        self._throttle.is_held = condition

    # -- the liveness of gateways ----------------------------------------------------------------------------

    def gateways_to_ask(self, now_us: int, *, late: bool) -> tuple[list[LockEntry], list[AttemptId]]:
        """Return the lock entries whose gateways should be asked if the transaction is still running, and the ids of
        the attempts whose gateways have not answered for too long (K5).
        """
        return liveness.gateways_to_ask(self.locks, now_us, late=late)

    def on_alive(self, attempt: AttemptId, now_us: int) -> None:
        """Record the gateway's answer that this transaction attempt is still running."""
        entry = self.locks.entries.get(attempt)
        if entry is not None:
            entry.confirm_alive(now_us)

    def drop_dead(self, attempt: AttemptId) -> PreparedAttempt | None:
        """Release the locks of a transaction whose gateway has died or forgotten it, unless it is committing (K5).

        If it is prepared here, return its prepare record instead: the caller must find out whether it committed (M7).
        """
        entry = self.locks.entries.get(attempt)
        if entry is not None and entry.state is EntryState.ACTIVE:
            self._locking.drop(entry)
            return None
        if attempt in self._proposals.by_attempt:
            return None
        return self.state.prepares.get(attempt)

    # -- inspection ------------------------------------------------------------------------------------------

    @property
    def read_ts(self) -> Timestamp:
        """The highest timestamp at which a read may have been served here."""
        return self._timestamps.read_ts

    def may_change(self) -> bool:
        """Whether this leaseholder serves, and neither its lease nor its boundaries are about to change."""
        return (
            self.phase is Phase.SERVING
            and self._boundaries.pending_merge is None
            and self._boundaries.pending_split is None
            and self.state.freeze is None
        )

    def may_hand_over(self) -> bool:
        """Whether the next leader could use all locks as they are now, whatever the proposed commands do (L4)."""
        return self._proposals.all_keep(self.state.descriptor.generation)

    def needs_no_heartbeats(self) -> bool:
        """Whether the range may quiesce if it keeps its lease (Z2). Transactions may still hold and await locks."""
        return (
            self.serving
            and not self.is_reclaiming
            and self.state.freeze is None
            and not self._proposals.by_index
            and not self._waits.awaiting_lease
        )

    def is_at_rest(self) -> bool:
        """Whether nothing is locked, proposed or waited for."""
        return (
            self.needs_no_heartbeats()
            and not self.locks.entries
            and not self._commit_wait.waiting
            and not self._waits.handles()
        )

    def has_long_transaction(self) -> bool:
        """Whether a long-running transaction holds locks here. Operations that could abort it should wait if they
        can.
        """
        long_ago = self.clock.earliest() - make_timestamp(LONG_US)
        return any(
            len(entry.points) > GET_KEYS_MAX or (entry.spans and entry.txn.age_ts < long_ago)
            for entry in self.locks.entries.values()
        )

    def reasons(self) -> dict[Handle, str]:
        """Return what each unanswered request is waiting for, such as "lock wait", keyed by its reply handle."""
        return {
            **self._waits.reasons(),
            **dict.fromkeys(self._locking.handles(), "lock wait"),
            **dict.fromkeys(self._proposals.handles(), "log round"),
            **dict.fromkeys(self._commit_wait.handles(), "commit wait"),
        }

    def validate(self) -> None:
        """Raise `InternalError` if an invariant of the module docstring does not hold."""
        self.locks.validate()
        if (violation := self._find_violation()) is not None:
            raise InternalError(f"{violation} in range {self.state.range_id}")

    def _find_violation(self) -> str | None:
        proposals = self._proposals.by_index.values()
        if not self.serving:
            if (
                proposals
                or self._commit_wait.waiting
                or (self.phase is Phase.STARTING and self.locks.entries)
            ):
                return (
                    f"the leaseholder is not serving (phase {self.phase.name}), but has requests in progress"
                )
        for change in (self._boundaries.pending_split, self._boundaries.pending_merge):
            if change is not None and self.serving and change not in proposals:
                return f"the pending {type(change.command).__name__} command has no Raft proposal in flight"
        proposed = {proposal.entry.attempt for proposal in proposals if proposal.entry is not None}
        for attempt, entry in self.locks.entries.items():
            if entry.state is EntryState.PROPOSED and attempt not in proposed:
                return f"transaction {entry} is marked as proposed, but has no Raft proposal"
            if entry.state is EntryState.PREPARED and attempt not in self.state.prepares:
                if attempt not in self._proposals.by_attempt:
                    return f"transaction {entry} is marked as prepared, but has no prepare record"
            if entry.state is EntryState.PREPARED and self.serving and not self._locks_staged_parts(entry):
                return f"transaction {entry} has a staged part that is not locked"
            if (
                entry.state is EntryState.COMMITTING
                and self.serving
                and not self._commit_wait.will_release(entry)
            ):
                return f"transaction {entry} is marked as committing, but is not in commit wait"
        return None

    def _locks_staged_parts(self, entry: LockEntry) -> bool:
        prepared = self.state.prepares.get(entry.attempt)
        if prepared is None or not prepared.is_staged:
            return True
        return all(entry.covers(key, None) for key in prepared.known_keys())
