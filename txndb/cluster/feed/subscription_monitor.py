"""Reads the subscriptions' status for the metrics. Every node does so, because a job may be running on none."""

from __future__ import annotations

from txndb.cluster.role import NodeRole
from txndb.primitives.metric_labels import with_labels
from txndb.sql.catalog.leases import CatalogLeases
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.store import load_catalog, read_version
from txndb.sql.subscriptions.status import SubscriptionStatus, subscription_statuses


class SubscriptionMonitor:
    """The status of all subscriptions, as one node has last read it."""

    def __init__(self, node: NodeRole, leases: CatalogLeases) -> None:
        self._node = node
        self._leases = leases
        self.catalog: Catalog | None = None
        """The catalog as last read. Even an idle node, which takes no catalog lease, keeps it current."""
        self.statuses: list[SubscriptionStatus] = []

    async def refresh(self) -> None:
        """Read the status without a catalog lease, which every schema change would have to revoke."""
        snapshot = self._node.snapshot()
        known = self._leases.current_catalog() or self.catalog
        self.catalog = await load_catalog(
            snapshot, await read_version(snapshot), known and known.tracking(None)
        )
        self.statuses = await subscription_statuses(snapshot, self.catalog, self._node.env.time.wall_us())

    def metrics(self) -> dict[str, float]:
        metrics: dict[str, float] = {}
        for status in self.statuses:
            skips = status.progress.skips
            values = {
                "txndb_subscription_lag_seconds": status.lag_s,
                "txndb_subscription_enabled": status.subscription.is_enabled,
                "txndb_subscription_failing": status.report.failure is not None,
                "txndb_subscription_tables_to_copy": len(status.members) - status.tables_copied,
                "txndb_subscription_missing_rows_total": skips.missing_updates + skips.missing_deletes,
            }
            metrics |= with_labels(values, database=status.database, subscription=status.subscription.name)
        return metrics
