"""Computes the default size of the block cache (`--cache`)."""

from __future__ import annotations

import os
from typing import Final

from txndb import platform
from txndb.storage.rocks import CACHE_BYTES_MIN

SHARE: Final = 8


def default_cache_bytes(processes: int = 1) -> int:
    """Return the default size of RocksDB's block cache: an eighth of the memory that one node can expect to use.

    A node can expect the machine's memory divided by the number of cores, since each core may run a node. If a
    container or service has a memory limit, and that limit divided by `processes` is lower, it is used instead.
    """
    share = platform.machine_memory_bytes() // max(processes, os.cpu_count() or 1)
    if (limit := platform.memory_limit_bytes()) is not None:
        share = min(share, limit // processes)
    return max(CACHE_BYTES_MIN, share // SHARE)
