"""Writes large amounts of new row versions to the engine, as files or as batches (rule Z6).

A *piece* is a run of sorted versions that is large enough for a file. A worker converts it, and the engine ingests it.
Batches store exactly the same, so they take over whenever a piece is too small or cannot be ingested. An engine
without files gets the converted piece as batches.

Invariants:
1. Nothing is written once the versions are no longer wanted. Their keys may belong to another replica by then.
2. A file becomes visible only after all earlier writes, among them the engine's records of the file, are durable.
3. Converted versions are stored only while nobody else has written in their span, because they bypass the look-ups of
   `VersionedEngine.write`. The cleanup after a failed load may delete rows that a follower has yet to store.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from txndb.cluster.replicas.store.writer import EngineWriter
from txndb.resources.pool import Pool
from txndb.storage import version_files
from txndb.storage.engine import DELETE_RANGE, Op, Pair, SortedFile, WriteBatch
from txndb.storage.version_files import VersionFiles, decode_pairs

SYNC_BYTES: Final = 4 * 1024 * 1024
"""The engine is synced in its worker after batches of this size. Otherwise one large sync would block the loop."""
BLOCK_BYTES_MAX = 8 * 1024 * 1024
"""A piece with a larger value is written in batches, because a worker would hold several copies of it."""
FLUSH_POLL_S: Final = 0.02
FLUSH_POLLS_MAX: Final = 500

Build = Callable[[SortedFile | None, SortedFile | None], VersionFiles | None]
"""A task of `txndb.storage.version_files`, which still lacks its files for the live rows and for the history."""


class Abandoned(Exception):
    """The versions are no longer wanted."""


def count_for_piece(sizes: Sequence[int]) -> int:
    """Return how many of the waiting blocks make a piece now. Enough stay behind that the last makes a file too."""
    file_bytes = version_files.FILE_BYTES
    count = piece_bytes = 0
    if sum(sizes) >= file_bytes * 11 // 4:
        while piece_bytes < file_bytes * 3 // 2:
            piece_bytes += sizes[count]
            count += 1
    return count


def suits_file(sizes: Sequence[int]) -> bool:
    """Return whether blocks of these sizes should become a file."""
    return version_files.is_worth_a_file(sum(sizes)) and max(sizes) <= BLOCK_BYTES_MAX


class _Intrusions:
    """A `SpanWatcher` that notices whether anything is written in a span."""

    def __init__(self, start: bytes, end: bytes) -> None:
        self.start = start
        self.end = end
        self.has_occurred = False

    def record(self, op: Op) -> None:
        kind, key, end = op
        self.has_occurred |= kind != DELETE_RANGE or (key < self.end and self.start < end)


class PieceWriter:
    """Writes versions in one span of engine keys. Its methods raise `Abandoned` once `is_wanted` returns False."""

    def __init__(
        self,
        writer: EngineWriter,
        pool: Pool,
        span: tuple[bytes, bytes],
        is_wanted: Callable[[], bool],
        on_build_error: Callable[[OSError], None],
    ) -> None:
        self._writer = writer
        self._engine = writer.engine
        self._pool = pool
        self._span = span
        self._is_wanted = is_wanted
        self._on_build_error = on_build_error
        self.unsynced_bytes = 0

    def require_wanted(self) -> None:
        if not self._is_wanted():
            raise Abandoned

    def can_make_files(self) -> bool:
        """RocksDB's binding holds the interpreter's lock while it writes a file, so only a worker may do that (A1)."""
        return self._engine.can_ingest(*self._span) and self._pool.has_workers()

    def is_span_empty(self) -> bool:
        return next(self._engine.iterate(*self._span), None) is None

    def write(self, batch: WriteBatch, *, is_converted: bool = False) -> None:
        """Write a batch. The caller then calls `sync_if_due`."""
        self._writer.write(batch, is_converted=is_converted)
        self.unsynced_bytes += batch.bytes

    async def write_blocks(self, blocks: list[bytes]) -> None:
        """Write blocks of encoded pairs as batches."""
        for block in blocks:
            self.write(batch_of(decode_pairs(block)))
            await self.sync_if_due()

    async def sync_if_due(self) -> None:
        """Let other work run, and sync the engine if much has been written."""
        if self.unsynced_bytes >= SYNC_BYTES:
            await self._sync()
        else:
            await asyncio.sleep(0)
            self.require_wanted()

    async def _sync(self) -> None:
        self.unsynced_bytes = 0
        await self._writer.sync()
        self.require_wanted()

    async def ingest(self, build: Build) -> int | None:
        """Store a piece whose span is empty, and return the number of its files.

        Return None if it must be written in batches instead. Some of its versions may have been stored then.
        """
        if not self.can_make_files():
            return None
        files = [self._engine.new_file(), self._engine.new_file()]
        intrusions = _Intrusions(*self._span)
        dispatcher = self._engine.dispatcher
        dispatcher.set_watchers(self, [intrusions], after_write=lambda: None)
        try:
            built = await self._build(build, files)
            self.require_wanted()
            return len(built.files) if built is not None and await self._install(built, intrusions) else None
        finally:
            dispatcher.set_watchers(self, [], after_write=lambda: None)
            for file in files:
                if file is not None:
                    file.discard()

    async def _build(self, build: Build, files: list[SortedFile | None]) -> VersionFiles | None:
        try:
            return await self._pool.run(partial(build, *files))
        except OSError as error:
            self._on_build_error(error)
            return None

    async def _install(self, built: VersionFiles, intrusions: _Intrusions) -> bool:
        if intrusions.has_occurred:
            return False
        self._writer.write(self._engine.expect(built.versions))
        for block in built.blocks:
            if intrusions.has_occurred:
                return False
            self.write(batch_of(decode_pairs(block)), is_converted=True)
            await self.sync_if_due()
        for _ in range(FLUSH_POLLS_MAX):
            await self._sync()
            if intrusions.has_occurred or not self._engine.can_ingest(*self._span, own_watch=self):
                return False
            if not built.files or self._writer.ingest(built.files):
                return True
            await asyncio.sleep(FLUSH_POLL_S)  # The engine has asked for a flush of its memtable.
        self.require_wanted()
        return False


def batch_of(pairs: list[Pair]) -> WriteBatch:
    batch = WriteBatch()
    for key, value in pairs:
        batch.put(key, value)
    return batch
