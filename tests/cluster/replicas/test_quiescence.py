"""Idle ranges quiesce, and keep their leases through node heartbeats (rule Z2). A write or a lost leader wakes them."""

from __future__ import annotations

import pytest

from tests.support.cluster.duties import without_garbage_collection
from tests.support.cluster.lease_world import TABLES_RANGE, LeaseWorld
from txndb.raft.core import Raft
from txndb.sim.run import Request, run_seed

pytestmark = pytest.mark.slow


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


def table_replicas(world):
    return [world.node(number).store.slots[TABLES_RANGE].replica for number in (1, 2, 3)]


def table_leader(world):
    return next(number for number, replica in enumerate(table_replicas(world), 1) if replica.is_serving)


@pytest.fixture
def wakings(monkeypatch):
    """The replicas of the table's range that have woken."""
    wake, woken = Raft._wake, []

    def note(raft):
        if raft.options.group == TABLES_RANGE:
            woken.append(raft.id)
        wake(raft)

    monkeypatch.setattr(Raft, "_wake", note)
    return woken


@pytest.fixture
def quiet_world(monkeypatch):
    """An idle cluster whose garbage collection wakes no range."""
    without_garbage_collection(monkeypatch)
    world = idle_world()
    world.wait(5)
    return world


@pytest.mark.parametrize("gateway", [1, 2, 3])
def test_z2_reads_and_locks_wake_no_range(quiet_world, wakings, gateway):
    for _ in range(5):
        assert quiet_world.at(gateway, "SELECT v FROM t") == [(1,)]
        quiet_world.at(gateway, "BEGIN", "SELECT FROM t WHERE k = 1 FOR UPDATE", "ROLLBACK")
        quiet_world.wait(1.5)
    assert wakings == []


def test_z2_isolated_quiescent_leader_loses_its_lease_and_steps_down(quiet_world):
    leader = table_leader(quiet_world)
    replica = table_replicas(quiet_world)[leader - 1]
    quiet_world.at(leader, "TABLE t")
    assert replica.raft.quiesced and replica.lease_valid()
    quiet_world.isolate(leader)
    other = 1 + leader % 3
    quiet_world.at(other, "UPDATE t SET v = 2")
    assert not replica.lease_valid()
    quiet_world.node(leader).store.process_outputs(replica)
    quiet_world.rejoin(leader)
    assert quiet_world.at(leader, "SELECT v FROM t") == [(2,)]


def test_z2_restarted_follower_is_covered_again(quiet_world, wakings):
    leader = table_leader(quiet_world)
    restarted, lost = (number for number in (1, 2, 3) if number != leader)
    quiet_world.hosts[restarted - 1].kill()
    quiet_world.restart(restarted)
    quiet_world.wait(5)
    quiet_world.hosts[lost - 1].kill()
    quiet_world.wait(5)
    wakings.clear()
    assert quiet_world.at(leader, "SELECT v FROM t") == [(1,)]
    assert wakings == []


@pytest.mark.quick
def test_ranges_of_a_single_node_quiesce():
    world = LeaseWorld(started=1)
    world.at(1, "CREATE TABLE t (k int PRIMARY KEY)", "INSERT INTO t VALUES (1)")
    world.wait(0.6)
    assert world.node(1).store.slots[TABLES_RANGE].replica.raft.quiesced
    assert world.at(1, "INSERT INTO t VALUES (2)", "SELECT count(*) FROM t") == [(2,)]


@pytest.mark.quick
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


@pytest.mark.long(reason="It repeats the simulations with another setting.")
def test_simulation_passes_when_ranges_quiesce_after_one_tick(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("txndb.ranges.replica.QUIESCE_US", 0)
    quiesce, quiesced = Raft.quiesce, []

    def note(raft: Raft, *args: object) -> object:
        result = quiesce(raft, *args)
        quiesced.append(raft.quiesced)
        return result

    monkeypatch.setattr(Raft, "quiesce", note)
    report, _ = run_seed(Request(seconds=4), 3)
    assert report.ok, report.violation
    assert any(quiesced)
