"""A node's store: deliberately broken variants that tests must detect."""

from __future__ import annotations

from typing import Final

from txndb.cluster.housekeeping.holds import HistoryHold
from txndb.cluster.replicas.snapshots import IncomingSnapshot
from txndb.cluster.replicas.store.compactor import LogCompactor
from txndb.cluster.replicas.store.installer import SnapshotInstaller
from txndb.cluster.replicas.store.splits import RightHalves
from txndb.ranges.replica import Replica
from txndb.ranges.state import apply
from txndb.sim.broken.variants import Variant
from txndb.storage.deletions import RecentDeletions
from txndb.storage.engine import DELETE_RANGE, WriteBatch
from txndb.storage.extent_map import ExtentMap
from txndb.storage.versioned import VersionedEngine

_snapshot_batch = SnapshotInstaller._snapshot_batch
_save = ExtentMap.save
_place = VersionedEngine._place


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


def _save_later(self: ExtentMap, batch: WriteBatch) -> None:
    """Break rule Z4: the records of extents wait for a batch of their own."""
    if not batch.ops:
        _save(self, batch)


def _place_unnoticed(
    self: VersionedEngine, batch: WriteBatch, versions: dict[bytes, bytes], *, is_cleared: bool
) -> None:
    """Break rule Z4: the versions of a Raft snapshot do not count as changes."""
    _place(self, batch, versions, is_cleared=is_cleared)
    if is_cleared:
        for extent in self.extents.overlapping(min(versions), max(versions)):
            extent.changes.newest_ts = 0


VARIANTS: Final[dict[str, list[Variant]]] = {
    "P3": [Variant(LogCompactor, "_sync_applied", _skip_sync)],
    "P4": [Variant(SnapshotInstaller, "_log_intent", _skip_sync)],
    "snapshot-over": [Variant(SnapshotInstaller, "_snapshot_batch", _write_over)],
    "live-only": [Variant(RecentDeletions, "since", _no_deletions)],
    "Z4": [Variant(ExtentMap, "save", _save_later)],
    "Z4-snapshot": [Variant(VersionedEngine, "_place", _place_unnoticed)],
    "Z5": [Variant(HistoryHold, "renew", lambda hold: None)],
    "Z6": [Variant(ExtentMap, "on_ingested", lambda *arguments: None)],
    "Z6-deletions": [Variant(RecentDeletions, "add_unlisted", lambda deletions, ts: None)],
    "Z8": [Variant(LogCompactor, "_stored_index", lambda compactor, state: state.applied_index)],
    "Z8-finish": [Variant(apply, "_must_wait", lambda state, command: False)],
    "P5": [Variant(RightHalves, "_sync", _skip_sync)],
}
