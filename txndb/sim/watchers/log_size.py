"""Checks that compaction keeps a node's Raft log within its size limit (rule P8).

The watcher notes all segment files except the one being written. After the node's next compaction, those that still
exist must fit within the limit. It waits for a compaction rather than for a fixed time, because disks stall and
processes are paused.
"""

from __future__ import annotations

from txndb.cluster.replicas.store import Store
from txndb.exceptions import InternalError


class LogSizeWatch:
    """Checks that the Raft log of one node process is within its size limit after each compaction."""

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self._sealed: list[str] = []
        self._compactions_completed = 0

    def check(self, store: Store, sizes: dict[str, int]) -> None:
        """Raise `InternalError` if a compaction since the last call kept too much of the log. `sizes` has each file's
        size.
        """
        if store.compactor.running_count:
            return
        if store.compactor.completed_count > self._compactions_completed:
            kept_bytes = sum(sizes.get(name, 0) for name in self._sealed)
            allowed_bytes = self._bytes_max + store.log.moved_bytes()
            if kept_bytes > allowed_bytes:
                raise InternalError(
                    f"the raft log still holds {kept_bytes} bytes of old segments after a compaction, but "
                    f"the limit is {allowed_bytes}"
                )
        self._compactions_completed = store.compactor.completed_count
        self._sealed = sorted(name for name in sizes if name.endswith(".log"))[:-1]
