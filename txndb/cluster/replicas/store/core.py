"""Assembles a store, passes inputs to its replicas, and carries out their outputs."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from itertools import pairwise
from typing import Final

from txndb.clock import Clock
from txndb.cluster.environment import Environment
from txndb.cluster.identity import RECOVERED_KEY
from txndb.cluster.options import RaftOptions
from txndb.cluster.replicas.recorder import Recorder
from txndb.cluster.replicas.store.active_ranges import ActiveRanges
from txndb.cluster.replicas.store.capacity import Capacity
from txndb.cluster.replicas.store.compactor import LogCompactor
from txndb.cluster.replicas.store.disk_watch import DiskWatch
from txndb.cluster.replicas.store.factory import ReplicaFactory
from txndb.cluster.replicas.store.flush_loop import FlushLoop
from txndb.cluster.replicas.store.ingest_writer import IngestWriter
from txndb.cluster.replicas.store.installer import SnapshotInstaller
from txndb.cluster.replicas.store.lifecycle import Lifecycle
from txndb.cluster.replicas.store.node_heartbeats import NodeHeartbeats
from txndb.cluster.replicas.store.owner import StoreNode
from txndb.cluster.replicas.store.slots import ReplicaTable, Slot
from txndb.cluster.replicas.store.splits import RightHalves
from txndb.cluster.replicas.store.wake_queue import WakeQueue
from txndb.cluster.replicas.store.writer import EngineWriter
from txndb.cluster.wire.messages import Hurry, RaftEnvelope, Recall, YieldRequest
from txndb.exceptions import InternalError
from txndb.primitives.ids import AttemptId, NodeId, RangeId, ReplicaId
from txndb.raft.types import AnyMessage, Append, Ready, Snapshot, SnapshotMessage
from txndb.ranges import api
from txndb.ranges.command import Command
from txndb.ranges.contention import ContentionLog
from txndb.ranges.descriptor import RangeDescriptor
from txndb.ranges.leaseholder import Matcher
from txndb.ranges.leaseholder.ingest_gate import POLL_US
from txndb.ranges.outputs import (
    AskForLocks,
    AskToYield,
    AwaitsSupport,
    Collected,
    ComputeChecksum,
    DescriptorChanged,
    FetchLocks,
    Handle,
    HurryCommit,
    IngestsPending,
    MergeApplied,
    NeedsLeader,
    NeedsSnapshot,
    NotifyWounded,
    OfferLocks,
    Output,
    RaftReady,
    RecallLocks,
    SendProbe,
    SendResponse,
    SplitApplied,
    StartedServing,
    WakeIn,
)
from txndb.ranges.replica import NodeResources, Replica
from txndb.ranges.state import PreparedAttempt
from txndb.storage.raftlog import RaftLog
from txndb.storage.versioned import VersionedEngine

WAKE_MIN_US: Final = 50


class Store:
    """The replicas of one node over one engine and one Raft log."""

    def __init__(
        self,
        env: Environment,
        owner: StoreNode,
        engine: VersionedEngine,
        log: RaftLog,
        clock: Clock,
        node: NodeId,
        compile_program: Callable[[bytes], Matcher],
        raft_options: RaftOptions = RaftOptions(),
        new_replica: Callable[..., Replica] = Replica,
        incarnation: int = 0,
    ) -> None:
        self.engine = engine
        self.log = log
        log.on_read_failure = env.fatal
        self.clock = clock
        self.node = node
        self.recorder: Recorder | None = None
        """Records requests while a statement is traced. Change it with `set_recorder`."""
        self._env = env
        self._owner = owner
        self._loop = asyncio.get_running_loop()

        table = self.table = ReplicaTable()
        self.slots = table.slots
        self.resources = NodeResources(env.page_cache_bytes, incarnation)
        self.resources.peers.is_silent = owner.is_silent
        self.resources.peers.is_down = self._is_down
        self.resources.may_have_lost_commits = engine.get(RECOVERED_KEY) is not None
        self.contention = ContentionLog(env.time)
        self.resources.contention = self.contention
        self.disk = DiskWatch(env)
        self.writer = EngineWriter(env, engine, self.disk)
        self.capacity = Capacity(env, engine, log, self.resources, self.disk)
        self.active = ActiveRanges(self.slots)
        self.wake_queue = WakeQueue(
            node=node, time=clock.source, slots=self.slots, process_outputs=self._process_outputs
        )
        self.node_heartbeats = NodeHeartbeats(
            owner=owner,
            time=clock.source,
            support=self.resources.support,
            disk=self.disk,
            interval_us=raft_options.heartbeat_us,
            process_outputs=self._process_outputs,
        )
        self.flush_loop = FlushLoop(
            env,
            owner,
            log,
            clock,
            log_io=self.disk.log_io,
            resources=self.resources,
            process_outputs=self._process_outputs,
            install_snapshot=self._start_install,
            active=self.active,
            wake_queue=self.wake_queue,
        )
        factory = ReplicaFactory(
            env=env,
            log=log,
            clock=clock,
            options=raft_options,
            resources=self.resources,
            compile_program=compile_program,
            new_replica=new_replica,
        )
        self.lifecycle = Lifecycle(
            node_id=node,
            owner=owner,
            writer=self.writer,
            log=log,
            table=table,
            factory=factory,
            flush_loop=self.flush_loop,
            process_outputs=self._process_outputs,
        )
        self._right_halves = RightHalves(
            node_id=node,
            owner=owner,
            clock=clock,
            writer=self.writer,
            log=log,
            table=table,
            lifecycle=self.lifecycle,
            flush_loop=self.flush_loop,
        )
        self.installer = SnapshotInstaller(
            owner=owner,
            writer=self.writer,
            table=table,
            capacity=self.capacity,
            lifecycle=self.lifecycle,
            flush_loop=self.flush_loop,
            process_outputs=self._process_outputs,
        )
        self.compactor = LogCompactor(
            env=env,
            writer=self.writer,
            log=log,
            options=raft_options,
            slots=self.slots,
            active=self.active,
            capacity=self.capacity,
            flush_loop=self.flush_loop,
        )
        self.ingest_writer = IngestWriter(
            env=env, owner=owner, writer=self.writer, resources=self.resources, flush_loop=self.flush_loop
        )
        self._output_handlers = self._map_outputs()

    def _map_outputs(self) -> dict[type[Output], Callable[..., None]]:
        """Return the handler of each kind of output."""
        return {
            SendResponse: self._answer,
            NotifyWounded: self._notify_wounded,
            AskToYield: self._ask_to_yield,
            HurryCommit: self._hurry_commit,
            RecallLocks: self._recall_locks,
            AskForLocks: self._ask_for_locks,
            SendProbe: self._send_probe,
            OfferLocks: self._offer_locks,
            FetchLocks: self._fetch_locks,
            WakeIn: self._wake_in,
            RaftReady: self.flush_loop.mark,
            NeedsLeader: self._on_needs_leader,
            AwaitsSupport: self.node_heartbeats.on_awaits_support,
            StartedServing: self._on_serving,
            DescriptorChanged: self._on_descriptor,
            SplitApplied: self._right_halves.on_split_applied,
            Collected: self._on_collected,
            MergeApplied: self._on_merge_applied,
            NeedsSnapshot: self._on_needs_snapshot,
            ComputeChecksum: self._on_checksum,
            IngestsPending: self.ingest_writer.on_pending,
        }

    def load(self) -> None:
        """Open the replicas on disk. The log and the engine must have been reconciled (rules P3–P5)."""
        self.lifecycle.load()
        for slot in self.slots.values():
            self.ingest_writer.on_pending(slot)

    def set_recorder(self, recorder: Recorder | None) -> None:
        """Start recording requests and flushes, or stop with None."""
        self.recorder = recorder
        self.flush_loop.recorder = recorder

    def close(self) -> None:
        """Stop driving the replicas. The owner closes the log and the engine."""
        self.flush_loop.close()

    # -- inputs --------------------------------------------------------------------------------------------

    def handle(
        self, range_id: RangeId, request: api.Request, handle: Handle, gateway: NodeId | None = None
    ) -> api.Response | None:
        """Pass a key-value request to a range's local replica, and return its response.

        Return None if the request has to wait. The response is then delivered to `handle`: a future for a local caller,
        or the node id and call number of a remote one. The request counts for `gateway`, if the lease may follow that.
        """
        slot = self.slots.get(range_id)
        if slot is None or slot.replica.state is None:
            return api.NotLeaseholder(range_id, ReplicaId(0))
        self.active.asked[slot] = None
        replica = slot.replica
        if gateway is not None:
            replica.count_for_gateway(request, gateway)
        try:
            if self.recorder is not None:
                return self.recorder.handle(replica, request, handle)
            return replica.handle(request, handle)
        finally:
            if replica.out:
                self._process_outputs(slot)

    def drop_dead(self, replica: Replica, attempt: AttemptId) -> PreparedAttempt | None:
        """Release the locks of a transaction whose gateway has died or no longer runs it (K5).

        If it is prepared, return its prepare record instead, so that the caller can recover it.
        """
        if replica.leaseholder is None:
            return None
        record = replica.leaseholder.drop_dead(attempt)
        self.process_outputs(replica)
        return record

    def propose(self, replica: Replica, command: Command) -> None:
        """Propose a command for background work, such as garbage collection. Raises a `TxndbError` on a non-leader."""
        replica.propose(command)
        self.process_outputs(replica)

    async def wait_for_ingests(self, replica: Replica, start: bytes, end: bytes) -> None:
        """Wait until a replica has stored its pending ingests in a span (Z8), or no longer leads."""
        while (holder := replica.leaseholder) is not None:
            # A leader proposes nothing before it serves (L1), but may have to send a snapshot to get there.
            if holder.ingest_gate.is_stored(start, end, may_propose=holder.serving):
                return
            self.process_outputs(replica)
            await asyncio.sleep(POLL_US / 1e6)

    def on_raft(self, envelope: RaftEnvelope) -> None:
        """Step a Raft message from a peer."""
        message: AnyMessage = envelope.message
        slot = self.lifecycle.find_or_create(envelope.range_id, message.to)
        if slot is None or isinstance(message, SnapshotMessage):
            return  # snapshots are stepped by `SnapshotInstaller.offer`, when their data has arrived
        if isinstance(message, Append) and not self.capacity.admit(
            message.entries, is_behind=slot in self.ingest_writer.behind
        ):
            return
        if slot.replica.state is None and self._right_halves.drops_early_append(slot, message):
            return
        slot.replica.step(message)
        self._process_outputs(slot)

    def tick(self) -> None:
        """Advance the timers. The heartbeats of present leases go before the ranges that wait to wake (Z1)."""
        self.node_heartbeats.send_due()
        self.flush_loop.tick()
        self.wake_queue.on_tick()

    def on_peer_silent(self, peer: NodeId) -> None:
        """Let the ranges that a silent peer leads elect other leaders."""
        self.wake_queue.sweep()

    def on_peer_unreachable(self, peer: NodeId) -> None:
        """Let the ranges that a disconnected peer leads elect other leaders, and quiesce without it."""
        self.resources.peers.disconnected.add(peer)
        self.resources.support.on_disconnected(peer)
        self.wake_queue.sweep()

    def on_peer_returned(self, peer: NodeId) -> None:
        """Let the leaders of a returned peer's ranges contact it, because they may have quiesced without it."""
        now_us = self.clock.source.monotonic_us()
        self.resources.absent.discard(peer)
        self.resources.peers.disconnected.discard(peer)
        self.resources.peers.returned_us[peer] = now_us
        for slot in self.active.awake:
            slot.replica.raft.retry_election(now_us)
        self.wake_queue.sweep()

    def on_peer_incarnation(self, peer: NodeId, incarnation: int) -> None:
        """Let the ranges that a peer led elect leaders, if it has restarted."""
        if self.resources.peers.note_incarnation(peer, incarnation, self.clock.source.monotonic_us()):
            self.wake_queue.sweep()

    def _is_down(self, peer: NodeId) -> bool:
        if peer in self.resources.absent or peer in self.resources.peers.disconnected:
            return True
        return self._owner.is_silent(peer) and not self._env.transport.reachable_us(peer)

    def mark(self, replica: Replica) -> None:
        """Queue a replica for the flush loop, because its Raft state machine has output (a `Ready`) to process."""
        slot = self.slots.get(replica.range_id)
        if slot is not None and slot.replica is replica:
            self.flush_loop.mark(slot)

    # -- outputs -------------------------------------------------------------------------------------------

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
                self._output_handlers[type(output)](slot, output)

    def _answer(self, slot: Slot, output: SendResponse) -> None:
        handle = output.handle
        if isinstance(handle, asyncio.Future):
            if not handle.done():
                handle.set_result(output.response)
        elif isinstance(handle, tuple):
            self._owner.answer_remote(handle, output.response)

    def _notify_wounded(self, slot: Slot, output: NotifyWounded) -> None:
        self._owner.wound_notice(output.entry, output.why)

    def _ask_to_yield(self, slot: Slot, output: AskToYield) -> None:
        request = YieldRequest(
            slot.replica.range_id, output.reader.attempt, output.key, output.is_urgent, output.conflict
        )
        self._owner.ask_to_yield(output.reader.gateway, request)

    def _hurry_commit(self, slot: Slot, output: HurryCommit) -> None:
        self._owner.hurry_commit(output.txn.gateway, Hurry(output.txn.attempt))

    def _recall_locks(self, slot: Slot, output: RecallLocks) -> None:
        self._owner.recall_locks(output.txn.gateway, Recall(slot.replica.range_id, output.txn.attempt))

    def _ask_for_locks(self, slot: Slot, output: AskForLocks) -> None:
        self._owner.ask_for_locks(slot.replica)

    def _send_probe(self, slot: Slot, output: SendProbe) -> None:
        self._owner.send_probe(output.probe)

    def _offer_locks(self, slot: Slot, output: OfferLocks) -> None:
        self._owner.offer_locks(slot.replica, output)

    def _fetch_locks(self, slot: Slot, output: FetchLocks) -> None:
        self._owner.fetch_locks(slot.replica, output)

    def _wake_in(self, slot: Slot, output: WakeIn) -> None:
        """Handle a replica's request to be woken after a delay.

        Each replica has one timer, set to the earliest time requested. The replica requests later times again when it
        fires.
        """
        due_s = self._loop.time() + max(output.delay_us, WAKE_MIN_US) / 1e6
        if slot.timer is not None:
            if slot.timer_due_s <= due_s:
                return
            slot.timer.cancel()
        slot.timer_due_s = due_s
        slot.timer = self._loop.call_at(due_s, self._wake, slot)

    def _wake(self, slot: Slot) -> None:
        slot.timer = None
        if not self.flush_loop.is_closed:
            slot.replica.on_time()
            self._process_outputs(slot)

    def _on_needs_leader(self, slot: Slot, output: NeedsLeader) -> None:
        self.wake_queue.hurry(slot)

    def _on_serving(self, slot: Slot, output: StartedServing) -> None:
        self._owner.on_serving(slot.replica)

    def _on_collected(self, slot: Slot, output: Collected) -> None:
        self._owner.on_collected(slot.replica, output.effect)

    def _on_descriptor(self, slot: Slot, output: DescriptorChanged) -> None:
        self._owner.on_descriptor(output.descriptor)
        if output.descriptor.has_removed(slot.replica.replica_id):
            self.lifecycle.destroy(slot)

    def _on_checksum(self, slot: Slot, output: ComputeChecksum) -> None:
        self._owner.on_checksum(slot.replica, output.effect)

    def _on_needs_snapshot(self, slot: Slot, output: NeedsSnapshot) -> None:
        self.lifecycle.uninitialize(slot)  # this does nothing if the snapshot has already arrived

    def _on_merge_applied(self, slot: Slot, output: MergeApplied) -> None:
        self.lifecycle.destroy_merged(output.right.range_id)

    def _start_install(self, slot: Slot, ready: Ready, snapshot: Snapshot) -> None:
        self._owner.spawn(self.installer.install(slot, ready, snapshot), f"install r{slot.replica.range_id}")

    # -- inspection ----------------------------------------------------------------------------------------

    def leaders(self) -> Iterable[Replica]:
        """All replicas that serve as leaseholders here, in order of range id. Periodic work uses `active` instead."""
        for range_id in sorted(self.slots):
            replica = self.slots[range_id].replica
            if replica.leaseholder is not None and replica.leaseholder.serving:
                yield replica

    def leads_first_range(self) -> bool:
        """Return whether this node serves range 1, whose leader does the work that the cluster needs only once."""
        slot = self.slots.get(RangeId(1))
        return slot is not None and slot.replica.is_serving

    def descriptor_of(self, range_id: RangeId) -> RangeDescriptor | None:
        """Return the descriptor that the local replica has applied."""
        slot = self.slots.get(range_id)
        return slot.replica.state.descriptor if slot is not None and slot.replica.state is not None else None

    def descriptors(self) -> list[RangeDescriptor]:
        """The descriptors of all initialised replicas here."""
        states = (slot.replica.state for slot in self.slots.values())
        return [state.descriptor for state in states if state is not None]

    def validate(self) -> None:
        """Raise `InternalError` if an invariant does not hold."""
        self.table.validate()
        for slot in self.slots.values():
            if slot not in self.active.awake and (slot.replica.out or not slot.replica.raft.quiesced):
                raise InternalError(
                    f"range {slot.replica.range_id} is awake or has outputs, but gets no Raft ticks"
                )
            if slot.installing is None:
                slot.replica.validate()
        spans = sorted((descriptor.start, descriptor.end) for descriptor in self.descriptors())
        if any(left[1] > right[0] for left, right in pairwise(spans)):
            raise InternalError(f"the key spans of two replicas on this node overlap; all spans: {spans}")
