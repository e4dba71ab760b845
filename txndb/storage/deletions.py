"""The keys that a store has deleted most recently.

A deleted row leaves the live rows at once, but a snapshot from just before the deletion must still find it. This list
tells such a scan which keys to look up in the history, so that it need not read all of the history.

Invariant: if a key's newest version is a tombstone above `complete_from_ts`, the key is listed.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import deque
from typing import Final

BYTES_MAX: Final = 1024 * 1024
KEY_OVERHEAD_BYTES: Final = 48
GROUP_OVERHEAD_BYTES: Final = 1024
"""What the deletions of one batch count for, besides their keys. This also limits the groups that a scan examines."""


class RecentDeletions:
    """A list of bounded size, in memory. It starts empty, in a store that has no tombstone above `newest_ts`."""

    def __init__(self, newest_ts: int) -> None:
        self.newest_ts = newest_ts
        """An upper bound on the timestamps at which the store's deleted keys were deleted."""
        self.complete_from_ts = newest_ts
        self._groups: deque[tuple[int, list[bytes], int]] = deque()
        """For each batch, oldest first: `newest_ts` after the batch, its sorted keys, and their size."""
        self._bytes = 0

    def add(self, keys: list[bytes], ts: int) -> None:
        """Record that the sorted `keys` were deleted at or below `ts`."""
        self.newest_ts = max(self.newest_ts, ts)
        size = GROUP_OVERHEAD_BYTES + KEY_OVERHEAD_BYTES * len(keys) + sum(map(len, keys))
        self._groups.append((self.newest_ts, keys, size))
        self._bytes += size
        while self._bytes > BYTES_MAX:
            forgotten_ts, _, size = self._groups.popleft()
            self.complete_from_ts = max(self.complete_from_ts, forgotten_ts)
            self._bytes -= size

    def add_unlisted(self, ts: int) -> None:
        """Record that unknown keys were deleted at or below `ts`."""
        self.newest_ts = max(self.newest_ts, ts)
        self.complete_from_ts = max(self.complete_from_ts, ts)

    def since(self, ts: int, start: bytes, end: bytes) -> list[bytes] | None:
        """Return sorted keys that include all in [start, end) that were deleted above `ts`, or None if the list does
        not reach back that far.
        """
        if ts >= self.newest_ts:
            return []
        if ts < self.complete_from_ts:
            return None
        deleted: set[bytes] = set()
        for newest_ts, keys, _ in reversed(self._groups):
            if newest_ts <= ts:
                break
            if keys[0] < end and keys[-1] >= start:
                deleted.update(keys[bisect_left(keys, start) : bisect_left(keys, end)])
        return sorted(deleted)
