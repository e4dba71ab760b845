"""Collects old garbage, and returns free heap memory to the operating system.

The C library holds on to free pages between blocks that are in use, so after a large load a node would stay at three
times the size it needs. `malloc_trim` releases such pages. It exists only in glibc; elsewhere nothing is done.
"""

from __future__ import annotations

import asyncio
import gc
import sys
from collections.abc import Callable
from typing import Final

from txndb.host.platform import heap_trimmer, resident_bytes
from txndb.resources.duties import Duty, Run

CHECK_INTERVAL_S: Final = 1.0
TRIM_INTERVAL_S: Final = 20.0
"""The interval between heap trims. A trim may stall the node for a tenth of a second if there is much to release."""
TRIM_INTERVAL_MAX_S: Final = 60.0
"""The interval grows to this while trims release little."""
GROWTH_BYTES: Final = 32 * 1024 * 1024
"""The heap is trimmed only if the process has grown by this much since its start."""
RELEASED_BYTES_MIN: Final = 8 * 1024 * 1024
SAMPLE_INTERVAL_S: Final = 10.0
GROWN_SAMPLES: Final = 6
"""The heap must have been larger in this many samples in a row, so that a large statement causes no collection."""
GROWTH_FACTOR: Final = 1.25


class HeapKeeper:
    """Does the periodic work for the heap of a server's process."""

    def __init__(self, memory_bytes: int) -> None:
        self._memory_bytes = memory_bytes
        self._baseline_blocks = sys.getallocatedblocks()
        self._grown_samples = 0
        self._trim = heap_trimmer()
        self._begun_bytes = self._lowest_bytes = resident_bytes()
        self._due_in_s = self._pause_s = TRIM_INTERVAL_S

    def duties(self) -> list[Duty]:
        return [
            Duty("reference cycles", SAMPLE_INTERVAL_S, self.collect_old_garbage),
            Duty("heap trim", CHECK_INTERVAL_S, self.trim_if_due),
        ]

    def collect_old_garbage(self) -> None:
        """Run a full collection if Python's heap has lastingly grown by a quarter.

        The node's thresholds make such collections very rare. But sessions and plans have reference cycles, and many
        live long enough to reach the oldest generation.
        """
        blocks = sys.getallocatedblocks()
        self._baseline_blocks = min(self._baseline_blocks, blocks)
        self._grown_samples = self._grown_samples + 1 if blocks > self._baseline_blocks * GROWTH_FACTOR else 0
        if self._grown_samples == GROWN_SAMPLES:
            gc.collect()
            self._baseline_blocks = sys.getallocatedblocks()
            self._grown_samples = 0

    def trim_if_due(self) -> Run | None:
        """Trim the heap now and then, and at once when it has grown close to `--memory`."""
        self._due_in_s -= CHECK_INTERVAL_S
        size = resident_bytes()
        self._lowest_bytes = min(self._lowest_bytes, size)
        is_urgent = size >= max(self._memory_bytes * 3 // 4, self._lowest_bytes + GROWTH_BYTES)
        is_due = self._due_in_s <= 0 and size - self._begun_bytes >= GROWTH_BYTES
        return self._release(self._trim, size, is_urgent) if self._trim and (is_urgent or is_due) else None

    async def _release(self, trim: Callable[[], object], size: int, is_urgent: bool) -> None:
        await asyncio.to_thread(trim)
        self._lowest_bytes = resident_bytes()
        has_helped = size - self._lowest_bytes >= RELEASED_BYTES_MIN
        self._pause_s = TRIM_INTERVAL_S if has_helped else min(2 * self._pause_s, TRIM_INTERVAL_MAX_S)
        # What has made the trim urgent may still be in use.
        self._due_in_s = 3 * CHECK_INTERVAL_S if is_urgent else self._pause_s
