"""Work that concerns a quiescent range still happens, although reads do not wake it and most rounds do not visit it."""

import pytest

from tests.support.cluster.duties import without_garbage_collection
from tests.support.cluster.placement_world import ROWS, PlaceWorld
from txndb.cluster.placement import placement
from txndb.cluster.replicas.store import active_ranges

pytestmark = pytest.mark.slow

LAST_ROW = f"k = {ROWS - 1}"


def idle_world(monkeypatch, range_count=2, batch_size=200):
    """Return three idle nodes, of which the first leads all ranges."""
    monkeypatch.setattr(active_ranges, "BATCH_SIZE", batch_size)
    without_garbage_collection(monkeypatch)
    world = PlaceWorld(3, range_count, rebalance=False)
    world.wait(8)
    return world


def last_slot(world, number):
    """Return a node's replica of the range that holds the last row."""
    return world.node(number).store.slots[world.ranges()[-1].range_id]


def test_long_lock_wait_does_not_depose_a_quiescent_leader(monkeypatch):
    world = idle_world(monkeypatch)
    raft = last_slot(world, 1).replica.raft
    term = raft.term
    holder = world.connect(2)
    world.execute(holder, "BEGIN", f"SELECT FROM t WHERE {LAST_ROW} FOR UPDATE")
    waiting = world.start(world.connect(3).execute(f"UPDATE t SET v = 'new' WHERE {LAST_ROW}"))
    world.wait(20)
    assert not waiting.done()
    assert raft.term == term
    world.execute(holder, "COMMIT")
    world.finish(waiting)


@pytest.mark.parametrize("number", [1, 2], ids=["leader", "follower"])
def test_replica_that_discards_its_data_while_quiescent_is_rebuilt(monkeypatch, number):
    world = idle_world(monkeypatch)
    slot = last_slot(world, number)
    assert slot.replica.raft.quiesced
    assert world.node(number).store.lifecycle.uninitialize(slot)
    world.until(lambda: slot.replica.state is not None, 20)
    world.assert_consistent()


def test_rounds_that_a_large_cluster_skips_hide_no_range_from_placement(monkeypatch):
    world = idle_world(monkeypatch, range_count=6, batch_size=4)
    monkeypatch.setattr(placement, "MEMBERS_PER_SKIPPED_ROUND", 2)
    node = world.node(1)
    world.wait(10)
    seen = set()
    monkeypatch.setattr(
        node.placement._lease_balancer,
        "run",
        lambda leaders, views: seen.update(replica.range_id for replica in leaders),
    )
    world.wait(20)
    assert seen == set(node.store.slots)


@pytest.mark.quick
def test_write_stall_delays_the_first_write_to_an_idle_range(monkeypatch):
    world = idle_world(monkeypatch, range_count=20, batch_size=1)
    store = world.node(1).store
    world.until(lambda: last_slot(world, 1).replica not in store.active.leaders_in_use())
    monkeypatch.setattr(store.engine, "is_behind", lambda: True)
    world.wait(0.1)
    writing = world.start(world.session.execute(f"UPDATE t SET v = 'new' WHERE {LAST_ROW}"))
    world.wait(0.5)
    assert not writing.done()


def test_node_without_a_trusted_clock_first_transfers_the_leases_that_requests_need(monkeypatch):
    world = idle_world(monkeypatch, range_count=20, batch_size=1)
    session = world.connect(2)
    query = f"SELECT k FROM t WHERE {LAST_ROW}"
    world.execute(session, query)
    world.wait(3)
    bad_clock = world.node(1).clock
    monkeypatch.setattr(type(bad_clock), "within_bound", lambda clock: clock is not bad_clock)
    reading = world.start(session.execute(query))
    world.until(lambda: not last_slot(world, 1).replica.is_serving, 3)
    assert world.finish(reading).rows == [(ROWS - 1,)]
