"""Starts the replica of the right half after a split has applied (rule P5)."""

from __future__ import annotations

import asyncio

from txndb.clock import Clock
from txndb.cluster.replicas.store.flush_loop import FlushLoop
from txndb.cluster.replicas.store.lifecycle import Lifecycle
from txndb.cluster.replicas.store.owner import StoreNode
from txndb.cluster.replicas.store.slots import ReplicaTable, Slot
from txndb.cluster.replicas.store.writer import EngineWriter
from txndb.exceptions import InternalError
from txndb.primitives.ids import NodeId
from txndb.raft.types import AnyMessage, Append
from txndb.ranges.descriptor import RangeDescriptor
from txndb.ranges.outputs import Handover, SplitApplied
from txndb.ranges.state import RAFT_INITIAL_INDEX, RAFT_INITIAL_TERM, RangeState, delete_state
from txndb.resources.limits import ELECTION_MAX_US, HEARTBEAT_US
from txndb.storage.engine import WriteBatch
from txndb.storage.raftlog import RaftLog

EARLY_APPENDS_MAX = 20
"""How many Raft appends, a heartbeat apart, a new right half ignores while it waits for this node to apply
the split.
"""


class RightHalves:
    """Starts the replicas that splits create on one store."""

    def __init__(
        self,
        *,
        node_id: NodeId,
        owner: StoreNode,
        clock: Clock,
        writer: EngineWriter,
        log: RaftLog,
        table: ReplicaTable,
        lifecycle: Lifecycle,
        flush_loop: FlushLoop,
    ) -> None:
        self._node_id = node_id
        self._owner = owner
        self._clock = clock
        self._writer = writer
        self._engine = writer.engine
        self._log = log
        self._table = table
        self._lifecycle = lifecycle
        self._flush_loop = flush_loop

    @staticmethod
    def drops_early_append(slot: Slot, message: AnyMessage) -> bool:
        """Return whether to ignore an append for the right half of a split that this node has not applied yet.

        Rejecting it would make the leader send a snapshot of data that this node already has. If it is ignored, the
        leader repeats the append instead.
        """
        if not isinstance(message, Append) or message.prev_index != RAFT_INITIAL_INDEX:
            return False
        slot.early_appends += 1
        return slot.early_appends <= EARLY_APPENDS_MAX

    def on_split_applied(self, slot: Slot, output: SplitApplied) -> None:
        """Start the right half of a split once the batch that created it is synced (P5)."""
        right = output.right
        state = slot.replica.state
        self._table.unsynced_halves[right.range_id] = right
        if state is not None:
            self._owner.on_descriptor(state.descriptor)
        self._owner.on_descriptor(right)
        self._owner.spawn(self._open(right, output.handover), f"split r{right.range_id}")

    async def _open(self, right: RangeDescriptor, handover: Handover | None) -> None:
        await self._sync()
        placeholder = self._table.slots.get(right.range_id)
        if placeholder is not None:
            await placeholder.wait_until_idle()
        self._table.unsynced_halves.pop(right.range_id, None)
        if placeholder is not None and placeholder.replica.state is not None:
            raise InternalError(
                f"range {right.range_id} is already initialized before the split that creates it"
            )
        if self._is_obsolete_split(right, placeholder):
            batch = WriteBatch()
            delete_state(batch, self._engine, right.range_id)
            self._writer.write(batch)
            return
        state = RangeState.load(self._engine, right.range_id)
        if state is None:
            raise InternalError(
                f"the split did not store the initial state of the new range {right.range_id}"
            )
        # A message may have created the replica before its split applied. Its vote stays (P5), but messages since its
        # last flush go unanswered: its successor does not know of them, and might vote differently in the same term.
        if placeholder is not None:
            placeholder.gone = True
            placeholder.replica.raft.rest()  # Its successor is not covered (Z2).
        slot = self._lifecycle.open_replica(right.range_id, state.replica_id, state)
        if handover is not None:
            slot.replica.handover = handover
            self._owner.spawn(self._campaign(slot), f"first leader of r{right.range_id}")
        self._owner.on_descriptor(right)

    async def _sync(self) -> None:
        """Sync the write batch in which a split created a new range, before anything depends on that range (P5)."""
        await self._writer.sync()

    def _is_obsolete_split(self, right: RangeDescriptor, placeholder: Slot | None) -> bool:
        """Return whether this node's replica of the right half has been destroyed, replaced or set to await a snapshot.

        The state that the split created is then outdated, and must be deleted instead of started (P5).
        """
        replica_id = right.replica_on(self._node_id) or 0
        if (
            right.range_id in self._table.being_destroyed
            or self._log.tombstone_of(right.range_id) >= replica_id
        ):
            return True
        return placeholder is not None and (
            placeholder.replica.replica_id != replica_id or placeholder.replica.raft.uninitialized
        )

    async def _campaign(self, slot: Slot) -> None:
        """Start Raft elections in the new range that a split created, until it has a leader. A single vote request
        may reach the other replicas before they have applied the split, and only a leader on this node inherits the
        locks (R1).
        """
        for _ in range(ELECTION_MAX_US // HEARTBEAT_US):
            replica = slot.replica
            if self._flush_loop.is_closed or replica.leader or replica.raft.term > RAFT_INITIAL_TERM:
                return
            replica.raft.campaign(self._clock.source.monotonic_us())
            if not slot.gone:
                self._flush_loop.mark(slot)
            await asyncio.sleep(HEARTBEAT_US / 1e6)
