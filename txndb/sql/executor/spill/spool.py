"""A list that moves to a scratch file as it grows, for what a writing statement has to handle later (rule W1).

It holds pending constraint checks, trigger events, transition tables and rows that are chosen but not yet written.
Unlike a `stores.RowStore`, it keeps only one batch in memory, and counts that only once it is large. It therefore costs
a small statement next to nothing, and can outlive its statement.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Iterator
from typing import Final, Generic, NamedTuple, TypeVar

from txndb.memory.blocks import BlockRef
from txndb.memory.budget import MemoryBudget, MemoryKind
from txndb.sql.catalog.descriptors import TableDesc, TriggerDesc
from txndb.sql.executor.spill.accounts import LastingAccount
from txndb.sql.executor.spill.pickling import spilled_by_reference
from txndb.sql.large_values import CHARGED

T = TypeVar("T")

TAIL_BYTES_MAX: Final = 1024 * 1024
"""A spool keeps about this much in memory, which is no more than one batch of rows."""
UNCOUNTED_BYTES_MAX: Final = 32 * 1024


class _Chunk(NamedTuple):
    """Items in the scratch file."""

    first_position: int
    ref: BlockRef


spilled_by_reference(TableDesc)
spilled_by_reference(TriggerDesc)


@spilled_by_reference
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
        self._file: LastingAccount | None = None

    def __len__(self) -> int:
        return self._spilled_count + len(self._tail)

    def append(self, item: T, budget: MemoryBudget) -> None:
        if self._tail:
            self._tail_bytes += self._size_of(self._tail[-1])
            if self._tail_bytes > min(TAIL_BYTES_MAX, budget.write_buffer_bytes):
                self._spill(self._account(budget))
            elif self._tail_bytes > UNCOUNTED_BYTES_MAX:
                account = self._account(budget)
                account.add(self._tail_bytes - account.bytes)
        self._tail.append(item)

    def _account(self, budget: MemoryBudget) -> LastingAccount:
        if self._file is None:
            charged = CHARGED.get()
            self._file = LastingAccount(budget.open(MemoryKind.QUERY, charged.owner if charged else None))
        return self._file

    def _spill(self, account: LastingAccount) -> None:
        self._chunks.append(_Chunk(self._spilled_count, account.write_now(self._tail)))
        account.clear()
        self._spilled_count += len(self._tail)
        self._tail = []
        self._tail_bytes = 0

    def _read(self, chunk: _Chunk) -> list[T]:
        assert self._file is not None
        items: list[T] = self._file.read_now(chunk.ref)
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

    def window(self, position: int, bytes_max: int) -> list[T]:
        """Return the items from a position on, in whole pages, until they take `bytes_max` or there are no more."""
        if position >= self._spilled_count:
            return self._tail[position - self._spilled_count :]
        items: list[T] = []
        size_bytes = 0
        for page in self.pages(position):
            items += page
            size_bytes += sum(map(self._size_of, page))
            if size_bytes >= bytes_max:
                break
        return items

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

    def clear(self) -> None:
        """Drop all items, and delete the file."""
        self._tail = []
        self._tail_bytes = 0
        self._spilled_count = 0
        self._chunks = []
        self._file = None
