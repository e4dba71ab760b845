"""Receives Raft snapshots, one at a time (rules P4, P5, G8, G9).

A small snapshot is buffered in memory and replaces the replica's state in one batch. For a larger one, the replica's
old state is deleted first, and the chunks are loaded into the engine as they arrive. A marker record makes a restart
delete such partial data, and the applied index is written last. The data of a broken stream is retained for a while, so
that its sender can resume.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Final

from txndb.cluster.replicas.loading import SnapshotLoader
from txndb.cluster.replicas.replica_gc import ReplicaGC
from txndb.cluster.replicas.role import HoldingNode
from txndb.cluster.replicas.snapshots import POSITION, IncomingSnapshot, SnapshotHeader, read_header
from txndb.cluster.replicas.store import Slot
from txndb.cluster.wire.envelopes import Chain
from txndb.ranges.replica import ENGINE_COPIES

GATHERED_BYTES_MAX = 1024 * 1024
IDLE_US: Final = 6_000_000
"""An incomplete snapshot that has received nothing for this long is discarded if another range's snapshot arrives."""
PARTIAL_TTL_US: Final = 60_000_000
REFUSED: Final = b"refused"


class SnapshotTransfer:
    """A snapshot that a replica is receiving."""

    def __init__(self, slot: Slot, head: SnapshotHeader, incoming: IncomingSnapshot) -> None:
        self.slot = slot
        self.head = head
        self.incoming = incoming
        self.stream: Chain | None = None
        """The stream from which chunks are currently accepted, or None. Chunks from an older stream are refused."""
        self.heard_us = 0
        self.loader: SnapshotLoader | None = None
        """Set once the snapshot is too large to stay in memory."""


class SnapshotReceiver:
    """Receives the snapshots of one node."""

    def __init__(self, node: HoldingNode, replica_gc: ReplicaGC) -> None:
        self._node = node
        self._replica_gc = replica_gc
        self.transfer: SnapshotTransfer | None = None
        self.ingested_file_count = 0
        node.member_calls.answer(POSITION, self._report_position)

    async def receive(self, header: bytes, chunks: AsyncIterator[bytes]) -> bytes:
        """Receive a stream. Raises `DamagedError` if it is corrupted, and `ProtocolError` if it is not a snapshot."""
        stream = Chain()
        store = self._node.store
        head, incoming = read_header(stream.open(header))
        transfer = self._resume(head) if head.first_chunk else await self._begin(head, incoming)
        if transfer is None:
            return REFUSED
        transfer.stream = stream
        transfer.heard_us = self._now_us()
        try:
            async for chunk in chunks:
                if transfer.stream is not stream or not await self._store_chunk(transfer, stream.open(chunk)):
                    return REFUSED
            if transfer.stream is stream:
                transfer.incoming.must_be_whole()
                if transfer.loader is not None and not await transfer.loader.finish():
                    self._abandon(transfer)
            if transfer.stream is not stream:
                return REFUSED
        finally:
            if transfer.stream is stream:
                transfer.stream = None
        is_accepted = store.installer.offer(head.range_id, transfer.incoming, head.message)
        await store.installer.wait_until_installed(
            head.range_id
        )  # the sender retains the log after the snapshot until then
        if self.transfer is transfer:
            self._discard_transfer()
        return b"ok" if is_accepted else REFUSED

    def discard_if_idle(self) -> None:
        """Discard a partial snapshot that has been idle for too long."""
        transfer = self.transfer
        if transfer is None:
            return
        if transfer.loader is not None and transfer.loader.is_storing:
            transfer.heard_us = self._now_us()  # It is not idle: its stream waits for this node.
        elif self._now_us() - transfer.heard_us > PARTIAL_TTL_US:
            self._discard_transfer()

    def _count_files(self, count: int) -> None:
        self.ingested_file_count += count

    def _now_us(self) -> int:
        return self._node.env.time.monotonic_us()

    async def _report_position(self, head: SnapshotHeader) -> int:
        transfer = self.transfer
        if transfer is None or transfer.head.view != head.view or transfer.slot.is_replaced:
            return 0
        transfer.stream = None  # ignore whatever the old stream still delivers
        return transfer.incoming.chunk_count

    def _resume(self, head: SnapshotHeader) -> SnapshotTransfer | None:
        transfer = self.transfer
        if transfer is None or transfer.head.view != head.view or transfer.slot.is_replaced:
            return None
        return transfer if transfer.incoming.chunk_count == head.first_chunk else None

    async def _begin(self, head: SnapshotHeader, incoming: IncomingSnapshot) -> SnapshotTransfer | None:
        store = self._node.store
        slot = store.lifecycle.find_or_create(head.range_id, head.message.to)
        if slot is None or self._is_busy(head) or not self._discard_transfer():
            return None
        if not slot.replica.raft.needs(head.message):
            # Raft reports its position to the leader.
            store.installer.offer(head.range_id, incoming, head.message)
            return None
        transfer = self.transfer = SnapshotTransfer(slot, head, incoming)
        await self._clear_overlaps(transfer)
        return (
            transfer
            if self.transfer is transfer and store.installer.may_hold(slot, incoming.descriptor)
            else None
        )

    def _is_busy(self, head: SnapshotHeader) -> bool:
        """Return whether this snapshot must be refused because another range's snapshot is in progress.

        That includes an interrupted one that was recently active and has data in the engine, since it may resume.
        """
        other = self.transfer
        if other is None or other.head.range_id == head.range_id or self._now_us() - other.heard_us > IDLE_US:
            return False
        return other.stream is not None or other.incoming.in_place

    async def _clear_overlaps(self, transfer: SnapshotTransfer) -> None:
        """Try to remove the local replicas whose keys overlap those of an incoming snapshot.

        A replica that was merged into the snapshot's range is destroyed. If the receiving replica has yet to apply that
        merge, its own state is deleted first, because it could not apply the merge afterwards (G14). Any other
        overlapping replica is passed to replica GC.
        """
        store = self._node.store
        slot = transfer.slot
        descriptor = transfer.incoming.descriptor
        for other in store.table.overlapping(descriptor.start, descriptor.end):
            state = other.replica.state
            if other is slot or state is None or not descriptor.overlaps(state.descriptor):
                continue
            left_neighbour = self._replica_gc.pending_merge_of(state)
            if not descriptor.has_merged(state.descriptor) or left_neighbour not in (None, slot):
                self._replica_gc.suspect(state.range_id)
            elif left_neighbour is None or (
                slot.replica.raft.needs(transfer.head.message) and store.lifecycle.uninitialize(slot)
            ):
                if destruction := store.lifecycle.destroy(other):
                    await asyncio.shield(destruction)

    async def _store_chunk(self, transfer: SnapshotTransfer, chunk: bytes) -> bool:
        """Store the next chunk. Returns False if the snapshot is abandoned."""
        store = self._node.store
        slot = transfer.slot
        incoming = transfer.incoming
        incoming.take(chunk)
        store.capacity.charge(ENGINE_COPIES * len(chunk))
        transfer.heard_us = self._now_us()
        if not incoming.in_place and self._stays_in_memory(transfer):
            return True
        wanted = (
            not slot.gone and store.capacity.takes_entries and slot.replica.raft.needs(transfer.head.message)
        )
        if wanted and not incoming.in_place:
            wanted = store.installer.may_hold(slot, incoming.descriptor) and store.lifecycle.uninitialize(
                slot, incoming.descriptor
            )
        if wanted:
            transfer.loader = transfer.loader or SnapshotLoader(
                self._node, slot, incoming.descriptor, self._count_files
            )
            pairs = incoming.pairs
            incoming.pairs = []
            incoming.in_place = True
            wanted = await transfer.loader.add(pairs)
        if not wanted:
            self._abandon(transfer)
        return wanted

    def _abandon(self, transfer: SnapshotTransfer) -> None:
        transfer.stream = None
        if self.transfer is transfer:
            self._discard_transfer()

    def _stays_in_memory(self, transfer: SnapshotTransfer) -> bool:
        """Return whether to keep buffering the snapshot in memory, instead of writing its chunks to the engine.

        This applies to small snapshots, and to ranges that are frozen for a merge. A frozen range is small,
        and must keep its state because its left neighbor may apply the merge at any moment.
        """
        state = transfer.slot.replica.state
        incoming = transfer.incoming
        frozen = state is not None and state.freeze is not None and state.descriptor == incoming.descriptor
        return incoming.size_bytes <= GATHERED_BYTES_MAX or frozen

    def _discard_transfer(self) -> bool:
        """Forget the snapshot, and delete its chunks unless they were installed. Returns False while it is
        installing."""
        transfer = self.transfer
        if transfer is not None:
            if transfer.slot.is_replaced:
                return False
            self.transfer = transfer.stream = None
            if transfer.loader is not None:
                transfer.loader.close()
            if transfer.slot.partial is not None:
                self._node.store.lifecycle.uninitialize(transfer.slot)
        return True
