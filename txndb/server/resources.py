"""The memory and the cores that this machine or container has, for the defaults of `--cache` and `--processes`."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from typing import Final

from txndb.storage.rocks import CACHE_BYTES_MIN

SHARE: Final = 8
_CGROUPS: Final = Path("/sys/fs/cgroup")
_OWN_CGROUP: Final = Path("/proc/self/cgroup")


def default_cache_bytes(processes: int = 1) -> int:
    """Return an eighth of the memory that one node can expect. That is the machine's memory divided by its cores, since
    each core may run a node, or its share of the limit of its container or service if that is lower."""
    machine = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")
    limits = [
        int(words[0]) // processes for words in _cgroup_values("memory.max", "memory/memory.limit_in_bytes")
    ]
    return max(CACHE_BYTES_MIN, min([machine // max(processes, os.cpu_count() or 1), *limits]) // SHARE)


def usable_cores() -> int:
    """Return the cores that this process may run on, or fewer if its container or service has a quota."""
    cores = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
    return max(1, min([cores, *(int(quota) // int(period) for quota, period in _cgroup_values("cpu.max"))]))


def _cgroup_values(name: str, *older_paths: str) -> list[list[str]]:
    """Return the words of a limit's file, for each control group of this process that sets the limit."""
    files = [_CGROUPS / path for path in (*older_paths, name)]
    with suppress(OSError):
        own = Path(_OWN_CGROUP.read_text().rpartition("::/")[2].strip())
        files += [_CGROUPS / group / name for group in (own, *own.parents)]
    values = []
    for file in files:
        with suppress(OSError):
            values.append(file.read_text().split())
    return [words for words in values if words and words[0].isdecimal()]  # a group without a limit says "max"
