"""Routing requests when a node's range cache is stale."""

from __future__ import annotations

from tests.support.cluster.lease_world import LeaseWorld
from txndb.encoding.keys import KEY_MAX, KEY_MIN
from txndb.primitives.ids import NodeId, RangeId
from txndb.ranges.descriptor import RangeDescriptor, make_replica_id
from txndb.txn.routing import RangeCache


def test_node_finds_range_1_through_peers_when_its_only_cached_replica_is_dead() -> None:
    """Node 3's range cache lists node 1 as the only replica of range 1, and node 1 is permanently down."""
    world = LeaseWorld()
    world.at(1, "CREATE TABLE t (k int PRIMARY KEY)", "INSERT INTO t VALUES (1)")
    world.hosts[0].kill()
    node = world.node(3)
    node.cache = node.sender.cache = RangeCache()
    first = make_replica_id(NodeId(1), 1)
    node.cache.insert(RangeDescriptor(RangeId(1), KEY_MIN, KEY_MAX, (first,), 1, 2))
    assert world.at(3, "SELECT k FROM t FOR UPDATE") == [(1,)]
