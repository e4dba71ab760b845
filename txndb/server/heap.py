"""Collects old garbage, and returns free heap memory to the operating system.

The C library holds on to free pages between blocks that are in use, so after a large load a node would stay at three
times the size it needs. `malloc_trim` releases such pages. It exists only in glibc; elsewhere nothing is done.
"""

from __future__ import annotations

import asyncio
import gc
import sys
from typing import Final

from txndb.host.platform import heap_trimmer, resident_bytes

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


async def collect_old_garbage() -> None:
    """Run a full collection whenever Python's heap has lastingly grown by a quarter.

    The node's thresholds make such collections very rare. But sessions and plans have reference cycles, and many live
    long enough to reach the oldest generation.
    """
    baseline = sys.getallocatedblocks()
    grown_samples = 0
    while True:
        await asyncio.sleep(SAMPLE_INTERVAL_S)
        blocks = sys.getallocatedblocks()
        baseline = min(baseline, blocks)
        grown_samples = grown_samples + 1 if blocks > baseline * GROWTH_FACTOR else 0
        if grown_samples == GROWN_SAMPLES:
            gc.collect()
            baseline = sys.getallocatedblocks()
            grown_samples = 0


async def trim_heap(memory_bytes: int) -> None:
    """Trim the heap periodically for as long as the node runs, and at once when it has grown close to `--memory`."""
    trim = heap_trimmer()
    begun = resident_bytes()
    lowest = begun
    due_in_s = TRIM_INTERVAL_S
    pause_s = TRIM_INTERVAL_S
    while trim is not None:
        await asyncio.sleep(CHECK_INTERVAL_S)
        due_in_s -= CHECK_INTERVAL_S
        before = resident_bytes()
        lowest = min(lowest, before)
        is_urgent = before >= max(memory_bytes * 3 // 4, lowest + GROWTH_BYTES)
        if not is_urgent and (due_in_s > 0 or before - begun < GROWTH_BYTES):
            continue
        await asyncio.to_thread(trim)
        lowest = resident_bytes()
        has_helped = before - lowest >= RELEASED_BYTES_MIN
        pause_s = TRIM_INTERVAL_S if has_helped else min(2 * pause_s, TRIM_INTERVAL_MAX_S)
        # What has made the trim urgent may still be in use.
        due_in_s = 3 * CHECK_INTERVAL_S if is_urgent else pause_s
