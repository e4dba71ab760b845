"""Transfers leases: away from a node that drains or leaves, to where a zone prefers them, and for balance."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from txndb.cluster.placement.allocator import NodeView, choose_leader, views_of
from txndb.cluster.role import NodeRole
from txndb.errors import UnavailableError
from txndb.ids import NodeId
from txndb.ranges import api
from txndb.ranges.replica import Replica

SETTLED_US: Final = 10_000_000
"""A lease moves for balance only after it has stayed this long."""
TRANSFERS_MAX: Final = 50
SHARE: Final = 20
"""One lease in this many moves for balance per round, since other nodes pick the same targets meanwhile."""


def spread_leases(node: NodeRole, leaders: list[Replica], views: dict[NodeId, NodeView]) -> None:
    """Run one round of lease transfers. The coldest ranges go first, which disturbs the fewest clients."""
    me = views[node.node]
    policy = node.policy
    now_us = node.env.time.monotonic_us()
    held = [(replica.leaseholder, replica) for replica in leaders if replica.leaseholder is not None]
    moved = 0
    content: set[object] = set()
    for holder, replica in sorted(held, key=lambda each: (each[0].meter.load, -each[1].range_id)):
        here = holder.state.descriptor
        load = holder.meter.load
        settled = now_us - holder.meter.since_us > SETTLED_US
        balance = policy.settings.rebalance and settled and moved <= len(held) // SHARE
        kind = (here.replicas, zone := policy.zone_at(here.start), load, balance)
        if kind in content or here.is_changing or not holder.may_change():
            continue
        others = [one for one in here.nodes() if one != me.node]
        successor = choose_leader(me, views_of(others, views), zone, load, balance=balance)
        if successor is None:
            content.add(kind)
        elif (not me.takes or not holder.has_long_transaction()) and _hand_over(
            node, replica, successor.node
        ):
            me.leases, successor.leases = me.leases - 1, successor.leases + 1
            me.load, successor.load = me.load - load, successor.load + load
            moved += 1
            if moved >= TRANSFERS_MAX:
                return


def _hand_over(node: NodeRole, replica: Replica, successor: NodeId) -> bool:
    """Transfer a lease, but only to a replica that has caught up: writes would stall until it has."""
    assert replica.state is not None
    here = replica.state.descriptor
    target = here.replica_on(successor)
    if target is not None and replica.raft.has_caught_up(target):
        with suppress(UnavailableError):
            node.store.handle(here.range_id, api.TransferLease(here.start, successor), None)
            return True
    return False
