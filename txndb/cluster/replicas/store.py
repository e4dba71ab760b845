"""All replicas of one node: the flush loop that persists, sends and applies, snapshots, compaction, splits, removal.

The loop. Whatever a turn of the event loop brought – proposals, messages, ticks – marks replicas. `_pump` takes one
`Ready` of each marked replica; those with something to persist go into one flush of the shared Raft log, in a worker,
while the next turn collects the next flush (group commit). When the flush is durable their messages are sent and their
committed entries applied (rule P1). One Ready per replica is outstanding at a time, so the order of a range never
breaks. A leader sends its messages before the flush (B5), and applies what is durable whenever it is committed.

Invariants:
1. No entry is applied, and no message but a leader's is sent, before what it depends on is durable (P1, B5).
2. A replica's creation is synced in the engine before any log record or message presumes it (P5).
3. A log is truncated only below an index that is durable in the engine: applied read first, then synced, then cut (P3).
4. No key belongs to two replicas here, including partial snapshots and replicas being created or destroyed (P5).
5. A replica's tombstone is synced before its data is deleted (G5). After a merge the engine is synced first (P3).
6. A compaction deletes the segments that were beyond the log's size limit when it began, if the disk has room (P8).

It knows ranges, not routing; `txndb.cluster.node` owns it and gives it the network.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Sequence
from itertools import pairwise
from typing import Any, Final, Protocol

from txndb.clock import Clock
from txndb.cluster.environment import Environment
from txndb.cluster.options import RaftOptions
from txndb.cluster.replicas.recorder import Recorder
from txndb.cluster.replicas.snapshots import IncomingSnapshot
from txndb.cluster.wire.messages import RaftEnvelope
from txndb.errors import CorruptionError, InternalError, StoreError, TxndbError
from txndb.ids import AttemptId, NodeId, RangeId, ReplicaId
from txndb.limits import (
    BULK_US,
    ELECTION_MAX_US,
    GATHER_US,
    HEARTBEAT_MISSED_US,
    HEARTBEAT_US,
    LATE_STATISTICS_BYTES_MAX,
    LOG_ROOM_BYTES_MIN,
    LOG_TRUNCATE_BYTES_MIN,
)
from txndb.raft.core import Raft
from txndb.raft.types import (
    KIND_NORMAL,
    NEVER_US,
    AnyMessage,
    Append,
    Config,
    Entry,
    HardState,
    Options,
    Ready,
    Role,
    Snapshot,
    SnapshotMessage,
)
from txndb.ranges import api, keys
from txndb.ranges.command import Command, decode_command
from txndb.ranges.descriptor import RangeDescriptor, node_of
from txndb.ranges.leaseholder import Matcher
from txndb.ranges.locks import LockEntry
from txndb.ranges.outputs import (
    Collected,
    ComputeChecksum,
    DescriptorChanged,
    Handle,
    Handover,
    MergeApplied,
    NeedsSnapshot,
    NotifyWounded,
    RaftReady,
    SendProbe,
    SendResponse,
    SplitApplied,
    StartedServing,
    WakeIn,
)
from txndb.ranges.replica import NodeResources, Replica, brings_data, stores_statistics
from txndb.ranges.sizes import SizeSketch
from txndb.ranges.state import (
    RAFT_INITIAL_INDEX,
    RAFT_INITIAL_TERM,
    Effect,
    PreparedAttempt,
    RangeState,
    UninitializedMarker,
    delete_records,
    delete_state,
    put_marker,
    read_marker,
)
from txndb.storage.engine import Engine, WriteBatch
from txndb.storage.raftlog import RaftLog
from txndb.storage.raftlog.log import DROP_FLUSHES_MAX

WAKE_MIN_US = 50
EARLY_APPENDS_MAX = 20
"""A right half waits for its split during this many appends, which come a heartbeat apart."""


class StoreNode(Protocol):
    """The part of a node that `Store` uses."""

    def send(self, to: NodeId, item: Any) -> None:
        """Queue an item for a peer."""

    def send_queued(self) -> None:
        """Send the queued items now, rather than in the next turn of the loop."""

    def answer_remote(self, handle: Handle, response: api.Response) -> None:
        """Answer a peer's request."""

    def wound_notice(self, entry: LockEntry, why: api.Wounded) -> None:
        """Notify an attempt's gateway that it was wounded."""

    def send_probe(self, probe: api.Probe) -> None:
        """Send a probe for deadlocks to its target's gateway."""

    def on_serving(self, replica: Replica) -> None:
        """A replica became a serving leaseholder."""

    def on_descriptor(self, descriptor: RangeDescriptor) -> None:
        """A range's descriptor changed here."""

    def on_collected(self, replica: Replica, effect: Effect) -> None:
        """A batch of garbage collection applied. `effect.resume` is where the next one starts."""

    def on_checksum(self, replica: Replica, effect: Effect) -> None:
        """A checksum command applied."""

    def on_superseded(self, range_id: RangeId) -> None:
        """A leader has addressed a later replica of a range than the one on this node."""

    def start_snapshot(self, replica: Replica, to: ReplicaId) -> None:
        """A follower needs a snapshot."""

    def spawn(self, work: Any, name: str) -> Any:
        """Run a coroutine as a task the node owns."""


class Slot:
    """A replica together with its state in the flush loop."""

    __slots__ = (
        "early_appends",
        "gone",
        "idle",
        "incoming",
        "installing",
        "log",
        "marked",
        "outstanding",
        "partial",
        "replica",
        "settled",
        "timer",
        "timer_due_s",
    )

    def __init__(self, replica: Replica, log: Any) -> None:
        self.replica = replica
        self.log = log
        self.marked = False
        self.outstanding: Ready | None = None
        self.incoming: IncomingSnapshot | None = None
        """A received snapshot that Raft has accepted."""
        self.timer: asyncio.Handle | None = None
        self.timer_due_s = 0.0
        """When `timer` is due. The handle that uvloop returns for an immediate timer does not say."""
        self.installing: RangeDescriptor | None = None
        """The descriptor of a snapshot that is in the engine, or about to be, but not yet in `replica.state`."""
        self.settled: asyncio.Future[None] | None = None
        """Completes when the snapshot is installed or refused."""
        self.idle: asyncio.Future[None] | None = None
        """Completes when the outstanding Ready is finished."""
        self.partial: RangeDescriptor | None = None
        """The descriptor of a snapshot whose chunks are being written in place."""
        self.early_appends = 0
        self.gone = False

    @property
    def is_replaced(self) -> bool:
        """Whether a complete snapshot is about to replace the replica's state."""
        return self.incoming is not None or self.installing is not None

    def claims(self) -> list[RangeDescriptor]:
        """Return the descriptors under which the replica has keys in the engine, or is about to."""
        state = self.replica.state
        incoming = self.incoming
        held = (state and state.descriptor, incoming and incoming.descriptor, self.installing, self.partial)
        return [one for one in held if isinstance(one, RangeDescriptor)]


class Store:
    """The replicas of one node over one engine and one Raft log."""

    def __init__(
        self,
        env: Environment,
        owner: StoreNode,
        engine: Engine,
        log: RaftLog,
        clock: Clock,
        node: NodeId,
        compile_program: Callable[[bytes], Matcher],
        raft_options: RaftOptions = RaftOptions(),
        new_replica: Callable[..., Replica] = Replica,
    ) -> None:
        self.env = env
        self.engine = engine
        self.log = log
        log.on_read_failure = env.fatal
        self.clock = clock
        self.node = node
        self.slots: dict[RangeId, Slot] = {}
        self.awake: dict[Slot, None] = {}
        """Contains at least the replicas that are not quiescent. Only these are ticked."""
        self._owner = owner
        self._compile = compile_program
        self._raft_options = raft_options
        self._new_replica = new_replica
        self._loop = asyncio.get_running_loop()
        self._marked: list[Slot] = []
        self._to_persist: list[tuple[Slot, Ready]] = []
        self._pump_due = False
        self._flushing = False
        self._bulk_timer: asyncio.Handle | None = None
        self._flush_waiters: list[asyncio.Future[None]] = []
        self._unsynced_halves: dict[RangeId, RangeDescriptor] = {}
        """Right halves whose state is in the engine, not yet synced."""
        self._ending: dict[RangeId, list[RangeDescriptor]] = {}
        """Replicas that are being destroyed, with the keys they still claim."""
        self._closed = False
        self._room = NodeResources(env.page_cache_bytes)
        """The state of the disk at the last `check_disk`."""
        self._statistics_room = LATE_STATISTICS_BYTES_MAX
        """The bytes of statistics that are still taken while other data is not."""
        self.is_stalled = False
        """Whether new data is held back until the engine has caught up."""
        self.stalled_s = 0.0
        self.compactions = 0
        """How many calls of `compact` are running."""
        self.compactions_completed = 0
        """How many of them have brought the log within its size limit."""
        self.flush_count = 0
        self.applied_count = 0
        self.elections_won = self.leases_lost = 0
        self.free_bytes = env.log_disk.free_bytes()
        self.recorder: Recorder | None = None

    @property
    def has_room(self) -> bool:
        """Whether the disk has room for new data. If not, other nodes should hold the leases (P1)."""
        return self._room.for_proposals

    @property
    def takes_entries(self) -> bool:
        """Whether the disk has room for the entries that other leaders send."""
        return self._room.for_entries

    @property
    def full_peers(self) -> set[NodeId]:
        """Members whose disks take no data."""
        return self._room.full_peers

    @full_peers.setter
    def full_peers(self, nodes: set[NodeId]) -> None:
        self._room.full_peers = nodes

    @property
    def absent(self) -> set[NodeId]:
        """Members that no range stays awake for, until `on_peer_returned`."""
        return self._room.absent

    @property
    def _takes_data(self) -> bool:
        return self._room.for_entries and not self.is_stalled

    def write(self, batch: WriteBatch) -> None:
        """Write to the engine. A failure ends this node (P1); it is not reported as the answer to a request."""
        try:
            self.engine.write(batch)
        except (OSError, TxndbError) as error:
            self.env.fatal(error)
            raise

    async def sync(self) -> None:
        """Make the engine durable. A failure ends this node, as in `write`."""
        try:
            await self.env.engine_io.run(self.engine.sync)
        except (OSError, TxndbError) as error:
            self.env.fatal(error)
            raise

    # -- opening -------------------------------------------------------------------------------------------

    def load(self) -> None:
        """Create the replicas this store holds; the log and the engine agree already (rules P3–P5)."""
        start, end = keys.range_ids_span()
        found: dict[RangeId, None] = {}
        for key, _ in self.engine.iterate(start, end):
            range_id, name = keys.decode_range_id(key)
            if name == b"s":
                found[range_id] = None
        for range_id in found:
            state = RangeState.load(self.engine, range_id)
            if state is None:
                raise CorruptionError(f"the engine holds only part of range {range_id}'s state")
            self._open_replica(range_id, state.replica_id, state)
        for known_range, known_replica in self.log.replicas():
            if known_range not in self.slots:
                self._open_replica(RangeId(known_range), ReplicaId(known_replica), None)

    def _open_replica(self, range_id: RangeId, replica_id: ReplicaId, state: RangeState | None) -> Slot:
        log = self.log.replica(range_id, replica_id)
        newborn = log.hard_state()[0] == 0  # it never answered a message, so it has made no promise (L3)
        if state is not None and not log.truncation_known:
            known_term, known_vote, known_commit = log.hard_state()
            log.reset(RAFT_INITIAL_INDEX, RAFT_INITIAL_TERM)
            term = max(known_term, RAFT_INITIAL_TERM)
            log.set_hard_state(term, known_vote, max(known_commit, RAFT_INITIAL_INDEX))
        term, vote, commit = log.hard_state()
        config = state.descriptor.config if state is not None else Config()
        applied = state.applied_index if state is not None else log.first_index() - 1
        raft = Raft(
            Options(
                replica_id,
                heartbeat_us=self._raft_options.heartbeat_us,
                election_min_us=self._raft_options.election_min_us,
                election_max_us=self._raft_options.election_max_us,
                append_bytes_max=self._raft_options.append_bytes_max,
                gather_us=GATHER_US,
                bulk_us=BULK_US,
            ),
            log,
            HardState(term, ReplicaId(vote), commit),
            config,
            applied,
            self.clock.source.monotonic_us(),
            self.env.rand.randrange,
            newborn=newborn,
            uninitialized=state is None and log.truncation_known,
        )
        replica = self._new_replica(self._room, range_id, replica_id, raft, state, self.clock, self._compile)
        slot = Slot(replica, log)
        self.slots[range_id] = slot
        self.awake[slot] = None
        if raft.has_ready():
            self.mark(replica)
        return slot

    # -- requests ------------------------------------------------------------------------------------------

    def handle(self, range_id: RangeId, request: api.Request, handle: Handle) -> api.Response | None:
        """Answer a request now, or return None: an answer to `handle` follows."""
        slot = self.slots.get(range_id)
        if slot is None or slot.replica.state is None:
            return api.NotLeaseholder(range_id, ReplicaId(0))
        replica = slot.replica
        try:
            if self.recorder is not None:
                return self.recorder.handle(replica, request, handle)
            return replica.handle(request, handle)
        finally:
            if replica.out:
                self._process_outputs(slot)

    def drop_dead(self, replica: Replica, attempt: AttemptId) -> PreparedAttempt | None:
        """Drop an attempt whose gateway forgot it or is dead (K5). Returns its prepare record, if any, to recover."""
        if replica.leaseholder is None:
            return None
        record = replica.leaseholder.drop_dead(attempt)
        self.process_outputs(replica)
        return record

    def propose(self, replica: Replica, command: Command) -> None:
        """Propose one of the node's own commands. Raises a `TxndbError` if the replica is no longer the leader."""
        replica.propose(command)
        self.process_outputs(replica)

    def on_raft(self, envelope: RaftEnvelope) -> None:
        """Step a Raft message from a peer."""
        message: AnyMessage = envelope.message
        slot = self.slot_of(envelope.range_id, message.to)
        if slot is None or isinstance(message, SnapshotMessage):
            return  # snapshots are stepped by `on_snapshot`, when their data has arrived
        if not self._takes_data and isinstance(message, Append) and self._refuses(message.entries):
            return
        if slot.replica.state is None and self._awaits_split(slot, message):
            return
        slot.replica.step(message)
        self._process_outputs(slot)

    @staticmethod
    def _awaits_split(slot: Slot, message: AnyMessage) -> bool:
        """Return whether to drop the first append of a right half, whose split this node may be about to apply. A
        rejection would make the leader send a snapshot of data that is here already. It repeats the append instead."""
        if not isinstance(message, Append) or message.prev_index != RAFT_INITIAL_INDEX:
            return False
        slot.early_appends += 1
        return slot.early_appends <= EARLY_APPENDS_MAX

    def _refuses(self, entries: Iterable[Entry]) -> bool:
        """Return whether a node that takes no data drops these entries. An entry that most replicas drop holds up all
        later ones, such as catalog leases. A background task must not cause that, so some statistics are taken."""
        size = 0
        for entry in entries:
            if (
                entry.kind == KIND_NORMAL
                and entry.data
                and brings_data(command := decode_command(entry.data))
            ):
                size += len(entry.data)
                if size > self._statistics_room or not stores_statistics(command):
                    return True
        self._statistics_room -= size
        return False

    def slot_of(self, range_id: RangeId, to: ReplicaId) -> Slot | None:
        """Find a message's recipient, creating a replica to hold its vote unless a tombstone covers its id (P5)."""
        slot = self.slots.get(range_id)
        if slot is not None and slot.replica.replica_id == to:
            return slot
        if node_of(to) != self.node or range_id in self._unsynced_halves or range_id in self._ending:
            return None
        if slot is None:
            return self._open_replica(range_id, to, None) if self.log.tombstone_of(range_id) < to else None
        if slot.replica.replica_id < to:
            self._owner.on_superseded(range_id)
        return None

    # -- what replicas want done ---------------------------------------------------------------------------

    def process_outputs(self, replica: Replica) -> None:
        """Process a replica's outputs. Call it after each step that was not taken through this store."""
        slot = self.slots.get(replica.range_id)
        if slot is not None and slot.replica is replica:
            self._process_outputs(slot)

    def _process_outputs(self, slot: Slot) -> None:
        if self.recorder is not None:
            self.recorder.after_step(slot.replica)
        out = slot.replica.out
        while out:
            outputs = out[:]
            out.clear()
            for output in outputs:
                _CARRIED_OUT[type(output)](self, slot, output)

    def _answer(self, slot: Slot, output: SendResponse) -> None:
        handle = output.handle
        if isinstance(handle, asyncio.Future):
            if not handle.done():
                handle.set_result(output.response)
        elif handle is not None:
            self._owner.answer_remote(handle, output.response)

    def _notify_wounded(self, slot: Slot, output: NotifyWounded) -> None:
        self._owner.wound_notice(output.entry, output.why)

    def _send_probe(self, slot: Slot, output: SendProbe) -> None:
        self._owner.send_probe(output.probe)

    def _wake_in(self, slot: Slot, output: WakeIn) -> None:
        """Set the replica's only timer to the earliest request. Later ones are requested again when it fires."""
        due_s = self._loop.time() + max(output.delay_us, WAKE_MIN_US) / 1e6
        if slot.timer is not None:
            if slot.timer_due_s <= due_s:
                return
            slot.timer.cancel()
        slot.timer_due_s = due_s
        slot.timer = self._loop.call_at(due_s, self._wake, slot)

    def _wake(self, slot: Slot) -> None:
        slot.timer = None
        if not self._closed:
            slot.replica.on_time()
            self._process_outputs(slot)

    def mark(self, replica: Replica) -> None:
        """Schedule a replica whose Raft state machine has a Ready."""
        slot = self.slots.get(replica.range_id)
        if slot is not None and slot.replica is replica:
            self._mark(slot)

    def _mark(self, slot: Slot, output: RaftReady = RaftReady()) -> None:
        self.awake[slot] = None
        if not slot.marked and not slot.gone:
            slot.marked = True
            self._marked.append(slot)
            self._pump_soon()

    def _pump_soon(self) -> None:
        if not self._pump_due and not self._closed:
            self._pump_due = True
            self._loop.call_soon(self._pump)

    def _on_serving(self, slot: Slot, output: StartedServing) -> None:
        self._owner.on_serving(slot.replica)

    def _on_collected(self, slot: Slot, output: Collected) -> None:
        self._owner.on_collected(slot.replica, output.effect)

    def _on_descriptor(self, slot: Slot, output: DescriptorChanged) -> None:
        self._owner.on_descriptor(output.descriptor)
        if output.descriptor.has_removed(slot.replica.replica_id):
            self.destroy(slot)

    def _on_checksum(self, slot: Slot, output: ComputeChecksum) -> None:
        self._owner.on_checksum(slot.replica, output.effect)

    def _on_split_applied(self, slot: Slot, output: SplitApplied) -> None:
        """Start the right half of a split once the batch that created it is synced (P5)."""
        right = output.right
        state = slot.replica.state
        self._unsynced_halves[right.range_id] = right
        if state is not None:
            self._owner.on_descriptor(state.descriptor)
        self._owner.on_descriptor(right)
        sketch = SizeSketch() if state is None else state.right_sketches.pop(right.range_id)
        self._owner.spawn(self._open_right_half(right, output.handover, sketch), f"split r{right.range_id}")

    async def _open_right_half(
        self, right: RangeDescriptor, handover: Handover | None, sketch: SizeSketch
    ) -> None:
        try:
            await self._sync_right_half()
        except (OSError, TxndbError) as error:
            self.env.fatal(error)
            return
        old = self.slots.get(right.range_id)
        while old is not None and old.outstanding is not None and not old.gone:
            old.idle = self._loop.create_future()
            await old.idle
        self._unsynced_halves.pop(right.range_id, None)
        if old is not None and old.replica.state is not None:
            raise InternalError(f"range {right.range_id} has state before its split")
        if self._is_obsolete_split(right, old):
            batch = WriteBatch()
            delete_state(batch, self.engine, right.range_id)
            self.write(batch)
            return
        state = RangeState.load(self.engine, right.range_id)
        if state is None:
            raise InternalError(f"the split left no state of range {right.range_id}")
        state.sketch = sketch
        # A message may have created the replica before its split applied. Its vote stays (P5), but messages since its
        # last flush go unanswered: its successor does not know of them, and might vote differently in the same term.
        if old is not None:
            old.gone = True
        slot = self._open_replica(right.range_id, state.replica_id, state)
        if handover is not None:
            slot.replica.handover = handover
            self._owner.spawn(self._campaign_right_half(slot), f"first leader of r{right.range_id}")
        self._owner.on_descriptor(right)

    def _is_obsolete_split(self, right: RangeDescriptor, old: Slot | None) -> bool:
        """Return whether this store's replica of the right half has already moved past the split (P5)."""
        mine = right.replica_on(self.node) or 0
        if right.range_id in self._ending or self.log.tombstone_of(right.range_id) >= mine:
            return True
        return old is not None and (old.replica.replica_id != mine or old.replica.raft.uninitialized)

    async def _campaign_right_half(self, slot: Slot) -> None:
        """Campaign in a right half until it has a leader. A single campaign may reach the others before they have
        applied the split, and only a leader on this node inherits the locks (R1)."""
        for _ in range(ELECTION_MAX_US // HEARTBEAT_US):
            replica = slot.replica
            if self._closed or replica.leader or replica.raft.term > RAFT_INITIAL_TERM:
                return
            replica.raft.campaign(self.clock.source.monotonic_us())
            self.mark(replica)
            await asyncio.sleep(HEARTBEAT_US / 1e6)

    async def _sync_right_half(self) -> None:
        """Sync the batch that created a right half, before anything depends on it (P5)."""
        await self.env.engine_io.run(self.engine.sync)

    # -- ends ----------------------------------------------------------------------------------------------

    def uninitialize(self, slot: Slot, partial: RangeDescriptor | None = None) -> bool:
        """Delete a replica's state but keep its log, until a snapshot fills it. `partial` describes a snapshot whose
        chunks follow. Returns False if that is not possible now."""
        replica = slot.replica
        if slot.gone or slot.is_replaced or replica.range_id in self._unsynced_halves:
            return False
        former = self.last_descriptor_of(replica.range_id) or partial
        batch = WriteBatch()
        delete_state(batch, self.engine, replica.range_id)
        if partial is not None:
            delete_records(batch, partial)
        put_marker(batch, replica.range_id, UninitializedMarker(replica.replica_id, partial, former=former))
        self.write(batch)
        slot.partial = partial
        replica.discard_state()
        self._process_outputs(slot)
        return True

    def _on_needs_snapshot(self, slot: Slot, output: NeedsSnapshot) -> None:
        self.uninitialize(slot)  # unless its snapshot is here already

    def destroy(self, slot: Slot) -> asyncio.Task[None] | None:
        """Destroy a replica that is known to be removed from its range (G5). Returns None if that is not possible
        now."""
        return None if slot.gone or slot.is_replaced else self._end(slot, slot.claims())

    def _on_merge_applied(self, slot: Slot, output: MergeApplied) -> None:
        right = self.slots.get(output.right.range_id)
        if right is not None:
            self._end(right, [])

    def _end(self, slot: Slot, claims: list[RangeDescriptor]) -> asyncio.Task[None]:
        replica = slot.replica
        del self.slots[replica.range_id]
        self._ending[replica.range_id] = claims
        slot.gone = True
        slot.incoming = None
        slot.installing = None
        slot.partial = None
        self._settle(slot)
        replica.discard_state()
        self._process_outputs(slot)
        task: asyncio.Task[None] = self._owner.spawn(
            self._finish_destroy(replica), f"end r{replica.range_id}"
        )
        return task

    async def _finish_destroy(self, replica: Replica) -> None:
        await self.sync()
        self.log.add_tombstone(replica.range_id, replica.replica_id)
        await self.flush()
        batch = WriteBatch()
        delete_state(batch, self.engine, replica.range_id)
        batch.delete(keys.marker_key(replica.range_id))
        self.write(batch)
        await self.sync()
        del self._ending[replica.range_id]

    # -- the flush loop ------------------------------------------------------------------------------------

    def tick(self) -> None:
        """Let every replica's timers pass."""
        now_us = self.clock.source.monotonic_us()
        for slot in list(self.awake):
            raft = slot.replica.raft
            if raft.quiesced or slot.gone:
                del self.awake[slot]
                continue
            for silent in raft.silent(now_us):
                raft.excuse(silent, now_us, self.env.transport.reachable_us(node_of(silent)))
            slot.replica.tick(now_us)
            if slot.replica.out:
                self._process_outputs(slot)

    def _wake_for_bulk(self, due_us: int) -> None:
        delay_us = max(due_us - self.clock.source.monotonic_us(), 1_000)
        self._bulk_timer = self._loop.call_later(delay_us / 1e6, self._send_in_bulk)

    def _send_in_bulk(self) -> None:
        """Send spare followers what is due. It cannot wait for `tick`: if another has stalled, commits need them."""
        self._bulk_timer = None
        if self._closed:
            return
        now_us = self.clock.source.monotonic_us()
        next_us = NEVER_US
        for slot in self.awake:
            raft = slot.replica.raft
            if raft.bulk_due_us <= now_us:
                raft.send_withheld(now_us)
                self._mark(slot)
            next_us = min(next_us, raft.bulk_due_us)
        if next_us != NEVER_US:
            self._wake_for_bulk(next_us)

    def _pump(self) -> None:
        self._pump_due = True  # what is marked meanwhile is taken here
        while not self._closed:
            if self._marked:
                marked = self._marked
                self._marked = []
                for slot in marked:
                    slot.marked = False
                    self._serve(slot)
                continue
            self._owner.send_queued()
            if self._flushing or not (self._to_persist or self._flush_waiters):
                break
            self._start_flush()
        self._pump_due = False

    def _serve(self, slot: Slot) -> None:
        """Apply what a marked leader has committed, and take a replica's next Ready."""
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
            self._owner.spawn(self._install(slot, ready), f"install r{slot.replica.range_id}")
        elif ready.must_persist:
            self._write_hard_state(slot, ready)
            if self.env.is_volatile:
                self._finish(slot, ready)  # the records wait for `attest_when_idle`
                return
            self._to_persist.append((slot, ready))
            if ready.sends_early:
                self._send(slot, ready)
        else:
            self._finish(slot, ready)

    def _send(self, slot: Slot, ready: Ready) -> None:
        range_id = slot.replica.range_id
        send = self._owner.send
        for message in ready.messages:
            send(node_of(message.to), RaftEnvelope(range_id, message))  # type: ignore[arg-type]
        ready.messages = []

    def _apply(self, slot: Slot, entries: Sequence[Entry]) -> bool:
        """Apply entries, and return whether the node may go on."""
        replica = slot.replica
        if replica.state is not None:  # it may be uninitialized by now
            try:
                replica.apply(entries)
            except (OSError, StoreError, CorruptionError) as error:
                self.env.fatal(error)  # nothing may follow a step that failed half-way (P1)
                return False
            self.applied_count += len(entries)
            if replica.out:
                self._process_outputs(slot)
        return True

    @staticmethod
    def _write_hard_state(slot: Slot, ready: Ready) -> None:
        hard = ready.hard_state
        if hard is not None:
            slot.log.set_hard_state(hard.term, hard.vote, hard.commit)

    def _start_flush(self, attest: bool = False) -> None:
        batch = self._to_persist
        self._to_persist = []
        waiters = self._flush_waiters
        self._flush_waiters = []
        pending = self.log.begin_flush(attest=attest)
        if pending is None:
            self._on_durable(batch, waiters)
            return
        self._flushing = True
        self.flush_count += 1
        if self.recorder is not None:
            self.recorder.on_flush([slot.replica.range_id for slot, _ in batch])
        future = asyncio.ensure_future(self.env.log_io.run(pending.run))
        future.add_done_callback(lambda done: self._on_flushed(done, pending, batch, waiters))

    def _on_flushed(
        self,
        done: asyncio.Future[None],
        pending: Any,
        batch: list[tuple[Slot, Ready]],
        waiters: list[asyncio.Future[None]],
    ) -> None:
        error = None if done.cancelled() else done.exception()
        if self._closed or done.cancelled():
            return  # closing flushes once more, and raises the error there
        if error is not None:
            self.env.fatal(error)  # a failed write or sync ends the process (P1)
            return
        self._flushing = False
        self.log.end_flush(pending)
        if self.recorder is not None:
            self.recorder.on_flushed()
        self._pump_due = True
        self._on_durable(batch, waiters)
        self._pump()

    def _on_durable(self, batch: list[tuple[Slot, Ready]], waiters: list[asyncio.Future[None]]) -> None:
        for slot, ready in batch:
            self._finish(slot, ready)
        for waiter in waiters:
            if not waiter.done():
                waiter.set_result(None)

    def _finish(self, slot: Slot, ready: Ready) -> None:
        """Process a Ready once it is durable, in order: role changes, messages, committed entries."""
        replica = slot.replica
        if slot.idle is not None:
            slot.idle.set_result(None)
            slot.idle = None
        if slot.gone:
            return
        if ready.soft_state is not None:
            before = replica.leaseholder
            replica.on_soft_state(ready.soft_state)
            if replica.leaseholder is not before:
                self.elections_won += replica.leaseholder is not None
                self.leases_lost += before is not None and not before.frozen  # a frozen one was transferred
            if replica.out:
                self._process_outputs(slot)
        if ready.messages:
            self._send(slot, ready)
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
            self._loop.call_soon(self._mark, slot)  # let other work run first
        elif replica.raft.has_ready():
            self._mark(slot)

    async def flush(self) -> None:
        """Return when everything queued in the log so far is durable."""
        waiter: asyncio.Future[None] = self._loop.create_future()
        self._flush_waiters.append(waiter)
        if not self._flushing:
            self._pump_soon()  # not called directly: its failures are not errors of the waiter
        await waiter

    # -- snapshots -----------------------------------------------------------------------------------------

    def on_snapshot(self, range_id: RangeId, incoming: IncomingSnapshot, message: SnapshotMessage) -> bool:
        """Pass a complete snapshot to Raft. Returns False if this store cannot accept it."""
        slot = self.slot_of(range_id, message.to)
        if slot is None or not self.may_hold(slot, incoming.descriptor):
            return False
        if slot.partial != (incoming.descriptor if incoming.in_place else None):
            return False
        slot.incoming = incoming
        slot.replica.step(message)
        self._process_outputs(slot)
        if not slot.replica.raft.is_restoring:
            slot.incoming = None
        return True

    async def installed(self, range_id: RangeId) -> None:
        """Wait until the snapshot that `on_snapshot` accepted is installed, or refused by Raft."""
        slot = self.slots.get(range_id)
        while slot is not None and slot.is_replaced:
            if slot.settled is None:
                slot.settled = self._loop.create_future()
            await asyncio.shield(slot.settled)

    @staticmethod
    def _settle(slot: Slot) -> None:
        if slot.settled is not None:
            slot.settled.set_result(None)
            slot.settled = None

    def may_hold(self, slot: Slot, descriptor: RangeDescriptor) -> bool:
        """Return whether a replica can accept a snapshot of these keys now (invariant 4). If snapshots of a left half
        from before its split and of its right half both arrive, the second must be sent again."""
        if (
            slot.gone
            or slot.is_replaced
            or descriptor.range_id in self._unsynced_halves
            or not self._takes_data
        ):
            return False
        claims = [claim for other in self.slots.values() if other is not slot for claim in other.claims()]
        claims += [
            *self._unsynced_halves.values(),
            *(claim for held in self._ending.values() for claim in held),
        ]
        return not any(descriptor.overlaps(claim) for claim in claims)

    async def _install(self, slot: Slot, ready: Ready) -> None:
        """Install a snapshot (rule P4): sync the intent, sync the data in one batch, reset the log, and continue."""
        # A merge may destroy the replica at any await.
        if slot.gone:
            return
        snapshot = ready.snapshot
        incoming = slot.incoming
        if snapshot is None or incoming is None:
            raise InternalError("Raft accepted a snapshot that is not here")
        slot.incoming = None
        slot.installing = incoming.descriptor
        await self._announce(slot, snapshot)
        if slot.is_replaced:
            # No request may read the new keys through the old state.
            slot.replica.forget_state()
            self.write(self._snapshot_batch(slot.replica, incoming))
            await self.sync()
        if slot.is_replaced:
            (slot.log.truncate if snapshot.keeps_log else slot.log.reset)(snapshot.index, snapshot.term)
            self._write_hard_state(slot, ready)
            await self.flush()
        if not slot.is_replaced:
            return
        state = RangeState.load(self.engine, slot.replica.range_id)
        if state is None:
            raise InternalError("an installed snapshot left no state")
        slot.replica.state = state
        slot.installing = slot.partial = None
        self._settle(slot)
        self._owner.on_descriptor(state.descriptor)
        self._finish(slot, ready)

    async def _announce(self, slot: Slot, snapshot: Snapshot) -> None:
        """Record the snapshot in the log before it is written to the engine (P4)."""
        slot.log.snapshot_intent(snapshot.index, snapshot.term)
        await self.flush()

    def _snapshot_batch(self, replica: Replica, incoming: IncomingSnapshot) -> WriteBatch:
        batch = WriteBatch()
        range_id = replica.range_id
        if not incoming.in_place:
            delete_state(batch, self.engine, range_id)
            delete_records(batch, incoming.descriptor)
        for key, value in incoming.pairs:
            batch.put(key, value)
        batch.delete(keys.marker_key(range_id))
        batch.put(keys.settings_key(range_id), incoming.settings)
        batch.put(keys.applied_key(range_id), incoming.applied)
        batch.put(keys.replica_key(range_id), replica.replica_id.to_bytes(8, "big"))
        return batch

    # -- upkeep --------------------------------------------------------------------------------------------

    async def compact(self) -> None:
        """Truncate logs below what is durable in the engine (P3), write memtables out when they have grown, and delete
        old segments (P8)."""
        self.compactions += 1
        try:
            recent = self.log.oldest_segment_within(self._raft_options.recent_log_bytes)
            limit = self.log.oldest_segment_within(self._raft_options.log_bytes_max)
            await self._truncate_logs(recent, limit)
            is_within_limit = await self._move_entries_before(limit)
            for _ in range(DROP_FLUSHES_MAX):
                if self.log.request_drop():
                    await self.flush()
            if is_within_limit:
                self.compactions_completed += 1
        finally:
            self.compactions -= 1

    async def _move_entries_before(self, limit: int) -> bool:
        """Rewrite the logs that truncation has left in segments before `limit`, such as that of a range without a
        quorum. Return whether the disk had room for all of them."""
        room_bytes = self.free_bytes - LOG_ROOM_BYTES_MIN
        for log in self.log.logs_with_entries_before(limit):
            if not log.dead and log.has_entries_before(limit) and log.log_bytes() <= room_bytes:
                room_bytes -= log.log_bytes()
                self.log.move_entries(log)
                await self.flush()
        return not self.log.logs_with_entries_before(limit)

    async def _truncate_logs(self, recent: int, limit: int) -> None:
        points = {slot: self._truncation_point(slot, recent, limit) for slot in self.slots.values()}
        grown = {slot: point for slot, point in points.items() if point is not None}
        if not grown and not self.engine.needs_flush():
            return
        try:
            await self._sync_applied()
            if self.engine.needs_flush():
                self.engine.sync()  # syncs the few writes since, with none between this and the flush (P3)
                self.engine.flush_memtables()
        except (OSError, TxndbError) as error:
            self.env.fatal(error)
            return
        for slot, (index, term) in grown.items():
            state = slot.replica.state  # it may have been rebuilt meanwhile, from an earlier index
            if state is not None and slot.log.first_index() <= index <= state.applied_index:
                slot.log.truncate(index, term)
        await self.flush()

    async def _sync_applied(self) -> None:
        """Make the applied state durable in the engine before the logs are truncated below it (P3)."""
        await self.env.engine_io.run(self.engine.sync)

    def _truncation_point(self, slot: Slot, recent: int, limit: int) -> tuple[int, int] | None:
        """Return the index and term up to which a log should be truncated now. Entries before the segment `recent`
        stay only for followers. Those before the segment `limit` stay only while a snapshot is being sent (G8)."""
        replica = slot.replica
        state = replica.state
        if state is None or slot.installing is not None:
            return None
        index = state.applied_index
        log = slot.log
        options = self._raft_options
        if not self._is_worth_truncating(log, index, recent):
            return None
        if replica.raft.role is Role.LEADER:
            kept = log.longest_tail(options.keep_bytes) - 1
            silent = max(kept, state.applied_index - options.keep_entries)
            heard_us = self.env.time.monotonic_us() - HEARTBEAT_MISSED_US
            for peer in replica.raft.status().peers:
                # A follower is silent while it installs a snapshot.
                answers = peer.active_us > heard_us or peer.state == "snapshot"
                index = min(index, max(peer.match, kept if answers else silent))
        if not replica.is_sending_snapshot:
            index = max(index, min(log.last_index_before(limit), state.applied_index))
        return (index, log.term(index)) if self._is_worth_truncating(log, index, recent) else None

    def _is_worth_truncating(self, log: Any, index: int, recent: int) -> bool:
        count: int = index - log.first_index()
        if count >= self._raft_options.truncate_entries_min:
            return True
        return count >= 0 and (
            log.has_entries_before(recent) or log.longest_tail(LOG_TRUNCATE_BYTES_MIN) > log.first_index()
        )

    def check_engine(self, period_s: float) -> None:
        """Stall writes while the engine is behind: followers take no data, and leaseholders park commits until the
        next check. Heartbeats and reads go on."""
        self.is_stalled = self.engine.is_behind()
        if not self.is_stalled:
            return
        self.stalled_s += period_s
        until_us = self.env.time.monotonic_us() + round(2e6 * period_s)
        for replica in self.leaders():
            if replica.leaseholder is not None:
                replica.leaseholder.writes_from_us = max(replica.leaseholder.writes_from_us, until_us)

    async def check_disk(self) -> None:
        """Check the free space. Proposals are refused before the reserve is used, and it is refilled later (P1)."""
        try:
            await self.env.log_io.run(self.log.refill_reserve)
            for_proposals, for_entries, self.free_bytes = await self.env.log_io.run(
                lambda: (self.log.has_room(), self.log.can_grow(), self.log.disk.free_bytes())
            )
        except OSError as error:
            self.env.fatal(error)
            return
        room = self._room
        if for_entries:
            self._statistics_room = LATE_STATISTICS_BYTES_MAX
        if (for_proposals, for_entries) != (room.for_proposals, room.for_entries):
            room.for_proposals = for_proposals
            room.for_entries = for_entries
            if for_proposals:
                self.env.event("disk: there is room again")
            elif for_entries:
                self.env.event("disk: nearly full; no new data is taken, and leases go to nodes with room")
            else:
                self.env.event("disk: full; this node's replicas fall behind until there is room")

    def on_peer_unreachable(self, peer: NodeId) -> None:
        """Wake the replicas that an unreachable peer leads, so that they elect another leader."""
        for slot in self.slots.values():
            if node_of(slot.replica.raft.leader) == peer:
                slot.replica.wake()
                self._process_outputs(slot)

    def on_peer_returned(self, peer: NodeId) -> None:
        """Wake the leaders of a returned peer's ranges, which may have quiesced without it."""
        self.absent.discard(peer)
        for slot in self.slots.values():
            replica = slot.replica
            if replica.leaseholder is not None and peer in map(node_of, replica.raft.config.members):
                replica.wake()
                self._process_outputs(slot)

    def attest_when_idle(self) -> None:
        """When the queue has emptied, an empty flush attests the last one (P6). A volatile log is flushed only here,
        which lets it drop its cache and its segments."""
        if self._flushing or self._to_persist:
            return
        if self.log.has_queued() if self.env.is_volatile else self.log.needs_attest():
            self._start_flush(attest=True)

    def leaders(self) -> Iterable[Replica]:
        """The replicas that serve as leaseholders here, in order of range id."""
        for range_id in sorted(self.slots):
            replica = self.slots[range_id].replica
            if replica.leaseholder is not None and replica.leaseholder.serving:
                yield replica

    def descriptor_of(self, range_id: RangeId) -> RangeDescriptor | None:
        """Return the descriptor that the local replica has applied."""
        slot = self.slots.get(range_id)
        return slot.replica.state.descriptor if slot is not None and slot.replica.state is not None else None

    def last_descriptor_of(self, range_id: RangeId) -> RangeDescriptor | None:
        """Like `descriptor_of`, but also for a replica that has become uninitialized."""
        marker = read_marker(self.engine, range_id)
        return self.descriptor_of(range_id) if marker is None else marker.former

    def descriptors(self) -> list[RangeDescriptor]:
        """The descriptors of all initialised replicas here."""
        states = (slot.replica.state for slot in self.slots.values())
        return [state.descriptor for state in states if state is not None]

    def validate(self) -> None:
        """Raise `InternalError` if an invariant does not hold."""
        for slot in self.slots.values():
            if slot not in self.awake and not slot.replica.raft.quiesced:
                raise InternalError(f"range {slot.replica.range_id} is awake without timers")
            if slot.installing is None:
                slot.replica.validate()
        held = sorted((one.start, one.end) for one in self.descriptors())
        if any(left[1] > right[0] for left, right in pairwise(held)):
            raise InternalError(f"invariant 4: replicas overlap: {held}")

    def close(self) -> None:
        """Stop pumping; the owner closes log and engine."""
        self._closed = True


_CARRIED_OUT: Final[dict[type, Any]] = {
    SendResponse: Store._answer,
    NotifyWounded: Store._notify_wounded,
    SendProbe: Store._send_probe,
    WakeIn: Store._wake_in,
    RaftReady: Store._mark,
    StartedServing: Store._on_serving,
    DescriptorChanged: Store._on_descriptor,
    SplitApplied: Store._on_split_applied,
    Collected: Store._on_collected,
    MergeApplied: Store._on_merge_applied,
    NeedsSnapshot: Store._on_needs_snapshot,
    ComputeChecksum: Store._on_checksum,
}
