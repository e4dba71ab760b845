"""Writes the data of a large Raft snapshot to the engine while it arrives, as files where it can (rule Z6).

The versions are gathered into *pieces* that are large enough for a file. A worker converts each piece, and the engine
ingests it. Batches store exactly the same, so they take over whenever a piece is too small or cannot be ingested.

Invariants:
1. The pieces are stored one at a time, in key order.
2. Nothing is written once the replica no longer claims the snapshot's keys. Another snapshot may have them by then.
3. A file becomes visible only after the replica's marker and the engine's records of the file are durable.
"""

from __future__ import annotations

import asyncio
from bisect import bisect_left
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

from txndb.cluster.replicas.role import HoldingNode
from txndb.cluster.replicas.store import Slot
from txndb.encoding.keys import DATA, data_span
from txndb.memory.budget import MemoryKind
from txndb.ranges.descriptor import RangeDescriptor
from txndb.storage import version_files
from txndb.storage.engine import Pair, SortedFile, WriteBatch
from txndb.storage.version_files import VersionFiles, decode_pairs, encode_pairs

SYNC_BYTES: Final = 4 * 1024 * 1024
"""The engine is synced in its worker after batches of this size. Otherwise one large sync would block the loop."""
BLOCK_BYTES_MAX = 8 * 1024 * 1024
"""A piece with a larger value is written in batches, because a worker would hold several copies of it."""
FLUSH_POLL_S: Final = 0.02
FLUSH_POLLS_MAX: Final = 500


class _Block(NamedTuple):
    """The encoded versions of one chunk."""

    encoded: bytes
    last_key: bytes


class _Abandoned(Exception):
    """The replica no longer wants the snapshot."""


class SnapshotLoader:
    """Loads one snapshot into the empty span that its replica has claimed."""

    def __init__(
        self, node: HoldingNode, slot: Slot, descriptor: RangeDescriptor, count_files: Callable[[int], None]
    ) -> None:
        self._count_files = count_files
        self._node = node
        self._engine = node.engine
        self._writer = node.store.writer
        self._slot = slot
        self._descriptor = descriptor
        self._span = data_span(descriptor.start, descriptor.end)
        self._blocks: deque[_Block] = deque()
        self._waiting_bytes = 0
        self._reservation = node.memory.open(MemoryKind.NETWORK, None)
        self._stored_key = b""
        """The key of the last version that has been stored."""
        self._unsynced_bytes = 0
        self._storing: asyncio.Task[None] | None = None
        self._is_closed = False

    async def add(self, pairs: list[Pair]) -> bool:
        """Take the next pairs, even if the call is canceled. Return False if the snapshot is abandoned."""
        if not self._is_wanted:
            return False
        first_version = bisect_left(pairs, (DATA,))
        if records := pairs[:first_version]:
            batch = _batch_of(records)
            self._writer.write(batch)
            self._unsynced_bytes += batch.bytes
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

    def _require_wanted(self) -> None:
        if not self._is_wanted:
            raise _Abandoned

    def _count(self, growth_bytes: int) -> None:
        self._waiting_bytes += growth_bytes
        self._reservation.pin(self._waiting_bytes, may_refuse=False)

    async def _store_due_pieces(self, *, is_complete: bool) -> bool:
        """Store pieces in a task of their own, which goes on if the stream breaks, so that it can be resumed."""
        while self._is_wanted:
            if self._storing is None:
                piece = self._next_piece(is_complete=is_complete)
                if not piece and self._unsynced_bytes < SYNC_BYTES:
                    return True
                self._storing = self._node.spawn(self._store(piece), "load a snapshot")
                self._storing.add_done_callback(self._on_stored)
            await asyncio.wait([self._storing])
        return False

    def _can_make_files(self) -> bool:
        """RocksDB's binding holds the interpreter's lock while it writes a file, so only a worker may do that (A1)."""
        return self._engine.can_ingest(*self._span) and self._node.pool.has_workers()

    def _next_piece(self, *, is_complete: bool) -> list[_Block]:
        """Return the blocks that should be stored now. Enough stay behind that the last piece makes a file too."""
        file_bytes = version_files.FILE_BYTES_MIN
        if is_complete or not self._can_make_files() or not self._node.memory.has_room_for(0):
            return list(self._blocks)
        piece: list[_Block] = []
        if self._waiting_bytes >= file_bytes * 11 // 4:
            piece_bytes = 0
            for block in self._blocks:
                if piece_bytes < file_bytes * 3 // 2:
                    piece.append(block)
                    piece_bytes += len(block.encoded)
        return piece

    async def _store(self, piece: list[_Block]) -> None:
        blocks = [block.encoded for block in piece]
        piece_bytes = sum(map(len, blocks))
        with suppress(_Abandoned):
            self._require_wanted()
            if piece_bytes < version_files.FILE_BYTES_MIN or not await self._ingest(blocks):
                await self._write_batches(blocks)
            await self._sync_if_due()
            for _ in piece:
                self._stored_key = self._blocks.popleft().last_key
            self._count(-piece_bytes)

    def _on_stored(self, task: asyncio.Task[None]) -> None:
        self._storing = None
        if task.cancelled() or task.exception() is not None or not self._is_wanted:
            self.close()

    async def _write_batches(self, blocks: list[bytes], *, is_converted: bool = False) -> None:
        for block in blocks:
            self._writer.write(_batch_of(decode_pairs(block)), is_converted=is_converted)
            self._unsynced_bytes += len(block)
            await self._sync_if_due()

    async def _sync_if_due(self) -> None:
        """Let other work run, and raise `_Abandoned` if the snapshot is no longer wanted afterwards."""
        if self._unsynced_bytes >= SYNC_BYTES:
            await self._sync()
        else:
            await asyncio.sleep(0)
            self._require_wanted()

    async def _sync(self) -> None:
        self._unsynced_bytes = 0
        await self._writer.sync()
        self._require_wanted()

    async def _ingest(self, blocks: list[bytes]) -> bool:
        """Store a piece as files. Return False if it must be written in batches instead."""
        if not self._can_make_files() or max(map(len, blocks)) > BLOCK_BYTES_MAX:
            return False
        files = [self._engine.new_file(), self._engine.new_file()]
        try:
            built = await self._build(blocks, files)
            self._require_wanted()
            return built is not None and await self._install(built)
        finally:
            for file in files:
                file.discard()

    async def _build(self, blocks: list[bytes], files: list[SortedFile]) -> VersionFiles | None:
        try:
            return await self._node.pool.run(partial(version_files.build, blocks, self._stored_key, *files))
        except OSError as error:
            self._node.env.event(
                f"a snapshot of range {self._descriptor.range_id} is written in batches: {error}"
            )
            return None

    async def _install(self, built: VersionFiles) -> bool:
        self._writer.write(self._engine.expect(built.versions))
        await self._write_batches(built.blocks, is_converted=True)
        for _ in range(FLUSH_POLLS_MAX):
            await self._sync()
            if not self._engine.can_ingest(*self._span):
                return False
            if not built.files or self._writer.ingest(built.files):
                self._count_files(len(built.files))
                return True
            await asyncio.sleep(FLUSH_POLL_S)  # The engine has asked for a flush of its memtable.
        self._require_wanted()
        return False


def _batch_of(pairs: list[Pair]) -> WriteBatch:
    batch = WriteBatch()
    for key, value in pairs:
        batch.put(key, value)
    return batch
