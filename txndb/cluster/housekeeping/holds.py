"""Keeps the row versions that this node's running work still needs from being collected (rule Z5).

A node has at most one *hold*: a timed protected timestamp just below the oldest one that its sessions use. A read
still checks the GC threshold, so a hold that comes late or expires costs an error, and never a wrong answer.
"""

from __future__ import annotations

import asyncio
from typing import Final

from txndb.cluster.placement.store_pool import StorePool
from txndb.cluster.replicas.store.capacity import low_space_bytes
from txndb.cluster.role import NodeRole
from txndb.primitives.ids import Timestamp, make_timestamp
from txndb.resources.duties import Run
from txndb.sql.backup.protected_timestamps import ProtectedTimestamp, set_hold

LIFETIME_US_MAX: Final = 600_000_000
"""A hold expires after this long, or after twice the limit `versions` if that is less. It is renewed halfway."""
TIMEOUT_S: Final = 2.0


class HistoryHold:
    """The hold of one node."""

    def __init__(self, node: NodeRole, store_pool: StorePool) -> None:
        self._node = node
        self._store_pool = store_pool
        self._stored: ProtectedTimestamp | None = None
        self._is_unknown = False
        """Whether a change is under way, or may have failed."""
        self._is_refused = False

    def renew(self) -> Run | None:
        """Register, renew or end the hold."""
        node = self._node
        if not node.clock.within_bound():
            return None
        now_us = node.clock.time.now_us()
        lifetime_us = min(LIFETIME_US_MAX, 2 * node.limits.versions_us)
        wanted = self._wanted(now_us, lifetime_us)
        stored = self._stored
        if wanted is None or stored is None:
            is_due = wanted is not stored
        else:
            is_due = wanted.at < stored.at or stored.until < make_timestamp(now_us + lifetime_us // 2)
        return self._write(wanted) if is_due or self._is_unknown else None

    def _wanted(self, now_us: int, lifetime_us: int) -> ProtectedTimestamp | None:
        node = self._node
        oldest = make_timestamp(max(0, now_us - node.limits.backup_hold_us))
        newest = make_timestamp(max(0, now_us - node.limits.versions_us // 2))
        in_use = [(at, process_id) for at, process_id in node.sql.timestamps_in_use() if oldest < at < newest]
        is_refused = bool(in_use) and self._is_any_disk_low()
        if is_refused and not self._is_refused:
            node.env.event(
                "long statements and transactions may lose their old row versions: a disk is nearly full"
            )
        self._is_refused = is_refused
        if not in_use or is_refused:
            return None
        at, process_id = min(in_use)
        until = make_timestamp(now_us + lifetime_us)
        return ProtectedTimestamp(Timestamp(at - 1), (), until=until, process_id=process_id)

    def _is_any_disk_low(self) -> bool:
        node = self._node
        capacity = node.store.capacity
        reports = (report for peer, report in self._store_pool.reports.items() if peer in node.live_peers)
        disks = [(report.stored_bytes, report.free_bytes) for report in reports if report.stored_bytes]
        return any(
            free_bytes < low_space_bytes(stored_bytes, free_bytes)
            for stored_bytes, free_bytes in [(capacity.stored_bytes, capacity.free_bytes), *disks]
        )

    async def _write(self, hold: ProtectedTimestamp | None) -> None:
        self._is_unknown = True
        async with asyncio.timeout(TIMEOUT_S):
            await set_hold(self._node, self._node.node, hold)
        self._stored = hold
        self._is_unknown = False
