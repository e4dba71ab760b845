"""The holders of the single-key (point) locks in one range, by key.

Most requests lock single keys, and dictionaries serve them without an object per lock. A sorted index of the keys is
maintained only once a span request needs it, or when there are so many keys that sorting them on demand would stall the
node.

Invariant: a key has one exclusive holder, or shared ones, or is absent from both dictionaries.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from itertools import chain
from typing import Generic, TypeVar

from sortedcontainers import SortedList

from txndb.ranges.lockitems import EXCLUSIVE

Holder = TypeVar("Holder")

UNORDERED_MAX = 64
"""Up to this many locked keys are searched linearly, without a sorted index."""
REBUILD_POINTS_MIN = 1024
"""With more locked keys than this, a sorted index is always kept. Releasing this many keys at once, if they are at
least an eighth of the others, rebuilds the index instead of updating it, which takes far longer for each key.
"""
REBUILD_DIVISOR = 8


class PointLocks(Generic[Holder]):
    """Point locks by key. Callers may read `exclusive` and `shared`."""

    __slots__ = ("_order", "exclusive", "shared")

    def __init__(self) -> None:
        self.exclusive: dict[bytes, Holder] = {}
        self.shared: dict[bytes, list[Holder]] = {}
        self._order: SortedList | None = None

    def __len__(self) -> int:
        return len(self.exclusive) + len(self.shared)

    def add(self, holder: Holder, keys: Collection[bytes], mode: int) -> None:
        """Record new locks on `keys`. The keys must be distinct, not yet locked by `holder`, and free of conflicts."""
        shared = self.shared
        if self._order is not None:
            self._order.update([key for key in keys if key not in shared])
        if mode == EXCLUSIVE:
            self.exclusive.update(dict.fromkeys(keys, holder))
        else:
            for key in keys:
                if key in shared:
                    shared[key].append(holder)
                else:
                    shared[key] = [holder]
        if self._order is None and len(self.exclusive) + len(shared) > REBUILD_POINTS_MIN:
            self._order = SortedList(chain(self.exclusive, shared))

    def upgrade(self, holder: Holder, key: bytes) -> None:
        """Make the lock of a key's only shared holder exclusive."""
        del self.shared[key]
        self.exclusive[key] = holder

    def remove(self, holder: Holder, points: dict[bytes, int]) -> None:
        """Release these locks, each given with its mode."""
        exclusive = self.exclusive
        shared = self.shared
        for key, mode in points.items():
            if mode == EXCLUSIVE:
                del exclusive[key]
            else:
                shared[key].remove(holder)
                if not shared[key]:
                    del shared[key]
        if self._order is not None:
            remaining = len(self)
            if remaining <= UNORDERED_MAX:
                self._order = None
            elif len(points) >= max(remaining // REBUILD_DIVISOR, REBUILD_POINTS_MIN):
                self._order = SortedList(chain(exclusive, shared))
            else:
                for key in points:
                    if key not in shared:
                        self._order.remove(key)

    def holders(self, key: bytes, mode: int) -> list[Holder]:
        """Return the holders of a key that conflict with a lock of `mode`."""
        if key in self.exclusive:
            return [self.exclusive[key]]
        return self.shared[key][:] if mode == EXCLUSIVE and key in self.shared else []

    def between(self, start: bytes, end: bytes) -> tuple[int, Iterable[bytes]]:
        """Return the number of locked keys in [start, end), and the keys in order."""
        if self._order is None:
            all_keys = chain(self.exclusive, self.shared)
            if len(self) <= UNORDERED_MAX:
                keys = sorted([key for key in all_keys if start <= key < end])
                return len(keys), keys
            self._order = SortedList(all_keys)
        low = self._order.bisect_left(start)
        high = self._order.bisect_left(end)
        return high - low, self._walk(self._order, low, high)

    @staticmethod
    def _walk(order: SortedList, low: int, high: int) -> Iterator[bytes]:
        """Yield a slice of the keys lazily, so that a caller that only needs their number pays nothing for it."""
        yield from order.islice(low, high)
