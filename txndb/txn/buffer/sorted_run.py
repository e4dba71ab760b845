"""A sorted run: writes in key order, in the checksummed blocks of one scratch file.

Each write has the *epoch* of the savepoint under which it was made. Epochs increase, so a savepoint sees exactly the
writes with an epoch below its own. A key may have one version for each epoch, and they are stored oldest first.

Only the first and the last key of each block stay in memory.
"""

from __future__ import annotations

import sys
from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain
from typing import Final, NamedTuple
from zlib import crc32

import msgspec

from txndb.memory.blocks import BlockFile, BlockRef
from txndb.memory.budget import Scratch
from txndb.txn.buffer.memtable import Writes, bytes_of

BLOCK_WRITES_MAX = 256
BLOCK_BYTES_MAX: Final = 128 * 1024
"""A larger block holds a single write."""
BLOCK_MEMORY_BYTES: Final = 256
"""The memory that describes one block, apart from its two keys."""
FINGERPRINT_BYTES: Final = 2
FILTERED_KEYS_MAX: Final = 8
"""For up to this many keys, a block's filter is cheaper to ask than the block."""
PAGE_BLOCKS_MAX = 16
PAGE_BYTES: Final = 1024 * 1024
NO_EPOCH_LIMIT: Final = sys.maxsize

Layers = dict[int, Writes]
"""Writes by their epoch."""


class Versions(NamedTuple):
    """Versions in key order, as parallel lists."""

    keys: list[bytes]
    values: list[bytes | None]
    epochs: list[int] | int
    """The epoch of each version, or the one that all of them have."""

    def between(self, first: int, end: int) -> Versions:
        epochs = self.epochs if isinstance(self.epochs, int) else self.epochs[first:end]
        return Versions(self.keys[first:end], self.values[first:end], epochs)

    def below(self, epoch_limit: int) -> Iterable[tuple[bytes, bytes | None]]:
        """Return the keys and values of the versions with a lower epoch."""
        pairs = zip(self.keys, self.values, strict=True)
        if isinstance(self.epochs, int):
            return pairs if self.epochs < epoch_limit else ()
        return [pair for pair, epoch in zip(pairs, self.epochs, strict=True) if epoch < epoch_limit]


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(Versions).decode


class EncodedBlock(NamedTuple):
    """A block as it is stored, with the keys that stay in memory."""

    first_key: bytes
    last_key: bytes
    data: bytes


def encode_blocks(versions: Versions) -> Iterator[EncodedBlock]:
    """Divide versions into the blocks of a run."""
    for first in range(0, len(versions.keys), BLOCK_WRITES_MAX):
        yield from _halved_until_small(versions.between(first, first + BLOCK_WRITES_MAX))


def _halved_until_small(versions: Versions) -> Iterator[EncodedBlock]:
    keys = versions.keys
    if len(keys) > 1 and sum(map(len, filter(None, versions.values))) > BLOCK_BYTES_MAX:
        yield from _halved_until_small(versions.between(0, len(keys) // 2))
        yield from _halved_until_small(versions.between(len(keys) // 2, len(keys)))
    else:
        yield EncodedBlock(keys[0], keys[-1], _encode(versions))


def _fingerprints(keys: Iterable[bytes]) -> bytes:
    """Return two bytes of each key's hash. A key is absent if its bytes occur nowhere in those of a block's keys."""
    return array("I", map(crc32, keys)).tobytes()[::2]


class SortedRun:
    """A scratch file of versions. It is filled in key order, and its blocks never change."""

    def __init__(self, scratch: Scratch, level: int) -> None:
        self.level = level
        """The number of merges that its writes have gone through."""
        self.epoch_limit = NO_EPOCH_LIMIT
        """The versions from this epoch on were rolled back."""
        self.lowest_epoch = NO_EPOCH_LIMIT
        self.highest_epoch = 0
        self.key_count = 0
        self.size_bytes = 0
        self.index_bytes = 0
        """The memory that describes the blocks."""
        self.filter_bytes = 0
        self._file: BlockFile[Versions] = BlockFile(scratch, _encode, _decode)
        self._sizes_by_epoch: dict[int, tuple[int, int]] = {}
        """The keys that each epoch adds to the earlier ones, and its bytes."""
        self._first_keys: list[bytes] = []
        self._last_keys: list[bytes] = []
        self._blocks: list[BlockRef] = []
        self._filters: dict[int, bytes] = {}
        """The fingerprints of the keys of each block that a look-up has read."""
        self._last_read: tuple[int, Versions] | None = None

    # --- writing

    def append(self, layers: Layers) -> None:
        """Add writes whose keys are above all earlier ones."""
        layers = {epoch: layers[epoch] for epoch in sorted(layers) if layers[epoch]}
        if len(layers) == 1:
            ((epoch, writes),) = layers.items()
            keys = sorted(writes)
            versions = Versions(keys, list(map(writes.__getitem__, keys)), epoch)
            self._count(epoch, len(keys), bytes_of(writes))
        else:
            versions = self._interleave(layers)
        self._write(encode_blocks(versions))

    def append_keys(self, keys: list[bytes]) -> None:
        """Add keys without values in epoch 0. They must ascend, and be above all earlier ones."""
        blocks = encode_blocks(Versions(keys, [None] * len(keys), 0))
        self.append_blocks(blocks, len(keys), sum(map(len, keys)))

    def append_blocks(self, blocks: Iterable[EncodedBlock], key_count: int, size_bytes: int) -> None:
        """Add blocks of epoch 0, whose keys are above all earlier ones."""
        self._count(0, key_count, size_bytes)
        self._write(blocks)

    def _interleave(self, layers: Layers) -> Versions:
        seen_keys: set[bytes] = set()
        for epoch, writes in layers.items():
            repeated_keys = seen_keys.intersection(writes)
            self._count(
                epoch, len(writes) - len(repeated_keys), bytes_of(writes) - sum(map(len, repeated_keys))
            )
            seen_keys.update(writes)
        keys = list(chain.from_iterable(layers.values()))
        values = [value for writes in layers.values() for value in writes.values()]
        epochs = [epoch for epoch, writes in layers.items() for _ in writes]
        order = sorted(range(len(keys)), key=keys.__getitem__)  # The sort is stable, so epochs still ascend.
        return Versions(
            [keys[at] for at in order], [values[at] for at in order], [epochs[at] for at in order]
        )

    def _count(self, epoch: int, key_count: int, size_bytes: int) -> None:
        earlier_count, earlier_bytes = self._sizes_by_epoch.get(epoch, (0, 0))
        self._sizes_by_epoch[epoch] = (earlier_count + key_count, earlier_bytes + size_bytes)
        self.key_count += key_count
        self.size_bytes += size_bytes
        self.lowest_epoch = min(self.lowest_epoch, epoch)
        self.highest_epoch = max(self.highest_epoch, epoch)

    def _write(self, blocks: Iterable[EncodedBlock]) -> None:
        for first_key, last_key, data in blocks:
            self._blocks.append(self._file.write_encoded_now(data))
            self._first_keys.append(first_key)
            self._last_keys.append(last_key)
            self.index_bytes += BLOCK_MEMORY_BYTES + len(first_key) + len(last_key)

    def rollback_to(self, epoch: int) -> None:
        """Hide the versions from an epoch on."""
        self.epoch_limit = min(self.epoch_limit, epoch)
        for undone_epoch in [later for later in self._sizes_by_epoch if later >= epoch]:
            key_count, size_bytes = self._sizes_by_epoch.pop(undone_epoch)
            self.key_count -= key_count
            self.size_bytes -= size_bytes
        self.highest_epoch = max(self._sizes_by_epoch, default=0)

    def close(self) -> None:
        self._file.close()

    # --- reading

    def _read(self, number: int) -> Versions:
        if self._last_read is not None and self._last_read[0] == number:
            return self._last_read[1]
        block = self._blocks[number]
        versions = self._file.read_now(block)
        if block.size_bytes <= 2 * BLOCK_BYTES_MAX:
            self._last_read = (number, versions)
        return versions

    def look_up(self, keys: Sequence[bytes], epoch_limit: int, *, adds_filters: bool) -> Writes:
        """Return the newest versions below an epoch of those ascending keys that have any."""
        epoch_limit = min(epoch_limit, self.epoch_limit)
        first_keys = self._first_keys
        last_keys = self._last_keys
        writes: Writes = {}
        position = 0
        number = bisect_left(last_keys, keys[0])
        while number < len(last_keys):
            position = bisect_left(keys, first_keys[number], position)
            wanted = keys[position : bisect_right(keys, last_keys[number], position)]
            if wanted and self._may_contain(number, wanted):
                versions = self._read(number)
                if adds_filters and len(wanted) <= FILTERED_KEYS_MAX and number not in self._filters:
                    self._filters[number] = _fingerprints(versions.keys)
                    self.filter_bytes += FINGERPRINT_BYTES * len(versions.keys)
                first = bisect_left(versions.keys, wanted[0])
                if nearby := dict(
                    versions.between(first, bisect_right(versions.keys, wanted[-1])).below(epoch_limit)
                ):
                    writes.update((key, nearby[key]) for key in wanted if key in nearby)
            # The versions of the block's last key may continue in the next block.
            position = bisect_left(keys, last_keys[number], position)
            if position == len(keys):
                break
            number = bisect_left(last_keys, keys[position], number + 1)
        return writes

    def _may_contain(self, number: int, keys: Sequence[bytes]) -> bool:
        fingerprints = self._filters.get(number)
        if fingerprints is None or len(keys) > FILTERED_KEYS_MAX:
            return True
        return any(crc32(key).to_bytes(4, sys.byteorder)[::2] in fingerprints for key in keys)

    def _blocks_between(self, low: bytes, high: bytes) -> range:
        return range(bisect_left(self._last_keys, low), bisect_left(self._first_keys, high))

    def versions_between(self, low: bytes, high: bytes) -> Iterator[Versions]:
        """Yield the versions in [low, high), including any that were rolled back."""
        for number in self._blocks_between(low, high):
            versions = self._read(number)
            yield versions.between(bisect_left(versions.keys, low), bisect_left(versions.keys, high))

    def next_boundaries(self, low: bytes, high: bytes, *, reverse: bool) -> list[tuple[bytes, int]]:
        """For the first few blocks of a scan of [low, high), return the key reached after each, and its size."""
        numbers = self._blocks_between(low, high)
        blocks = self._blocks
        if reverse:
            return [
                (self._first_keys[number], blocks[number].size_bytes) for number in numbers[-PAGE_BLOCKS_MAX:]
            ]
        return [
            (self._last_keys[number] + b"\0", blocks[number].size_bytes)
            for number in numbers[:PAGE_BLOCKS_MAX]
        ]

    def block_sizes(self) -> Iterator[tuple[bytes, int]]:
        """Iterate over the first key and the size of each block."""
        return zip(self._first_keys, (block.size_bytes for block in self._blocks), strict=True)


def first_page_span(
    runs: Sequence[SortedRun], low: bytes, high: bytes, *, reverse: bool, is_short: bool = False
) -> tuple[bytes, bytes]:
    """Return the part of [low, high) that a scan reads first, in which the runs have about `PAGE_BYTES` of writes.

    With `is_short`, the part ends with the first block.
    """
    boundaries = [boundary for run in runs for boundary in run.next_boundaries(low, high, reverse=reverse)]
    page_bytes = 0
    for count, (key, size_bytes) in enumerate(sorted(boundaries, reverse=reverse), 1):
        page_bytes += size_bytes
        if is_short or count == PAGE_BLOCKS_MAX or page_bytes >= PAGE_BYTES:
            return (max(low, key), high) if reverse else (low, min(high, key))
    return low, high
