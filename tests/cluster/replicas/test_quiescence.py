"""Idle ranges quiesce and give up their lease. A request or the loss of the leader wakes them (rule L3)."""

from __future__ import annotations

import pytest

from tests.support.cluster.lease_world import LeaseWorld
from txndb.primitives.ids import RangeId
from txndb.raft.core import Raft
from txndb.sim.run import Request, run_seed


@pytest.fixture(autouse=True)
def quiesce_quickly(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make idle ranges stop their Raft heartbeats (quiesce) after only six ticks.

    That is less than the interval between garbage collections, which would otherwise keep the ranges awake.
    """
    monkeypatch.setattr("txndb.ranges.replica.QUIESCE_TICKS", 6)


def quiesced_flags(world: LeaseWorld, number: int) -> list[bool]:
    return [slot.replica.raft.quiesced for slot in world.node(number).store.slots.values()]


def leader_of_range_1(world: LeaseWorld) -> int:
    return next(n for n in (1, 2, 3) if any(r.range_id == 1 for r in world.node(n).store.leaders()))


def idle_world() -> LeaseWorld:
    world = LeaseWorld()
    world.at(1, "CREATE TABLE t (k int PRIMARY KEY, v int)", "INSERT INTO t VALUES (1, 1)")
    for _ in range(600):  # Ranges quiesce only after catalog lease renewals stop.
        if all(all(quiesced_flags(world, n)) for n in (1, 2, 3)):
            return world
        world.wait(0.1)
    raise AssertionError("the ranges did not quiesce")


def test_l3_quiesced_range_has_no_lease_until_it_contacts_a_quorum() -> None:
    world = idle_world()
    leader = leader_of_range_1(world)
    raft = world.node(leader).store.slots[RangeId(1)].replica.raft
    assert raft.lease_until_us == 0
    world.isolate(leader)  # The leader must not serve until it hears from a quorum.
    replica = world.node(leader).store.slots[RangeId(1)].replica
    assert not replica.lease_valid()
    assert raft.lease_until_us == 0
    world.rejoin(leader)
    assert world.at(leader, "SELECT v FROM t") == [(1,)]


def test_idle_cluster_quiesces_and_a_statement_wakes_it() -> None:
    world = idle_world()
    assert world.at(2, "SELECT v FROM t") == [(1,)]
    assert not all(quiesced_flags(world, leader_of_range_1(world)))


def test_write_succeeds_after_the_leader_of_a_quiesced_range_is_killed() -> None:
    world = idle_world()
    leader = leader_of_range_1(world)
    other = 1 + leader % 3
    world.hosts[leader - 1].kill()
    assert world.at(other, "INSERT INTO t VALUES (2, 2) RETURNING v") == [(2,)]


def test_killed_quiesced_leader_is_replaced_without_any_request() -> None:
    """The followers of a quiesced range wake up and hold an election when their connection to the leader closes."""
    world = idle_world()
    leader = leader_of_range_1(world)
    world.hosts[leader - 1].kill()
    world.wait(5)
    others = [n for n in (1, 2, 3) if n != leader]
    assert any(r.range_id == 1 for n in others for r in world.node(n).store.leaders())


def test_write_succeeds_after_the_leader_of_a_quiesced_range_is_isolated() -> None:
    world = idle_world()
    leader = leader_of_range_1(world)
    other = 1 + leader % 3
    world.isolate(leader)
    assert world.at(other, "INSERT INTO t VALUES (2, 2) RETURNING v") == [(2,)]


@pytest.mark.breadth(reason="It repeats the gate's simulations with another setting.")
def test_simulation_passes_when_ranges_quiesce_after_one_tick(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("txndb.ranges.replica.QUIESCE_TICKS", 1)
    quiesce, quiesced = Raft.quiesce, []

    def note(raft: Raft, *args: object) -> object:
        result = quiesce(raft, *args)
        quiesced.append(raft.quiesced)
        return result

    monkeypatch.setattr(Raft, "quiesce", note)
    report, _ = run_seed(Request(seconds=4), 3)
    assert report.ok, report.violation
    assert any(quiesced)
