"""The one format of scratch files: blocks that are appended, each with a checksum.

A file holds only the encoded values. The place and the checksum of each block stay in memory, since only the process
that wrote a file ever reads it. For the same reason, it is never synced.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Generic, NamedTuple, TypeVar
from zlib import crc32

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.memory.budget import Scratch

T = TypeVar("T")


class BlockRef(NamedTuple):
    """All that is needed to read a block."""

    offset: int
    size_bytes: int
    checksum: int


class BlockFile(Generic[T]):
    """A scratch file with one value in each block. The methods that end in `_now` block the event loop."""

    def __init__(self, scratch: Scratch, encode: Callable[[T], bytes], decode: Callable[[bytes], T]) -> None:
        self._scratch = scratch
        self._encode = encode
        self._decode = decode

    async def write(self, value: T) -> BlockRef:
        data = self._encode(value)
        return BlockRef(await self._scratch.write(data), len(data), crc32(data))

    def write_now(self, value: T) -> BlockRef:
        return self.write_encoded_now(self._encode(value))

    def write_encoded_now(self, data: bytes) -> BlockRef:
        return BlockRef(self._scratch.write_now(data), len(data), crc32(data))

    async def read(self, ref: BlockRef) -> T:
        return self._checked(await self._scratch.read(ref.offset, ref.size_bytes), ref)

    def read_now(self, ref: BlockRef) -> T:
        return self._checked(self._scratch.read_now(ref.offset, ref.size_bytes), ref)

    def _checked(self, data: bytes, ref: BlockRef) -> T:
        if crc32(data) != ref.checksum:
            raise sql_error(
                SqlState.DATA_CORRUPTED,
                f"a block of a temporary file has a wrong checksum at offset {ref.offset}",
            )
        return self._decode(data)

    def close(self) -> None:
        self._scratch.close()
