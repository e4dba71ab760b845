"""Replaces a replica's state by a snapshot that has been received completely (rule P4)."""

from __future__ import annotations

from collections.abc import Callable

from txndb.cluster.replicas.snapshots import IncomingSnapshot
from txndb.cluster.replicas.store.capacity import Capacity
from txndb.cluster.replicas.store.flush_loop import FlushLoop
from txndb.cluster.replicas.store.lifecycle import Lifecycle
from txndb.cluster.replicas.store.owner import StoreNode
from txndb.cluster.replicas.store.slots import ReplicaTable, Slot
from txndb.cluster.replicas.store.writer import EngineWriter
from txndb.exceptions import InternalError
from txndb.primitives.ids import RangeId
from txndb.raft.types import Ready, Snapshot, SnapshotMessage
from txndb.ranges import keys
from txndb.ranges.descriptor import RangeDescriptor
from txndb.ranges.replica import Replica
from txndb.ranges.state import RangeState, delete_records, delete_state
from txndb.storage.engine import WriteBatch


class SnapshotInstaller:
    """Offers snapshots to Raft, and installs those that Raft accepts."""

    def __init__(
        self,
        *,
        owner: StoreNode,
        writer: EngineWriter,
        table: ReplicaTable,
        capacity: Capacity,
        lifecycle: Lifecycle,
        flush_loop: FlushLoop,
        process_outputs: Callable[[Slot], None],
    ) -> None:
        self._owner = owner
        self._writer = writer
        self._engine = writer.engine
        self._table = table
        self._capacity = capacity
        self._lifecycle = lifecycle
        self._flush_loop = flush_loop
        self._process_outputs = process_outputs

    def may_hold(self, slot: Slot, descriptor: RangeDescriptor) -> bool:
        """Return whether a replica can accept a snapshot for this descriptor's key span now.

        No other local replica may occupy any of the keys (invariant 4). For example, if snapshots of a range from
        before its split and of the new right half both arrive, the second is refused and must be sent again.
        """
        if (
            slot.gone
            or slot.is_replaced
            or descriptor.range_id in self._table.unsynced_halves
            or not self._capacity.takes_data
        ):
            return False
        return not self._table.is_claimed_by_other(slot, descriptor)

    def offer(self, range_id: RangeId, incoming: IncomingSnapshot, message: SnapshotMessage) -> bool:
        """Pass a complete snapshot to Raft. Returns False if this store cannot accept it."""
        slot = self._lifecycle.find_or_create(range_id, message.to)
        if slot is None or not self.may_hold(slot, incoming.descriptor):
            return False
        if slot.partial != (incoming.descriptor if incoming.in_place else None):
            return False
        self._table.note_snapshot(slot)
        slot.incoming = incoming
        slot.replica.step(message)
        self._process_outputs(slot)
        if not slot.replica.raft.is_restoring:
            slot.incoming = None
        return True

    async def wait_until_installed(self, range_id: RangeId) -> None:
        """Wait until the snapshot that `offer` accepted is installed, or refused by Raft."""
        slot = self._table.slots.get(range_id)
        if slot is not None:
            await slot.wait_for_snapshot()

    async def install(self, slot: Slot, ready: Ready, snapshot: Snapshot) -> None:
        """Install a snapshot (P4): sync the intent, sync the data in one batch, reset the log, and finish the Ready."""
        # A merge may destroy the replica at any await, which clears `is_replaced`.
        if slot.gone:
            return
        incoming = slot.begin_install()
        await self._log_intent(slot, snapshot)
        if slot.is_replaced:
            # No request may read the new keys through the old state.
            self._table.forget_state(slot)
            slot.replica.forget_state()
            self._writer.write(self._snapshot_batch(slot.replica, incoming))
            await self._writer.sync()
        if slot.is_replaced:
            if snapshot.keeps_log:
                slot.log.truncate(snapshot.index, snapshot.term)
            else:
                slot.log.reset(snapshot.index, snapshot.term)
            self._flush_loop.write_hard_state(slot, ready)
            await self._flush_loop.flush()
        if not slot.is_replaced:
            return
        state = RangeState.load(self._engine, slot.replica.range_id)
        if state is None:
            raise InternalError(
                f"range {slot.replica.range_id} has no state after its snapshot was installed"
            )
        slot.replica.state = state
        self._table.note_state(slot)
        slot.end_snapshot()
        self._flush_loop.add(slot)
        self._owner.on_descriptor(state.descriptor)
        self._flush_loop.finish(slot, ready)

    async def _log_intent(self, slot: Slot, snapshot: Snapshot) -> None:
        """Record the snapshot in the log before it is written to the engine (P4)."""
        slot.log.snapshot_intent(snapshot.index, snapshot.term)
        await self._flush_loop.flush()

    def _snapshot_batch(self, replica: Replica, incoming: IncomingSnapshot) -> WriteBatch:
        batch = WriteBatch()
        range_id = replica.range_id
        if not incoming.in_place:
            delete_state(batch, self._engine, range_id)
            delete_records(batch, incoming.descriptor)
        for key, value in incoming.pairs:
            batch.put(key, value)
        batch.delete(keys.marker_key(range_id))
        batch.put(keys.settings_key(range_id), incoming.settings)
        batch.put(keys.applied_key(range_id), incoming.applied)
        batch.put(keys.replica_key(range_id), replica.replica_id.to_bytes(8, "big"))
        return batch
