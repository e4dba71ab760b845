"""Decides for which indexes a node's engine remembers recent changes (rule X5).

Followers watch too, so that a new leaseholder needs no catch-up scan.
"""

from __future__ import annotations

from typing import Final

from txndb.cluster.role import NodeRole
from txndb.memory.budget import MemoryKind
from txndb.txn.api import Span

WATCHED_US: Final = 600_000_000
"""How long an index is watched after a stream last asked for that."""
MEMORY_DIVISOR: Final = 16


class WatchedIndexes:
    """The indexes that one node watches."""

    def __init__(self, node: NodeRole) -> None:
        self._node = node
        self._asked_us: dict[Span, int] = {}
        self._reservation = node.memory.open(MemoryKind.RECENT_CHANGES, None)

    def watch(self, index_spans: list[Span]) -> None:
        """Watch these indexes, except those that a Raft snapshot is filling with versions of unknown timestamps."""
        node = self._node
        receiving = node.store.table.receiving()
        arriving = [
            descriptor for slot in receiving for descriptor in (slot.partial, slot.installing) if descriptor
        ]
        now_us = node.env.time.monotonic_us()
        new_spans = []
        for start, end in index_spans:
            if (start, end) not in self._asked_us:
                if any(descriptor.start < end and start < descriptor.end for descriptor in arriving):
                    continue
                new_spans.append((start, end))
            self._asked_us[start, end] = now_us
        if new_spans:
            recent = node.engine.recent_changes
            recent.bytes_max = min(recent.bytes_max, node.memory.working_bytes // MEMORY_DIVISOR)
            recent.watch(new_spans, node.engine.max_applied_ts)

    def on_time(self) -> None:
        recent = self._node.engine.recent_changes
        oldest_us = self._node.env.time.monotonic_us() - WATCHED_US
        if expired := [span for span, asked_us in self._asked_us.items() if asked_us < oldest_us]:
            recent.unwatch(expired)
            for span in expired:
                del self._asked_us[span]
        self._reservation.resize(recent.size_bytes)
