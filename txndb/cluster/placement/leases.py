"""Transfers leases: away from a node that drains, leaves or is unfit, to where a zone prefers them, to their clients,
and for balance.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from txndb.cluster.placement.allocator import NodeView, choose_leader, choose_leader_for_load, views_of
from txndb.cluster.placement.load import IDLE_US_MAX, RangeLoad, is_turn_of
from txndb.cluster.placement.store_pool import levels_of, load_of
from txndb.cluster.policy import Zone
from txndb.cluster.role import NodeRole
from txndb.exceptions import UnavailableError
from txndb.primitives.ids import NodeId
from txndb.ranges import api
from txndb.ranges.replica import Replica

SETTLED_US: Final = 10_000_000
"""A lease moves for its clients or for balance only after it has stayed this long."""
REPORTED_US: Final = 2_500_000
"""How long it takes until the reports show the processor time of a lease at its new node."""
TRANSFERS_MAX: Final = 50
SHARE: Final = 20
"""Per round, about 1/20 of a node's leases may move for balance, because other nodes pick the same targets
meanwhile.
"""


class LeaseBalancer:
    """Transfers the leases of one node."""

    def __init__(self, node: NodeRole) -> None:
        self._node = node
        self._unreported: list[tuple[int, NodeId, int]] = []
        """The recent transfers of busy leases, each with its time, its target and its processor time."""

    def run(self, leaders: list[Replica], views: dict[NodeId, NodeView]) -> None:
        """Run one round of lease transfers.

        The busiest leases move first for processor time. For any other reason the coldest do, which disturbs the fewest
        clients.
        """
        node = self._node
        me = views[node.node]
        policy = node.policy
        now_us = node.env.time.monotonic_us()
        levels = levels_of(views)
        self._add_unreported(views, now_us)
        leases = [
            (replica, load_of(replica, levels, now_us))
            for replica in leaders
            if replica.leaseholder is not None
        ]
        leases.sort(key=lambda lease: _order(me, lease[0], lease[1], views, node))
        lease_count = max(len(leases), me.leases)
        moved_count = 0
        well_placed: set[object] = set()
        for replica, load in leases:
            if (holder := replica.leaseholder) is None:
                continue
            descriptor = holder.state.descriptor
            settled = now_us - holder.meter.since_us > SETTLED_US
            balance = policy.settings.rebalance and settled and moved_count <= lease_count // SHARE
            situation = (descriptor.replicas, zone := policy.zone_at(descriptor.start), load, balance)
            if situation in well_placed or descriptor.is_changing or not holder.may_change():
                continue
            successor = choose_leader(me, _followers(me, replica, views), zone, load, balance=balance)
            if successor is None:
                well_placed.add(situation)
            elif balance and not self._is_due(me, successor, zone, load, len(views)):
                continue
            elif (not me.is_eligible or not holder.has_long_transaction()) and self._transfer(
                replica, successor.node
            ):
                _charge(me, load, -1)
                _charge(successor, load, 1)
                if load.lease_us:
                    self._unreported.append((now_us, successor.node, load.lease_us))
                moved_count += 1
                if moved_count >= TRANSFERS_MAX:
                    return

    def _is_due(
        self, me: NodeView, successor: NodeView, zone: Zone, load: RangeLoad, node_count: int
    ) -> bool:
        """Return whether to make a transfer now. Nodes take turns at balancing busy leases and those of groups."""
        if load.lease_us > IDLE_US_MAX:
            needed_moves = (me.lease_us - successor.lease_us) // (2 * load.lease_us)
        elif load.group_id:
            needed_moves = (me.group_leases[load.group_id] - successor.group_leases[load.group_id]) // 2
        else:
            return True
        is_required = choose_leader(me, [successor], zone, load, balance=False) is not None
        return is_required or is_turn_of(me.node, self._node.env.time.wall_us(), node_count, needed_moves)

    def _add_unreported(self, views: dict[NodeId, NodeView], now_us: int) -> None:
        """Charge other nodes for the leases that they have just got from here, which their reports may lack."""
        self._unreported = [move for move in self._unreported if now_us - move[0] < REPORTED_US]
        for _, target, lease_us in self._unreported:
            if target in views:
                views[target].lease_us += lease_us
                views[target].local_lease_us += lease_us

    def _transfer(self, replica: Replica, successor: NodeId) -> bool:
        """Transfer a lease, but only to a replica that has caught up: writes would stall until it has."""
        assert replica.state is not None
        descriptor = replica.state.descriptor
        target = descriptor.replica_on(successor)
        if target is not None and replica.raft.has_caught_up(target):
            with suppress(UnavailableError):
                self._node.store.handle(
                    descriptor.range_id, api.TransferLease(descriptor.start, successor), None
                )
                return True
        return False


def _followers(me: NodeView, replica: Replica, views: dict[NodeId, NodeView]) -> list[NodeView]:
    assert replica.state is not None
    return views_of([voter for voter in replica.state.descriptor.nodes() if voter != me.node], views)


def _order(
    me: NodeView, replica: Replica, load: RangeLoad, views: dict[NodeId, NodeView], node: NodeRole
) -> tuple[int, int, int]:
    assert replica.leaseholder is not None
    zone = node.policy.zone_at(replica.leaseholder.state.descriptor.start)
    moves_for_load = load.lease_us and choose_leader_for_load(me, _followers(me, replica, views), zone, load)
    return -load.lease_us if moves_for_load else 0, replica.leaseholder.meter.load, -replica.range_id


def _charge(view: NodeView, load: RangeLoad, sign: int) -> None:
    """Add a lease to the view of a node, or subtract it."""
    view.leases += sign
    view.lease_us += sign * load.lease_us
    if load.group_id:
        view.group_leases[load.group_id] += sign
    if load.main_gateway == view.node:
        view.local_lease_us += sign * load.lease_us
