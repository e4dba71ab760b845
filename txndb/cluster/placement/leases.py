"""Transfers leases: away from a node that drains, leaves or is unfit, to where a zone prefers them, to their clients,
and for balance.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from txndb.cluster.placement.allocator import NodeView, choose_leader, views_of
from txndb.cluster.role import NodeRole
from txndb.errors import UnavailableError
from txndb.primitives.ids import NodeId
from txndb.ranges import api
from txndb.ranges.replica import Replica

SETTLED_US: Final = 10_000_000
"""A lease moves for its clients or for balance only after it has stayed this long."""
TRANSFERS_MAX: Final = 50
SHARE: Final = 20
"""Per round, about 1/20 of a node's leases may move for balance, because other nodes pick the same targets
meanwhile.
"""


def spread_leases(node: NodeRole, leaders: list[Replica], views: dict[NodeId, NodeView]) -> None:
    """Run one round of lease transfers. The coldest ranges go first, which disturbs the fewest clients."""
    me = views[node.node]
    policy = node.policy
    now_us = node.env.time.monotonic_us()
    leases = [(replica.leaseholder, replica) for replica in leaders if replica.leaseholder is not None]
    moved_count = 0
    well_placed: set[object] = set()
    for holder, replica in sorted(leases, key=lambda lease: (lease[0].meter.load, -lease[1].range_id)):
        descriptor = holder.state.descriptor
        load = holder.meter.load
        settled = now_us - holder.meter.since_us > SETTLED_US
        balance = policy.settings.rebalance and settled and moved_count <= len(leases) // SHARE
        gateway = holder.meter.demand.main_gateway
        situation = (descriptor.replicas, zone := policy.zone_at(descriptor.start), load, balance, gateway)
        if situation in well_placed or descriptor.is_changing or not holder.may_change():
            continue
        others = [voter for voter in descriptor.nodes() if voter != me.node]
        successor = choose_leader(
            me, views_of(others, views), zone, load, balance=balance, main_gateway=gateway
        )
        if successor is None:
            well_placed.add(situation)
        elif (not me.is_eligible or not holder.has_long_transaction()) and _transfer_lease(
            node, replica, successor.node
        ):
            me.leases -= 1
            successor.leases += 1
            me.load -= load
            successor.load += load
            moved_count += 1
            if moved_count >= TRANSFERS_MAX:
                return


def _transfer_lease(node: NodeRole, replica: Replica, successor: NodeId) -> bool:
    """Transfer a lease, but only to a replica that has caught up: writes would stall until it has."""
    assert replica.state is not None
    descriptor = replica.state.descriptor
    target = descriptor.replica_on(successor)
    if target is not None and replica.raft.has_caught_up(target):
        with suppress(UnavailableError):
            node.store.handle(descriptor.range_id, api.TransferLease(descriptor.start, successor), None)
            return True
    return False
