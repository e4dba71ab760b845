"""Adds replicas in one step, in clusters that are too old for learners.

Before cluster version 3 there is no placement (`txndb.cluster.placement`), and ranges get their first replicas here:
1. A range gets another replica only when its size is known, and small enough for a snapshot.
2. Only one new replica at a time gets its first snapshot from this node. It is a voter at once, and a group of two
   commits nothing without it, so if it is lost before it has its data, only one range waits for it.
"""

from __future__ import annotations

import contextlib
from typing import Final

from txndb.cluster.role import NodeRole
from txndb.primitives.ids import NodeId
from txndb.raft.types import NotLeader, ProposalDropped
from txndb.ranges import api
from txndb.ranges.descriptor import node_of
from txndb.ranges.replica import Replica
from txndb.releases.versions import Since
from txndb.resources.limits import RANGE_BYTES_SPLIT, REPLICATION_FACTOR

SNAPSHOT_BYTES_MAX: Final = 16 * RANGE_BYTES_SPLIT
"""The largest snapshot that a binary older than cluster version 3 accepts."""


class VoterAdder:
    """Brings the ranges that one node leads up to the replication factor, until placement takes over."""

    def __init__(self, node: NodeRole) -> None:
        self._node = node
        self._newcomer: tuple[Replica, NodeId] | None = None
        """The range that last got a new replica, and that replica's node."""

    def add_next_voter(self) -> None:
        """Add a voter to one range that lacks replicas, unless the previous new voter still awaits its data."""
        if self._node.version_in_use >= Since.PLACEMENT:
            return
        for replica in self._under_replicated():
            if not self._new_replica_caught_up() or self._add_replica(replica):
                return

    def _under_replicated(self) -> list[Replica]:
        """Return the ranges led by this node that lack replicas and whose size is known, most urgent first.

        Ranges with two replicas come first, because they tolerate no failure. Range 1 is last among equals: while it
        waits for a new replica, no node can join.
        """
        voter_counts = {
            replica: len(replica.state.descriptor.replicas)
            for replica in self._node.store.leaders()
            if replica.state is not None and replica.state.unmeasured_bytes < 0
        }
        lacking = [replica for replica, count in voter_counts.items() if count < REPLICATION_FACTOR]
        return sorted(lacking, key=lambda replica: (voter_counts[replica], replica.range_id), reverse=True)

    def _new_replica_caught_up(self) -> bool:
        if self._newcomer is None:
            return True
        replica, node = self._newcomer
        if replica.leaseholder is not None and node in self._node.live_peers:
            if any(peer.match == 0 and node_of(peer.replica) == node for peer in replica.raft.status().peers):
                return False
        self._newcomer = None
        return True

    def _add_replica(self, replica: Replica) -> bool:
        """Add a replica on a live node that has none of this range. Returns whether one was added."""
        node = self._node
        state = replica.state
        if state is None or state.measured_bytes > SNAPSHOT_BYTES_MAX // 2:
            return False
        holders = state.descriptor.nodes()
        # A voter that cannot answer yet would keep its own admission from being committed.
        candidates = [peer for peer in node.live_peers if peer in node.introduced and peer not in holders]
        peer = min(candidates, default=None)
        if peer is None or any(holder != node.node and holder not in node.live_peers for holder in holders):
            return False
        with contextlib.suppress(NotLeader, ProposalDropped):
            # The lease has moved, or the previous change is not committed yet. The next round checks again.
            node.store.handle(replica.range_id, api.AddReplica(state.descriptor.start, peer), None)
        if not any(node_of(voter) == peer for voter in replica.raft.config.voters):
            return False
        self._newcomer = (replica, peer)
        return True
