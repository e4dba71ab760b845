"""Runs a node's periodic check of the replication slots and the subscriptions."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from txndb.cluster.feed.slot_monitor import SlotMonitor
from txndb.cluster.feed.subscription_monitor import SubscriptionMonitor
from txndb.cluster.role import NodeRole
from txndb.exceptions import OutcomeUnknownError, UnavailableError
from txndb.sql.session.shared.services import SqlServices

CHECK_INTERVAL_US: Final = 10_000_000


class ReplicationMonitor:
    """Keeps the metrics of logical replication current."""

    def __init__(self, node: NodeRole, services: SqlServices) -> None:
        self._node = node
        self.slots = SlotMonitor(node, services.sessions)
        self.subscriptions = SubscriptionMonitor(node, services.leases)
        self._next_check_us = node.env.time.monotonic_us() + CHECK_INTERVAL_US
        self._is_checking = False

    def metrics(self) -> dict[str, float]:
        return self.slots.metrics() | self.subscriptions.metrics()

    def on_time(self) -> None:
        node = self._node
        is_due = node.env.time.monotonic_us() >= self._next_check_us
        if is_due and not self._is_checking:
            self._is_checking = True
            node.spawn(self._check(), "logical replication")

    async def _check(self) -> None:
        try:
            with suppress(UnavailableError, OutcomeUnknownError):
                await self.slots.check()
                await self.subscriptions.refresh()
        finally:
            self._is_checking = False
            self._next_check_us = self._node.env.time.monotonic_us() + CHECK_INTERVAL_US
