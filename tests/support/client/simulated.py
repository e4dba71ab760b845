"""Reaches into the nodes of a `SimulatedCluster`, for what only a node's process does otherwise."""

from txndb.testing.world import SimulatedCluster


def core_of(world: SimulatedCluster, node: int):
    return world._host(node).core


def server_of(world: SimulatedCluster, node: int):
    return world._servers[node][1]


def cluster_with_table() -> SimulatedCluster:
    world = SimulatedCluster()
    with world.connect() as connection:
        connection.execute("CREATE TABLE t (a int)")
    return world
