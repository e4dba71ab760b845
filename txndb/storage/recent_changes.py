"""Remembers which row versions were written lately, so that replication slots need no scan to find them (rule X5).

Only the versions' keys are kept. All slots share them, and they outlive connections.

Invariant: in a watched span, every version in the engine whose timestamp is above the span's `floor` is listed. This
concerns the engine and not a range, so splits, merges, Raft snapshots and lease transfers preserve it (rule X3).
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable
from typing import Final

from txndb.encoding.keys import data_span, index_span_of
from txndb.primitives.ids import TIMESTAMP_MAX
from txndb.storage.dispatcher import WriteDispatcher
from txndb.storage.engine import PUT, Op

BYTES_MAX = 16 * 1024 * 1024
ENTRY_BYTES: Final = 100
"""The memory of a listed version, apart from the bytes of its key."""

Span = tuple[bytes, bytes]


class IndexChanges:
    """The recent versions of one index, in the order in which they were written."""

    def __init__(self, owner: RecentChanges, span: Span, floor: int) -> None:
        self._owner = owner
        self.start, self.end = data_span(*span)
        self.floor = floor
        self.keys: list[bytes] = []
        self._highest_so_far: list[int] = []
        """For each key, the highest timestamp up to it. Commits are not applied in the order of their timestamps."""
        self._highest = floor

    def record(self, op: Op) -> None:
        """List a new version. Deletions from the engine are garbage collection, and never changes of rows."""
        kind, key, _ = op
        if kind == PUT and (ts := TIMESTAMP_MAX - int.from_bytes(key[-8:], "big")) > self.floor:
            if ts > self._highest:
                self._highest = ts
            self.keys.append(key)
            self._highest_so_far.append(self._highest)
            self._owner.size_bytes += len(key) + ENTRY_BYTES

    def written_after(self, since: int) -> list[bytes] | None:
        """Return a list that includes the keys of all versions above `since`, or None if some may be forgotten."""
        return self.keys[bisect_right(self._highest_so_far, since) :] if since >= self.floor else None

    def forget_oldest(self, count: int) -> None:
        if count:
            self.floor = self._highest_so_far[count - 1]
            self._owner.size_bytes -= sum(map(len, self.keys[:count])) + count * ENTRY_BYTES
            del self.keys[:count]
            del self._highest_so_far[:count]


class RecentChanges:
    """The recent versions of all watched indexes of one engine."""

    def __init__(self, dispatcher: WriteDispatcher) -> None:
        self._dispatcher = dispatcher
        self._indexes: dict[Span, IndexChanges] = {}
        self.size_bytes = 0
        self.bytes_max = BYTES_MAX

    def watch(self, index_spans: Iterable[Span], floor: int) -> None:
        """Start watching further indexes. The engine must have no version of them above `floor`."""
        for span in index_spans:
            self._indexes[span] = IndexChanges(self, span, floor)
        self._register()

    def unwatch(self, index_spans: Iterable[Span]) -> None:
        for index in map(self._indexes.pop, index_spans):
            index.forget_oldest(len(index.keys))
        self._register()

    def _register(self) -> None:
        self._dispatcher.set_watchers(self, self._indexes.values(), self._limit_size)

    def _limit_size(self) -> None:
        """Take memory from the busiest index, so that a bulk load does not cause scans of other tables."""
        while self.size_bytes > self.bytes_max:
            busiest = max(self._indexes.values(), key=lambda index: len(index.keys))
            busiest.forget_oldest(1 + len(busiest.keys) // 4)

    def written_after(self, user_key: bytes, since: int) -> list[bytes] | None:
        """Like `IndexChanges.written_after`, for the index that contains a key."""
        span = index_span_of(user_key)
        index = None if span is None else self._indexes.get(span)
        return None if index is None else index.written_after(since)
