"""Replica repair when nodes become unresponsive, die or return (rules G5, G10 and G11)."""

import pytest

from tests.support.cluster.duties import without_garbage_collection
from tests.support.cluster.placement_world import PlaceWorld
from txndb.encoding.keys import KEY_MAX, KEY_MIN, data_span
from txndb.sim.machine.network import NetworkOptions
from txndb.sim.nemesis import both

pytestmark = pytest.mark.slow


def test_G10_a_dead_node_is_replaced_and_deletes_its_stale_replicas_when_it_comes_back():
    world = PlaceWorld(4, 3, rebalance=False)
    world.wait(4)  # Let the ranges quiesce.
    world.hosts[2].kill()
    world.wait(2.5)
    assert world.holders() == [[1, 2, 3]] * 3
    world.until(lambda: world.holders() == [[1, 2, 4]] * 3, 4)
    world.restart(3)
    world.assert_consistent()
    world.wait(0.5)
    assert not world.node(3).store.slots and len(world.node(3).store.log.tombstones()) == 4
    assert not list(world.node(3).engine.iterate(*data_span(KEY_MIN, KEY_MAX)))


def test_G10_unresponsive_leader_of_a_quiesced_range_is_replaced():
    world = PlaceWorld(4, 2, rebalance=False)
    world.wait(4)
    world.pause(1)
    world.until(
        lambda: [sorted(one.sure_nodes()) for one in world.node(2).store.descriptors()] == [[2, 3, 4]] * 3
    )
    world.resume(1)
    world.assert_consistent()


def test_G10_G5_one_broken_link_does_not_cause_replica_removal():
    world = PlaceWorld(5, rebalance=False)
    world.network.block(both(1, 3))
    world.wait(10)
    assert world.holders() == [[1, 2, 3]] and world.node(3).store.descriptors()


@pytest.mark.quick
def test_under_replicated_range_is_reported_and_repaired_when_a_node_joins():
    world = PlaceWorld(3, spare=1)
    world.hosts[2].kill()
    world.wait(6)
    assert world.sql("SHOW RANGES FROM TABLE t WITH DETAILS") == [
        (2, None, None, 1, "{1,2,3}", "{3}", "{}", 1)
    ]
    assert world.sql(
        "SELECT node_id, liveness, state, missing, l.term > 0 FROM txndb_internal.nodes "
        "JOIN txndb_internal.replicas USING (node_id) JOIN txndb_internal.ranges USING (range_id) "
        "LEFT JOIN txndb_internal.leases l USING (range_id, node_id) "
        "WHERE range_id = 2 AND (node_id = ANY (dead) OR node_id = leaseholder) ORDER BY 1"
    ) == [(1, "live", "live", 1, True), (3, "dead", "dead", 1, None)]
    world.join(4)
    world.until(lambda: world.holders() == [[1, 2, 4]], 3)


def test_G11_range_with_the_fewest_live_voters_is_repaired_first():
    world = PlaceWorld(5, spare=1, localities=["zone=home"], rebalance=False)
    world.sql("ALTER RANGE default CONFIGURE ZONE USING lease_preferences = '[[+zone=home]]'")
    world.sql("CREATE TABLE u (k int)", "ALTER TABLE u CONFIGURE ZONE USING num_replicas = 5")
    world.until(lambda: [len(one.sure_nodes()) for one in world.node(1).descriptors()] == [5, 3, 5, 3])
    world.until(lambda: world.leases()[0] == 4)
    world.join(6)
    last = world.ranges()[-1]
    world.hosts[max(last.nodes()) - 1].kill()
    replicate_queue = world.node(1).placement.replicate_queue
    world.until(lambda: replicate_queue.queue, step_s=0.01)
    assert next(iter(replicate_queue.changing)) in (world.ranges()[0].range_id, last.range_id)


def test_ranges_quiesce_while_a_node_is_down_and_the_node_catches_up_on_restart():
    world = PlaceWorld(3, 4)
    world.hosts[2].kill()
    world.sql("UPDATE t SET v = 'new'")
    world.until(lambda: all(world.node(2).store.slots[one].replica.raft.quiesced for one in (2, 3, 4, 5)))
    world.restart(3)
    world.assert_consistent()


def test_quiesced_ranges_are_repaired_despite_infrequent_background_checks(monkeypatch):
    monkeypatch.setattr("txndb.cluster.replicas.store.active_ranges.BATCH_SIZE", 1)
    without_garbage_collection(monkeypatch)
    world = PlaceWorld(4, 6, rebalance=False)
    world.until(lambda: not any(node.store.active.awake for node in world.running()))
    world.pause(1)
    world.until(lambda: len(world.node(4).store.descriptors()) == 7)
    world.resume(1)
    world.assert_consistent()


def test_adding_a_replica_that_fills_the_targets_disk_is_retried_with_backoff(monkeypatch):
    world = PlaceWorld(4, rebalance=False)
    small = world.node(4).store
    monkeypatch.setattr(
        type(small.capacity),
        "has_room",
        property(lambda capacity: capacity is not small.capacity or not small.slots),
    )
    monkeypatch.setattr("txndb.raft.core.Raft.may_promote", lambda raft, learner: False)
    before = world.ranges()[0].next_sequence
    world.hosts[2].kill()
    world.wait(60)
    assert 3 <= world.ranges()[0].next_sequence - before <= 8


def test_G5_a_quiescent_replica_that_missed_its_removal_is_deleted():
    world = PlaceWorld(4, 2, rebalance=False)
    world.wait(4)
    range_id = world.ranges()[-1].range_id
    assert world.node(3).store.slots[range_id].replica.raft.quiesced
    world.node(1).placement.replicate_queue.pinned[range_id] = (1, 2, 4)
    world.network.options = NetworkOptions(datagram=True)  # Frames are lost, and no connection breaks.
    world.isolate(3)
    world.node(1).placement.replicate_queue.survey()
    world.wait(0.3)  # The outage is too short for node 3 to notice.
    world.rejoin(3)
    world.until(lambda: range_id not in world.node(3).store.slots, 10)
