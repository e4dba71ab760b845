"""Measures the replication slots, and invalidates those that would fill a disk or have no reader (rule X16).

Every node does this, because each knows only its own disk. A slot is announced as at risk, in the log and in the
metrics, before it is invalidated.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from msgspec.structs import replace

from txndb.cluster.replicas.store.capacity import low_space_bytes
from txndb.cluster.role import NodeRole
from txndb.primitives.metric_labels import with_labels
from txndb.sql.catalog.slots import Slot, delete_slot, put_slot, read_slot
from txndb.sql.catalog.virtual import ClusterSessions
from txndb.sql.replication.slots import commit_alone
from txndb.sql.replication.status import SlotStatus, slot_statuses
from txndb.txn.api import Txn

NOTICE_US: Final = 120_000_000
"""The least time for which a slot is at risk before it is invalidated, so that an alert can fire."""
ORPHAN_US: Final = 30_000_000
"""A temporary slot is dropped when its session has not been found for this long."""
WARNING_FACTOR: Final = 3


class Risk(NamedTuple):
    reason: str
    is_due: bool


class SlotMonitor:
    """Checks the slots from one node."""

    def __init__(self, node: NodeRole, sessions: ClusterSessions) -> None:
        self._node = node
        self._sessions = sessions
        self._statuses: list[SlotStatus] = []
        self._at_risk_since_us: dict[str, int] = {}
        self._orphaned_since_us: dict[tuple[str, int], int] = {}

    def metrics(self) -> dict[str, float]:
        metrics: dict[str, float] = {}
        for status in self._statuses:
            values = {
                "txndb_slot_lag_seconds": status.lag_s,
                "txndb_slot_retained_seconds": status.retained_s,
                "txndb_slot_active": status.session is not None,
                "txndb_slot_awaited_range": status.awaited_range,
                "txndb_slot_at_risk": status.slot.name in self._at_risk_since_us,
                "txndb_slot_invalid": bool(status.slot.invalid_reason),
            }
            metrics |= with_labels(values, slot=status.slot.name)
        return metrics

    async def check(self) -> None:
        self._statuses = await slot_statuses(self._node, self._sessions)
        await self._drop_orphans()
        await self._check_risks()

    async def _drop_orphans(self) -> None:
        now_us = self._node.env.time.monotonic_us()
        orphans = [
            status.slot for status in self._statuses if status.slot.is_temporary and status.session is None
        ]
        earlier = self._orphaned_since_us
        self._orphaned_since_us = {
            (slot.name, slot.run): earlier.get((slot.name, slot.run), now_us) for slot in orphans
        }
        for slot in orphans:
            if now_us - self._orphaned_since_us[slot.name, slot.run] >= ORPHAN_US:
                await self._end(slot, reason=None)

    async def _check_risks(self) -> None:
        now_us = self._node.env.time.monotonic_us()
        risks = [
            (status.slot, risk) for status in self._statuses if (risk := self._risk_of(status)) is not None
        ]
        earlier = self._at_risk_since_us
        self._at_risk_since_us = {slot.name: earlier.get(slot.name, now_us) for slot, _ in risks}
        for slot, risk in risks:
            if slot.name not in earlier:
                self._node.env.event(
                    f"replication slot {slot.name} is at risk of invalidation, because {risk.reason}"
                )
            elif risk.is_due and now_us - earlier[slot.name] >= NOTICE_US:
                await self._end(slot, risk.reason)

    def _risk_of(self, status: SlotStatus) -> Risk | None:
        node = self._node
        if status.slot.invalid_reason:
            return None
        risks = []
        capacity = node.store.capacity
        low_bytes = low_space_bytes(capacity.stored_bytes, capacity.free_bytes)
        if (
            status.retained_s * 1e6 > node.limits.versions_us
            and capacity.free_bytes < WARNING_FACTOR * low_bytes
        ):
            reason = f"it kept old row versions while the disk of node {node.node} was nearly full"
            risks.append(Risk(reason, capacity.free_bytes < low_bytes))
        idle_us = node.clock.time.now_us() - status.slot.read_us
        if status.session is None and 2 * idle_us > node.limits.idle_slot_us:
            risks.append(
                Risk(
                    "it had no reader for too long (see the limit idle_slot)",
                    idle_us > node.limits.idle_slot_us,
                )
            )
        return max(risks, key=lambda risk: risk.is_due, default=None)

    async def _end(self, seen: Slot, reason: str | None) -> None:
        """Invalidate a slot for a reason, or else drop it, unless it has had another reader since it was seen."""

        async def end(txn: Txn) -> bool:
            slot = await read_slot(txn, seen.name)
            if slot is None or slot.run != seen.run:
                return False
            if reason is None:
                delete_slot(txn, slot.name)
            else:
                put_slot(txn, replace(slot, invalid_reason=reason))
            return True

        if await commit_alone(self._node, end) and reason is not None:
            self._node.env.event(f"invalidated replication slot {seen.name}, because {reason}")
