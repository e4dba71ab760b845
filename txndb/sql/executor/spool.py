"""A list that moves to a scratch file as it grows, for what a writing statement has to handle later (rule W1).

It holds pending constraint checks, trigger events, transition tables and rows that are chosen but not yet written.
These are added and read inside triggers, so the file is accessed without awaiting.
"""

from __future__ import annotations

import io
import pickle
from bisect import bisect_right
from collections.abc import Callable, Iterator
from typing import Any, Final, Generic, NamedTuple, TypeVar
from zlib import crc32

from txndb.errors import sql_error
from txndb.memory import MemoryBudget, Scratch
from txndb.sql.catalog.descriptors import TableDesc, TriggerDesc
from txndb.sql.executor.stores import RowStore, ValueSet
from txndb.sqlstate import SqlState

T = TypeVar("T")

TAIL_BYTES_MAX: Final = 1024 * 1024
"""A spool keeps about this much in memory, which is no more than one batch of rows."""


class _Chunk(NamedTuple):
    """Items in the scratch file."""

    first_position: int
    offset: int
    size_bytes: int
    checksum: int
    shared_objects: list[object]
    """The descriptors and other spools to which the items refer. They stay in memory, and keep their identity."""


class Spool(Generic[T]):
    """A list that grows at its end. Its file is deleted with its last reference."""

    __slots__ = ("_chunks", "_file", "_size_of", "_spilled_count", "_tail", "_tail_bytes")

    def __init__(self, size_of: Callable[[T], int]) -> None:
        self._size_of = size_of
        self._tail: list[T] = []
        self._tail_bytes = 0
        """The memory of the tail without its last item. Most spools get one item, which is thus never measured."""
        self._spilled_count = 0
        self._chunks: list[_Chunk] = []
        self._file: _OwnedFile | None = None

    def __len__(self) -> int:
        return self._spilled_count + len(self._tail)

    def append(self, item: T, budget: MemoryBudget) -> None:
        if self._tail:
            self._tail_bytes += self._size_of(self._tail[-1])
            if self._tail_bytes > min(TAIL_BYTES_MAX, budget.write_buffer_bytes):
                self._spill(budget)
        self._tail.append(item)

    def _spill(self, budget: MemoryBudget) -> None:
        if self._file is None:
            self._file = _OwnedFile(budget.open_scratch())
        stream = io.BytesIO()
        pickler = _Pickler(stream)
        pickler.dump(self._tail)
        data = stream.getvalue()
        offset = self._file.scratch.write_now(data)
        self._chunks.append(
            _Chunk(self._spilled_count, offset, len(data), crc32(data), pickler.shared_objects)
        )
        self._spilled_count += len(self._tail)
        self._tail = []
        self._tail_bytes = 0

    def _read(self, chunk: _Chunk) -> list[T]:
        assert self._file is not None
        data = self._file.scratch.read_now(chunk.offset, chunk.size_bytes)
        if crc32(data) != chunk.checksum:
            raise sql_error(
                SqlState.DATA_CORRUPTED, f"a temporary file has a wrong checksum at offset {chunk.offset}"
            )
        items: list[T] = _Unpickler(data, chunk.shared_objects).load()
        return items

    def _chunk_number(self, position: int) -> int:
        return bisect_right(self._chunks, position, key=lambda chunk: chunk.first_position) - 1

    def pages(self, position: int = 0) -> Iterator[list[T]]:
        """Yield the items from a position on in lists, including those that are appended meanwhile."""
        while position < self._spilled_count + len(self._tail):
            if position >= self._spilled_count:
                page = self._tail[position - self._spilled_count :]
            else:
                chunk = self._chunks[self._chunk_number(position)]
                page = self._read(chunk)[position - chunk.first_position :]
            position += len(page)
            yield page

    def __iter__(self) -> Iterator[T]:
        for page in self.pages():
            yield from page

    def truncate(self, count: int) -> None:
        """Drop all items but the first `count`."""
        if count < self._spilled_count:
            number = self._chunk_number(count)
            self._tail = self._read(self._chunks[number])
            self._tail_bytes = sum(map(self._size_of, self._tail[:-1]))
            self._spilled_count = self._chunks[number].first_position
            del self._chunks[number:]
        kept_count = count - self._spilled_count
        self._tail_bytes -= sum(map(self._size_of, self._tail[max(0, kept_count - 1) : -1]))
        del self._tail[kept_count:]


class _OwnedFile:
    """Closes a scratch file when nothing refers to it any more."""

    def __init__(self, scratch: Scratch) -> None:
        self.scratch = scratch

    def __del__(self) -> None:
        self.scratch.close()


class _SharedObject(int):
    """The position of an object in `_Chunk.shared_objects`, which is pickled in place of the object."""


class _Pickler(pickle.Pickler):
    def __init__(self, stream: io.BytesIO) -> None:
        super().__init__(stream, protocol=5)
        self.shared_objects: list[object] = []

    def reducer_override(self, value: object) -> Any:
        if not isinstance(value, _SHARED_TYPES):
            return NotImplemented
        self.shared_objects.append(value)
        return _SharedObject, (len(self.shared_objects) - 1,)


class _Unpickler(pickle.Unpickler):
    def __init__(self, data: bytes, shared_objects: list[object]) -> None:
        super().__init__(io.BytesIO(data))
        self._shared_objects = shared_objects

    def find_class(self, module: str, name: str) -> Any:
        loaded = super().find_class(module, name)
        return self._shared_objects.__getitem__ if loaded is _SharedObject else loaded


_SHARED_TYPES: Final = (TableDesc, TriggerDesc, Spool, RowStore, ValueSet)
