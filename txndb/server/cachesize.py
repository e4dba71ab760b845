"""The default size of RocksDB's block cache, used when `--cache` is not given."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from typing import Final

from txndb.storage.rocks import CACHE_BYTES_MIN

SHARE: Final = 8
_CGROUPS: Final = Path("/sys/fs/cgroup")
_OWN_CGROUP: Final = Path("/proc/self/cgroup")


def default_cache_bytes() -> int:
    """Return an eighth of the memory that one node can expect. That is the machine's memory divided by its cores, since
    each core may run a node, or the limit of the process's container or service if that is lower."""
    machine = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")
    return max(CACHE_BYTES_MIN, min([machine // (os.cpu_count() or 1), *_cgroup_limits()]) // SHARE)


def _cgroup_limits() -> list[int]:
    files = [_CGROUPS / "memory" / "memory.limit_in_bytes", _CGROUPS / "memory.max"]
    with suppress(OSError):
        own = Path(_OWN_CGROUP.read_text().rpartition("::/")[2].strip())
        files += [_CGROUPS / group / "memory.max" for group in (own, *own.parents)]
    limits = []
    for file in files:
        with suppress(OSError, ValueError):  # a group without a limit says "max"
            limits.append(int(file.read_text()))
    return limits
