"""Writes the data of a large Raft snapshot to the engine while it arrives, as files where it can (rule Z6).

Invariants:
1. The pieces are stored one at a time, in key order.
2. Nothing is written once the replica no longer claims the snapshot's keys. Another snapshot may have them by then.
3. A file becomes visible only after the replica's marker is durable.
"""

from __future__ import annotations

import asyncio
from bisect import bisect_left
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from txndb.cluster.replicas.role import HoldingNode
from txndb.cluster.replicas.store import Slot
from txndb.cluster.replicas.store.pieces import (
    SYNC_BYTES,
    Abandoned,
    PieceWriter,
    batch_of,
    count_for_piece,
    suits_file,
)
from txndb.encoding.keys import DATA, data_span
from txndb.memory.budget import MemoryKind
from txndb.ranges.descriptor import RangeDescriptor
from txndb.storage import version_files
from txndb.storage.engine import Pair
from txndb.storage.version_files import encode_pairs


class _Block(NamedTuple):
    """The encoded versions of one chunk."""

    encoded: bytes
    last_key: bytes


class SnapshotLoader:
    """Loads one snapshot into the empty span that its replica has claimed."""

    def __init__(
        self, node: HoldingNode, slot: Slot, descriptor: RangeDescriptor, count_files: Callable[[int], None]
    ) -> None:
        self._count_files = count_files
        self._node = node
        self._slot = slot
        self._descriptor = descriptor
        span = data_span(descriptor.start, descriptor.end)
        self._pieces = PieceWriter(
            node.store.writer, node.pool, span, lambda: self._is_wanted, self._on_build_error
        )
        self._blocks: deque[_Block] = deque()
        self._waiting_bytes = 0
        self._reservation = node.memory.open(MemoryKind.NETWORK, None)
        self._stored_key = b""
        """The key of the last version that has been stored."""
        self._storing: asyncio.Task[None] | None = None
        self._is_closed = False

    async def add(self, pairs: list[Pair]) -> bool:
        """Take the next pairs, even if the call is canceled. Return False if the snapshot is abandoned."""
        if not self._is_wanted:
            return False
        first_version = bisect_left(pairs, (DATA,))
        if records := pairs[:first_version]:
            self._pieces.write(batch_of(records))
        if versions := pairs[first_version:]:
            self._blocks.append(_Block(encode_pairs(versions), versions[-1][0]))
            self._count(len(self._blocks[-1].encoded))
        return await self._store_due_pieces(is_complete=False)

    async def finish(self) -> bool:
        """Store all that is left. Return False if the snapshot is abandoned."""
        return await self._store_due_pieces(is_complete=True)

    def close(self) -> None:
        self._is_closed = True
        self._reservation.close()

    @property
    def is_storing(self) -> bool:
        return self._storing is not None

    @property
    def _is_wanted(self) -> bool:
        return not self._is_closed and not self._slot.gone and self._slot.partial == self._descriptor

    def _on_build_error(self, error: OSError) -> None:
        range_id = self._descriptor.range_id
        self._node.env.event(f"a snapshot of range {range_id} is written in batches: {error}")

    def _count(self, growth_bytes: int) -> None:
        self._waiting_bytes += growth_bytes
        self._reservation.pin(self._waiting_bytes, may_refuse=False)

    async def _store_due_pieces(self, *, is_complete: bool) -> bool:
        """Store pieces in a task of their own, which goes on if the stream breaks, so that it can be resumed."""
        while self._is_wanted:
            if self._storing is None:
                piece = self._next_piece(is_complete=is_complete)
                if not piece and self._pieces.unsynced_bytes < SYNC_BYTES:
                    return True
                self._storing = self._node.spawn(self._store(piece), "load a snapshot")
                self._storing.add_done_callback(self._on_stored)
            await asyncio.wait([self._storing])
        return False

    def _next_piece(self, *, is_complete: bool) -> list[_Block]:
        """Return the blocks that should be stored now."""
        blocks = list(self._blocks)
        if is_complete or not self._pieces.can_make_files() or not self._node.memory.has_room_for(0):
            return blocks
        return blocks[: count_for_piece([len(block.encoded) for block in blocks])]

    async def _store(self, piece: list[_Block]) -> None:
        blocks = [block.encoded for block in piece]
        sizes = list(map(len, blocks))
        with suppress(Abandoned):
            self._pieces.require_wanted()
            build = partial(version_files.build, blocks, self._stored_key)
            if suits_file(sizes) and (file_count := await self._pieces.ingest(build)) is not None:
                self._count_files(file_count)
            else:
                await self._pieces.write_blocks(blocks)
            await self._pieces.sync_if_due()
            for _ in piece:
                self._stored_key = self._blocks.popleft().last_key
            self._count(-sum(sizes))

    def _on_stored(self, task: asyncio.Task[None]) -> None:
        self._storing = None
        if task.cancelled() or task.exception() is not None or not self._is_wanted:
            self.close()
