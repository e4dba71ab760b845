"""Nodes on one machine form one failure domain, which holds at most one replica of each range (rule G16)."""

import pytest

from tests.support.cluster.lease_world import LeaseWorld
from tests.support.cluster.placement_world import PlaceWorld
from txndb.cluster.placement.allocator import NodeView, choose_change
from txndb.cluster.policy import Zone

pytestmark = pytest.mark.slow


def on_machines(*names):
    return [f"txndb.machine={name}" for name in names]


def test_ranges_have_one_replica_per_machine_as_machines_are_added(monkeypatch):
    def join(world, number):  # Do not wait for a replica of range 1: the node may get none.
        world.hosts[number - 1].start()
        world._until_ready(world.hosts[number - 1])

    monkeypatch.setattr(LeaseWorld, "join", join)
    world = PlaceWorld(2, ranges=3, spare=2, localities=on_machines(*"aabc"))

    def holders():
        return sorted(sorted(one.sure_nodes()) for one in world.node(1).descriptors())

    world.until(lambda: holders() == [[1], [1], [2], [2]])
    world.wait(2)
    assert not world.node(1).health.troubles
    assert world.sql("SELECT sum(missing) FROM txndb_internal.ranges") == [(0,)]
    world.join(3)
    world.join(4)
    world.until(lambda: holders() == [[1, 3, 4], [1, 3, 4], [2, 3, 4], [2, 3, 4]])
    assert world.refusal("ALTER NODE 3 DECOMMISSION")[0] == "55000"
    world.sql("ALTER NODE 2 DECOMMISSION")
    world.until(lambda: holders() == [[1, 3, 4]] * 4 and len(world.running()) == 3)
    world.assert_consistent()


@pytest.mark.quick
def test_allocator_prefers_a_machine_without_a_replica_over_balance_between_regions():
    def view(node, region, machine):
        return NodeView(node, (f"region={region}", *on_machines(machine)), live=True, is_eligible=True)

    voters = [view(1, "eu", "a"), view(2, "eu", "b"), view(3, "us", "c")]
    others = [view(4, "us", "c"), view(5, "eu", "d")]
    assert choose_change(voters, others, Zone(num_replicas=4), balance=True).add == 5
    assert choose_change(voters, others[:1], Zone(num_replicas=4), balance=True) is None


def test_nodes_of_one_machine_are_counted_as_one_clock_in_clock_comparisons():
    world = LeaseWorld(started=6, machines=6, localities=on_machines(*"abcaaa"))
    for number in (1, 4, 5, 6):
        world.hosts[number - 1].clock.jump(5_000_000)
    world.wait(5)
    assert [number for number in range(1, 7) if not world.node(number).clock.contradicted] == [2, 3]


def test_replicas_are_replaced_when_a_machine_with_most_nodes_dies():
    world = PlaceWorld(7, localities=on_machines(*"abcdccc"), rebalance=False)
    for number in (3, 5, 6, 7):
        world.hosts[number - 1].kill()
    world.until(lambda: world.holders() == [[1, 2, 4]])
