"""Replica placement considers disk usage, so that a small disk does not fill before the others (rule G11)."""

from random import Random

import pytest

from tests.support.cluster.disk_space import set_free_space
from tests.support.cluster.placement_world import PlaceWorld
from txndb.cluster.placement.allocator import NodeView, Reason, choose_change
from txndb.cluster.placement.disks import DiskUse
from txndb.cluster.policy import Zone
from txndb.resources.limits import LOG_ROOM_BYTES_MIN


def view(node, stored_bytes, free_bytes, replicas=0):
    return NodeView(
        node, live=True, is_eligible=True, replicas=replicas, disk=DiskUse(stored_bytes, free_bytes)
    )


def add_replicas(node, count, size):
    node.replicas += count
    node.disk = DiskUse(node.disk.stored_bytes + count * size, node.disk.free_bytes - count * size)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_rebalancing_fills_disks_of_different_sizes_evenly_and_then_stops(seed):
    rng = Random(seed)
    views = {node: view(node, 0, free) for node, free in enumerate((600, 1500, 3000, 3000, 3000), 1)}
    ranges = [(rng.choice((0, 32, 64)), rng.sample(sorted(views), 3)) for _ in range(70)]
    for size, nodes in ranges:
        for node in nodes:
            add_replicas(views[node], 1, size)
    assert views[1].disk.fullness() > 1
    for _ in range(8):
        moves = 0
        for size, nodes in ranges:
            others = [other for other in views.values() if other.node not in nodes]
            if change := choose_change(
                [views[node] for node in nodes], others, Zone(), balance=True, range_bytes=size
            ):
                nodes[nodes.index(change.remove)] = change.add
                add_replicas(views[change.remove], -1, size)
                add_replicas(views[change.add], 1, size)
                moves += 1
    mean_fullness = 3 * sum(size for size, _ in ranges) / 11_100
    assert not moves and max(node.disk.fullness() for node in views.values()) < mean_fullness + 0.15


def test_replica_repair_uses_a_nearly_full_node_only_if_no_other_node_has_room():
    voters = [view(1, 10, 90), view(2, 10, 90), NodeView(3, dead=True)]
    filling, roomy = view(4, 80, 20, replicas=1), view(5, 100, 900, replicas=9)
    assert choose_change(voters, [filling, roomy], Zone(), balance=True) == (Reason.REPAIR, 5, 3)
    assert choose_change(voters, [filling], Zone(), balance=True) == (Reason.REPAIR, 4, 3)


@pytest.mark.slow
def test_replicas_move_off_a_node_before_its_small_disk_is_full():
    world = PlaceWorld(4, 7)
    world.sql("UPDATE t SET v = repeat('x', 20000)")
    world.until(lambda: [len(node.store.slots) for node in world.running()] == [6] * 4)
    small = world.node(2)
    set_free_space(world, 2, LOG_ROOM_BYTES_MIN + 700_000)
    world.until(lambda: small.engine.disk_bytes() < 700_000)
    world.wait(3)  # Leaders learn of it from the next report.
    assert small.store.capacity.has_room
    world.assert_consistent()
    before = world.ranges()
    world.wait(10)
    assert world.ranges() == before
