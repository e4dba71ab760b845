"""Sorts more writes than fit into memory, for bulk work that reads none of them until it has added the last.

The node only packs the writes. The pool sorts them and encodes the blocks of a run (rule Z7), while the node gathers
the next ones. The runs are merged as those of a write buffer are.

Invariant: at most one run is being sorted, so the writes in memory are limited to those of two runs.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from functools import partial
from itertools import chain
from operator import itemgetter
from typing import Final, NamedTuple

import msgspec

from txndb.encoding.keys import KEY_MAX
from txndb.memory.budget import MemoryBudget, MemoryKind
from txndb.memory.shortage import Owner
from txndb.ranges.api import Write, key_of
from txndb.resources.pool import Pool
from txndb.txn.buffer.sorted_run import NO_EPOCH_LIMIT, EncodedBlock, SortedRun, Versions, encode_blocks
from txndb.txn.buffer.spilled import SpilledWrites

RUN_BYTES_MAX: Final = 16 * 1024 * 1024
RUN_WRITES_MAX = 250_000
"""Sorting this many takes a worker about 100 MB."""
NODE_WRITES_MAX = 50_000
"""The most writes that the node sorts itself. That holds the interpreter's lock for about 50 ms."""
MERGE_STEP_BYTES: Final = 256 * 1024

_pack: Final = msgspec.msgpack.Encoder().encode
_unpack: Final = msgspec.msgpack.Decoder(list[tuple[bytes, bytes]]).decode


class EncodedRun(NamedTuple):
    """A sorted run that is not in a scratch file yet."""

    blocks: list[EncodedBlock]
    key_count: int
    size_bytes: int


def _sorted(batches: list[bytes]) -> list[tuple[bytes, bytes]]:
    return sorted(chain.from_iterable(map(_unpack, batches)), key=key_of)


def encode_run(batches: list[bytes]) -> EncodedRun:
    """Sort packed batches of writes. This is a task for the pool."""
    writes = _sorted(batches)
    versions = Versions(list(map(key_of, writes)), list(map(itemgetter(1), writes)), 0)
    return EncodedRun(list(encode_blocks(versions)), len(writes), sum(map(len, batches)))


class Sorter:
    """Writes with distinct keys, which arrive in any order and leave in key order."""

    def __init__(self, budget: MemoryBudget, owner: Owner, pool: Pool) -> None:
        self._pool = pool
        self._reservation = budget.open(MemoryKind.WRITE_BUFFER, owner)
        self._open_scratch = partial(budget.open_scratch, owner)
        self._spilled = SpilledWrites(self._open_scratch, filter_bytes_max=0)
        self._batches: list[bytes] = []
        self._write_count = 0
        self._gathered_bytes = 0
        self._sorting: asyncio.Future[EncodedRun] | None = None
        self._sorting_bytes = 0

    def __del__(self) -> None:
        self._release()  # The client of a COPY may just disconnect.

    async def add(self, writes: list[tuple[bytes, bytes]]) -> None:
        """Add some writes. This waits if the pool has fallen behind."""
        if not writes:
            return
        self._batches.append(_pack(writes))
        self._write_count += len(writes)
        self._gathered_bytes += len(self._batches[-1])
        writes_max = RUN_WRITES_MAX if self._pool.has_workers() else NODE_WRITES_MAX
        if self._must_spill() or self._gathered_bytes >= RUN_BYTES_MAX or self._write_count >= writes_max:
            await self._begin_run()
            if self._must_spill():
                await self._store_run()

    def _must_spill(self) -> bool:
        """Count the writes in memory, and return whether the budget wants them in a scratch file."""
        return self._reservation.resize(self._gathered_bytes + self._sorting_bytes)

    async def _begin_run(self) -> None:
        await self._store_run()
        task = partial(encode_run, self._batches)
        is_small = self._write_count <= NODE_WRITES_MAX and self._gathered_bytes < RUN_BYTES_MAX
        self._sorting_bytes = self._gathered_bytes
        self._batches = []
        self._write_count = self._gathered_bytes = 0
        if is_small:  # Starting a worker would take longer.
            await self._store(task())
        else:
            self._sorting = asyncio.ensure_future(self._pool.run(task))

    async def _store_run(self) -> None:
        """Wait for the run that the pool is sorting, if there is one, and store it."""
        if self._sorting is not None:
            encoded = await self._sorting
            self._sorting = None
            await self._store(encoded)

    async def _store(self, encoded: EncodedRun) -> None:
        spilled = self._spilled

        def fill(run: SortedRun) -> None:
            run.append_blocks(encoded.blocks, encoded.key_count, encoded.size_bytes)

        spilled.add_run(fill, open_epochs=())
        self._sorting_bytes = 0
        self._reservation.resize(self._gathered_bytes)
        self._reservation.pin(spilled.memory_bytes)
        while spilled.is_merging:
            spilled.advance_merges(MERGE_STEP_BYTES)
            await asyncio.sleep(0)

    async def finish(self) -> Iterator[list[Write]]:
        """Return all writes in key order, some thousand at a time. No more may be added."""
        if self._sorting is None and not self._spilled.runs and self._write_count <= NODE_WRITES_MAX:
            return iter([list(_sorted(self._batches))])
        if self._batches:
            await self._begin_run()
        await self._store_run()
        return self._merged_pages()

    def _merged_pages(self) -> Iterator[list[Write]]:
        start = b""
        while start < KEY_MAX:
            _, start, writes = self._spilled.first_page(
                start, KEY_MAX, NO_EPOCH_LIMIT, reverse=False, is_short=False
            )
            yield sorted(writes.items(), key=key_of)

    def close(self) -> None:
        """Stop sorting, and give back the memory and the files."""
        if self._sorting is not None:
            self._sorting.cancel()
            self._sorting = None
        self._release()

    def _release(self) -> None:
        self._batches = []
        self._reservation.close()
        self._spilled.close()
