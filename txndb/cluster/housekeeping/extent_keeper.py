"""Looks after a store's map of extents: it bounds the map's memory, and stores the map once that is safe (rule Z4)."""

from __future__ import annotations

from typing import Final

from txndb.cluster.role import NodeRole
from txndb.memory.budget import MemoryKind
from txndb.storage import extent_map as extents
from txndb.storage.engine import WriteBatch

MEMORY_DIVISOR: Final = 32
"""The lists of recent changes get at most one part in this many of the working memory."""


class ExtentKeeper:
    """Does the periodic work for the extents of one node."""

    def __init__(self, node: NodeRole) -> None:
        self._node = node
        self._reservation = node.memory.open(MemoryKind.RECENT_CHANGES, None)

    def start(self) -> None:
        """Call this when the replicas are open, and before any can receive a Raft snapshot."""
        node = self._node
        states = (slot.replica.state for slot in node.store.slots.values())
        node.engine.extents.assume_written_before(
            max((state.max_applied_ts for state in states if state), default=0)
        )
        node.engine.extents.listed_bytes_max = min(
            extents.LISTED_BYTES_MAX, node.memory.working_bytes // MEMORY_DIVISOR
        )

    def keep(self) -> None:
        node = self._node
        extent_map = node.engine.extents
        self._reservation.resize(extent_map.listed_bytes)
        if not extent_map.is_stored:
            extent_map.begin_storing()
        capacity = node.store.capacity
        if extent_map.is_stored and extent_map.unsaved and capacity.has_room and not capacity.is_stalled:
            node.store.writer.write(WriteBatch())
