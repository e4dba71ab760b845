"""Receives snapshots, one at a time (rules P4, P5, G8, G9).

A small snapshot is buffered in memory and replaces the replica's state in one batch. For a larger one the replica is
made uninitialized, and the chunks are written in place as they arrive, behind a marker that makes a restart delete
them. The applied index comes last. The data of a broken stream is retained for a while, so that its sender can resume.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Final

from txndb.cluster.replicas.replica_gc import ReplicaGC
from txndb.cluster.replicas.role import HoldingNode
from txndb.cluster.replicas.snapshots import POSITION, IncomingSnapshot, SnapshotHeader, read_header
from txndb.cluster.replicas.store import Slot
from txndb.cluster.wire.envelopes import Chain
from txndb.storage.engine import WriteBatch
from txndb.versions import Since

GATHERED_BYTES_MAX = 1024 * 1024
SYNC_CHUNKS: Final = 16
"""The engine is synced in its worker after this many chunks. Otherwise one large sync would block the loop."""
IDLE_US: Final = 6_000_000
"""A snapshot that has been idle this long gives way to any other."""
PARTIAL_TTL_US: Final = 60_000_000
REFUSED: Final = b"refused"


class SnapshotTransfer:
    """A snapshot that a replica is receiving."""

    def __init__(self, slot: Slot, head: SnapshotHeader, incoming: IncomingSnapshot) -> None:
        self.slot = slot
        self.head = head
        self.incoming = incoming
        self.stream: Chain | None = None
        """The stream that may deliver the next chunk."""
        self.heard_us = 0


class SnapshotReceiver:
    """Receives the snapshots of one node."""

    def __init__(self, node: HoldingNode, replica_gc: ReplicaGC) -> None:
        self._node = node
        self._replica_gc = replica_gc
        self.arrival: SnapshotTransfer | None = None
        node.member_calls.answer(POSITION, SnapshotHeader, self._position)

    async def receive(self, header: bytes, chunks: AsyncIterator[bytes]) -> bytes:
        """Receive a stream. Raises `DamagedError` if it is corrupted, and `ProtocolError` if it is not a snapshot."""
        stream = Chain()
        store = self._node.store
        head, incoming = read_header(stream.open(header))
        arrival = self._resume(head) if head.first_chunk else await self._begin(head, incoming)
        if arrival is None:
            return REFUSED
        arrival.stream, arrival.heard_us = stream, self._now_us()
        try:
            async for chunk in chunks:
                if arrival.stream is not stream or not await self._take(arrival, stream.open(chunk)):
                    return REFUSED
            if arrival.stream is not stream:
                return REFUSED
            arrival.incoming.must_be_whole()
        finally:
            if arrival.stream is stream:
                arrival.stream = None
        taken = store.on_snapshot(head.range_id, arrival.incoming, head.message)
        await store.installed(head.range_id)  # the sender retains the log after the snapshot until then
        if self.arrival is arrival:
            self._give_up()
        return b"ok" if taken else REFUSED

    def on_time(self) -> None:
        """Called about once a second."""
        if self.arrival is not None and self._now_us() - self.arrival.heard_us > PARTIAL_TTL_US:
            self._give_up()

    def _now_us(self) -> int:
        return self._node.env.time.monotonic_us()

    async def _position(self, head: SnapshotHeader) -> int:
        arrival = self.arrival
        if arrival is None or arrival.head.view != head.view or arrival.slot.is_replaced:
            return 0
        arrival.stream = None  # ignore whatever the old stream still delivers
        return arrival.incoming.chunk_count

    def _resume(self, head: SnapshotHeader) -> SnapshotTransfer | None:
        arrival = self.arrival
        if arrival is None or arrival.head.view != head.view or arrival.slot.is_replaced:
            return None
        return arrival if arrival.incoming.chunk_count == head.first_chunk else None

    async def _begin(self, head: SnapshotHeader, incoming: IncomingSnapshot) -> SnapshotTransfer | None:
        store = self._node.store
        slot = store.slot_of(head.range_id, head.message.to)
        if slot is None or self._is_busy(head) or not self._give_up():
            return None
        if not slot.replica.raft.needs(head.message):
            store.on_snapshot(
                head.range_id, incoming, head.message
            )  # Raft reports its position to the leader
            return None
        arrival = self.arrival = SnapshotTransfer(slot, head, incoming)
        await self._clear_overlaps(arrival)
        return arrival if self.arrival is arrival and store.may_hold(slot, incoming.descriptor) else None

    def _is_busy(self, head: SnapshotHeader) -> bool:
        """Return whether another range's snapshot is arriving, or is worth waiting for."""
        other = self.arrival
        if other is None or other.head.range_id == head.range_id or self._now_us() - other.heard_us > IDLE_US:
            return False
        return other.stream is not None or other.incoming.in_place

    async def _clear_overlaps(self, arrival: SnapshotTransfer) -> None:
        """Deal with overlapping replicas. One that was merged into this range is destroyed along with the state that
        needed it (G14). Any other is passed to replica GC."""
        store = self._node.store
        slot = arrival.slot
        coming = arrival.incoming.descriptor
        for other in list(store.slots.values()):
            state = other.replica.state
            if other is slot or state is None or not coming.overlaps(state.descriptor):
                continue
            keeper = self._replica_gc.pending_merge_of(state)
            if not coming.has_merged(state.descriptor) or keeper not in (None, slot):
                self._replica_gc.suspect(state.range_id)
            elif keeper is None or (
                slot.replica.raft.needs(arrival.head.message) and store.uninitialize(slot)
            ):
                if ending := store.destroy(other):
                    await asyncio.shield(ending)

    async def _take(self, arrival: SnapshotTransfer, chunk: bytes) -> bool:
        """Store the next chunk. Returns False if the snapshot is abandoned."""
        store = self._node.store
        slot = arrival.slot
        incoming = arrival.incoming
        incoming.take(chunk)
        arrival.heard_us = self._now_us()
        if not incoming.in_place and self._stays_in_memory(arrival):
            return True
        wanted = not slot.gone and store.takes_entries and slot.replica.raft.needs(arrival.head.message)
        if wanted and not incoming.in_place:
            wanted = store.may_hold(slot, incoming.descriptor) and store.uninitialize(
                slot, incoming.descriptor
            )
        if not wanted:
            self._give_up()
            return False
        batch = WriteBatch()
        for key, value in incoming.pairs:
            batch.put(key, value)
        incoming.pairs = []
        incoming.in_place = True
        store.write(batch)
        if not incoming.chunk_count % SYNC_CHUNKS:
            await store.sync()
        return True

    def _stays_in_memory(self, arrival: SnapshotTransfer) -> bool:
        """Return whether the snapshot stays in memory. Earlier releases cannot open a store with a partial snapshot. A
        frozen range is small, and its left neighbour may need its state at any moment."""
        state = arrival.slot.replica.state
        incoming = arrival.incoming
        frozen = state is not None and state.freeze is not None and state.descriptor == incoming.descriptor
        return (
            incoming.size_bytes <= GATHERED_BYTES_MAX
            or frozen
            or self._node.version_in_use < Since.STREAMED_SNAPSHOTS
        )

    def _give_up(self) -> bool:
        """Forget the snapshot, and delete its chunks unless they were installed. Returns False while it is
        installing."""
        arrival = self.arrival
        if arrival is not None:
            if arrival.slot.is_replaced:
                return False
            self.arrival = arrival.stream = None
            if arrival.slot.partial is not None:
                self._node.store.uninitialize(arrival.slot)
        return True
