"""Remembers which row versions were written lately, so that streams and backups need no scan to find them (rule X5).

Each extent (`txndb.storage.extent_map`) has its own list. Only the versions' keys are kept, and only in memory.

Invariant: every version in the extent whose timestamp is above the list's `floor_ts` is listed.
"""

from __future__ import annotations

from bisect import bisect_right
from typing import Final

KEYS_MAX = 16_384
"""An extent lists at most this many versions. If more have been written, scanning it costs little for each."""
ENTRY_BYTES: Final = 80
"""The memory of a listed version, apart from the bytes of its key."""


class RecentChanges:
    """The recent versions of one extent, in the order in which they were written."""

    __slots__ = ("_highest_so_far", "floor_ts", "keys", "newest_ts", "size_bytes")

    def __init__(self, floor_ts: int) -> None:
        self.floor_ts = floor_ts
        self.newest_ts = floor_ts
        """No version in the extent is above this."""
        self.keys: list[bytes] = []
        self._highest_so_far: list[int] = []
        """For each key, a bound on the timestamps up to it. Commits are not applied in the order of their timestamps.
        """
        self.size_bytes = 0

    def add(self, keys: list[bytes], newest_ts: int) -> int:
        """List new versions, none of which is above `newest_ts`. Return by how many bytes the list has grown."""
        if newest_ts > self.newest_ts:
            self.newest_ts = newest_ts
        self.keys += keys
        self._highest_so_far += [self.newest_ts] * len(keys)
        growth_bytes = sum(map(len, keys)) + ENTRY_BYTES * len(keys)
        self.size_bytes += growth_bytes
        if len(self.keys) > KEYS_MAX:
            growth_bytes -= self.forget_oldest(len(self.keys) - KEYS_MAX // 2)
        return growth_bytes

    def written_after(self, since: int) -> list[bytes] | None:
        """Return a list that includes the keys of all versions above `since`, or None if some may be forgotten."""
        return self.keys[bisect_right(self._highest_so_far, since) :] if since >= self.floor_ts else None

    def forget_oldest(self, count: int) -> int:
        """Shorten the list, and return how many bytes that has freed."""
        if not count:
            return 0
        self.floor_ts = max(self.floor_ts, self._highest_so_far[count - 1])
        freed_bytes = sum(map(len, self.keys[:count])) + ENTRY_BYTES * count
        self.size_bytes -= freed_bytes
        del self.keys[:count]
        del self._highest_so_far[:count]
        return freed_bytes

    def split(self, cut: bytes) -> RecentChanges:
        """Remove the versions from `cut` on, and return a list of them."""
        entries = list(zip(self._highest_so_far, self.keys, strict=True))
        right = RecentChanges(self.floor_ts)
        right._replace([entry for entry in entries if entry[1] >= cut])
        self._replace([entry for entry in entries if entry[1] < cut])
        return right

    def merge(self, other: RecentChanges) -> None:
        self.floor_ts = max(self.floor_ts, other.floor_ts)
        highest = self._highest_so_far + other._highest_so_far
        self._replace(sorted(zip(highest, self.keys + other.keys, strict=True)))

    def _replace(self, entries: list[tuple[int, bytes]]) -> None:
        self._highest_so_far = [highest for highest, _ in entries]
        self.keys = [key for _, key in entries]
        self.newest_ts = max([self.floor_ts, *self._highest_so_far[-1:]])
        self.size_bytes = sum(map(len, self.keys)) + ENTRY_BYTES * len(self.keys)
