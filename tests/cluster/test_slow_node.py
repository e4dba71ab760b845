"""A node whose event loop runs late says so, gives up its leases, and blames no other node (rule A3)."""

from __future__ import annotations

from random import Random

import pytest

from tests.support.cluster.lease_world import LeaseWorld
from txndb.clock import TimeSource
from txndb.cluster.loop_watch import PROBLEM, LoopWatch
from txndb.cluster.placement.fitness import Fitness

PERIOD_US = 50_000


class ManualTime(TimeSource):
    def __init__(self):
        self.now_us = 0
        self.used_us = 0

    def monotonic_us(self):
        return self.now_us

    def processor_us(self):
        return self.used_us


@pytest.mark.parametrize(
    ("delays_ms", "core_share", "is_slow"),
    [
        ([0] * 100, 0.01, False),
        ([100] * 40, 1.0, False),
        ([400] * 10, 1.0, True),
        ([50] * 12, 0.02, True),
        ([0] * 10 + [60_000], 0.0, False),
        ([0] * 10 + [900] * 3, 1.0, False),
        ([50] * 40 + [0] * 12, 0.02, False),
        ([50] * 40 + [10] * 9, 0.02, True),
        (([50] * 5 + [10] * 9) * 2 + [50] * 5, 0.02, True),
        (([50] * 5 + [10] * 18) * 4 + [50] * 5, 0.02, False),
        ([25] * 14 + [41] * 6, 0.02, True),
        ([25] * 14, 0.02, False),
    ],
    ids=[
        *("idle", "busy", "overloaded", "starved", "suspended once", "a few long steps", "recovered"),
        *("starved with one better window", "starved every other window", "starved now and then"),
        *("mildly starved for long", "mildly starved for a second"),
    ],
)
def test_which_delays_make_a_node_slow(delays_ms, core_share, is_slow):
    time = ManualTime()
    watch = LoopWatch(time, PERIOD_US)
    watch.on_tick()
    for delay_ms in delays_ms:
        elapsed_us = PERIOD_US + 1000 * delay_ms
        time.now_us += elapsed_us
        time.used_us += round(core_share * elapsed_us)
        watch.on_tick()
    assert watch.is_slow == is_slow


@pytest.mark.slow
def test_starved_node_names_itself_and_gives_up_its_leases():
    world = LeaseWorld()
    world.at(2, "CREATE TABLE t (k int PRIMARY KEY)")
    starved = world.node(1)
    world.hosts[0].incarnation.starve(0.02, 400)
    for key in range(10):
        world.at(2, f"INSERT INTO t VALUES ({key})")
        world.wait(1)
    assert not list(starved.store.leaders())
    assert starved.health.troubles == {"slow": PROBLEM} and starved.health.warnings() == [PROBLEM]
    assert starved.health.quorum_error() is None
    assert world.node(2).health.troubles["slow peers"] == "slow nodes, whose event loops run late: node 1"
    world.run(world.connect(3).execute("INSERT INTO t VALUES (10)"), bound_s=0.2)


@pytest.mark.slow
def test_node_that_resumes_does_not_count_its_suspension_as_silence_of_its_peers():
    world = LeaseWorld()
    node = world.node(3)
    world.wait(2)
    world.pause(3)
    for peer in (1, 2):  # It has just asked them, and their answers wait in its sockets.
        node.clock_keeper.watch.silent_since_us[peer] = node.env.time.monotonic_us()
    world.wait(6)
    assert node.health.present() == {1, 2, 3} and node.health.quorum_error() is None


def test_unfit_followers_do_not_leave_the_election_to_their_silent_leader(monkeypatch):
    world = LeaseWorld()
    world.at(2, "CREATE TABLE t (k int PRIMARY KEY)")
    world.wait(1)
    update = Fitness._update_probation
    monkeypatch.setattr(
        Fitness,
        "_update_probation",
        lambda self, is_failing, now_us: update(self, self._node.node != 1, now_us),
    )
    world.wait(1)
    assert world.node(2).store.resources.unfit == {2, 3} and world.node(1).store.leads_first_range()
    world.network.forget_connections(1, Random(1))
    world.run(world.node(2).sender.describe(b"", world.node(2).sender.deadline_us()), bound_s=1.8)
