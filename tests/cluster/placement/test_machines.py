"""The processes of one machine count as one place for a replica (rule G16)."""

from tests.support.cluster.lease_world import LeaseWorld
from tests.support.cluster.placement_world import PlaceWorld
from txndb.cluster.placement.allocator import NodeView, choose_change
from txndb.cluster.policy import Zone


def on_machines(*names):
    return [f"txndb.machine={name}" for name in names]


def test_one_machine_spreads_single_replicas_and_further_machines_add_copies(monkeypatch):
    def join(world, number):  # a process does not get a replica of range 1
        world.hosts[number - 1].start()
        world._until_ready(world.hosts[number - 1])

    monkeypatch.setattr(LeaseWorld, "join", join)
    world = PlaceWorld(2, ranges=4, spare=2, localities=on_machines(*"aabc"))
    world.until(lambda: sorted(world.holders()) == [[1], [1], [2], [2]])
    world.wait(2)
    assert not world.node(1).health.troubles
    assert world.sql("SELECT sum(missing) FROM txndb_internal.ranges") == [(0,)]
    world.join(3)
    world.join(4)
    world.until(lambda: sorted(world.holders()) == [[1, 3, 4], [1, 3, 4], [2, 3, 4], [2, 3, 4]])
    assert world.refusal("ALTER NODE 3 DECOMMISSION")[0] == "55000"
    world.sql("ALTER NODE 2 DECOMMISSION")
    world.until(lambda: world.holders() == [[1, 3, 4]] * 4 and len(world.running()) == 3)
    world.must_be_sound()


def test_a_further_machine_counts_for_more_than_an_even_share_of_regions():
    def view(node, region, machine):
        return NodeView(node, (f"region={region}", *on_machines(machine)), live=True, is_eligible=True)

    voters = [view(1, "eu", "a"), view(2, "eu", "b"), view(3, "us", "c")]
    others = [view(4, "us", "c"), view(5, "eu", "d")]
    assert choose_change(voters, others, Zone(num_replicas=4), balance=True).add == 5
    assert choose_change(voters, others[:1], Zone(num_replicas=4), balance=True) is None


def test_a_large_machine_has_one_vote_on_clocks():
    world = LeaseWorld(started=6, machines=6, localities=on_machines(*"abcaaa"))
    for number in (1, 4, 5, 6):
        world.hosts[number - 1].clock.jump(5_000_000)
    world.wait(5)
    assert [number for number in range(1, 7) if not world.node(number).clock.contradicted] == [2, 3]


def test_a_large_machine_that_is_lost_is_replaced():
    world = PlaceWorld(7, localities=on_machines(*"abcdccc"), rebalance=False)
    for number in (3, 5, 6, 7):
        world.hosts[number - 1].kill()
    world.until(lambda: world.holders() == [[1, 2, 4]])
