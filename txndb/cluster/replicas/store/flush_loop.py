"""The loop that persists, sends and applies the output of a store's Raft state machines.

That output comes as a `Ready`: a batch of entries to persist, messages to send and committed entries to apply. Any
input to a replica (a proposal, a message or a tick) may produce one, and the replica is then queued by `mark`. `_pump`
takes one `Ready` from each queued replica. Those with something to persist share one flush of the Raft log, which runs
in a worker while the next flush is collected (group commit). When the flush is durable, their messages are sent and
their committed entries are applied (rule P1).

A replica has only one Ready outstanding at a time, which keeps its steps in order. A leader sends its messages before
the flush (B5), and applies durable entries as soon as they are committed. While its Ready waits for the disk, it sends
nothing else but the messages that transfer its lease (A1).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Final

from txndb.clock import Clock
from txndb.cluster.environment import Environment
from txndb.cluster.replicas.recorder import Recorder
from txndb.cluster.replicas.store.active_ranges import ActiveRanges
from txndb.cluster.replicas.store.disk_watch import WatchedIo
from txndb.cluster.replicas.store.owner import StoreNode
from txndb.cluster.replicas.store.slots import Slot
from txndb.cluster.replicas.store.wake_queue import WakeQueue
from txndb.cluster.wire.messages import RaftEnvelope
from txndb.exceptions import CorruptionError, StoreError
from txndb.primitives.histogram import Histogram
from txndb.raft import quorum
from txndb.raft.types import NEVER_US, Entry, Message, Ready, Role, Snapshot, SoftState
from txndb.ranges.descriptor import node_of
from txndb.ranges.outputs import RaftReady
from txndb.ranges.replica import NodeResources
from txndb.storage.raftlog import PendingFlush, RaftLog

HANGING_QUORUM_US: Final = 30_000_000
"""How long a range keeps its leader, and so its locks, while it has no quorum of working disks (A1)."""


class FlushLoop:
    """Drives the Raft state machines of one store."""

    def __init__(
        self,
        env: Environment,
        owner: StoreNode,
        log: RaftLog,
        clock: Clock,
        *,
        log_io: WatchedIo,
        resources: NodeResources,
        process_outputs: Callable[[Slot], None],
        install_snapshot: Callable[[Slot, Ready, Snapshot], None],
        active: ActiveRanges,
        wake_queue: WakeQueue,
    ) -> None:
        """`install_snapshot` takes over each Ready that has a snapshot, and later passes it to `finish`."""
        self._env = env
        self._owner = owner
        self._log = log
        self._log_io = log_io
        self._resources = resources
        self._clock = clock
        self._process_outputs = process_outputs
        self._install_snapshot = install_snapshot
        self._wake_queue = wake_queue
        self._loop = asyncio.get_running_loop()
        self.recorder: Recorder | None = None
        self.is_closed = False

        self._active = active
        self._bulk_timer: asyncio.Handle | None = None
        self._marked: list[Slot] = []
        self._pump_due = False
        """Whether `_pump` is scheduled or running, and so will see a replica that is marked now."""
        self._held: list[Callable[[], None]] | None = None
        """The steps to take when the loop resumes, or None unless it is `held`."""

        self._running_flush: PendingFlush | None = None
        self._to_persist: list[tuple[Slot, Ready]] = []
        """The Readys that the next flush makes durable."""
        self._flush_waiters: list[asyncio.Future[None]] = []

        self.flush_durations = Histogram()
        self.flush_count = 0
        self.applied_count = 0
        self.elections_won = 0

    def add(self, slot: Slot) -> None:
        """Start driving a replica that is new, or has a new state."""
        self._active.awake[slot] = None
        self._wake_queue.add(slot)
        if slot.replica.raft.has_ready():
            self.mark(slot)

    def close(self) -> None:
        """Stop taking and finishing Readys."""
        self.is_closed = True

    @property
    def is_held(self) -> bool:
        return self._held is not None

    @contextmanager
    def held(self) -> Iterator[None]:
        """Take and finish no Readys meanwhile, so that no entries are applied. Only one task at a time may do this."""
        steps = self._held = [self._pump]
        try:
            yield
        finally:
            self._held = None
            for step in steps:
                self._loop.call_soon(step)

    # -- timers --------------------------------------------------------------------------------------------

    def tick(self) -> None:
        """Advance the timers of the replicas that are not quiescent."""
        now_us = self._clock.source.monotonic_us()
        for slot in list(self._active.awake):
            raft = slot.replica.raft
            if raft.quiesced or slot.gone:
                self._active.on_quiesced(slot)
                continue
            for silent in raft.silent(now_us):
                reachable_us = self._env.transport.reachable_us(node_of(silent))
                raft.excuse(silent, now_us, reachable_us, self._patience_us(slot))
            is_election_due = raft.role is not Role.LEADER and raft.deadline_us <= now_us
            if not is_election_due or self._wake_queue.admit(slot, now_us):
                slot.replica.tick(now_us)
            if raft.is_transferring and (slot.outstanding is not None or self._held is not None):
                self._send(slot, raft.take_transfer_messages())
                self._owner.send_queued()
            if slot.replica.out:
                self._process_outputs(slot)

    def _patience_us(self, slot: Slot) -> int:
        """Return how long to put up with a silent replica if an election could not succeed anyway, and otherwise 0."""
        hanging = self._resources.hanging
        if hanging and not quorum.holds(
            slot.replica.raft.config, lambda voter: node_of(voter) not in hanging
        ):
            return HANGING_QUORUM_US
        return 0

    def _wake_for_bulk(self, due_us: int) -> None:
        delay_us = max(due_us - self._clock.source.monotonic_us(), 1_000)
        self._bulk_timer = self._loop.call_later(delay_us / 1e6, self._send_in_bulk)

    def _send_in_bulk(self) -> None:
        """Send the entries that leaders have held back, in order to batch them, from followers not needed for the
        quorum.

        This has its own timer and does not wait for `tick`, because commits need those followers if another one has
        stalled.
        """
        self._bulk_timer = None
        if self.is_closed:
            return
        now_us = self._clock.source.monotonic_us()
        next_us = NEVER_US
        for slot in self._active.awake:
            raft = slot.replica.raft
            if raft.bulk_due_us <= now_us:
                raft.send_withheld(now_us)
                self.mark(slot)
            next_us = min(next_us, raft.bulk_due_us)
        if next_us != NEVER_US:
            self._wake_for_bulk(next_us)

    # -- taking Readys -------------------------------------------------------------------------------------

    def mark(self, slot: Slot, output: RaftReady = RaftReady()) -> None:
        """Queue a replica that has a Ready. This is also the handler of the output `RaftReady`."""
        self._active.awake[slot] = None
        if not slot.marked and not slot.gone:
            slot.marked = True
            self._marked.append(slot)
            self._pump_soon()

    def _pump_soon(self) -> None:
        if not self._pump_due and not self.is_closed:
            self._pump_due = True
            self._loop.call_soon(self._pump)

    def _pump(self) -> None:
        self._pump_due = True  # this call also takes the replicas that are marked while it runs
        while not self.is_closed and self._held is None:
            if self._marked:
                marked = self._marked
                self._marked = []
                for slot in marked:
                    slot.marked = False
                    self._take_ready(slot)
                continue
            self._owner.send_queued()
            if self._running_flush is not None or not (self._to_persist or self._flush_waiters):
                break
            self._start_flush()
        self._pump_due = False

    def _take_ready(self, slot: Slot) -> None:
        """Apply a leader's newly committed entries, then take the replica's next Ready and queue or process it."""
        raft = slot.replica.raft
        if not slot.gone and (committed := raft.take_committed()):
            if not self._apply(slot, committed):
                return
            raft.applied_to(committed[-1].index)
        if slot.outstanding is not None or slot.gone or not raft.has_ready():
            return
        ready = slot.outstanding = raft.ready()
        if self._bulk_timer is None and raft.bulk_due_us != NEVER_US:
            self._wake_for_bulk(raft.bulk_due_us)
        if ready.snapshot is not None:
            self._install_snapshot(slot, ready, ready.snapshot)
        elif ready.must_persist:
            self.write_hard_state(slot, ready)
            if self._env.is_volatile:
                self.finish(slot, ready)  # the records wait for `attest_when_idle`
                return
            self._to_persist.append((slot, ready))
            if ready.sends_early:
                self._send(slot, ready.messages)
        else:
            self.finish(slot, ready)

    @staticmethod
    def write_hard_state(slot: Slot, ready: Ready) -> None:
        """Queue the Ready's term, vote and commit index for the next flush."""
        hard = ready.hard_state
        if hard is not None:
            slot.log.set_hard_state(hard.term, hard.vote, hard.commit)

    # -- flushing ------------------------------------------------------------------------------------------

    async def flush(self) -> None:
        """Return when everything queued in the log so far is durable."""
        waiter: asyncio.Future[None] = self._loop.create_future()
        self._flush_waiters.append(waiter)
        if self._running_flush is None:
            self._pump_soon()  # not called directly: its failures are not errors of the waiter
        await waiter

    def attest_when_idle(self) -> None:
        """When the log is idle, write an empty flush, which records that the previous flush was synced (P6). A
        volatile log is flushed only here, which lets it drop its cache and its segments.
        """
        if self._running_flush is not None or self._to_persist:
            return
        is_due = self._log.has_queued() if self._env.is_volatile else self._log.needs_attest()
        if is_due:
            self._start_flush(attest=True)

    def _start_flush(self, *, attest: bool = False) -> None:
        batch = self._to_persist
        self._to_persist = []
        waiters = self._flush_waiters
        self._flush_waiters = []
        pending = self._log.begin_flush(attest=attest)
        if pending is None:
            self._on_durable(batch, waiters)
            return
        self._running_flush = pending
        self.flush_count += 1
        if self.recorder is not None:
            self.recorder.on_flush([slot.replica.range_id for slot, _ in batch])
        future = self._log_io.run(lambda: self._run_flush(pending))
        future.add_done_callback(lambda done: self._on_flushed(done, pending, batch, waiters))

    def _run_flush(self, pending: PendingFlush) -> None:
        """Write and sync in the I/O worker. It is timed there, so that a late event loop is not blamed on the disk."""
        now_us = self._env.time.monotonic_us
        began_us = now_us()
        pending.run()
        self.flush_durations.observe(now_us() - began_us)

    def _on_flushed(
        self,
        done: asyncio.Future[None],
        pending: PendingFlush,
        batch: list[tuple[Slot, Ready]],
        waiters: list[asyncio.Future[None]],
    ) -> None:
        error = None if done.cancelled() else done.exception()
        if self.is_closed or done.cancelled():
            return  # closing flushes once more, and raises the error there
        if error is not None:
            self._env.fatal(error)  # a failed write or sync ends the process (P1)
            return
        if self._held is not None:
            self._held.append(lambda: self._on_flushed(done, pending, batch, waiters))
            return
        self._running_flush = None
        self._log.end_flush(pending)
        if self.recorder is not None:
            self.recorder.on_flushed()
        self._pump_due = True
        self._on_durable(batch, waiters)
        self._pump()

    def _on_durable(self, batch: list[tuple[Slot, Ready]], waiters: list[asyncio.Future[None]]) -> None:
        for slot, ready in batch:
            self.finish(slot, ready)
        for waiter in waiters:
            if not waiter.done():
                waiter.set_result(None)

    # -- finishing Readys ----------------------------------------------------------------------------------

    def finish(self, slot: Slot, ready: Ready) -> None:
        """Process a Ready once it is durable, in order: role changes, messages, committed entries."""
        replica = slot.replica
        if slot.idle is not None:
            slot.idle.set_result(None)
            slot.idle = None
        if slot.gone:
            return
        if ready.soft_state is not None:
            self._change_role(slot, ready.soft_state)
        if ready.messages:
            self._send(slot, ready.messages)
            if ready.entries and ready.committed:
                self._owner.send_queued()  # a follower's acknowledgement does not wait for it to apply
        if ready.committed and not self._apply(slot, ready.committed):
            return
        for to in ready.snapshots_wanted:
            if replica.raft.awaits_snapshot(to):  # another replica may have become leader during the flush
                self._owner.start_snapshot(replica, to)
        slot.outstanding = None
        replica.raft.advance(ready.number)
        if replica.leaseholder is not None:
            replica.leaseholder.on_lease()
        if replica.out:
            self._process_outputs(slot)
        if ready.committed and replica.raft.has_backlog:
            self._loop.call_soon(self.mark, slot)  # let other work run first
        elif replica.raft.has_ready():
            self.mark(slot)

    def _change_role(self, slot: Slot, soft_state: SoftState) -> None:
        replica = slot.replica
        before = replica.leaseholder
        replica.on_soft_state(soft_state)
        if replica.leaseholder not in (before, None):
            self.elections_won += 1
        if replica.out:
            self._process_outputs(slot)

    def _send(self, slot: Slot, messages: list[Message]) -> None:
        """Send the messages, and empty their list so that they are sent only once."""
        range_id = slot.replica.range_id
        send = self._owner.send
        for message in messages:
            send(node_of(message.to), RaftEnvelope(range_id, message))  # type: ignore[arg-type]
        messages.clear()

    def _apply(self, slot: Slot, entries: Sequence[Entry]) -> bool:
        """Apply entries. Return False if that failed, which stops the node."""
        replica = slot.replica
        if replica.state is not None:  # it may be uninitialized by now
            try:
                replica.apply(entries)
            except (OSError, StoreError, CorruptionError) as error:
                self._env.fatal(error)  # nothing may follow a step that failed half-way (P1)
                return False
            self.applied_count += len(entries)
            if replica.out:
                self._process_outputs(slot)
        return True
