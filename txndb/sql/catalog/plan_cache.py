"""A node's cache of compiled plans, which is limited in bytes.

It holds the plans of statements, and those for scanning single partitions, which statements share. Sizes are estimated
from the work of compiling, because measuring them would cost more than the plans themselves.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Callable, Hashable
from typing import Any, Final
from weakref import WeakSet, WeakValueDictionary, finalize, ref

from txndb.memory.budget import MemoryBudget, MemoryKind

BASE_BYTES: Final = 16 * 1024 * 1024
"""The part of the cache that counts as the program's own memory."""
BUDGET_DIVISOR: Final = 8
"""Beyond that, the cache takes at most this part of the working memory."""
PLAN_BYTES: Final = 8 * 1024
STEP_BYTES: Final = 150
SHAPE_BYTES: Final = 1024
SHAPE_COLUMN_BYTES: Final = 150
SWEPT_AT_ONCE: Final = 500


def compiled_bytes(steps: int) -> int:
    """Estimate the size of a plan and its operators, from the steps that compiling took (`bridge.yield_point`)."""
    return PLAN_BYTES + steps * STEP_BYTES


def shapes_bytes(shape_count: int, column_count: int) -> int:
    """Estimate the size of the scans or writers that are bound or planned for the shapes of a hierarchy."""
    return shape_count * (SHAPE_BYTES + column_count * SHAPE_COLUMN_BYTES)


class Footprint:
    """The estimated size of a plan. It grows as custom plans are made and as partitions are first written to."""

    __slots__ = ("bytes", "whole")

    def __init__(self, size_bytes: int = 0, whole: Footprint | PlanCache | None = None) -> None:
        self.bytes = 0
        self.whole = whole
        """What this size is a part of."""
        self.add(size_bytes)

    def add(self, size_bytes: int) -> None:
        self.bytes += size_bytes
        if self.whole is not None:
            self.whole.add(size_bytes)

    def leave(self) -> None:
        """Stop being a part of the whole."""
        whole, self.whole = self.whole, None
        if whole is not None:
            whole.add(-self.bytes)


class PlanCache:
    """Evicts the least recently used plans. The last one always stays."""

    def __init__(self, budget: MemoryBudget) -> None:
        self.bytes_max = BASE_BYTES + budget.working_bytes // BUDGET_DIVISOR
        self.size_bytes = 0
        self.shared_keys: WeakValueDictionary[Hashable, Any] = WeakValueDictionary()
        """One object for each large value that is part of some keys, so that those can be compared by identity."""
        self._held: WeakSet[object] = WeakSet()
        self._held_bytes = 0
        self._memory = budget.open(MemoryKind.PLANS, None)
        self._entries: OrderedDict[Hashable, tuple[Any, Footprint]] = OrderedDict()

    def __len__(self) -> int:
        return len(self._entries)

    def get(self, key: Hashable) -> Any:
        """Return the entry, or None."""
        found = self._entries.get(key)
        if found is None:
            return None
        self._entries.move_to_end(key)
        return found[0]

    def put(self, key: Hashable, entry: object, footprint: Footprint) -> None:
        """Add or replace an entry."""
        self._remove(key)
        if footprint.whole is not None:  # The entry has another key too, and counts once for each.
            footprint = Footprint(footprint.bytes)
        footprint.whole = self
        self._entries[key] = entry, footprint
        self.add(footprint.bytes)

    def hold(self, shared: object, size_bytes: int) -> None:
        """Count an object that several plans refer to, once and for as long as it exists."""
        if shared not in self._held:
            self._held.add(shared)
            finalize(shared, _release, ref(self), size_bytes).atexit = False
            self.add_held(size_bytes)

    def add_held(self, size_bytes: int) -> None:
        self._held_bytes += size_bytes
        self.add(size_bytes)

    def add(self, size_bytes: int) -> None:
        """Count more or less memory, and evict what no longer fits."""
        self.size_bytes += size_bytes
        # Evicting plans may not free what they hold, so they always keep half of the room.
        bytes_max = max(self.bytes_max, self._held_bytes + self.bytes_max // 2)
        while size_bytes > 0 and self.size_bytes > bytes_max and len(self._entries) > 1:
            self._remove(next(iter(self._entries)))
        self._memory.pin(max(0, self.size_bytes - BASE_BYTES), may_refuse=False)

    async def remove_if(self, is_useless: Callable[[Any], bool]) -> None:
        """Remove some entries. Other tasks run meanwhile."""
        for count, key in enumerate(list(self._entries), 1):
            if (found := self._entries.get(key)) is not None and is_useless(found[0]):
                self._remove(key)
            if count % SWEPT_AT_ONCE == 0:
                await asyncio.sleep(0)

    def clear(self) -> None:
        """Remove all entries."""
        for key in list(self._entries):
            self._remove(key)

    def _remove(self, key: Hashable) -> None:
        if (found := self._entries.pop(key, None)) is not None:
            found[1].leave()


def _release(reference: ref[PlanCache], size_bytes: int) -> None:
    if (cache := reference()) is not None:
        cache.add_held(-size_bytes)
