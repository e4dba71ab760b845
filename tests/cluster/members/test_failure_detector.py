"""Failure detection and clock comparison in clusters too large for every node to probe all others (F1 to F3)."""

from collections import Counter
from random import Random

import pytest

from tests.support.cluster.lease_world import LeaseWorld
from tests.support.cluster.placement_world import PlaceWorld
from txndb.cluster.members import failure_detector
from txndb.cluster.members.failure_detector import PROBES, FailureDetector
from txndb.cluster.wire.messages import Report
from txndb.sim.nemesis import both

pytestmark = pytest.mark.slow

SECOND = 1_000_000


def run_rounds(detectors, rounds, reaches):
    """Run `rounds` rounds in which every failure detector probes its peers.

    A probe and its reply are delivered only if `reaches(sender, receiver)` is true.
    """
    for _ in range(rounds):
        for me, detector in detectors.items():
            detector.next_round(detectors.keys() - {me}, (), SECOND)
            for other in detector.probed:
                if reaches(me, other):
                    detectors[other].on_heard(me, detector.suspects)
                    detector.on_heard(other, detectors[other].suspects)


def hundred_detectors(seed):
    detectors = {node: FailureDetector(Random(seed * 1000 + node)) for node in range(100)}
    run_rounds(detectors, 30, lambda *_: True)
    return detectors


@pytest.mark.parametrize("seed", range(3))
def test_hundred_nodes_detect_a_failure_within_nine_rounds_and_a_recovery_within_one(seed):
    detectors = hundred_detectors(seed)
    assert all(len(one.probed) == PROBES and not one.suspects for one in detectors.values())
    run_rounds(detectors, 9, lambda *pair: 7 not in pair)
    others = [one for node, one in detectors.items() if node != 7]
    assert all(one.suspects.keys() == {7} and 4 * SECOND <= one.suspects[7] <= 9 * SECOND for one in others)
    run_rounds(detectors, 1, lambda *_: True)
    assert not any(one.suspects for one in others)


def test_broken_link_makes_only_its_two_ends_suspect_each_other():
    detectors = hundred_detectors(1)
    run_rounds(detectors, 60, lambda *pair: set(pair) != {1, 2})
    assert {node: list(one.suspects) for node, one in detectors.items() if one.suspects} == {1: [2], 2: [1]}


@pytest.mark.quick
def test_gossip_cannot_overstate_how_long_a_node_has_been_silent():
    detector = FailureDetector(Random(1))
    detector.on_heard(2, {})
    detector.on_heard(3, {2: 500 * SECOND})
    detector.next_round([2, 3], (), SECOND)
    detector.next_round([2, 3], (), SECOND)
    assert detector.suspects[2] == SECOND


@pytest.fixture
def one_probe(monkeypatch):
    monkeypatch.setattr(failure_detector, "PROBES", 1)


def reports_sent(world, monkeypatch, seconds):
    sent, node = Counter(), world.node(1)
    send = node.send
    monkeypatch.setattr(node, "send", lambda to, item: (sent.update([type(item)]), send(to, item)))
    world.wait(seconds)
    return sent[Report]


def test_idle_node_sends_status_reports_to_only_a_few_peers(one_probe, monkeypatch):
    world = LeaseWorld(started=6, machines=6)
    world.wait(3)
    assert 10 <= reports_sent(world, monkeypatch, 10) <= 25


def test_replicas_move_off_a_paused_node_but_not_off_a_node_with_one_broken_link(one_probe):
    world = PlaceWorld(6, rebalance=False)
    world.network.block(both(1, 2))
    world.wait(10)
    assert world.holders() == [[1, 2, 3]]
    world.network.unblock(both(1, 2))
    world.pause(3)
    world.until(lambda: 3 not in world.holders()[0], seconds=12)


def test_only_the_node_with_the_wrong_clock_stops_serving(one_probe):
    world = LeaseWorld(started=6, machines=6)
    world.hosts[4].clock.jump(5 * SECOND)
    world.wait(2)
    for _ in range(20):
        world.wait(0.5)
        assert [number for number in range(1, 7) if world.node(number).clock.contradicted] == [5]


def test_full_disk_status_is_broadcast_without_waiting_for_probes(monkeypatch):
    monkeypatch.setattr(failure_detector, "PROBES", 0)
    world = LeaseWorld()
    world.wait(2)
    full = world.node(3).store.capacity
    monkeypatch.setattr(type(full), "has_room", property(lambda capacity: capacity is not full))
    world.wait(3)
    assert world.node(1).store.resources.full_peers == world.node(2).store.resources.full_peers == {3}
