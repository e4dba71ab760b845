"""Sorts more writes than fit into memory, for bulk work that reads none of them until it has added the last.

Each batch is sorted as it arrives, so making a run only merges a few of them, and no step holds the event loop for
long. The runs are merged as those of a write buffer are.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from functools import partial
from operator import itemgetter
from typing import Final

import msgspec

from txndb.encoding.keys import KEY_MAX
from txndb.memory.budget import MemoryBudget, MemoryKind
from txndb.memory.shortage import Owner
from txndb.ranges.api import Write, key_of
from txndb.txn.buffer.sorted_run import NO_EPOCH_LIMIT, SortedRun, Versions, encode_blocks
from txndb.txn.buffer.spilled import SpilledWrites

RUN_BYTES_MAX: Final = 16 * 1024 * 1024
RUN_WRITES_MAX = 80_000
"""Merging the batches of a run of this size takes about 20 ms."""
MERGE_STEP_BYTES: Final = 256 * 1024

_pack: Final = msgspec.msgpack.Encoder().encode
_unpack: Final = msgspec.msgpack.Decoder(list[tuple[bytes, bytes]]).decode


class Sorter:
    """Writes with distinct keys, which arrive in any order and leave in key order."""

    def __init__(self, budget: MemoryBudget, owner: Owner) -> None:
        self._reservation = budget.open(MemoryKind.WRITE_BUFFER, owner)
        self._open_scratch = partial(budget.open_scratch, owner)
        self._spilled = SpilledWrites(self._open_scratch, filter_bytes_max=0)
        self._batches: list[bytes] = []
        self._write_count = 0
        self._gathered_bytes = 0

    def __del__(self) -> None:
        self.close()  # The client of a COPY may just disconnect.

    async def add(self, writes: list[tuple[bytes, bytes]]) -> None:
        """Add a batch of some thousand writes."""
        if not writes:
            return
        self._batches.append(_pack(sorted(writes, key=key_of)))
        self._write_count += len(writes)
        self._gathered_bytes += len(self._batches[-1])
        must_spill = self._reservation.resize(self._gathered_bytes)
        if must_spill or self._gathered_bytes >= RUN_BYTES_MAX or self._write_count >= RUN_WRITES_MAX:
            await self._store_run()

    async def _gathered(self) -> list[tuple[bytes, bytes]]:
        """Return the writes that are in memory, in key order."""
        writes: list[tuple[bytes, bytes]] = []
        for batch in self._batches:
            writes += _unpack(batch)
        await asyncio.sleep(0)
        writes.sort(key=key_of)
        await asyncio.sleep(0)
        return writes

    async def _store_run(self) -> None:
        writes = await self._gathered()
        blocks = encode_blocks(Versions(list(map(key_of, writes)), list(map(itemgetter(1), writes)), 0))
        spilled = self._spilled
        fill = partial(
            SortedRun.append_blocks, blocks=blocks, key_count=len(writes), size_bytes=self._gathered_bytes
        )
        spilled.add_run(fill, open_epochs=())
        writes.clear()
        self._batches = []
        self._write_count = self._gathered_bytes = 0
        self._reservation.resize(0)
        self._reservation.pin(spilled.memory_bytes)
        while spilled.is_merging:
            await asyncio.sleep(0)
            spilled.advance_merges(MERGE_STEP_BYTES)

    async def finish(self) -> Iterator[list[Write]]:
        """Return all writes in key order, some thousand at a time. No more may be added."""
        if not self._spilled.runs:
            return iter([list(await self._gathered())])
        if self._batches:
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
        """Give back the memory and the files."""
        self._batches = []
        self._reservation.close()
        self._spilled.close()
