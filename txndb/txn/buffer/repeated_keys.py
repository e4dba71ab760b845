"""Finds the first repeated key in a sequence that may be larger than memory.

Sorting the keys would cost several times as much as this does: they are partitioned by a hash in a scratch file, and
each partition is then checked with a set. A partition that is too large for that is partitioned again.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Iterator
from contextlib import closing
from typing import Any, Final
from zlib import crc32

import msgspec

from txndb.memory.blocks import BlockFile, BlockRef
from txndb.memory.budget import MemoryBudget, MemoryKind
from txndb.memory.shortage import Owner

PARTITION_BITS: Final = 6
"""The bits of the hash that each level of partitions uses."""
HASH_BITS: Final = 32
HELD_BYTES_MIN = 256 * 1024
"""Keys may take this much memory even if the budget is short, because smaller blocks would save none."""
GATHERED_BYTES_MAX: Final = 8 * 1024 * 1024
KEY_MEMORY_BYTES: Final = 80
"""The memory of a key with its number or its place in a set, apart from its length."""
BLOCK_MEMORY_BYTES: Final = 160

Page = tuple[list[bytes], Iterable[int]]
"""Some keys, and a number for each. Numbers ascend through the pages."""

_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder().decode


async def first_repeated(
    pages: Iterable[Page], budget: MemoryBudget, owner: Owner, shift: int = 0
) -> int | None:
    """Return the number of the first key that equals an earlier one. `shift` is the number of hash bits used up."""
    numbers = []
    with closing(_Partitions(budget, owner, shift)) as partitions:
        for page in pages:
            partitions.add(page)
            await asyncio.sleep(0)
        partitions.write_gathered()
        for blocks in partitions.blocks:
            try:
                number = await partitions.check_in_memory(blocks)
            except _TooLarge:
                number = await first_repeated(partitions.pages(blocks), budget, owner, shift + PARTITION_BITS)
            if number is not None:
                numbers.append(number)
    return min(numbers, default=None)


class _TooLarge(Exception):
    """The keys of a partition do not fit into memory."""


class _Partitions:
    """Keys that are divided by some bits of their hash. Each partition keeps their order."""

    def __init__(self, budget: MemoryBudget, owner: Owner, shift: int) -> None:
        self._shift = shift
        self._file: BlockFile[list[Any]] = BlockFile(budget.open_scratch(owner), _encode, _decode)
        self._reservation = budget.open(MemoryKind.WRITE_BUFFER, owner)
        self.blocks: list[list[BlockRef]] = [[] for _ in range(1 << PARTITION_BITS)]
        self._gathered: list[list[Any]] = [[] for _ in self.blocks]
        """For each partition, keys that alternate with their numbers."""
        self._held_bytes = 0

    def _hold(self, keys: list[bytes]) -> bool:
        """Count the memory of further keys, and return whether the budget wants it back."""
        self._held_bytes += sum(map(len, keys)) + KEY_MEMORY_BYTES * len(keys)
        return self._reservation.resize(self._held_bytes) and self._held_bytes > HELD_BYTES_MIN

    def _release(self) -> None:
        self._held_bytes = 0
        self._reservation.resize(0)

    def add(self, page: Page) -> None:
        keys, numbers = page
        gathered = self._gathered
        shift = self._shift
        mask = len(gathered) - 1
        for pair in zip(keys, numbers, strict=False):
            gathered[crc32(pair[0]) >> shift & mask] += pair
        if self._hold(keys) or self._held_bytes > GATHERED_BYTES_MAX:
            self.write_gathered()

    def write_gathered(self) -> None:
        for blocks, gathered in zip(self.blocks, self._gathered, strict=True):
            if gathered:
                blocks.append(self._file.write_now(gathered))
                gathered.clear()
        self._release()
        self._reservation.pin(BLOCK_MEMORY_BYTES * sum(map(len, self.blocks)))

    def pages(self, blocks: list[BlockRef]) -> Iterator[Page]:
        return ((block[::2], block[1::2]) for block in map(self._file.read_now, blocks))

    async def check_in_memory(self, blocks: list[BlockRef]) -> int | None:
        """Return the number of a partition's first repeated key."""
        seen_keys: set[bytes] = set()
        try:
            for keys, numbers in self.pages(blocks):
                new_keys = set(keys)
                if len(new_keys) < len(keys) or not seen_keys.isdisjoint(new_keys):
                    for key, number in zip(keys, numbers, strict=True):
                        if key in seen_keys:
                            return number
                        seen_keys.add(key)
                seen_keys |= new_keys
                if self._hold(keys) and self._shift + PARTITION_BITS < HASH_BITS:
                    raise _TooLarge
                await asyncio.sleep(0)
        finally:
            seen_keys.clear()
            self._release()
        return None

    def close(self) -> None:
        self._reservation.close()
        self._file.close()
