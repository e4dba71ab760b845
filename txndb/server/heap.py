"""Returns free heap memory to the operating system.

The C library holds on to free pages between blocks that are in use, so after a large load a node would stay at three
times the size it needs. `malloc_trim` releases such pages. It exists only in glibc; elsewhere nothing is done.
"""

from __future__ import annotations

import asyncio
from typing import Final

from txndb.platform import heap_trimmer, resident_bytes

TRIM_INTERVAL_S: Final = 20.0
"""The interval between heap trims. A trim may stall the node for a tenth of a second if there is much to release."""
TRIM_INTERVAL_MAX_S: Final = 60.0
"""The interval grows to this while trims release little."""
GROWTH_BYTES: Final = 32 * 1024 * 1024
"""The heap is trimmed only if the process has grown by this much since its start."""
RELEASED_BYTES_MIN: Final = 8 * 1024 * 1024


async def trim_heap() -> None:
    """Trim the heap periodically for as long as the node runs."""
    trim = heap_trimmer()
    begun = resident_bytes()
    pause_s = TRIM_INTERVAL_S
    while trim is not None:
        await asyncio.sleep(pause_s)
        before = resident_bytes()
        if before - begun < GROWTH_BYTES:
            continue
        await asyncio.to_thread(trim)
        found = before - resident_bytes() >= RELEASED_BYTES_MIN
        pause_s = TRIM_INTERVAL_S if found else min(2 * pause_s, TRIM_INTERVAL_MAX_S)
