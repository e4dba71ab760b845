"""The leaseholder's side of a range: what a leader with a valid lease answers, for one term.

A pure step machine: requests, applied effects and the passing of time in; proposals and an outbox (`ranges.outputs`)
out. It implements the rules L1, L2, C2, C3, K1–K5, K9, M1–M8, S1, R1–R4, T2–T6, G14 and G15 of the protocol, each named
where it applies.

A request is either answered at once, or parked with the reason it waits for (`ranges.leaseholder.waits`), and dispatched
again *from its beginning* when the reason is gone; so every check is repeated after every wait, and there is one path
to reason about. Whatever is proposed is remembered by log index until it has applied; until then its transaction counts
as prepared.

Invariants (checked by `validate`):
1. Nothing is answered from the state before `serving`, nor without a valid lease checked after the last effect (L2).
2. `read_ts` never falls; every bound fixed here is above it and above `max_applied_ts` when it is fixed (M3).
3. An entry is PROPOSED exactly while a proposal names it (C3).

It does not replicate, read clocks of its own, or reach the network. Driven by `txndb.ranges.replica`, one instance per
term of leadership.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import filterfalse, islice
from operator import itemgetter
from typing import Any, Final, Protocol

import msgspec

from txndb.clock import Clock
from txndb.encoding.keys import CLUSTER, META, META_END
from txndb.errors import InternalError, SqlError, TxndbError, UnavailableError
from txndb.ids import TIMESTAMP_MAX, AttemptId, ReplicaId, Timestamp, make_timestamp
from txndb.limits import (
    FUTURE_US_MAX,
    GET_KEYS_MAX,
    HEARTBEAT_MISSED_US,
)
from txndb.ranges import api
from txndb.ranges.command import (
    AbortCommand,
    CloseCommand,
    Command,
    DecideCommand,
    FenceCommand,
    FixBoundCommand,
    ForgetCommand,
    ForgetManyCommand,
    FreezeCommand,
    IngestCommand,
    MergeCommand,
    OnePhaseCommand,
    PrepareCommand,
    ResolveCommand,
    SetMergeableCommand,
    SettleCommand,
    SplitCommand,
)
from txndb.ranges.deadlocks import Deadlocks
from txndb.ranges.descriptor import RangeDescriptor, make_replica_id, node_of
from txndb.ranges.handover import encode_handover
from txndb.ranges.leaseholder import commit_locks
from txndb.ranges.leaseholder.waits import Parked, Waits
from txndb.ranges.lockitems import (
    EXCLUSIVE,
    FREE_ONLY,
    RUN_MIN,
    SHARED,
    Item,
    are_ascending,
    group_with_existence_keys,
    items_of_keys,
)
from txndb.ranges.locks import EntryState, LockEntry, LockTable, Waiter
from txndb.ranges.meter import Meter
from txndb.ranges.outputs import Handle, Handover, NotifyWounded, Outbox, SendResponse, WakeIn
from txndb.ranges.pages import PageLru
from txndb.ranges.reading import Matcher, ReplicaReader
from txndb.ranges.state import UNBOUNDED, Effect, PreparedAttempt, RangeState, Verdict
from txndb.sqlstate import SqlState
from txndb.storage import mvcc

__all__ = ["Handle", "Handover", "Leadership", "Leaseholder", "Matcher"]

LEASE_POLL_US: Final = 50_000
REDISPATCH_US_MAX: Final = 20_000
PARTS_DIVIDED_MAX: Final = 8
"""The most parts of one transaction that a split divides in one step. For a larger one, it waits until it ends."""
ASK_AFTER_US: Final = 1_000_000
"""A gateway that confirmed an attempt this recently is not asked again."""
LONG_US: Final = 3_000_000
CLOSING_US: Final = 30_000_000
"""Timestamps are closed for this long after a historical read, even if nothing is written."""
_RANGE_ATTEMPT: Final = AttemptId(b"border")
"""The attempt id of proposals that concern the range itself."""

Writing = OnePhaseCommand | PrepareCommand
_key_of: Final = itemgetter(0)


class Leadership(Protocol):
    """The synchronous calls that a leaseholder makes to its range's Raft group."""

    def propose(self, command: Command) -> int:
        """Append to the log and return the entry's index. Raises a `TxndbError` if this replica is not the leader."""

    def lease_valid(self) -> bool:
        """Whether the leader lease holds, by a fresh clock (L2)."""

    def clock_trusted(self) -> bool:
        """Whether the clock is known to be within its error bound. Nothing is served otherwise (T1)."""

    def leader_hint(self) -> ReplicaId:
        """The leader as far as known, 0 if unknown or this replica."""


class Proposal:
    """The command proposed at one log index, and the requests that wait for it."""

    __slots__ = ("attempt", "attempts", "command", "entry", "handles")

    def __init__(self, command: Command, attempt: AttemptId, entry: LockEntry | None) -> None:
        self.command = command
        self.attempt = attempt
        self.attempts: tuple[AttemptId, ...] = (attempt,)
        """All attempts that the command is about."""
        self.entry = entry
        self.handles: list[Handle] = []


def _answers(command: Command, kind: type[Writing], request: api.OnePhase | api.Prepare) -> bool:
    """Whether the command in flight covers the whole request. A part that was cut differently does not (C2)."""
    return isinstance(command, kind) and {k for k, _ in request.writes} <= {k for k, _ in command.writes}


class Leaseholder:
    """One term of leadership of one range."""

    def __init__(
        self,
        leadership: Leadership,
        out: Outbox,
        state: RangeState,
        clock: Clock,
        term: int,
        compile_program: Callable[[bytes], Matcher],
        lru: PageLru | None = None,
    ) -> None:
        self.state = state
        self.clock = clock
        self.term = term
        self.locks = LockTable(state.range_id, term)
        self.read_ts = Timestamp(0)
        """The highest timestamp at which any read may have been served here."""
        self.serving = False
        self.frozen = False
        """Leadership is being handed over: nothing is served any more in this term (L4)."""
        self.meter = Meter(clock.source.monotonic_us())
        self.writes_from_us = 0
        """New writes wait until this time, so that they outrun neither a snapshot (G8) nor the engine's compactions."""
        self._closing_until_us = 0
        self._merging: Proposal | None = None
        """A freeze or a merge that has not applied yet. No request is served meanwhile."""
        self._leadership = leadership
        self._out = out
        self._reader = ReplicaReader(state, clock, compile_program, lru if lru is not None else PageLru())
        self._waits = Waits(clock.source, out)
        self._deadlocks = Deadlocks(self.locks, out)
        self._proposals: dict[int, Proposal] = {}
        self._by_attempt: dict[bytes, Proposal] = {}
        self._split: Proposal | None = None
        self._commit_waits: list[tuple[Timestamp, LockEntry | None, list[Handle], api.Response]] = []
        self._handlers = self._request_handlers()
        self._completions = self._completion_handlers()

    def _request_handlers(self) -> dict[type, Callable[[Any, Handle], api.Response | None]]:
        return {
            api.Get: self._on_get,
            api.Scan: self._on_scan,
            api.SnapshotGet: self._on_snapshot_get,
            api.SnapshotScan: self._on_snapshot_scan,
            api.ReadIndex: self._on_read_index,
            api.OnePhase: self._on_one_phase,
            api.Prepare: self._on_prepare,
            api.Validate: self._on_validate,
            api.Decide: self._on_decide,
            api.Resolve: self._on_resolve,
            api.Recover: self._on_recover,
            api.Forget: self._on_forget,
            api.Release: self._on_release,
            api.SplitAt: self._on_split_at,
            api.Describe: self._on_describe,
            api.LockSpan: self._on_lock_span,
            api.Ingest: self._on_ingest,
            api.FixBound: self._on_bound,
            api.DowngradeLocks: self._on_downgrade_locks,
            api.SetMergeable: self._on_set_mergeable,
            api.Freeze: self._on_freeze,
            api.Merge: self._on_merge,
            api.Close: self._on_close,
            api.TransferLocks: self._on_transfer_locks,
            api.Fence: self._on_fence,
            api.Settle: self._on_settle,
            api.ForgetMany: self._on_forget_many,
        }

    def _completion_handlers(self) -> dict[type, Callable[[Proposal, Effect], None]]:
        return {
            OnePhaseCommand: self._complete_outcome,
            DecideCommand: self._complete_outcome,
            AbortCommand: self._complete_outcome,
            PrepareCommand: self._complete_prepare,
            ResolveCommand: self._complete_resolve,
            ForgetCommand: self._complete_plain,
            ForgetManyCommand: self._complete_plain,
            FenceCommand: self._complete_fence,
            SettleCommand: self._complete_settle,
            SplitCommand: self._complete_plain,
            IngestCommand: self._complete_ingest,
            FixBoundCommand: self._complete_bound,
            SetMergeableCommand: self._complete_plain,
            FreezeCommand: self._complete_plain,
            MergeCommand: self._complete_merge,
        }

    # -- beginning and end of a term -----------------------------------------------------------------------

    def maybe_serve(self, handover: Handover | None) -> bool:
        """Begin to serve, if it is time: called once the term's own no-op has applied, and again by `on_time` (L1)."""
        if self.serving:
            return True
        wait_us = self._serving_delay_us()
        if wait_us > 0:
            self._out.append(WakeIn(wait_us))
            return False
        if handover is not None and not handover.fits(self.state.descriptor):
            handover = None  # a split or merge applied in between, so the locks are for other boundaries
        self._adopt_records({e.attempt for e in handover.entries} if handover is not None else set())
        if handover is not None:
            self.read_ts = handover.read_ts
            for entry in handover.entries:
                self._adopt_handed(entry)
        else:
            self.read_ts = self._highest_read()
        self.read_ts = max(self.read_ts, self.state.closed_ts)
        self.serving = True
        self._redispatch(self._waits.take_for_lease())
        return True

    def _serving_delay_us(self) -> int:
        """How long a new leader has to wait before it serves: until its clock can be trusted, or `read_ts` would begin
        below what was read (T1), and until what has applied lies in the past (L1)."""
        if not self._leadership.clock_trusted():
            return LEASE_POLL_US
        return self.clock.wait_us_until_past(self.state.max_applied_ts)

    def _highest_read(self) -> Timestamp:
        """Return a timestamp above which no earlier leader can have served a read (L1)."""
        return Timestamp(self.clock.latest() + (2 * self.clock.error_bound_us << 12))

    def _adopt_records(self, handed: set[AttemptId]) -> None:
        """Lock the writes of prepared transactions again, except for those whose locks were handed over (L1)."""
        records = sorted(self.state.prepares.values(), key=lambda record: len(record.parts))
        for number, record in enumerate(records, 1):
            if record.txn.attempt in handed:
                continue

            def is_awaited(start: bytes, end: bytes, number: int = number) -> bool:
                return any(later.part_of(start, end) is not None for later in islice(records, number, None))

            parts = sorted(record.parts.values(), key=lambda writes: writes[0][0])
            keys = [[key for key, _ in part] for part in parts]
            self.locks.adopt_prepared(record.txn, record.bound, keys, is_awaited)

    def _adopt_handed(self, entry: LockEntry) -> None:
        """Adopt a transferred entry under the same token (R1, L4). The log takes precedence: a prepare record makes the
        entry prepared, with the record's bound. Without one, a proposed or prepared entry has an outcome or died with
        its proposal."""
        record = self.state.prepares.get(entry.attempt)
        if record is not None:
            entry.state = EntryState.PREPARED
            entry.bound = record.bound
            entry.writes = dict.fromkeys(key for key, _ in record.writes)
        elif entry.state in (EntryState.PREPARED, EntryState.PROPOSED):
            if entry.successor is not None:
                self.locks.adopt(entry)
                self.locks.release(entry)
            return
        self.locks.adopt(entry)
        if entry.state is EntryState.COMMITTING:
            self._after_commit_wait(entry.bound, entry, [], api.Ok())

    def freeze(self) -> bytes:
        """Return the handover for the next term's leader, in the step that gives up the lease (L4). Nothing more is
        served in this term."""
        if not self.serving or self.frozen:
            return b""
        self.frozen = True
        here = self.state.descriptor
        return encode_handover(here.generation, self.read_ts, list(self.locks.entries.values()), here.end)

    def stop(self) -> None:
        """End the term, and answer every waiting request (L4). Proposed commands may still commit."""
        self.serving = False
        no = self._redirect()
        unknown = self._redirect(unknown=True)
        self._answer_all(self._waits.all_handles(), no)
        self._answer_all([waiter.handle[0] for waiter in self.locks.waiters()], no)
        for proposal in self._proposals.values():
            self._answer_all(proposal.handles, unknown)
        for _, _, handles, _ in self._commit_waits:
            self._answer_all(handles, unknown)
        self._waits.clear()
        self._commit_waits = []
        self._proposals = {}
        self._by_attempt = {}

    def _redirect(self, *, unknown: bool = False) -> api.NotLeaseholder:
        """Make a redirect. `unknown` means that the request may have been proposed, and may still take effect."""
        return api.NotLeaseholder(self.state.range_id, self._leadership.leader_hint(), unknown)

    # -- requests ------------------------------------------------------------------------------------------

    def handle(self, request: api.Request, handle: Handle) -> api.Response | None:
        """Answer a request now, or park it and return None. An `SendResponse` output then follows."""
        if self.frozen or self._merging is not None or self.state.freeze is not None:
            return self._redirect()
        if (
            not self.serving or not self._leadership.clock_trusted()
        ):  # too early, or an untrusted clock (L1, T1)
            self._until_lease(handle, request)
            return None
        try:
            response = self._handlers[type(request)](request, handle)
        except UnavailableError:
            # This replica no longer leads, or is transferring (L4). Nothing was proposed, so the sender retries.
            response = self._redirect()
        except TxndbError as error:
            response = api.Refused(error.code, error.message, error.detail)
        if self.locks.wounded or self.locks.granted:
            self._drain_locks()
        if response is None:
            return None
        if not self._may_answer():
            # An acknowledgement in flight may renew the lease. If not, the leader steps down and answers all parked
            # requests.
            self._until_lease(handle, request)
            return None
        return response

    def _may_answer(self) -> bool:
        """Whether the lease still holds. This is checked after the last effect of a request, because the process may
        have been suspended since the request began (L2)."""
        return self._leadership.lease_valid()

    # -- liveness of gateways ------------------------------------------------------------------------------

    def gateways_to_ask(self, now_us: int, *, late: bool) -> tuple[list[LockEntry], list[AttemptId]]:
        """Return the entries whose gateways must be asked whether they are alive, and the attempts whose gateways have
        not answered for too long (K5).

        Called about once a second. `late` means that this call was delayed: a suspended node could not hear answers.
        Proposed entries end by themselves and are skipped: a large commit is hundreds of prepares in a row, so it is
        nearly always proposed when this is called.
        """
        ask: list[LockEntry] = []
        silent: list[AttemptId] = []
        for entry in self.locks.entries.values():
            if entry.state in (EntryState.PROPOSED, EntryState.COMMITTING):
                entry.asked_us = 0
            elif entry.asked_us and not late and now_us - entry.asked_us > HEARTBEAT_MISSED_US:
                silent.append(entry.attempt)
            elif entry.asked_us or now_us - entry.heard_us > ASK_AFTER_US:
                if late or not entry.asked_us:
                    entry.asked_us = now_us
                ask.append(entry)
        return ask, silent

    def on_alive(self, attempt: AttemptId, now_us: int) -> None:
        """Record that the gateway has confirmed this attempt."""
        entry = self.locks.entries.get(attempt)
        if entry is not None:
            entry.asked_us = 0
            entry.heard_us = now_us

    def drop_dead(self, attempt: AttemptId) -> PreparedAttempt | None:
        """Drop an attempt whose gateway has forgotten it or is dead (K5). An unproposed entry is removed, and the
        record of a prepared one is returned for recovery (M7)."""
        entry = self.locks.entries.get(attempt)
        if entry is not None and entry.state is EntryState.ACTIVE:
            self._end_entry(entry)
            return None
        if attempt in self._by_attempt:
            return None
        return self.state.prepares.get(attempt)

    def has_long_transaction(self) -> bool:
        """Whether a transaction would lose much work with its locks. Operations that can wait should not risk them."""
        before = self.clock.earliest() - make_timestamp(LONG_US)
        entries = self.locks.entries.values()
        return any(len(one.points) > GET_KEYS_MAX or (one.spans and one.age[0] < before) for one in entries)

    def is_at_rest(self) -> bool:
        """Whether nothing is locked, proposed or waited for."""
        return (
            self.serving
            and self.state.freeze is None
            and not self.locks.entries
            and not self._proposals
            and not self._commit_waits
            and not self._waits.all_handles()
        )

    # -- time and the lease --------------------------------------------------------------------------------

    def on_lease(self) -> None:
        """Dispatch the requests that waited for the lease again, if it was renewed."""
        if self._waits.at_lease and self.serving and self._leadership.lease_valid():
            self._redispatch(self._waits.take_for_lease())

    def on_time(self) -> None:
        """Time passed: commit waits that are over finish, delayed requests are dispatched again."""
        if not self.serving:
            if (
                self._waits.is_bounded
            ):  # a new leader may wait long for its clock, and its requests must still time out
                self._end_overdue()
            return
        if self._commit_waits:
            over = [not self._commit_wait_us(wait[0]) for wait in self._commit_waits]
            due = [wait for wait, is_over in zip(self._commit_waits, over, strict=True) if is_over]
            self._commit_waits = [
                wait for wait, is_over in zip(self._commit_waits, over, strict=True) if not is_over
            ]
            for _, entry, handles, response in due:
                self._finish(entry, handles, response)
        self._redispatch(self._waits.take_due())
        self.on_lease()
        if self._waits.at_lease:
            self._out.append(WakeIn(LEASE_POLL_US))
        if self._waits.is_bounded:
            self._end_overdue()
        # A clock that runs slower than the loop's may not have arrived yet, so wait again for the remainder.
        if self._commit_waits:
            self._out.append(WakeIn(min(self._commit_wait_us(w[0]) for w in self._commit_waits)))
        self._waits.wake_for_delays()

    def _until_lease(self, handle: Handle, request: api.Request) -> None:
        """Park a request until this leaseholder may answer, and poll for that even if nothing else happens."""
        self._waits.for_lease(handle, request)
        if self.serving:
            self._out.append(WakeIn(LEASE_POLL_US))

    def _end_overdue(self) -> None:
        """Fail the requests that have waited too long, and set a timer for the next timeout."""
        now_us = self.clock.source.monotonic_us()
        if self._waits.is_overdue(now_us):
            probe_us = 0 if self.frozen else self._deadlocks.on_time(now_us)
            overdue, next_us = self.locks.end_overdue(now_us)
            late = self._waits.take_overdue(now_us, [next_us, probe_us])
            for waiter in overdue:
                self._answer(waiter.handle[0], self._lock_timeout(waiter))
            # An earlier copy of the request may have been proposed. Only the gateway knows what that means.
            if late:
                self._answer_all(late, self._redirect(unknown=True))
            self._drain_locks()
        self._waits.wake_for_bounds(now_us)

    def on_probe(self, probe: api.Probe) -> None:
        """Follow a probe for deadlocks through this range (K9)."""
        if self.serving and not self.frozen:
            self._deadlocks.on_probe(probe)
            self._drain_locks()

    def _lock_timeout(self, waiter: Waiter) -> api.Refused:
        blockers = self.locks.blockers(waiter)
        holder = f" behind transaction {blockers[0].attempt.hex()}" if blockers else ""
        return api.Refused(
            SqlState.LOCK_NOT_AVAILABLE,
            "canceling statement due to lock timeout",
            f"It waited for {waiter.handle[1].wait_us // 1000} ms{holder}.",
        )

    # -- answering -----------------------------------------------------------------------------------------

    def _answer(self, handle: Handle, response: api.Response) -> None:
        self._out.append(SendResponse(handle, response))

    def reasons(self) -> dict[Handle, str]:
        """Describe what each unanswered request waits for."""
        return {
            **self._waits.reasons(),
            **{waiter.handle[0]: "lock wait" for waiter in self.locks.waiters()},
            **{handle: "log round" for proposal in self._proposals.values() for handle in proposal.handles},
            **{handle: "commit wait" for _, _, handles, _ in self._commit_waits for handle in handles},
        }

    def _answer_all(self, handles: list[Handle], response: api.Response) -> None:
        for handle in handles:
            self._out.append(SendResponse(handle, response))

    def _redispatch(self, parked: list[Parked]) -> None:
        """Dispatch parked requests again, for as long as a step may last: hundreds of scans, each of a page, may have
        waited for the same commit. The rest follow in a later step."""
        monotonic_us = self.clock.source.monotonic_us
        over_us = monotonic_us() + REDISPATCH_US_MAX if len(parked) > 1 else 0
        for count, (handle, request) in enumerate(parked, 1):
            response = self.handle(request, handle)
            if response is not None:
                self._answer(handle, response)
            if over_us and monotonic_us() >= over_us:
                for later, again in parked[count:]:
                    self._waits.for_time(0, later, again)
                return

    def _drain_locks(self) -> None:
        locks = self.locks
        while locks.wounded or locks.granted:
            wounded = locks.wounded
            locks.wounded = []
            granted = locks.granted
            locks.granted = []
            for entry, waiters in wounded:
                wounded_by = self._wounded(entry.attempt, "", b"")
                for waiter in waiters:
                    self._answer(waiter.handle[0], wounded_by)
                self._out.append(NotifyWounded(entry, wounded_by))
            self._redispatch([waiter.handle for waiter in granted])

    def _wounded(self, attempt: bytes, reason: str, key: bytes) -> api.Wounded:
        """Say why an attempt lost its locks: to which attempt and over which key if that is known, else `reason`."""
        cause = self.locks.causes.get(attempt)
        if cause is not None:
            return api.Wounded("an older transaction needed its locks", *cause)
        return api.Wounded(reason, key)

    def _end_entry(self, entry: LockEntry) -> None:
        locks = self.locks
        if entry.waited:
            for waiter in locks.waiters_of(entry):
                self._answer(waiter.handle[0], api.Wounded("it has ended"))
        locks.release(entry)
        if locks.wounded or locks.granted:
            self._drain_locks()
        if self._waits.at_end:
            self._wake_finished(entry.attempt)

    def _wake_finished(self, attempt: AttemptId) -> None:
        """Dispatch the requests that waited for this attempt to end."""
        if self._waits.at_end:
            self._redispatch(self._waits.take_for_end_of(attempt))

    def _commit_wait_us(self, at: Timestamp) -> int:
        """Return how long to wait before looking again whether `at` is past, or 0 if it is (T3). A clock that may be
        off by more than E cannot tell (T1). An abort has no timestamp, and never waits."""
        if at and not self.clock.within_bound():
            return LEASE_POLL_US
        return self.clock.wait_us_until_past(at)

    def _after_commit_wait(
        self, at: Timestamp, entry: LockEntry | None, handles: list[Handle], response: api.Response
    ) -> None:
        wait_us = self._commit_wait_us(at)
        if wait_us > 0:
            self._commit_waits.append((at, entry, handles, response))
            self._out.append(WakeIn(wait_us))
        else:
            self._finish(entry, handles, response)

    def _finish(self, entry: LockEntry | None, handles: list[Handle], response: api.Response) -> None:
        self._answer_all(handles, response)
        if entry is not None:
            entry.state, entry.bound = EntryState.ACTIVE, Timestamp(0)
            self._end_entry(entry)

    # -- where this range ends -----------------------------------------------------------------------------

    def _cut(self) -> bytes | None:
        """Return the key of a split in progress. This range must promise nothing to the right of it (R1)."""
        if self._split is None:
            return None
        assert isinstance(self._split.command, SplitCommand)
        return self._split.command.cut

    def _moved(self, keys: list[bytes]) -> api.Moved | None:
        """Return `Moved` unless all keys are inside the range (R3) and left of a split in progress (R1)."""
        if not keys:
            return None
        descriptor = self.state.descriptor
        lowest, highest = (keys[0], keys[0]) if len(keys) == 1 else (min(keys), max(keys))
        if lowest < descriptor.start or highest >= descriptor.end:
            return api.Moved([descriptor])
        cut = None if self._split is None else self._cut()
        return api.Moved([]) if cut is not None and highest >= cut else None

    def _moved_span(self, start: bytes, end: bytes) -> api.Moved | None:
        descriptor = self.state.descriptor
        if not (descriptor.start <= start and end <= descriptor.end):
            return api.Moved([descriptor])
        cut = self._cut()
        return api.Moved([]) if cut is not None and end > cut else None

    def _moved_locks(self, locks: list[api.Span]) -> api.Moved | None:
        """Like `_moved`, for the spans among `locks`."""
        for start, end in locks:
            if end is not None:
                moved = self._moved_span(start, end)
                if moved is not None:
                    return moved
        return None

    # -- reads ---------------------------------------------------------------------------------------------
    # A locked page is read first and its locks are acquired in the same step, so that only what the page covers is
    # locked; when they are not granted at once, the request is dispatched again from its beginning.

    def _on_get(self, request: api.Get, handle: Handle) -> api.Response | None:
        moved = self._moved(request.keys)
        if moved is not None:
            return moved
        entry = self._open(request.txn, request.token, request.no_wound)
        if entry is None:
            return self._wounded(request.txn.attempt, "its locks were lost", request.keys[0])
        keys = request.keys
        gather = self._reader.gather
        if len(keys) < RUN_MIN and request.mode != FREE_ONLY and self.locks.are_unwanted(keys, request.mode):
            self.locks.take(entry, keys, request.mode)
        elif request.wait_policy == api.WaitPolicy.SKIP_LOCKED or request.mode == FREE_ONLY:
            return self._get_skip_locked(request, entry, handle)
        else:
            items = items_of_keys(keys, request.mode)
            if items[0][1] is not None:
                gather = self._reader.gather_run
            if len(items) >= RUN_MIN and request.mode == EXCLUSIVE and are_ascending(keys):
                if entry.has_many_points:
                    items = self.locks.covering_span(entry, keys) or items
            if not self._acquire(entry, items, handle, request):
                return None
        if not request.want_values:  # for a write: its bound will be above all versions here (M3, T4)
            return api.Values(entry.token, [], Timestamp(0), (), entry.waited)
        found = gather(request.keys, TIMESTAMP_MAX)
        return api.ANSWER_TOO_LARGE if found is None else api.Values(entry.token, *found, (), entry.waited)

    def _get_skip_locked(self, request: api.Get, entry: LockEntry, handle: Handle) -> api.Response | None:
        """Lock and read those keys that no running transaction has locked in a conflicting mode."""
        mode = min(request.mode, EXCLUSIVE)
        locks = self.locks
        free: list[bytes] = []
        skipped: list[bytes] = []
        for keys in group_with_existence_keys(request.keys):
            taken = not locks.are_unwanted(keys, mode) and locks.is_taken(entry, items_of_keys(keys, mode))
            (skipped if taken else free).extend(keys)
        if locks.are_unwanted(free, mode):
            locks.take(entry, free, mode)
        elif not self._acquire(entry, [(key, None, mode) for key in free], handle, request):
            return None
        found = self._reader.gather(free, TIMESTAMP_MAX)
        if found is None:
            return api.ANSWER_TOO_LARGE
        values = dict(zip(free, found[0], strict=True))
        return api.Values(entry.token, [values.get(key) for key in request.keys], found[1], tuple(skipped))

    def _open(self, txn: api.TxnMeta, token: bytes, no_wound: bool = False) -> LockEntry | None:
        entry = self.locks.open(txn, token)
        if entry is None or entry.state is not EntryState.ACTIVE:
            return None
        if not entry.heard_us:
            entry.heard_us = self.clock.source.monotonic_us()
            if entry.downgrade_number is not None:  # its first request
                entry.no_wound = no_wound
        if entry.no_wound and not no_wound:  # from now on age decides, and it may block an older transaction
            entry.no_wound = False
            self.locks.pump()
            return self.locks.find(entry.attempt, entry.token)
        return entry

    def _acquire(
        self, entry: LockEntry, items: list[Item], handle: Handle, request: api.Get | api.Scan | api.LockSpan
    ) -> bool:
        """Lock, or park the request in the lock table for as long as it may wait."""
        if request.wait_policy == api.WaitPolicy.NOWAIT and self.locks.is_taken(entry, items):
            raise SqlError(SqlState.LOCK_NOT_AVAILABLE, "could not obtain lock")
        now_us = self.clock.source.monotonic_us()
        due_us = now_us + request.wait_us if request.wait_us else 0
        if self.locks.acquire(entry, items, (handle, request), due_us, request.grace_us):
            return True
        for look_us in (self._deadlocks.on_wait(entry, now_us), due_us):
            if look_us:
                self._waits.look_at(look_us)
        return False

    def _on_scan(self, request: api.Scan, handle: Handle) -> api.Response | None:
        moved = self._moved_span(*api.bounding_span(request))
        if moved is not None:
            return moved
        entry = self._open(request.txn, request.token, request.no_wound)
        if entry is None:
            return self._wounded(request.txn.attempt, "its locks were lost", request.start)
        page = self._reader.page(request, TIMESTAMP_MAX)
        # The page is read first, so that only what it covers is locked; granted within this step, it still holds.
        start, end = page.covered(request.start, request.end, request.reverse)
        items = self._items_of_page(start, end, page, request.mode)
        if len(items) > RUN_MIN and entry.has_many_points and self.locks.is_free(entry, start, end):
            items = [(start, end, EXCLUSIVE)]
        may_wound = request.wait_policy == api.WaitPolicy.BLOCK
        is_optimistic = request.allow_optimistic and self.locks.has_writer(
            entry, start, end, only_older=may_wound
        )
        # Never skip a prepared write: its client may already know that it committed.
        is_optimistic = is_optimistic and all(
            one.part_of(start, end) is None for one in self.state.prepares.values()
        )
        if is_optimistic:
            items = [item for item in items if item[1] is None]
        for span, other in zip(request.more, page.more, strict=False):
            items += self._items_of_page(*other.covered(*span, request.reverse), other, request.mode)
        if not self._acquire(entry, items, handle, request):
            return None
        return api.Rows(entry.token, page.rows, page.newest, page.resume, is_optimistic, more=page.more)

    @staticmethod
    def _items_of_page(start: bytes, end: bytes, page: api.Rows, mode: int) -> list[Item]:
        """A locked scan locks the span, so that nothing appears in it, and the matching rows in their mode (K2)."""
        items: list[Item] = [(start, end, SHARED)]
        if mode == EXCLUSIVE:
            items += [(key, None, EXCLUSIVE) for key, _ in page.rows]
        return items

    def _before_snapshot(self, request: Any, handle: Handle) -> api.Response | bool:
        """Check the clock (T2) and the GC threshold, and raise `read_ts`. Returns True if the read may proceed now."""
        at = request.at
        wait_us = self.clock.wait_us_until_allowed(at)
        if wait_us > FUTURE_US_MAX:
            return api.CLOCKS_APART
        if wait_us > 0:
            self._waits.for_time(wait_us, handle, request)
            return False
        if at < self.state.gc_threshold:
            return api.TOO_OLD
        if at > self.read_ts:
            self.read_ts = at
        return True

    def _on_snapshot_get(self, request: api.SnapshotGet, handle: Handle) -> api.Response | None:
        moved = self._moved(request.keys)
        if moved is not None:
            return moved
        ready = self._before_snapshot(request, handle)
        if ready is not True:
            return ready or None
        at = request.at
        committing = self.locks.committing
        for key in self.locks.written_among(request.keys) if self.locks.entries else ():
            for entry in committing(key, None, at):
                if self._pending(entry, key, key + b"\0") is not None:
                    self._wait_for_part(entry, key, handle, request)
                    return None
        found = self._reader.gather(request.keys, at)
        return api.ANSWER_TOO_LARGE if found is None else api.Values(b"", found[0], Timestamp(0))

    def _on_snapshot_scan(self, request: api.SnapshotScan, handle: Handle) -> api.Response | None:
        moved = self._moved_span(*api.bounding_span(request))
        if moved is not None:
            return moved
        ready = self._before_snapshot(request, handle)
        if ready is not True:
            return ready or None
        free_until = request.end
        for entry in self.locks.committing(request.start, request.end, request.at):
            first = self._pending(entry, request.start, request.end)
            if first is None or entry.attempt == request.committing_attempt:
                continue
            if first <= request.start or request.reverse:
                self._wait_for_part(entry, max(first, request.start), handle, request)
                return None
            free_until = min(free_until, first)
        if request.period is not None:
            return self._reader.history(request, request.period, free_until)
        for count, (start, end) in enumerate(request.more if self.locks.entries else ()):
            if self.locks.committing(start, end, request.at):  # it waits as the first span of a later request
                request = msgspec.structs.replace(request, more=request.more[:count])
                break
        if free_until == request.end:
            return self._reader.page(request, request.at)
        page = self._reader.page(msgspec.structs.replace(request, end=free_until), request.at)
        return page if page.resume else msgspec.structs.replace(page, resume=free_until)

    def _on_read_index(self, request: api.ReadIndex, handle: Handle) -> api.Response | None:
        moved = self._moved_span(request.start, request.end)
        if moved is not None:
            return moved
        ready = self._before_snapshot(request, handle)
        if ready is not True:
            return ready or None
        for entry in self.locks.committing(request.start, request.end, request.at):
            if (first := self._pending(entry, request.start, request.end)) is not None:
                self._wait_for_part(entry, first, handle, request)
                return None
        return api.AppliedIndex(self.state.range_id, self.state.applied_index)

    def _pending(self, entry: LockEntry, start: bytes, end: bytes) -> bytes | None:
        """Return where in [start, end) a committing entry may have writes that are not visible yet, or None. Each part
        of a large transaction is visible once it is resolved, and its locks may cover more than it writes."""
        prepared = self.state.prepares.get(entry.attempt)
        if prepared is None or not prepared.is_complete:
            return start
        if entry.decided and self.clock.wait_us_until_past(entry.decided):
            return start  # nothing is visible before commit wait is over on this node too (T3)
        number = prepared.part_of(start, end)
        return None if number is None else max(start, prepared.parts[number][0][0])

    def _wait_for_part(self, entry: LockEntry, key: bytes, handle: Handle, request: api.Request) -> None:
        """Park a snapshot read. If it waits for a part of a large transaction that is known to have committed, that
        part is resolved next, out of turn."""
        attempt = entry.attempt
        decided = entry.decided
        prepared = self.state.prepares.get(attempt)
        if decided and prepared is not None and prepared.is_complete:
            wait_us = self.clock.wait_us_until_past(decided)
            if wait_us > 0:
                self._waits.for_time(wait_us, handle, request)
                return
            if self._split is not None:
                self._waits.for_split(handle, request)
                return
            if attempt not in self._by_attempt:
                generation = self.state.descriptor.generation
                command = ResolveCommand(self.term, generation, attempt, decided, key)
                self._propose(command, attempt, entry, None)
        self._waits.for_end_of(attempt, handle, request)

    # -- commits -------------------------------------------------------------------------------------------

    def _known_outcome(self, attempt: AttemptId, anchor: bytes, handle: Handle) -> api.Response | bool:
        """Look for a recorded outcome, then for one in flight (C2). Returns True for neither, and False if parked."""
        if not self.state.descriptor.contains(anchor):
            return True
        record = self.state.outcome(attempt, anchor)
        if record is not None:
            answer = api.Outcome(record.status, record.at, record.participants)
            if self.clock.wait_us_until_past(record.at):
                self._after_commit_wait(record.at, None, [handle], answer)  # the answer makes it visible (T3)
                return False
            return answer
        return attempt not in self._by_attempt or not self._joins(attempt, handle)

    def _joins(self, attempt: AttemptId, handle: Handle) -> bool:
        """If an outcome of the attempt is in flight, add this request to its recipients and return True."""
        proposal = self._by_attempt.get(attempt)
        if proposal is None or not isinstance(
            proposal.command, OnePhaseCommand | DecideCommand | AbortCommand
        ):
            return False
        proposal.handles.append(handle)
        return True

    def _bound(self, candidate: Timestamp) -> Timestamp:
        """Return a bound above every read and every version here, and not below the candidate (M3, T5)."""
        return Timestamp(max(candidate, self.read_ts + 1, self.state.max_applied_ts + 1))

    def _waits_for(self, at: Timestamp, handle: Handle, request: api.Request) -> bool:
        """Park a request whose timestamp the clock does not allow yet (T2)."""
        wait_us = self.clock.wait_us_until_allowed(at)
        if wait_us > 0:
            self._waits.for_time(wait_us, handle, request)
        return wait_us > 0

    def _park_if_throttled(self, handle: Handle, request: api.OnePhase | api.Prepare | api.Ingest) -> bool:
        """Park a write while writes are throttled. System rows are exempt: every read needs a catalog lease."""
        if not isinstance(request, api.Ingest) and all(
            key.startswith((META, CLUSTER)) for key, _ in request.writes
        ):
            return False
        wait_us = self.writes_from_us - self.clock.source.monotonic_us()
        if wait_us > 0:
            self._waits.for_time(wait_us, handle, request)
        else:
            self.writes_from_us = 0
        return wait_us > 0

    def _covered(self, entry: LockEntry, locks: list[api.Span], written: list[bytes]) -> bool:
        """Whether the entry covers every span read, and holds every key to be written exclusively (R3, K2)."""
        points = entry.points
        for start, end in locks:
            if not (end is None and start in points) and not entry.covers(start, end):
                return False
        return entry.holds_all_exclusive(written)

    def _commit_checks(
        self, request: api.OnePhase | api.Prepare, candidate: Timestamp, kind: type[Writing], handle: Handle
    ) -> tuple[LockEntry, Timestamp] | api.Response | None:
        """Run the checks that 1PC and prepare share (R3, C2, K1, pending split, T2). Returns the entry and its
        bound."""
        written = list(map(_key_of, request.writes))
        moved = self._moved([*written, *map(_key_of, request.locks)])
        if moved is None and request.locks:
            moved = self._moved_locks(request.locks)
        if moved is not None:
            return moved
        if request.unlocked and not request.token:
            if not self._leadership.lease_valid():
                # No earlier request has shown that there is a quorum. Without one, a proposal's outcome is unknown.
                self._until_lease(handle, request)
                return None
            entry = self.locks.entries.get(request.txn.attempt) or self.locks.new_entry(request.txn)
        elif (found := self.locks.find(request.txn.attempt, request.token)) is not None:
            entry = found
        else:
            return self._wounded(request.txn.attempt, "its locks were lost", request.anchor)
        if entry.resolved:  # a late duplicate: after a resolve it would be a write that no split sees (R4)
            return api.Wounded("its outcome is being resolved")
        if entry.state is EntryState.ACTIVE and self.state.too_old(entry.attempt):
            self._end_entry(entry)  # apply would refuse it (M6)
            return api.Wounded(api.OUTLIVED_RETENTION)
        proposal = self._by_attempt.get(entry.attempt)
        # A part proposed after a resolve in flight would stay prepared without a lock.
        another_part = entry.state is EntryState.PREPARED and kind is PrepareCommand and proposal is None
        if entry.state is EntryState.PREPARED and request.txn.attempt in self.state.prepares:
            another_part = another_part and not self.state.prepares[request.txn.attempt].is_complete
        if entry.state is not EntryState.ACTIVE and not another_part:
            if proposal is not None and _answers(proposal.command, kind, request):
                proposal.handles.append(handle)
            else:
                self._waits.for_end_of(entry.attempt, handle, request)
            return None
        if another_part and isinstance(request, api.Prepare) and (request.parallel or request.unlocked):
            return (
                commit_locks.BUSY
            )  # two ranges were merged, and the first part's bound does not hold for this one
        if request.unlocked:
            written = list(filterfalse(set(request.unlocked).__contains__, written))
        if (written or request.locks) and not self._covered(entry, request.locks, written):
            return api.Wounded("its locks do not cover what it commits", request.anchor)
        if self._split is not None and self._cut() is not None:
            self._waits.for_split(handle, request)
            return None
        if self.writes_from_us and self._park_if_throttled(handle, request):
            return None
        if isinstance(request, api.Prepare) and request.staged:
            return entry, UNBOUNDED
        bound = self._bound(candidate)
        if self._waits_for(bound, handle, request):
            return None
        if request.unlocked or request.absent:
            return commit_locks.decline(request, entry, self.locks, self.state) or (entry, bound)
        return entry, bound

    def _on_one_phase(self, request: api.OnePhase, handle: Handle) -> api.Response | None:
        known = self._known_outcome(request.txn.attempt, request.anchor, handle)
        if known is not True:
            return known or None
        candidate = max(request.candidate, request.not_before)  # within the catalog lease (D1)
        checked = self._commit_checks(request, candidate, OnePhaseCommand, handle)
        if not isinstance(checked, tuple):
            return checked
        entry, bound = checked
        if bound > request.not_after:  # the catalog lease does not reach the final c (D1)
            self._end_entry(entry)
            return api.Wounded("its catalog lease ended before its commit timestamp", request.anchor)
        command = OnePhaseCommand(
            self.term,
            self.state.descriptor.generation,
            request.txn.attempt,
            bound,
            request.anchor,
            request.writes,
        )
        self._propose_entry(command, entry, bound, request, handle)
        return None

    def _on_prepare(self, request: api.Prepare, handle: Handle) -> api.Response | None:
        known = self._known_outcome(request.txn.attempt, request.anchor, handle)
        if known is not True:
            return known or None
        prepared = self.state.prepares.get(request.txn.attempt)
        if prepared is not None and not prepared.missing(request.writes):
            moved = self._moved([key for key, _ in request.writes])
            if moved is not None:
                return moved  # a record from before a split holds only its half (R3)
            return api.Prepared(prepared.bound)
        checked = self._commit_checks(request, request.candidate, PrepareCommand, handle)
        if not isinstance(checked, tuple):
            return checked
        entry, bound = checked
        if (
            request.parallel and bound > request.not_after
        ):  # it may become c, which nobody checks later (M8, D1)
            return api.Wounded("its catalog lease ended before its commit timestamp", request.anchor)
        command = PrepareCommand(
            self.term,
            self.state.descriptor.generation,
            request.txn,
            bound,
            request.anchor,
            request.writes,
            request.parallel,
            request.listed_keys,
        )
        self._propose_entry(command, entry, bound, request, handle)
        return None

    def _on_bound(self, request: api.FixBound, handle: Handle) -> api.Response | None:
        """Fix the bound once all parts are staged. From now on, readers above b wait for them (M3)."""
        attempt = request.txn.attempt
        known = self._known_outcome(attempt, request.anchor, handle)
        if known is not True:
            return known or None
        moved = self._moved([request.key])
        if moved is not None:
            return moved
        descriptor = self.state.descriptor
        prepared = self.state.prepares.get(attempt)
        if prepared is None:
            # This range lies between two keys of a part, or the attempt has an outcome, which the anchor reports.
            return api.BoundFixed(Timestamp(0), descriptor.start, descriptor.end)
        if prepared.is_complete:
            return api.BoundFixed(prepared.bound, descriptor.start, descriptor.end)
        if attempt in self._by_attempt:
            self._waits.for_end_of(attempt, handle, request)
            return None
        if self._split is not None:
            self._waits.for_split(handle, request)
            return None
        bound = self._bound(request.candidate)
        if self._waits_for(bound, handle, request):
            return None
        entry = self.locks.entries.get(attempt)
        self._propose(
            FixBoundCommand(self.term, descriptor.generation, attempt, bound), attempt, entry, handle
        )
        if entry is not None:
            entry.bound = min(entry.bound, bound)
        return None

    def _on_lock_span(self, request: api.LockSpan, handle: Handle) -> api.Response | None:
        moved = self._moved_span(request.start, request.end)
        if moved is not None:
            return moved
        entry = self._open(request.txn, request.token)
        if entry is None:
            return self._wounded(request.txn.attempt, "its locks were lost", request.start)
        if not self._acquire(entry, [(request.start, request.end, EXCLUSIVE)], handle, request):
            return None
        return api.Values(entry.token, [], Timestamp(0))

    def _on_ingest(self, request: api.Ingest, handle: Handle) -> api.Response | None:
        """Write immediately. A late duplicate must not undo later writes: with its own timestamp it writes the same
        versions again, and without one it needs exclusive locks, which are gone by then."""
        keys = [key for key, _ in request.writes]
        ends = [min(keys), max(keys)]
        moved = self._moved(ends)
        if moved is not None:
            return moved
        if not request.at:
            entry = self.locks.find(request.txn.attempt, request.token)
            if entry is None or entry.state is not EntryState.ACTIVE or not entry.holds_all_exclusive(keys):
                return self._wounded(request.txn.attempt, "its locks were lost", request.writes[0][0])
        if self._split is not None:
            self._waits.for_split(handle, request)
            return None
        at = request.at or self._bound(Timestamp(0))
        if self._waits_for(at, handle, request) or self._park_if_throttled(handle, request):
            return None
        generation = self.state.descriptor.generation
        if request.at:
            command = IngestCommand(self.term, generation, at, [], mvcc.versions(request.writes, at), *ends)
        else:
            command = IngestCommand(self.term, generation, at, request.writes)
        index = self._leadership.propose(command)
        proposal = self._proposals[index] = Proposal(command, request.txn.attempt, None)
        proposal.handles.append(handle)
        return None

    def _propose_entry(
        self,
        command: Writing,
        entry: LockEntry,
        bound: Timestamp,
        request: api.OnePhase | api.Prepare,
        handle: Handle,
    ) -> None:
        """Propose the writes of an entry, which counts as prepared from here on (C3)."""
        self._propose(command, entry.attempt, entry, handle)
        entry.state = EntryState.PROPOSED
        entry.bound = entry.bound or bound  # the first part's bound is the lowest
        entry.writes.update(dict.fromkeys(map(_key_of, request.writes)))
        if request.unlocked:
            self.locks.take(entry, request.unlocked, EXCLUSIVE)
            entry.heard_us = entry.heard_us or self.clock.source.monotonic_us()
        if entry.waited:  # a cancelled statement may still wait for a lock
            self._withdraw(entry, api.Wounded("its commit has begun"))

    def _propose(
        self, command: Command, attempt: AttemptId, entry: LockEntry | None, handle: Handle | None
    ) -> Proposal:
        index = self._leadership.propose(command)
        proposal = Proposal(command, attempt, entry)
        if handle is not None:
            proposal.handles.append(handle)
        self._proposals[index] = proposal
        self._by_attempt[attempt] = proposal
        return proposal

    def _on_validate(self, request: api.Validate, handle: Handle) -> api.Response | None:
        moved = self._moved([start for start, _ in request.locks]) or self._moved_locks(request.locks)
        if moved is not None:
            return moved
        entry = self.locks.find(request.txn.attempt, request.token)
        if entry is None or not self._covered(entry, request.locks, []):
            return self._wounded(request.txn.attempt, "its read locks were lost", request.locks[0][0])
        if self._waits_for(request.at, handle, request):
            return None
        if request.at > self.read_ts:
            self.read_ts = request.at
        return api.Ok()

    def _on_decide(self, request: api.Decide, handle: Handle) -> api.Response | None:
        moved = self._moved([request.anchor])
        if moved is not None:
            return moved
        attempt = request.txn.attempt
        known = self._known_outcome(attempt, request.anchor, handle)
        if known is not True:
            return known or None
        if attempt not in self.state.prepares:
            return api.Wounded("its prepare record at the anchor is gone", request.anchor)
        if attempt in self._by_attempt:
            self._waits.for_end_of(attempt, handle, request)
            return None
        if self._waits_for(request.at, handle, request):
            return None
        command = DecideCommand(
            self.term,
            self.state.descriptor.generation,
            attempt,
            request.at,
            request.anchor,
            request.participants,
        )
        self._propose(command, attempt, self.locks.entries.get(attempt), handle)
        return None

    def _on_resolve(self, request: api.Resolve, handle: Handle) -> api.Response | None:
        descriptor = self.state.descriptor
        if not any(descriptor.contains(key) for key in request.keys):
            return api.Moved([descriptor])
        if self._split is not None:
            self._waits.for_split(handle, request)
            return None
        attempt = request.attempt
        proposal = self._by_attempt.get(attempt)
        if proposal is not None:
            self._waits.for_end_of(attempt, handle, request)
            return None
        entry = self.locks.entries.get(attempt)
        if attempt not in self.state.prepares:
            if entry is not None and entry.state is EntryState.COMMITTING:
                self._waits.for_end_of(attempt, handle, request)
                return None
            if entry is not None and entry.state is EntryState.ACTIVE and not request.at:
                self._end_entry(entry)
            return api.Resolved(descriptor.start, descriptor.end)
        if entry is not None:
            entry.decided = request.at
        command = ResolveCommand(self.term, descriptor.generation, attempt, request.at)
        self._propose(command, attempt, entry, handle)
        return None

    def _on_settle(self, request: api.Settle, handle: Handle) -> api.Response | None:
        """Propose the steps of those attempts that are prepared here in one part, and have nothing else in flight."""
        if self._split is not None:
            self._waits.for_split(handle, request)
            return None
        here = self.state.descriptor
        latest = self.clock.latest()
        plain: dict[AttemptId, api.Settlement] = {}
        for one in request.settlements:
            prepared = self.state.prepares.get(one.attempt)
            if prepared is not None and len(prepared.parts) == 1 and one.attempt not in self._by_attempt:
                if not one.participants or (
                    here.start <= prepared.anchor < here.end and one.at <= latest
                ):  # T2
                    plain[one.attempt] = one
        if not plain:
            return api.Settled([], b"", b"")
        command = SettleCommand(self.term, here.generation, list(plain.values()))
        proposal = self._propose(command, next(iter(plain)), None, handle)
        proposal.attempts = tuple(plain)
        self._by_attempt.update(dict.fromkeys(plain, proposal))
        return None

    def _on_recover(self, request: api.Recover, handle: Handle) -> api.Response | None:
        moved = self._moved([request.anchor])
        if moved is not None:
            return moved
        known = self._known_outcome(request.attempt, request.anchor, handle)
        if known is not True:
            return known or None
        if request.attempt in self._by_attempt:
            self._waits.for_end_of(request.attempt, handle, request)
            return None
        if self.state.too_old(request.attempt) and request.attempt not in self.state.prepares:
            return api.Outcome(
                api.OutcomeStatus.UNKNOWN_TOO_OLD, Timestamp(0), []
            )  # its record may have been collected (M6)
        if not request.force and (prepared := self.state.undecided(request.attempt)) is not None:
            return api.Undecided(prepared.txn, prepared.listed_keys)
        generation = self.state.descriptor.generation
        command = AbortCommand(self.term, generation, request.attempt, request.anchor, request.force)
        self._propose(command, request.attempt, self.locks.entries.get(request.attempt), handle)
        return None

    def _on_fence(self, request: api.Fence, handle: Handle) -> api.Response | None:
        moved = self._moved(request.keys)
        if moved is not None:
            return moved
        attempt = request.attempt
        if attempt in self._by_attempt:
            self._waits.for_end_of(attempt, handle, request)
            return None
        missing = self.state.unprepared(attempt, request.keys)
        if not missing:
            return api.Prepared(self.state.prepares[attempt].bound)
        command = FenceCommand(self.term, self.state.descriptor.generation, attempt, missing[0])
        self._propose(command, attempt, None, handle)
        return None

    def _on_transfer_locks(self, request: api.TransferLocks, handle: Handle) -> api.Response | None:
        """Accept an unknown token too: a successor that gets nothing finds that out by itself (K1)."""
        moved = self._moved_span(request.start, request.end)
        if moved is not None:
            return moved
        entry = self.locks.find(request.attempt, request.token)
        if entry is not None:
            entry.successor = request.successor
            entry.asked_us, entry.heard_us = 0, self.clock.source.monotonic_us()
        return api.Ok()

    def _on_forget_many(self, request: api.ForgetMany, handle: Handle) -> api.Response | None:
        attempts = list(filter(self.state.decisions.__contains__, request.attempts))
        if not attempts:
            return api.Ok()
        command = ForgetManyCommand(self.term, self.state.descriptor.generation, attempts)
        self._propose(command, _RANGE_ATTEMPT, None, handle)
        return None

    def _on_forget(self, request: api.Forget, handle: Handle) -> api.Response | None:
        moved = self._moved([request.anchor])
        if moved is not None:
            return moved
        if request.attempt in self._by_attempt:
            self._waits.for_end_of(request.attempt, handle, request)
            return None
        record = self.state.outcome(request.attempt, request.anchor)
        if record is None or not record.participants:
            return api.Ok()
        command = ForgetCommand(self.term, self.state.descriptor.generation, request.attempt, request.anchor)
        self._propose(command, request.attempt, None, handle)
        return None

    def _on_release(self, request: api.Release, handle: Handle) -> api.Response | None:
        attempt = request.txn.attempt
        entry = self.locks.find(attempt, request.token) if request.token else self.locks.entries.get(attempt)
        if entry is not None and entry.state is EntryState.ACTIVE:
            self._end_entry(entry)
        return api.Ok()

    def _on_downgrade_locks(self, request: api.DowngradeLocks, handle: Handle) -> api.Response | None:
        """Never answer `Moved`: the request's number must be recorded here. Keys that a split took stay locked."""
        entry = self.locks.find(request.txn.attempt, request.token)
        if entry is not None:
            self.locks.downgrade(entry, request)
        return api.Ok()

    def _on_describe(self, request: api.Describe, handle: Handle) -> api.Response | None:
        descriptor = self.state.descriptor
        if not descriptor.contains(request.key):
            return api.Moved([descriptor])
        size = self.state.engine.approximate_bytes(*self.state.spans()[-1]) if request.measure else 0
        return api.Description(
            descriptor, self.state.replica_id, max(size, self.state.measured_bytes), self.meter.load
        )

    # -- closed timestamps ---------------------------------------------------------------------------------

    def _on_close(self, request: api.Close, handle: Handle) -> api.Response | None:
        now_us = self.clock.source.monotonic_us()
        began = self._closing_until_us < now_us
        self._closing_until_us = now_us + CLOSING_US
        if began:
            self.close_timestamp()
        return api.Ok()

    def wants_closing(self) -> bool:
        """Whether the range has followers, and either new writes or historical reads."""
        state = self.state
        if self._closing_until_us and self._closing_until_us < self.clock.source.monotonic_us():
            self._closing_until_us = 0
        wanted = state.max_applied_ts > state.closed_ts or bool(self._closing_until_us)
        return wanted and len(state.descriptor.replicas) > 1

    def close_timestamp(self) -> None:
        """Let followers serve historical reads (G15). Every command with a bound precedes this one in the log, and a
        closed timestamp needs no commit wait any more (T3)."""
        state = self.state
        if self.may_change() and self._leadership.clock_trusted():
            at = Timestamp(self.clock.earliest() - 1)
            self._leadership.propose(CloseCommand(self.term, state.descriptor.generation, at))
            self.read_ts = max(self.read_ts, at)

    # -- merges --------------------------------------------------------------------------------------------
    # Neither side holds a lock when they are merged, so no token outlives a merge. The halves of an earlier split share
    # their tokens, and one that lives in the left would vouch for locks that were lost in the right (K1).

    def may_change(self) -> bool:
        """Whether this leaseholder serves, and neither its lease nor its boundaries are about to change."""
        busy = self.frozen or self._merging or self._split or self.state.freeze
        return self.serving and not busy

    def _on_set_mergeable(self, request: api.SetMergeable, handle: Handle) -> api.Response | None:
        here = self.state.descriptor
        if not here.contains(request.key):
            return api.Moved([here])
        if here.start != request.key or here.mergeable == request.mergeable:
            return api.Ok()
        self._propose(
            SetMergeableCommand(self.term, here.generation, request.mergeable), _RANGE_ATTEMPT, None, handle
        )
        return None

    def _on_freeze(self, request: api.Freeze, handle: Handle) -> api.Response | None:
        here = self.state.descriptor
        if not self.is_at_rest() or not here.mergeable:
            return api.Moved([])
        command = FreezeCommand(self.term, here.generation, request.left, self.read_ts)
        self._merging = self._propose(command, _RANGE_ATTEMPT, None, handle)
        return None

    def _on_merge(self, request: api.Merge, handle: Handle) -> api.Response | None:
        here = self.state.descriptor
        right = request.right
        if here != request.left:
            return api.Moved([here])
        if right is None:
            self._propose(
                SetMergeableCommand(self.term, here.generation, here.mergeable), _RANGE_ATTEMPT, None, handle
            )
        elif self.is_at_rest() and here.may_merge(right):
            self._merging = self._propose(
                MergeCommand(self.term, here.generation, right), _RANGE_ATTEMPT, None, handle
            )
        else:
            return api.Moved([])
        return None

    # -- splits --------------------------------------------------------------------------------------------

    def _on_split_at(self, request: api.SplitAt, handle: Handle) -> api.Response | None:
        descriptor = self.state.descriptor
        if not descriptor.contains(request.key):
            return api.Moved([descriptor])
        if request.key == descriptor.start:
            return (
                api.Ok()
                if request.mergeable
                else self._on_set_mergeable(api.SetMergeable(request.key, False), handle)
            )
        if request.right_id <= descriptor.merged_id_max:
            # Perhaps a late copy: every node has that range's tombstone, and would delete the right half (P5).
            return api.Moved([descriptor])
        if descriptor.outgoing:
            return api.Moved([])  # not in a joint configuration, which ends by itself (G7)
        if request.key < META_END:
            return api.Refused(SqlState.FEATURE_NOT_SUPPORTED, "the index of ranges must stay in one range")
        if self._split is not None:
            self._waits.for_split(handle, request)
            return None
        for attempt, prepared in self.state.prepares.items():
            if len(prepared.parts) > PARTS_DIVIDED_MAX:
                self._waits.for_end_of(AttemptId(attempt), handle, request)
                return None
        replicas = tuple(make_replica_id(node_of(r), 1) for r in descriptor.replicas)
        command = SplitCommand(
            self.term, descriptor.generation, request.key, request.right_id, replicas, request.mergeable
        )
        split_id = AttemptId(b"split" + request.right_id.to_bytes(8, "big"))
        self._split = self._propose(command, split_id, None, handle)
        self._withdraw_right_half(request.key, api.Moved([]))
        return None

    def _withdraw_right_half(self, cut: bytes, response: api.Response) -> None:
        """Answer the requests that wait for locks in the right half (R1)."""
        for waiter in self.locks.waiters():
            if any((end or start + b"\0") > cut for start, end, _ in waiter.items):
                self._withdraw(waiter.entry, response)

    def _withdraw(self, entry: LockEntry, response: api.Response) -> None:
        """Answer an entry's waiting requests; its locks stay."""
        waiting = self.locks.waiters_of(entry)
        if waiting:
            self.locks.cancel_wait(entry)
            for waiter in waiting:
                self._answer(waiter.handle[0], response)

    def on_split_applied(self, right: RangeDescriptor, first_term: int) -> Handover:
        """Clip the lock table at the split key, and return the handover for this node's right half (R1)."""
        self._withdraw_right_half(right.start, api.Moved([right]))
        entries = self.locks.split(right.start)
        self._drain_locks()
        for entry in entries:  # an awaited attempt may have left this half: retry its waiters
            self._wake_finished(entry.attempt)
        return Handover(first_term, self.read_ts, entries)

    # -- what was proposed has applied ---------------------------------------------------------------------

    def on_applied(self, effect: Effect) -> None:
        """An entry applied; complete the proposal made at its index in this term."""
        proposal = self._proposals.pop(effect.index, None)
        if proposal is None:
            return
        for attempt in proposal.attempts:
            if self._by_attempt.get(attempt) is proposal:
                del self._by_attempt[attempt]
        if effect.term != self.term or effect.verdict is Verdict.OTHER_TERM:
            raise InternalError("a proposal of this term was replaced while the leader still leads")
        if proposal is self._merging:
            self._merging = None
        if effect.verdict is Verdict.OTHER_GENERATION:
            self._on_rejected(proposal)
        else:
            self._completions[type(proposal.command)](proposal, effect)
        if proposal is self._split:
            self._split = None
            self._redispatch(self._waits.take_for_split())
        for attempt in proposal.attempts if self._waits.at_end else ():
            self._wake_finished(attempt)

    def _on_rejected(self, proposal: Proposal) -> None:
        """Handle a proposal that was not applied because the descriptor changed (R5)."""
        entry = proposal.entry
        if entry is not None and entry.state is EntryState.PROPOSED:
            if entry.attempt in self.state.prepares:
                entry.state = EntryState.PREPARED  # by its earlier parts
            else:
                self.locks.reactivate(entry)
        self._answer_all(proposal.handles, api.Moved([self.state.descriptor]))
        self._drain_locks()

    def _complete_outcome(self, proposal: Proposal, effect: Effect) -> None:
        """Complete a 1PC, a decision or an abort: report the recorded outcome after commit wait (T3)."""
        if effect.verdict is Verdict.PREPARED:  # asked again, the anchor answers `Undecided` (M8)
            self._answer_all(proposal.handles, api.Moved([]))
            return
        entry = proposal.entry and self.locks.entries.get(proposal.attempt)
        record = effect.outcome
        if record is None:  # too old, or no prepare record any more
            if entry is not None and entry.state is EntryState.PROPOSED:
                entry.state, entry.bound = EntryState.ACTIVE, Timestamp(0)
                self._end_entry(entry)
            status: api.Response = api.Outcome(api.OutcomeStatus.UNKNOWN_TOO_OLD, Timestamp(0), [])
            if effect.verdict is Verdict.NO_RECORD:
                status = api.Wounded("its prepare record at the anchor is gone")
            self._answer_all(proposal.handles, status)
            return
        descriptor = self.state.descriptor
        done = (descriptor.start, descriptor.end)
        if proposal.attempt in self.state.prepares:  # in parts: they are resolved one by one
            if entry is not None:
                entry.decided = record.at
            entry = None
            done = (b"", b"")
        answer = api.Outcome(record.status, record.at, record.participants, *done)
        if entry is not None:
            entry.state = EntryState.COMMITTING
            entry.bound = record.at or Timestamp(1)
        self._after_commit_wait(record.at, entry, proposal.handles, answer)

    def _complete_prepare(self, proposal: Proposal, effect: Effect) -> None:
        entry = proposal.entry
        if effect.outcome is not None or effect.verdict is Verdict.TOO_OLD:
            if entry is not None and entry.attempt in self.state.prepares:
                entry.state = EntryState.PREPARED  # by its earlier parts: recovery ends it (M7)
            elif entry is not None:
                entry.state, entry.bound = EntryState.ACTIVE, Timestamp(0)
                self._end_entry(entry)
            why = api.OUTLIVED_RETENTION if effect.outcome is None else "it was aborted by recovery"
            self._answer_all(proposal.handles, api.Wounded(why))
            return
        if entry is not None:
            entry.state = EntryState.PREPARED
        assert isinstance(proposal.command, PrepareCommand)
        self._answer_all(proposal.handles, api.Prepared(proposal.command.bound))

    def _complete_fence(self, proposal: Proposal, effect: Effect) -> None:
        held = effect.verdict is Verdict.APPLIED
        self._answer_all(proposal.handles, api.Fenced() if held else api.Moved([]))

    def _complete_ingest(self, proposal: Proposal, effect: Effect) -> None:
        assert isinstance(proposal.command, IngestCommand)
        if effect.verdict is Verdict.TOO_OLD:
            self._answer_all(proposal.handles, api.Wounded("it lasted longer than versions are kept"))
        else:
            self._answer_all(proposal.handles, api.Prepared(proposal.command.at))

    def _complete_bound(self, proposal: Proposal, effect: Effect) -> None:
        prepared = self.state.prepares.get(proposal.attempt)
        if prepared is None:  # it was aborted by recovery
            self._answer_all(proposal.handles, api.Wounded("its prepare record is gone"))
            return
        descriptor = self.state.descriptor
        self._answer_all(proposal.handles, api.BoundFixed(prepared.bound, descriptor.start, descriptor.end))

    def _complete_resolve(self, proposal: Proposal, effect: Effect) -> None:
        assert isinstance(proposal.command, ResolveCommand)
        descriptor = self.state.descriptor
        entry = self.locks.entries.get(proposal.attempt)
        at = proposal.command.at
        if effect.resume:  # the next part is resolved on request, and its keys stay locked
            if entry is not None:  # resolved keys are no longer writes: a split divides only the rest (R4)
                entry.resolved = effect.resume
                written = [key for key, _ in effect.part]
                for key in written:
                    entry.writes.pop(key, None)
                if self._commit_wait_us(at) <= 0:  # the part is visible (T3)
                    self.locks.release_below(entry, written, effect.resume)
                    self._drain_locks()
            self._after_commit_wait(at, None, proposal.handles, api.Resolved(descriptor.start, effect.resume))
            return
        if entry is not None:
            entry.state = EntryState.COMMITTING
            entry.bound = at or entry.bound or Timestamp(1)
        self._after_commit_wait(at, entry, proposal.handles, api.Resolved(descriptor.start, descriptor.end))

    def _complete_settle(self, proposal: Proposal, effect: Effect) -> None:
        """Free each attempt's locks after its commit wait, and answer after the last (T3)."""
        settled = [(self.locks.entries.get(one.attempt), one.at) for one in effect.settled]
        for entry, at in settled:  # all of them first: ending one dispatches requests that may meet another
            if entry is not None:
                entry.state = EntryState.COMMITTING
                entry.bound = at
        here = self.state.descriptor
        answer = api.Settled([one.attempt for one in effect.settled], here.start, here.end)
        last = Timestamp(0)
        for entry, at in settled:
            self._after_commit_wait(at, entry, [], answer)
            last = max(last, at)
        self._after_commit_wait(last, None, proposal.handles, answer)

    def _complete_merge(self, proposal: Proposal, effect: Effect) -> None:
        self.read_ts = max(
            self.read_ts, effect.read_ts
        )  # nothing is written below a read that the right range served (R2)
        self._complete_plain(proposal, effect)

    def _complete_plain(self, proposal: Proposal, effect: Effect) -> None:
        self._answer_all(proposal.handles, api.Ok())

    def validate(self) -> None:
        """Raise `InternalError` if an invariant of the module docstring does not hold."""
        self.locks.validate()
        proposed = {p.attempt for p in self._proposals.values() if p.entry is not None}
        for entry in self.locks.entries.values():
            if entry.state is EntryState.PROPOSED and entry.attempt not in proposed:
                raise InternalError(f"invariant 3: {entry} without a proposal in range {self.state.range_id}")
            if entry.state is EntryState.PREPARED and entry.attempt not in self.state.prepares:
                if entry.attempt not in self._by_attempt:
                    raise InternalError(
                        f"{entry} is prepared without a record in range {self.state.range_id}"
                    )
