"""Divides a node's memory (`--memory`) among its caches and its statements and transactions."""

from __future__ import annotations

import os
from typing import Final

from txndb.host import platform
from txndb.memory.budget import MemoryPlan
from txndb.resources.limits import LOG_CACHE_BYTES_MAX, PAGE_CACHE_BYTES_MIN, NodeLimits
from txndb.server.config import ConfigError

MB: Final = 1024 * 1024
CACHE_DIVISOR: Final = 8
DEFAULT_CACHE_BYTES_MIN: Final = 16 * MB
PROGRAM_BYTES: Final = 96 * MB
"""The interpreter, the libraries, the catalog and the cached plans."""
MEMTABLES_BYTES: Final = 64 * MB
"""The engine's current memtable, and those that may await a flush before the node holds writes back."""
WORKING_BYTES_MIN: Final = 64 * MB
MEMORY_BYTES_MIN: Final = 320 * MB
"""The smallest `--memory` that messages recommend."""


def default_memory_bytes(processes: int = 1) -> int:
    """Return one process's part of half of the machine's memory, or of three quarters of its container's limit."""
    machine = platform.machine_memory_bytes()
    limit = platform.memory_limit_bytes()
    return (limit * 3 // 4 if limit is not None and limit < machine else machine // 2) // processes


def shared_memory_warning(node_count: int) -> str:
    """Return a warning if this many nodes with the default budget would exceed the machine's memory, or else ""."""
    budget = default_memory_bytes()
    if node_count * budget <= platform.machine_memory_bytes():
        return ""
    return (
        f"warning: {node_count} nodes share this machine, which cannot give each the default budget of "
        f"{budget // MB}MB. Start each with --memory {max(budget // node_count, MEMORY_BYTES_MIN) // MB}MB"
    )


def default_cache_bytes(processes: int = 1) -> int:
    """Return the size of the block cache without `--memory`: an eighth of what one node can expect to use.

    A node can expect the machine's memory divided by the number of cores, since each core may run a node. If a
    container or service has a memory limit, and that limit divided by `processes` is lower, it is used instead.
    """
    share = platform.machine_memory_bytes() // max(processes, os.cpu_count() or 1)
    if (limit := platform.memory_limit_bytes()) is not None:
        share = min(share, limit // processes)
    return max(DEFAULT_CACHE_BYTES_MIN, share // CACHE_DIVISOR)


def plan_memory(
    memory_bytes: int | None = None,
    cache_bytes: int | None = None,
    limits: NodeLimits | None = None,
    *,
    processes: int = 1,
    has_disk: bool = True,
) -> MemoryPlan:
    """Return the plan for one of `processes`, which share `--memory` and `--cache` equally.

    Raise `ConfigError` if `--memory` is too small. The default instead grows to fit `--cache` and the limits.
    """
    if not has_disk:
        block_cache = 0
    elif cache_bytes is not None:
        block_cache = cache_bytes // processes
    elif memory_bytes is not None:
        block_cache = memory_bytes // processes // CACHE_DIVISOR
    else:
        block_cache = default_cache_bytes(processes)
    plan = MemoryPlan(
        program_bytes=PROGRAM_BYTES,
        block_cache_bytes=block_cache,
        page_cache_bytes=max(PAGE_CACHE_BYTES_MIN, block_cache // 2),
        memtables_bytes=MEMTABLES_BYTES if has_disk else 0,
        log_cache_bytes=LOG_CACHE_BYTES_MAX,
        working_bytes=0,
    )
    if memory_bytes is None:
        working = max(default_memory_bytes(processes) - plan.total_bytes, WORKING_BYTES_MIN)
        if limits is not None and limits.query_memory_bytes != NodeLimits().query_memory_bytes:
            working = max(working, 2 * limits.query_memory_bytes)
    elif (working := memory_bytes // processes - plan.total_bytes) < WORKING_BYTES_MIN:
        raise ConfigError(
            f"--memory is too small: a process gets {memory_bytes // processes // MB}MB, but needs "
            f"{plan.total_bytes // MB}MB for the program and its caches, "
            f"and {WORKING_BYTES_MIN // MB}MB for statements",
            hint=f"Allow at least {MEMORY_BYTES_MIN // MB}MB for each process, and more with a large --cache.",
        )
    return plan._replace(working_bytes=working)
