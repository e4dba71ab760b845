"""Keeps leases off a node whose disk has stalled or is slow, or whose event loop is slow (rules A1 and A3).

Such a node is *unfit*, and stays so for a probation after it has recovered. It gets no leases, transfers those that it
has to fit nodes, and lets them campaign first. It still leads the ranges that no fit node can lead.
"""

from __future__ import annotations

from typing import Final

from txndb.cluster.role import NodeRole
from txndb.primitives.ids import NodeId, ReplicaId
from txndb.raft import quorum
from txndb.ranges import api
from txndb.ranges.descriptor import node_of
from txndb.ranges.replica import Replica

PROBATION_US: Final = 60_000_000
PROBATION_US_MAX: Final = 64 * PROBATION_US
"""The probation doubles with each new fault up to this limit. It begins anew after twice as long without a fault."""


class Fitness:
    """Decides whether one node is fit to hold leases."""

    def __init__(self, node: NodeRole) -> None:
        self._node = node
        self._is_failing = False
        self._failed_us = 0
        """When the node was last seen with a fault."""
        self._probation_us = 0
        self._state = (False, False, False, False)

    def on_tick(self) -> bool:
        """Update the node's fitness, and return whether the other nodes must be told. Called many times a second."""
        node = self._node
        disk = node.store.disk
        now_us = node.env.time.monotonic_us()
        self._update_probation(disk.is_stalled or disk.is_slow or node.loop_watch.is_slow, now_us)
        is_unfit = now_us < self._failed_us + self._probation_us
        state = (disk.is_hanging, disk.is_stalled, node.loop_watch.is_slow, is_unfit)
        has_changed = state != self._state
        self._state = state
        if has_changed:
            node.store.resources.note_fitness(node.node, is_hanging=disk.is_hanging, is_unfit=is_unfit)
        if self._is_failing:
            self._give_up_leases()
        return has_changed

    def _update_probation(self, is_failing: bool, now_us: int) -> None:
        if is_failing and not self._is_failing:
            is_recent = now_us - self._failed_us < 2 * PROBATION_US_MAX
            doubled_us = min(2 * self._probation_us, PROBATION_US_MAX) if is_recent else 0
            self._probation_us = max(doubled_us, PROBATION_US)
        if is_failing:
            self._failed_us = now_us
        self._is_failing = is_failing

    def _give_up_leases(self) -> None:
        """Transfer the next leases, except those of ranges that need this node for a quorum anyway."""
        store = self._node.store
        for replica in store.active.leases_to_transfer():
            if replica.state is not None and (successor := self._choose_successor(replica)):
                store.handle(
                    replica.range_id, api.TransferLease(replica.state.descriptor.start, successor), None
                )

    def _choose_successor(self, replica: Replica) -> NodeId | None:
        """Return a caught-up voter that the other working voters can elect. It must be fit, unless none is and this
        node's disk has stalled.
        """
        node = self._node
        resources = node.store.resources

        def works(voter: ReplicaId) -> bool:
            peer = node_of(voter)
            return peer in node.live_peers and peer not in resources.hanging and peer not in resources.absent

        config = replica.raft.config
        if not quorum.holds(config, works):
            return None
        able = [node_of(voter) for voter in config.voters if works(voter) and replica.raft.may_succeed(voter)]
        choices = [peer for peer in able if peer not in resources.unfit]
        if not choices and node.store.disk.is_stalled:
            choices = able
        return choices[replica.range_id % len(choices)] if choices else None
