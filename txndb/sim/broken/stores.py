"""A node's store: deliberately broken variants that tests must detect."""

from __future__ import annotations

from typing import Final

from txndb.cluster.replicas.snapshots import IncomingSnapshot
from txndb.cluster.replicas.store.compactor import LogCompactor
from txndb.cluster.replicas.store.installer import SnapshotInstaller
from txndb.cluster.replicas.store.splits import RightHalves
from txndb.ranges.replica import Replica
from txndb.sim.broken.variants import Variant
from txndb.storage.deletions import RecentDeletions
from txndb.storage.engine import DELETE_RANGE, WriteBatch

_snapshot_batch = SnapshotInstaller._snapshot_batch


async def _skip_sync(*arguments: object) -> None:
    """Skip the sync that should make the store's earlier writes durable."""


def _write_over(self: SnapshotInstaller, replica: Replica, incoming: IncomingSnapshot) -> WriteBatch:
    """Install a Raft snapshot without first deleting the replica's old data, so that deleted keys survive."""
    batch = _snapshot_batch(self, replica, incoming)
    batch.ops = [op for op in batch.ops if op[0] != DELETE_RANGE]
    return batch


def _no_deletions(self: RecentDeletions, ts: int, start: bytes, end: bytes) -> list[bytes] | None:
    """Let every scan read only the live rows, so that it misses the rows that were deleted after its timestamp."""
    return []


VARIANTS: Final[dict[str, list[Variant]]] = {
    "P3": [Variant(LogCompactor, "_sync_applied", _skip_sync)],
    "P4": [Variant(SnapshotInstaller, "_log_intent", _skip_sync)],
    "snapshot-over": [Variant(SnapshotInstaller, "_snapshot_batch", _write_over)],
    "live-only": [Variant(RecentDeletions, "since", _no_deletions)],
    "P5": [Variant(RightHalves, "_sync", _skip_sync)],
}
