"""A node's copies of the indexes of reference tables (rule N9).

An index is copied whole at its first read, so that it can answer every look-up and scan, including those that find
nothing. The cache does not know which version of a table is current: each reader names the version that it may use, and
supplies a view in which the table has that version.

Invariants:
1. A copy holds exactly the keys that its index has while the table's descriptor has the copy's `reference_version`.
2. The copies, including those that are being loaded, never take more than `bytes_max`.
3. No reader waits for another one's load, and no table that is in use is evicted. A reader that gets no copy reads the
   stored rows instead, so tables that do not fit together cannot make each other load again and again.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Container, Sequence
from typing import Final

from txndb.memory.budget import MemoryBudget, MemoryKind
from txndb.sql.catalog.descriptors import TableDesc
from txndb.txn.api import KeyValue, ReadView, Span

BUDGET_DIVISOR: Final = 16
"""The cache may take this part of the node's working memory."""
INDEX_BYTES_MAX = 16 * 1024 * 1024
"""A larger index is not cached, because a statement has to load it after every write."""
PAIR_BYTES: Final = 100
"""The memory of a key and its value besides their bytes."""
TABLE_BYTES: Final = 1024
IDLE_US: Final = 10_000_000
"""A table may be evicted once it has not been read for this long. An index that found no room is tried again then."""
PAGE_PAIRS: Final = 1024
_NEVER_US: Final = 1 << 62


class IndexCopy:
    """All keys of one index in order, and their values."""

    def __init__(self) -> None:
        self.keys: list[bytes] = []
        self.values: list[bytes] = []
        self.size_bytes = 0

    def get(self, keys: Sequence[bytes]) -> list[bytes | None]:
        """Return the value of each key, or None if it has none."""
        own = self.keys
        values: list[bytes | None] = []
        for key in keys:
            at = bisect_left(own, key)
            values.append(self.values[at] if at < len(own) and own[at] == key else None)
        return values

    def first_page(self, start: bytes, end: bytes, limit: int, *, reverse: bool) -> list[KeyValue]:
        """Return the first `limit` pairs of [start, end) in the direction of a scan."""
        low = bisect_left(self.keys, start)
        high = bisect_left(self.keys, end)
        page = slice(max(low, high - limit), high) if reverse else slice(low, min(high, low + limit))
        pairs = list(zip(self.keys[page], self.values[page], strict=True))
        return pairs[::-1] if reverse else pairs


class _TableCopy:
    """The cached indexes of one version of a table, by their spans."""

    def __init__(self, version: int, now_us: int) -> None:
        self.version = version
        self.used_us = now_us
        self.size_bytes = 0
        self.indexes: dict[Span, IndexCopy] = {}
        self.next_load_us: dict[Span, int] = {}
        """The time before which an index is not loaded, because it is being loaded or did not fit."""


class ReferenceCache:
    """Holds the newest version that has been read of each reference table, as far as there is room."""

    def __init__(self, budget: MemoryBudget, monotonic_us: Callable[[], int]) -> None:
        self.bytes_max = budget.working_bytes // BUDGET_DIVISOR
        self._memory = budget.open(MemoryKind.REFERENCE_TABLES, None)
        self._monotonic_us = monotonic_us
        self._tables: dict[int, _TableCopy] = {}

    @property
    def size_bytes(self) -> int:
        return self._memory.pinned_bytes

    async def copy_of(self, table: TableDesc, span: Span, stored: Callable[[], ReadView]) -> IndexCopy | None:
        """Return the copy of the index that has the span `span`, or None if it cannot be cached now.

        If necessary, it is loaded through the view that `stored` returns, in which the table must have this version.
        """
        now_us = self._monotonic_us()
        copy = self._tables.get(table.id)
        if copy is None or copy.version < table.reference_version:
            copy = self._replace(table, now_us)
        if copy is None or copy.version != table.reference_version:
            return None
        copy.used_us = now_us
        index = copy.indexes.get(span)
        if index is None and copy.next_load_us.get(span, now_us) <= now_us:
            return await self._load(table.id, copy, span, stored())
        return index

    def loaded_copy(self, table: TableDesc, span: Span) -> IndexCopy | None:
        """Like `copy_of`, but return None instead of loading the index."""
        copy = self._tables.get(table.id)
        if copy is None or copy.version != table.reference_version:
            return None
        copy.used_us = self._monotonic_us()
        return copy.indexes.get(span)

    def forget_dropped(self, existing_ids: Container[int]) -> None:
        """Evict the copies of dropped tables, whose oids may be used again."""
        for table_id in [cached_id for cached_id in self._tables if cached_id not in existing_ids]:
            self._evict(table_id)

    def _replace(self, table: TableDesc, now_us: int) -> _TableCopy | None:
        """Begin an empty copy of a table in place of any older one, unless there is no room even for that."""
        self._evict(table.id)
        copy = _TableCopy(table.reference_version, now_us)
        if not self._grow(copy, TABLE_BYTES):
            return None
        self._tables[table.id] = copy
        return copy

    async def _load(self, table_id: int, copy: _TableCopy, span: Span, view: ReadView) -> IndexCopy | None:
        index = IndexCopy()
        copy.next_load_us[span] = _NEVER_US
        next_load_us = 0
        try:
            async for pairs in view.scan(*span):
                if self._tables.get(table_id) is not copy:
                    return None
                copy.used_us = self._monotonic_us()
                growth = sum(PAIR_BYTES + len(key) + len(value) for key, value in pairs)
                if index.size_bytes + growth > min(INDEX_BYTES_MAX, self.bytes_max):
                    next_load_us = _NEVER_US
                    return None
                if not self._grow(copy, growth):
                    next_load_us = copy.used_us + IDLE_US
                    return None
                index.size_bytes += growth
                index.keys += [key for key, _ in pairs]
                index.values += [value for _, value in pairs]
            copy.indexes[span] = index
            return index
        finally:
            copy.next_load_us[span] = next_load_us
            if span not in copy.indexes and self._tables.get(table_id) is copy:
                self._count(copy, -index.size_bytes)

    def _grow(self, copy: _TableCopy, growth: int) -> bool:
        """Count more memory for a table that is in use, evicting idle ones if necessary. Return whether it fits."""
        if self.size_bytes + growth > self.bytes_max:
            idle_since_us = copy.used_us - IDLE_US
            for table_id in [one for one, other in self._tables.items() if other.used_us < idle_since_us]:
                self._evict(table_id)
        if self.size_bytes + growth > self.bytes_max:
            return False
        self._count(copy, growth)
        return True

    def _evict(self, table_id: int) -> None:
        if (copy := self._tables.pop(table_id, None)) is not None:
            self._count(copy, -copy.size_bytes)

    def _count(self, copy: _TableCopy, growth: int) -> None:
        copy.size_bytes += growth
        self._memory.pin(self.size_bytes + growth, may_refuse=False)
