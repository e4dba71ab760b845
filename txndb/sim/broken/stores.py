"""A node's store without one of its rules."""

from __future__ import annotations

from typing import Any, Final

from txndb.cluster.replicas.store import Store
from txndb.sim.broken.variants import Variant
from txndb.storage.engine import DELETE_RANGE, WriteBatch

_snapshot_batch = Store._snapshot_batch


async def _at_once(self: Store, *what: Any) -> None:
    """Nothing is made durable first."""


def _write_over(self: Store, replica: Any, incoming: Any) -> WriteBatch:
    """A snapshot is written over what the replica held before."""
    batch = _snapshot_batch(self, replica, incoming)
    batch.ops = [op for op in batch.ops if op[0] != DELETE_RANGE]
    return batch


VARIANTS: Final[dict[str, list[Variant]]] = {
    "P3": [Variant(Store, "_sync_applied", _at_once)],
    "P4": [Variant(Store, "_announce", _at_once)],
    "snapshot-over": [Variant(Store, "_snapshot_batch", _write_over)],
    "P5": [Variant(Store, "_sync_right_half", _at_once)],
}
