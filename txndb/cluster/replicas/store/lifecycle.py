"""Loads, creates, uninitializes and destroys the replicas of a store."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from txndb.cluster.replicas.store.factory import ReplicaFactory
from txndb.cluster.replicas.store.flush_loop import FlushLoop
from txndb.cluster.replicas.store.owner import StoreNode
from txndb.cluster.replicas.store.slots import ReplicaTable, Slot
from txndb.cluster.replicas.store.writer import EngineWriter
from txndb.exceptions import CorruptionError
from txndb.primitives.ids import NodeId, RangeId, ReplicaId
from txndb.ranges import keys
from txndb.ranges.descriptor import RangeDescriptor, node_of
from txndb.ranges.replica import Replica
from txndb.ranges.state import (
    RangeState,
    UninitializedMarker,
    delete_records,
    delete_state,
    put_marker,
    read_marker,
)
from txndb.storage.engine import WriteBatch
from txndb.storage.raftlog import RaftLog


class Lifecycle:
    """Adds replicas to a store and removes them, in an order of steps that is safe against crashes."""

    def __init__(
        self,
        *,
        node_id: NodeId,
        owner: StoreNode,
        writer: EngineWriter,
        log: RaftLog,
        table: ReplicaTable,
        factory: ReplicaFactory,
        flush_loop: FlushLoop,
        process_outputs: Callable[[Slot], None],
    ) -> None:
        self._node_id = node_id
        self._owner = owner
        self._writer = writer
        self._engine = writer.engine
        self._log = log
        self._table = table
        self._factory = factory
        self._flush_loop = flush_loop
        self._process_outputs = process_outputs

    def load(self) -> None:
        """Open the replicas on disk. The log and the engine must have been reconciled (rules P3–P5).

        They rest until they hear a leader, or the wake queue gives them their turn (Z1).
        """
        start, end = keys.range_ids_span()
        range_ids: dict[RangeId, None] = {}
        for key, _ in self._engine.iterate(start, end):
            range_id, name = keys.decode_range_id(key)
            if name == b"s":
                range_ids[range_id] = None
        for range_id in range_ids:
            state = RangeState.load(self._engine, range_id)
            if state is None:
                raise CorruptionError(
                    f"the stored state of range {range_id} is incomplete: some of its metadata is missing "
                    "from the storage engine"
                )
            self.open_replica(range_id, state.replica_id, state)
        for known_range, known_replica in self._log.replicas():
            if known_range not in self._table.slots:
                self.open_replica(RangeId(known_range), ReplicaId(known_replica), None)
        for slot in self._table.slots.values():
            slot.replica.raft.rest()

    def open_replica(self, range_id: RangeId, replica_id: ReplicaId, state: RangeState | None) -> Slot:
        """Add a replica to the store and start it. It is uninitialized if `state` is None."""
        slot = self._factory.build(range_id, replica_id, state)
        self._table.slots[range_id] = slot
        self._table.note_state(slot)
        self._flush_loop.add(slot)
        return slot

    def find_or_create(self, range_id: RangeId, to: ReplicaId) -> Slot | None:
        """Return the local replica that a Raft message is addressed to, or None if the message must be dropped.

        If the range has no replica here, create an uninitialized one so that it can vote, unless a tombstone shows that
        this replica id was destroyed (P5).
        """
        slot = self._table.slots.get(range_id)
        if slot is not None and slot.replica.replica_id == to:
            return slot
        if (
            node_of(to) != self._node_id
            or range_id in self._table.unsynced_halves
            or range_id in self._table.being_destroyed
        ):
            return None
        if slot is None:
            return self.open_replica(range_id, to, None) if self._log.tombstone_of(range_id) < to else None
        if slot.replica.replica_id < to:
            self._owner.on_superseded(range_id)
        return None

    def uninitialize(self, slot: Slot, partial: RangeDescriptor | None = None) -> bool:
        """Delete a replica's data but keep its Raft log, so that a snapshot can rebuild it. Return False if that is not
        possible now.

        `partial` is the descriptor of a snapshot whose chunks are about to be written to the engine.
        """
        replica = slot.replica
        if slot.gone or slot.is_replaced or replica.range_id in self._table.unsynced_halves:
            return False
        former = self.last_descriptor_of(replica.range_id) or partial
        batch = WriteBatch()
        delete_state(batch, self._engine, replica.range_id)
        if partial is not None:
            delete_records(batch, partial)
        put_marker(batch, replica.range_id, UninitializedMarker(replica.replica_id, partial, former=former))
        self._writer.write(batch)
        self._table.forget_state(slot)
        self._table.note_snapshot(slot)
        slot.partial = partial
        replica.discard_state()
        self._process_outputs(slot)
        return True

    def last_descriptor_of(self, range_id: RangeId) -> RangeDescriptor | None:
        """Return the last descriptor that the local replica applied, even if it has become uninitialized since."""
        marker = read_marker(self._engine, range_id)
        if marker is not None:
            return marker.former
        slot = self._table.slots.get(range_id)
        return None if slot is None or slot.replica.state is None else slot.replica.state.descriptor

    def destroy(self, slot: Slot) -> asyncio.Task[None] | None:
        """Destroy a replica that is known to be removed from its range (G5). Returns None if that is not possible
        now."""
        return None if slot.gone or slot.is_replaced else self._begin_destroy(slot, slot.claims())

    def destroy_merged(self, range_id: RangeId) -> None:
        """Destroy the right-hand replica of a merge, without reserving its keys, which now belong to the left range."""
        slot = self._table.slots.get(range_id)
        if slot is not None:
            self._begin_destroy(slot, claims=[])

    def _begin_destroy(self, slot: Slot, claims: list[RangeDescriptor]) -> asyncio.Task[None]:
        replica = slot.replica
        del self._table.slots[replica.range_id]
        self._table.forget_state(slot)
        self._table.being_destroyed[replica.range_id] = claims
        slot.gone = True
        slot.end_snapshot()
        self._factory.forget(replica.range_id)
        replica.discard_state()
        self._process_outputs(slot)
        return self._owner.spawn(self._finish_destroy(replica), f"destroy r{replica.range_id}")

    async def _finish_destroy(self, replica: Replica) -> None:
        """Make the replica's tombstone durable, and then delete its data (invariant 5)."""
        await self._writer.sync()
        self._log.add_tombstone(replica.range_id, replica.replica_id)
        await self._flush_loop.flush()
        batch = WriteBatch()
        delete_state(batch, self._engine, replica.range_id)
        batch.delete(keys.marker_key(replica.range_id))
        self._writer.write(batch)
        await self._writer.sync()
        del self._table.being_destroyed[replica.range_id]
