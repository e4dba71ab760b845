"""Checks the guarantees ("promises") that leaseholders give, across all machines of a running simulation.

A client notices a stale read or a changed past only when three or four events coincide. Watching every leaseholder's
answers reveals the cause at once, such as an answer from a deposed leader, or a write below an earlier read. So each
simulated replica is a `WatchedReplica`, which reports its leaseholder's actions to one shared `Promises`.

Below, `read_ts` is the highest timestamp at which a range has been read, and `earliest` and `latest` are a node's clock
minus and plus its error. The promises for each range are:

1. No read is answered in a Raft term after the leader of a later term was elected (rules L2, L3, L4, Z2).
2. `read_ts` never decreases, even across leader changes and splits, so nothing commits below an earlier read (rules L1,
   L4, R1). Clocks that exceed the error bound can break this promise (rule T5).
3. A proposed commit timestamp, or a prepare's lower bound on it, is above all reads of the range (promise 2) and all
   writes that it has applied (rules M3, T5).
4. A leaseholder uses no timestamp above its clock plus the error bound (rule T2).
5. A read or validation raises `read_ts` to at least its timestamp (rules S1, M4).
6. The right half of a split inherits `max_applied_ts`, the highest timestamp applied in the original range (rule T4).
7. A read is answered only while true time lies between the leaseholder's `earliest` and `latest` (rule T1).
8. A commit is reported only when true time has passed its timestamp (rules T1, T3).
9. No timestamp is used that is a minute ahead of true time, which only a step of a clock could cause (rule T8).
10. A scan of the live rows agrees with the stored versions (`txndb.sim.watchers.scans`).

These checks only observe, and have no effect on a run.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final, cast

from txndb.primitives.ids import NodeId, RangeId, Timestamp, make_timestamp
from txndb.raft.core import Raft
from txndb.raft.types import (
    AnyMessage,
    Config,
    Entry,
    Role,
    SnapshotMessage,
    SoftState,
    TimeoutNow,
    VoteResponse,
)
from txndb.ranges import api
from txndb.ranges.command import (
    Command,
    DecideCommand,
    FixBoundCommand,
    OnePhaseCommand,
    PackedIngestCommand,
    PrepareCommand,
    RevokeLocksCommand,
)
from txndb.ranges.descriptor import node_of
from txndb.ranges.leaseholder import Handle, Leaseholder, at_once
from txndb.ranges.leaseholder.parts import Parts
from txndb.ranges.lockitems import SHARED
from txndb.ranges.outputs import HurryCommit, MergeApplied, Output, SendResponse, StartedServing
from txndb.ranges.replica import Arguments, Replica, T
from txndb.ranges.state import UNBOUNDED, Effect, RangeState
from txndb.sim.watchers.deferrals import judge_proposal, judge_waits
from txndb.sim.watchers.grants import GrantTap, points
from txndb.sim.watchers.locks import LockWatch
from txndb.sim.watchers.moments import Moments
from txndb.sim.watchers.parallel import ParallelCommits
from txndb.sim.watchers.placement import ClosedReads, judge_change, judge_commit
from txndb.sim.watchers.reclaims import count_reclaims
from txndb.sim.watchers.scans import judge_scan

_DRIFT_MAX_US: Final = 60_000_000
"""No simulated clock gets this far ahead without a step."""


class Promises:
    """Checks that leaseholders order their reads and commits correctly, across restarts and leader changes.

    The module docstring lists the guarantees that are checked.
    """

    def __init__(
        self,
        problem: Callable[[str], None],
        true_us: Callable[[], int],
        *,
        clocks_hold: bool,
        counts: Counter[str] | None = None,
    ) -> None:
        """`problem` receives each violation, and `true_us` is a perfect wall clock. `clocks_hold` means that no clock
        is ever off by more than the error bound without reporting it. Rare events are added to `counts`.
        """
        self._true_us = true_us
        self._problem = problem
        self.clocks_hold = clocks_hold
        self.parallel = ParallelCommits(problem, self._is_early)
        self.counts: Counter[str] = Counter() if counts is None else counts
        self.locks = LockWatch(true_us)
        self._terms: dict[RangeId, tuple[int, str]] = {}
        """For each range, the latest term in which a read was answered, and the node that answered."""
        self._elected: dict[RangeId, tuple[int, str]] = {}
        """For each range, the latest term that has had a leader, and that leader's node."""
        self._read_ts: dict[RangeId, Timestamp] = {}
        """Range -> the highest timestamp at which it may have been read."""

    def on_deferrals(self, name: str, range_id: RangeId, findings: Iterable[str]) -> None:
        for finding in findings:
            self._problem(f"promises: in range {range_id} on {name}, {finding}")

    def on_leading(self, name: str, range_id: RangeId, term: int) -> None:
        """Note a leader from the step in which it is elected."""
        if term > self._elected.get(range_id, (0, ""))[0]:
            self._elected[range_id] = (term, name)

    def on_answer(self, name: str, holder: Leaseholder) -> None:
        """Check the term, `read_ts` and clock of a leaseholder that has answered or validated a read."""
        range_id = holder.state.range_id
        term, other = self._elected.get(range_id, (0, ""))
        if holder.term < term:
            self._problem(
                f"promises: {name} answers a read of range {range_id} in term {holder.term}, after {other} was "
                f"elected in term {term}"
            )
        self._terms[range_id] = (holder.term, name)
        self._keeps_read_ts(name, holder)
        earliest, latest = holder.clock.interval()
        if self.clocks_hold and not earliest <= make_timestamp(self._true_us()) <= latest:
            self._problem(
                f"promises: {name} answers a read of range {range_id} while its clock error exceeds the bound"
            )
        # No read was above `highest_allowed` (rule T2), although a new leader's `read_ts` may start higher.
        read = min(holder.read_ts, holder.clock.highest_allowed())
        if read > self._read_ts.get(range_id, 0):
            self._read_ts[range_id] = read

    def on_serving(self, name: str, holder: Leaseholder) -> None:
        """Check that a serving leaseholder's `read_ts` is at least the timestamp of every earlier read of the range.

        A leader from an older term is exempt. It has been deposed without knowing it, and cannot commit anything.
        """
        if holder.term >= self._terms.get(holder.state.range_id, (0, ""))[0]:
            self._keeps_read_ts(name, holder)

    def on_committed(self, name: str, at: Timestamp) -> None:
        """Check that a commit is reported only after true time has passed its timestamp."""
        if self._is_early(at):
            self._problem(f"promises: {name} reports a commit at {at}, which is still in the future")

    def _is_early(self, at: Timestamp) -> bool:
        return self.clocks_hold and make_timestamp(self._true_us()) <= at

    def on_bound(self, name: str, holder: Leaseholder, bound: Timestamp) -> None:
        """Check that a proposed commit timestamp, or lower bound on one, is above the range's reads and
        applied writes.
        """
        self.on_serving(name, holder)
        highest = max(holder.read_ts, holder.state.max_applied_ts)
        if bound <= highest:
            self._problem(
                f"promises: {name} proposes bound {bound} in range {holder.state.range_id}, which is not above a read "
                f"or applied write at {highest}"
            )

    def on_use(self, name: str, holder: Leaseholder, at: Timestamp) -> None:
        """Check that a leaseholder uses no timestamp above its clock's reading plus the error bound (rule T2), and
        none from a clock that was stepped far ahead (rule T8).
        """
        if at > make_timestamp(self._true_us() + _DRIFT_MAX_US):
            self._problem(f"promises: {name} uses timestamp {at}, which is over a minute ahead of true time")
        if at > holder.clock.highest_allowed():
            self._problem(
                f"promises: {name} uses timestamp {at} in range {holder.state.range_id}, above its clock's limit "
                f"{holder.clock.highest_allowed()}"
            )

    def on_read(self, name: str, holder: Leaseholder, at: Timestamp) -> None:
        """Check that a snapshot read or validation at `at` is not ahead of the clock, and has raised `read_ts`."""
        self.on_use(name, holder, at)
        if at > holder.read_ts:
            self._problem(
                f"promises: {name} answers a read at {at} in range {holder.state.range_id}, but its read_ts is only "
                f"{holder.read_ts}"
            )

    def on_scan(self, name: str, state: RangeState, request: api.Scan | api.SnapshotScan) -> None:
        """Check that scans of a request's span agree with the stored versions."""
        for finding in judge_scan(state, request):
            self._problem(f"promises: on {name}, in range {state.range_id}, {finding}")

    def on_split(
        self, name: str, left: RangeId, right: RangeId, known: Timestamp, applied: Timestamp
    ) -> None:
        """Check that the right half of a split inherits the highest timestamp applied in the original range (rule T4).

        `known` is the original range's `max_applied_ts` before the split, and `applied` is the new range's.
        """
        if applied < known:
            self._problem(
                f"promises: range {right} starts on {name} with max_applied_ts {applied}, but range {left} had "
                f"{known} before the split"
            )
        self._read_ts.setdefault(right, self._read_ts.get(left, Timestamp(0)))

    def on_merge(self, left: RangeId, right: RangeId) -> None:
        """Raise the merged range's recorded read timestamp to cover the right-hand range's reads (promise 2)."""
        self._read_ts[left] = max(
            self._read_ts.get(left, Timestamp(0)), self._read_ts.pop(right, Timestamp(0))
        )

    def on_placement(self, name: str, range_id: RangeId, findings: Iterable[str]) -> None:
        """Report the findings of `txndb.sim.watchers.placement`."""
        for finding in findings:
            self._problem(f"placement: {name}, in range {range_id}, {finding}")

    def _keeps_read_ts(self, name: str, holder: Leaseholder) -> None:
        promised = self._read_ts.get(holder.state.range_id, 0)
        if self.clocks_hold and holder.read_ts < promised:
            self._problem(
                f"promises: {name} serves range {holder.state.range_id} in term {holder.term} with read_ts "
                f"{holder.read_ts}, below an earlier read at {promised}"
            )


_READ_ANSWERS: Final = (api.Values, api.Rows, api.Ok, api.AppliedIndex, api.Changes)
_TIMESTAMPED_READS: Final = (api.SnapshotGet, api.SnapshotScan, api.Validate, api.ReadIndex, api.ReadChanges)
_FIXING_COMMANDS: Final = (
    OnePhaseCommand,
    PrepareCommand,
    DecideCommand,
    PackedIngestCommand,
    FixBoundCommand,
)


class WatchedOutbox(list[Output]):
    """An outbox that reports each output as it is added."""

    def __init__(self, on_output: Callable[[Output], None]) -> None:
        super().__init__()
        self._on_output = on_output

    def append(self, output: Output) -> None:
        self._on_output(output)
        super().append(output)


class WatchedReplica(Replica):
    """A replica that reports its leaseholder's actions to `Promises`, and signals the events that faults wait for.

    `validate` skips the invariant checks unless the replica may have changed, because checking all replicas after every
    event would take a sixth of a run. Any change first accesses the `raft` or `leaseholder` property, which sets
    `touched`.
    """

    touched = True

    def __init__(
        self, promises: Promises, moments: Moments, name: str, *arguments: Any, **keywords: Any
    ) -> None:
        super().__init__(*arguments, **keywords)
        self.out = WatchedOutbox(self.on_output)
        self._promises = promises
        self._moments = moments
        self._locked = moments.locked[name]
        self._name = name
        self._closed_reads = ClosedReads()
        self._known = Timestamp(0)
        """The range's `max_applied_ts` before the current call of `apply`, for checking splits."""
        self._sound: tuple[RangeState | None, int] = (None, 0)
        """The state that was last validated, and its applied index then. Only applying entries changes it."""

    @property
    def raft(self) -> Raft:
        self.touched = True
        return self._raft

    @raft.setter
    def raft(self, raft: Raft) -> None:
        self._raft = raft

    @property
    def leaseholder(self) -> Leaseholder | None:
        self.touched = True
        return self._leaseholder

    @leaseholder.setter
    def leaseholder(self, leaseholder: Leaseholder | None) -> None:
        self.touched = True
        self._leaseholder = leaseholder
        if leaseholder is not None:
            self._grants = GrantTap(self._promises.locks, leaseholder, clocks_hold=self._promises.clocks_hold)
            count_reclaims(leaseholder, self._promises.counts)

    def validate(self) -> None:
        if not self.touched:
            return
        self._raft.validate()
        state = self.state
        (sound, applied_index) = self._sound
        if state is not None and (state is not sound or state.applied_index != applied_index):
            state.validate()
            self._sound = (state, state.applied_index)
        if self._leaseholder is not None:
            self._leaseholder.validate()
            findings = judge_waits(self._leaseholder, self._promises.parallel.knows)
            self._promises.on_deferrals(self._name, self.range_id, findings)
        self.touched = False

    def tick(self, now_us: int) -> None:
        raft = self._raft
        was_quiescent = raft.quiesced
        unchanged = not self.touched and raft.deadline_us > now_us
        super().tick(now_us)
        if unchanged and raft.quiesced == was_quiescent:
            self.touched = False  # nothing was due

    def step(self, message: AnyMessage) -> None:
        super().step(message)
        if isinstance(message, VoteResponse) and self._raft.role is Role.LEADER:
            self._promises.on_leading(self._name, self.range_id, self._raft.term)
        if isinstance(message, TimeoutNow) and self.handover is not None:
            self._moments.elected.has_come()
        if isinstance(message, SnapshotMessage):
            self._moments.snapshot.has_come()

    def on_soft_state(self, soft: SoftState) -> None:
        super().on_soft_state(soft)
        if soft.role is Role.LEADER:
            self._promises.on_leading(self._name, self.range_id, soft.term)  # A sole voter gets no votes.
            self._moments.elected.has_come()

    def propose(self, command: Command) -> int:
        index = super().propose(command)
        self._promises.parallel.on_proposal(self._name, command)
        self._promises.on_deferrals(self._name, self.range_id, judge_proposal(self._raft, command))
        holder = self.leaseholder
        if holder is not None and self._raft.lease_until_us > holder.clock.source.monotonic_us():
            self._grants.on_proposal(command)
        if isinstance(command, RevokeLocksCommand) and not command.revokes_others:
            self._promises.counts["revocation"] += 1
        staged = isinstance(command, PrepareCommand) and command.bound == UNBOUNDED  # its bound is set later
        if holder is not None and isinstance(command, _FIXING_COMMANDS) and not staged:
            at = command.bound if isinstance(command, PrepareCommand | FixBoundCommand) else command.at
            self._promises.on_use(self._name, holder, at)
            # The gateway chooses the timestamp of a decision, and of ingested versions that are not yet readable.
            if not isinstance(command, DecideCommand | PackedIngestCommand):
                self._promises.on_bound(self._name, holder, at)
        return index

    def handle(self, request: api.Request, handle: Handle) -> api.Response | None:
        holder = self.leaseholder
        sender = handle[0] if isinstance(handle, tuple) else node_of(self.replica_id)
        self._promises.parallel.on_request(sender, request)
        response = super().handle(request, handle)
        self._on_response(response)
        if holder is not None and isinstance(response, _READ_ANSWERS):
            if isinstance(request, _TIMESTAMPED_READS):
                self._promises.on_read(self._name, holder, request.at)
            if isinstance(request, api.Scan | api.SnapshotScan):
                self._promises.on_scan(self._name, holder.state, request)
            if not isinstance(response, api.Ok) or isinstance(request, api.Validate):
                self._promises.on_answer(self._name, holder)
        self._locked.has_come()
        return response

    def serve_at_once(
        self,
        gateway: NodeId | None,
        serve: Callable[[Parts, list[bytes], *Arguments], T | None],
        keys: list[bytes],
        *arguments: *Arguments,
    ) -> T | None:
        holder = self.leaseholder
        answer = super().serve_at_once(gateway, serve, keys, *arguments)
        if holder is not None and answer is not None:
            if cast(object, serve) is at_once.read:
                self._promises.on_read(self._name, holder, cast(tuple[Timestamp], arguments)[0])
            elif isinstance(answer, api.Values):
                mode, existence_keys, txn, *_ = cast(tuple[Any, ...], arguments)
                self._grants.on_grant(txn, answer.token, points(keys, mode) + points(existence_keys, SHARED))
            self._promises.on_answer(self._name, holder)
            self._locked.has_come()
        return answer

    def on_output(self, output: Output) -> None:
        """Check an output of the replica, such as the answer to a read."""
        if isinstance(output, HurryCommit):
            self._promises.counts["commit_hurried"] += 1
        if isinstance(output, MergeApplied):
            self._promises.on_merge(self.range_id, output.right.range_id)
        holder = self._leaseholder
        if isinstance(output, SendResponse):
            self._on_response(output.response)
            if holder is not None and isinstance(output.response, api.Values | api.Rows):
                self._promises.on_answer(self._name, holder)
        # The first snapshot read would raise `read_ts`, and so hide that it began too low.
        if isinstance(output, StartedServing) and holder is not None:
            if self._raft.lease_until_us > holder.clock.source.monotonic_us():
                self._promises.on_serving(self._name, holder)

    def _on_response(self, response: api.Response | None) -> None:
        if isinstance(response, api.Outcome) and response.status == api.OutcomeStatus.COMMITTED:
            self._promises.on_committed(self._name, response.at)

    def apply(self, entries: Sequence[Entry]) -> None:
        self._known = self.state.max_applied_ts if self.state is not None else Timestamp(0)
        state = self.state
        prepared = dict(state.prepares) if state is not None else {}
        super().apply(entries)
        if state is not None:
            self._promises.parallel.on_applied(self._name, state, prepared)
        findings = (*judge_commit(self.raft, entries), *self._closed_reads.judge(self))
        self._promises.on_placement(self._name, self.range_id, findings)
        self._locked.has_come()

    def reconfigure(self, config: Config) -> None:
        before = self.raft.config
        super().reconfigure(config)
        self._promises.on_placement(self._name, self.range_id, judge_change(self.raft, before))

    def _on_split(self, leaseholder: Leaseholder | None, effect: Effect) -> None:
        right = effect.right
        state = self.state
        assert right is not None and state is not None
        born = RangeState.load(state.engine, right.range_id)
        applied = born.max_applied_ts if born is not None else Timestamp(0)
        if born is not None:  # the new range may already have records from this batch
            self._promises.parallel.on_applied(self._name, born, {})
        self._promises.on_split(self._name, self.range_id, right.range_id, self._known, applied)
        super()._on_split(leaseholder, effect)
