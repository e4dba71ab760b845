"""Placement evens out processor time, and then stays still (rule N10)."""

import asyncio
from collections import Counter
from random import Random

import pytest

from tests.support.cluster.placement_world import ROWS, PlaceWorld
from txndb.cluster.placement.allocator import NodeView, choose_change, choose_change_for_load, choose_leader
from txndb.cluster.placement.load import RangeLoad
from txndb.cluster.placement.store_pool import levels_of
from txndb.cluster.policy import Zone
from txndb.ranges.processor_time import ProcessorTime


class Model:
    """Ranges on nodes, to which the allocator's decisions apply at once. A range's first node leads it."""

    def __init__(self, node_count, loads, seed=1):
        self.rng = Random(seed)
        self.nodes = {
            number: NodeView(number, live=True, is_eligible=True, has_spare_capacity=True)
            for number in range(1, node_count + 1)
        }
        self.ranges = [([1, 2, 3], load) for load in loads]
        self.clients_follow = False
        self.count()

    def count(self):
        for view in self.nodes.values():
            held = [load for holders, load in self.ranges if view.node in holders]
            led = [self.load_of(*one) for one in self.ranges if one[0][0] == view.node]
            view.replicas, view.leases = len(held), len(led)
            view.replica_us = sum(load.replica_us for load in held)
            view.lease_us = sum(load.lease_us for load in led)
            view.local_lease_us = sum(load.lease_us for load in led if load.main_gateway == view.node)
            view.group_replicas = Counter(load.group_id for load in held if load.group_id)
            view.group_leases = Counter(load.group_id for load in led if load.group_id)

    def load_of(self, holders, load):
        return load._replace(main_gateway=holders[0]) if self.clients_follow else load

    def step(self, holders, load):
        leases, replicas = levels_of(self.nodes)
        load = self.load_of(holders, load)._replace(leases=leases, replicas=replicas)
        leader, *followers = (self.nodes[number] for number in holders)
        others = [view for view in self.nodes.values() if view.node not in holders]
        change = None
        if successor := choose_leader(leader, followers, Zone(), load, balance=True):
            holders.sort(key=lambda number: number != successor.node)
        elif change := (
            not load.is_idle and choose_change_for_load(leader, followers, others, Zone(), 0, load)
        ) or choose_change([*followers, leader], others, Zone(), balance=True, load=load):
            holders[:] = [number for number in holders if number != change.remove] + [change.add]
        else:
            return False
        self.count()
        return True

    def settle(self):
        for _ in range(40):
            if not sum(self.step(*one) for one in self.rng.sample(self.ranges, len(self.ranges))):
                return
        raise AssertionError("the ranges keep moving")

    def busy_leases(self):
        return [
            sum(h[0] == number and bool(load.lease_us) for h, load in self.ranges) for number in self.nodes
        ]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("clients_follow", [False, True])
def test_busy_buckets_spread_evenly_whatever_the_idle_ones_do(seed, clients_follow):
    model = Model(9, [RangeLoad(10_000, 4_000, group_id=7)] * 36 + [RangeLoad(group_id=7)] * 28, seed)
    model.clients_follow = clients_follow
    model.settle()
    assert model.busy_leases() == [4] * 9
    assert max(view.replica_us for view in model.nodes.values()) <= 13 * 4_000


@pytest.mark.parametrize("seed", range(12))
def test_any_mixture_of_ranges_comes_to_rest(seed):
    rng = Random(seed)
    count = rng.randint(3, 8)
    loads = []
    for _ in range(rng.randint(1, 30)):
        lease_us = rng.choice((0, 0, 1_000, 8_000, 40_000, 300_000))
        gateway = rng.choice((None, None, 1, rng.randint(1, count))) if lease_us else None
        loads.append(RangeLoad(lease_us, lease_us // rng.choice((2, 50)), gateway, rng.choice((0, 0, 7, 8))))
    Model(count, loads, seed).settle()


def test_each_group_is_balanced_by_itself():
    model = Model(6, [RangeLoad(group_id=7)] * 6 + [RangeLoad(group_id=8)] * 12 + [RangeLoad()] * 9)
    model.settle()
    assert {(view.group_replicas[7], view.group_replicas[8]) for view in model.nodes.values()} == {(3, 6)}
    assert max(view.group_leases[8] for view in model.nodes.values()) <= 3


def test_replicas_and_leases_go_to_the_nodes_of_their_clients():
    loads = [RangeLoad(10_000, 4_000, main_gateway=1 + number % 6, group_id=7) for number in range(24)]
    model = Model(6, loads)
    model.settle()
    assert [holders[0] for holders, _ in model.ranges] == [load.main_gateway for load in loads]


@pytest.mark.parametrize(("lease_us", "kept"), [(10_000, 6), (100_000, 2)])
def test_a_gateway_keeps_its_leases_only_while_they_take_little_of_its_time(lease_us, kept):
    model = Model(3, [RangeLoad(lease_us, 0, main_gateway=1)] * 6)
    model.settle()
    assert model.busy_leases()[0] == kept


def test_a_lease_stays_in_the_region_of_its_clients():
    model = Model(3, [RangeLoad(100_000, 0, main_gateway=2, group_id=7)] * 6)
    for view in model.nodes.values():
        view.locality = (f"region={view.node}",)
    model.settle()
    assert model.busy_leases() == [0, 6, 0]


def test_sampled_steps_give_the_rate_of_all_steps():
    class Source:
        used_us = now_us = 0

        def monotonic_us(self):
            return self.now_us

        def thread_us(self):
            return self.used_us

        def work(self, cost_us):
            self.used_us += cost_us

    source = Source()
    time = ProcessorTime(source)
    for step_count, seconds in ((2000, 1), (10, 60), (0, 60)):
        for _ in range(seconds):
            for step in range(step_count):
                time.measure(source.work, (20, 180)[step % 2])
            source.now_us += 1_000_000
            time.end_period(source.now_us)
        assert time.rate_us == pytest.approx(100 * step_count, rel=0.02, abs=10)


def loaded(world, statements_of):
    """Let a client on each node run five transactions a second, on nodes so slow that this keeps one of them busy."""

    async def work(connection, rng):
        while True:
            for statement in statements_of(rng):
                await connection.execute(statement)
            await asyncio.sleep(0.2)

    for host in world.hosts:
        host.clock.work_us = 5_000
        world.start(work(world.connect(host.machine), Random(host.machine)))


@pytest.mark.slow
def test_a_slow_cluster_spreads_one_busy_range_over_all_nodes_and_then_stays_still():
    world = PlaceWorld(5)
    loaded(world, lambda rng: [f"UPDATE t SET v = '' WHERE k = {rng.randrange(ROWS)}"])

    def shares():
        return [
            share
            for (share,) in world.sql("SELECT sum(lease_cpu) FROM txndb_internal.range_load GROUP BY node_id")
        ]

    def layout():
        return world.sql("SELECT range_id, leaseholder, replicas FROM txndb_internal.ranges")

    world.until(lambda: max(shares()) < 0.3 * sum(shares()), 60, 2)
    for _ in range(4):
        before = layout()
        world.wait(15)
        if layout() == before:
            break
    assert layout() == before
    assert len(shares()) == 5
    assert min(shares()) / sum(shares()) > 0.1 and max(shares()) / sum(shares()) < 0.33


@pytest.mark.slow
def test_a_busy_range_whose_commits_span_it_is_named_with_advice():
    world = PlaceWorld()
    update = "UPDATE t SET v = '' WHERE k IN ({}, {})"
    loaded(world, lambda rng: [update.format(rng.randrange(20), rng.randrange(80, ROWS))])
    named = "SELECT FROM txndb_internal.range_load WHERE range_id = 2 AND indivisible AND lease_cpu > 0.05"
    world.until(lambda: world.sql(named), 60, 2)
    assert "CREATE TABLESPACE" in world.log_lines_with("range 2 keeps its node busy")[0]
    assert len(world.ranges()) == 1


@pytest.mark.slow
def test_two_equally_busy_ranges_on_three_nodes_are_not_split():
    world = PlaceWorld(ranges=2)
    loaded(world, lambda rng: [f"UPDATE t SET v = '' WHERE k = {rng.randrange(ROWS)}"] * 2)
    world.wait(25)
    assert len(world.ranges()) == 2
    assert (
        len(world.sql("SELECT FROM txndb_internal.range_load WHERE range_id > 1 AND lease_cpu > 0.03")) == 2
    )
