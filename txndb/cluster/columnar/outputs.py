"""Keeps the output of a task as pages of Arrow data, in memory or in a scratch file, until it is dropped (rule U6)."""

from __future__ import annotations

from typing import Final, NamedTuple

from txndb.exceptions import ColumnarError, DiskFullError
from txndb.memory.budget import MemoryBudget, MemoryKind, Scratch

PAGE_BYTES: Final = 2 * 1024 * 1024
"""A page is no larger, unless it has a single row. A consumer pulls about this much at a time."""


class Page(NamedTuple):
    """Some rows of one partition, as an Arrow IPC stream."""

    partition: int
    rows: int
    arrow: bytes


class _Spilled(NamedTuple):
    offset: int
    size: int


class Output:
    """The pages of one run of a task, by partition. All are added before any is read."""

    def __init__(self, budget: MemoryBudget, partition_count: int) -> None:
        self.rows = 0
        self.size_bytes = 0
        self._budget = budget
        self._memory = budget.open(MemoryKind.QUERY, None)
        self._scratch: Scratch | None = None
        self._partitions: list[list[bytes | _Spilled]] = [[] for _ in range(partition_count)]
        self._in_memory: list[tuple[int, int]] = []
        """The partition and the index of each page that has not spilled."""
        self._is_closed = False

    @property
    def page_counts(self) -> list[int]:
        return list(map(len, self._partitions))

    async def add(self, pages: list[Page]) -> None:
        """Append pages, and spill if the memory budget says so. Raises `ColumnarError`."""
        size = 0
        for page in pages:
            if page.rows:
                partition = self._partitions[page.partition]
                self._in_memory.append((page.partition, len(partition)))
                partition.append(page.arrow)
                self.rows += page.rows
                size += len(page.arrow)
        self.size_bytes += size
        if self._memory.resize(self._memory.spillable_bytes + size):
            try:
                await self._spill()
            except DiskFullError as error:
                raise ColumnarError(error.message) from error

    async def _spill(self) -> None:
        self._scratch = scratch = self._scratch or self._budget.open_scratch()
        while self._in_memory:
            number, index = self._in_memory.pop()
            page = self._partitions[number][index]
            assert isinstance(page, bytes)
            self._partitions[number][index] = _Spilled(await scratch.write(page), len(page))
            self._memory.resize(self._memory.spillable_bytes - len(page))

    async def read(self, partition: int, first: int, bytes_min: int) -> list[bytes]:
        """Return a partition's pages from index `first` on, until they have `bytes_min`. Return none once closed."""
        pages = []
        for page in () if self._is_closed else self._partitions[partition][first:]:
            if isinstance(page, _Spilled):
                assert self._scratch is not None
                page = await self._scratch.read(*page)
                if self._is_closed:
                    return []
            pages.append(page)
            if (bytes_min := bytes_min - len(page)) <= 0:
                break
        return pages

    def close(self) -> None:
        """Free the memory and the scratch file."""
        if not self._is_closed:
            self._is_closed = True
            self._partitions = []
            self._memory.close()
            if self._scratch is not None:
                self._scratch.close()
