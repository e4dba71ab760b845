"""Reports how much is used of the supplies that a cluster can only use up (`docs/reference/limits.md`)."""

from __future__ import annotations

from typing import Final

from txndb.cluster.placement.tally import Tally
from txndb.cluster.role import NodeRole
from txndb.primitives.metric_labels import labeled
from txndb.ranges.descriptor import NODE_ID_MAX, SEQUENCE_MAX
from txndb.storage.raftlog.format import RANGE_ID_MAX, SEGMENT_MAX

TOMBSTONES_MAX: Final = 1_000_000
"""This many tombstones fill two segments of the Raft log, and take about 200 MB of memory."""


def lifetime_metrics(node: NodeRole, tally: Tally) -> dict[str, float]:
    tally.update(node.store)
    shares = {
        "replica_ids": tally.next_sequence_max / SEQUENCE_MAX,
        "range_ids": tally.range_id_max / RANGE_ID_MAX,
        "node_ids": node.node / NODE_ID_MAX,
        "log_segments": node.store.log.floor / SEGMENT_MAX,
        "tombstones": node.store.log.tombstone_count / TOMBSTONES_MAX,
    }
    return {labeled("txndb_lifetime_used_ratio", supply=name): share for name, share in shares.items()}
