"""Decides when a node may use its clock, and drives the work that keeps the clock within its bound (rule T1)."""

from __future__ import annotations

from collections.abc import Collection

from txndb.cluster import compat
from txndb.cluster.clocks import watch
from txndb.cluster.clocks.watch import ClockWatch
from txndb.cluster.identity import Identity
from txndb.cluster.placement.placement import Placement
from txndb.cluster.role import NodeRole
from txndb.ids import NodeId


class ClockKeeper:
    """Looks after the clock of one node."""

    def __init__(self, node: NodeRole, placement: Placement) -> None:
        self._node = node
        self._placement = placement
        self.watch = ClockWatch(node.env, node.clock, tuple(map("=".join, node.options.locality.items())))
        self._comparing = False

    def adopt(self, identity: Identity, *, fresh: bool) -> None:
        """Set up the clock from the node's stored identity. `fresh` tells that the store has just been created."""
        clock = self._node.clock
        clock.error_bound_us = identity.error_bound_us
        clock.latest_bound_us = identity.latest_bound_us
        clock.placed = fresh and not identity.joining
        if identity.left_host:
            self._node.env.time.leave_host()  # in a new process, a time source starts out sharing the host's clock

    async def start(self) -> None:
        """Compare the clock with the other members' for the first time. The node knows the members by now."""
        await self._compare()

    def stop(self) -> None:
        """Stop reacting to changes of the clock, because the node closes."""

    def on_time(self) -> None:
        """Raise the clock error bound if that is due, and compare clocks. Called about once a second."""
        node = self._node
        if node.clock_bound.is_outgrown():
            node.spawn(node.clock_bound.raise_if_due(), "clock bound")
        if not self._comparing:
            polls_all = compat.polls_all_members(node.version_in_use)
            sample = None if polls_all else self._placement.store_pool.doubtful()
            node.spawn(self._compare(sample), "clock watch")

    async def _compare(self, sample: Collection[NodeId] | None = None) -> None:
        """Compare this node's clock with the other members', asking only `sample` unless one of them disagrees.

        The replies also tell which peers have full disks, and whether this node has been decommissioned.
        """
        node = self._node
        self._comparing = True
        try:
            host_id = None if node.identity.left_host else node.options.host_id
            await self.watch.check(node.other_members(), host_id, sample)
            node.store.resources.full_peers = set(self.watch.full)
            if (node.identity.cluster_id, node.node) in self.watch.refused:
                node.retire()
        finally:
            self._comparing = False

    def on_call(self, payload: bytes, *, cluster_id: bytes, has_room: bool) -> bytes:
        """Answer another member's request for this node's time."""
        node = self._node
        return watch.answer(
            node.env,
            node.node,
            serves=node.clock.within_bound() and not self._placement.store_pool.stopping,
            has_room=has_room,
            refused=self._placement.keeper.refused(),
            cluster_id=cluster_id,
        )

    def problem(self) -> str:
        """Return why the node may not use its clock, with the operator's next step, or "" if it may."""
        return "" if self._node.clock.within_bound() else "the clock is not within the cluster's bound"

    def metrics(self) -> dict[str, float]:
        clock = self._node.clock
        return {
            "txndb_clock_trusted": clock.within_bound(),
            "txndb_clock_error_seconds": clock.source.error_us() / 1e6,
            "txndb_clock_bound_seconds": clock.error_bound_us / 1e6,
        }
