"""Computes the default size of the block cache (`--cache`)."""

from __future__ import annotations

import os
from typing import Final

from txndb import platform
from txndb.storage.rocks import CACHE_BYTES_MIN

SHARE: Final = 8


def default_cache_bytes(processes: int = 1) -> int:
    """Return an eighth of the memory that one node can expect. That is the machine's memory divided by its cores, since
    each core may run a node, or its share of the limit of its container or service if that is lower."""
    share = platform.machine_memory_bytes() // max(processes, os.cpu_count() or 1)
    if (limit := platform.memory_limit_bytes()) is not None:
        share = min(share, limit // processes)
    return max(CACHE_BYTES_MIN, share // SHARE)
