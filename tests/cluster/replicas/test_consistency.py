"""The consistency checker detects a diverged replica, and rebuilds it if a quorum of replicas agree."""

import pytest

from tests.support.cluster.placement_world import PlaceWorld
from txndb.cluster.replicas import consistency
from txndb.encoding.keys import KEY_MAX, LIVE, TABLES
from txndb.ranges.command import ChecksumCommand
from txndb.storage.engine import WriteBatch

pytestmark = pytest.mark.slow


def lose_a_row(world, number):
    engine, batch = world.node(number).engine.physical, WriteBatch()
    batch.delete(list(engine.iterate(LIVE + TABLES, KEY_MAX))[number][0])
    engine.write(batch)


@pytest.mark.parametrize("number", [1, 3], ids=["leader", "follower"])
def test_diverged_replica_is_quarantined_and_rebuilt(number):
    world = PlaceWorld(consistency_check_interval=1_000_000)
    world.until(lambda: world.node(1).metrics()["txndb_consistency_checks_total"])
    assert not world.log_lines_with("differ")
    lose_a_row(world, number)
    world.assert_consistent()
    quarantined = {node.node: node.metrics()["txndb_replicas_quarantined_total"] for node in world.running()}
    assert quarantined == {1: 0, 2: 0, 3: 0, number: 1}


@pytest.mark.quick
def test_no_replica_is_quarantined_if_no_quorum_agrees():
    world = PlaceWorld(consistency_check_interval=1_000_000)
    for number in (1, 2):
        lose_a_row(world, number)
    world.until(lambda: world.log_lines_with("no majority has the same checksum"))
    world.wait(1)
    assert not world.log_lines_with("quarantined")


@pytest.fixture
def steps(monkeypatch):
    """Make each row a step of a checksum, and return the list of the checksums' steps on all nodes."""
    monkeypatch.setattr(consistency, "STEP_BYTES", 100)
    taken, running_checksums = [], consistency.running_checksums

    def counted(pairs):
        for checksum in running_checksums(pairs):
            taken.append(pairs)
            yield checksum

    monkeypatch.setattr(consistency, "running_checksums", counted)
    return taken


def start_checks(world):
    """Start a check of each range that holds rows. Node 1 leads them all."""
    node = world.node(1)

    async def propose():
        for descriptor in world.ranges():
            replica = node.store.slots[descriptor.range_id].replica
            node.store.propose(replica, ChecksumCommand(replica.leaseholder.term, descriptor.generation))

    world.run(propose())


def test_checksums_together_keep_to_their_share_on_leaders_and_followers(steps):
    world = PlaceWorld(ranges=3, consistency_check_interval=0, rebalance=False)
    for host in world.hosts:
        host.clock.work_us = 10_000
    start_checks(world)
    world.wait(3)
    assert 3 * 28 <= len(steps) <= 3 * 34


def test_follower_that_takes_much_longer_than_the_leader_is_still_compared(steps):
    world = PlaceWorld(consistency_check_interval=0, rebalance=False)
    for host, work_us in zip(world.hosts, (1_500, 1_500, 12_000), strict=True):
        host.clock.work_us = work_us
    lose_a_row(world, 3)
    start_checks(world)
    world.until(lambda: world.node(3).metrics()["txndb_replicas_quarantined_total"])


def test_follower_that_is_behind_with_its_checksums_begins_no_more(steps, monkeypatch):
    monkeypatch.setattr(consistency, "RUNNING_MAX", 2)
    world = PlaceWorld(ranges=4, consistency_check_interval=0, rebalance=False)
    world.hosts[2].clock.work_us = 1_000
    world.hosts[1].clock.work_us = 1_000
    start_checks(world)
    world.wait(2)
    assert len(set(steps)) == 4 + 2 + 2
