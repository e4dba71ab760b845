"""Range merges, including node failures during a merge (rules R2 and G14)."""

import pytest

from tests.support.cluster.placement_world import PlaceWorld
from txndb.cluster.options import RaftOptions
from txndb.cluster.placement.merge_queue import MergeQueue
from txndb.encoding.keys import META, META_END, SYSTEM, prefix_end
from txndb.primitives.ids import TIMESTAMP_MAX
from txndb.ranges import api
from txndb.sim.options import SHORT_LOGS
from txndb.storage import mvcc

pytestmark = pytest.mark.slow


def before_the_merge(monkeypatch, do):
    """Run `do` once, just before a range merge, when all replicas of the right-hand range are frozen.

    Return a function that tells whether `do` has run.
    """
    repeat_until_idle, due = MergeQueue._repeat_until_idle, [do]

    async def intercepted(self, key, request):
        if isinstance(request, api.Merge) and due:
            due.pop()()
        return await repeat_until_idle(self, key, request)

    monkeypatch.setattr(MergeQueue, "_repeat_until_idle", intercepted)
    return lambda: not due


def test_ranges_on_different_nodes_merge_except_at_manual_split_points():
    world = PlaceWorld(5, 4, range_merge_after=1_000_000)
    world.wait(6)
    assert len(world.ranges()) == 4 and world.holders()[1:] != world.holders()[:-1]
    world.sql("ALTER TABLE t UNSPLIT ALL", "ALTER TABLE t SPLIT AT VALUES (50)")
    world.until(lambda: len(world.ranges()) == 2)
    world.wait(3)
    world.assert_consistent()
    assert [row[1] for row in world.sql("SHOW RANGES FROM TABLE t")] == [None, "/t/t_pkey/50"]
    engine = world.node(world.node(1).descriptors()[0].nodes()[0]).engine
    assert len(mvcc.scan(engine, META, META_END, TIMESTAMP_MAX, limit=9, bytes_max=9999).rows) == 3


def test_G14_range_frozen_for_a_merge_serves_again_after_its_leader_dies(monkeypatch):
    world = PlaceWorld(3, 2, range_merge_after=1_000_000)
    frozen = before_the_merge(monkeypatch, lambda: world.isolate(1))
    world.sql("ALTER TABLE t UNSPLIT AT VALUES (50)")
    world.until(frozen)
    world.hosts[0].kill()
    assert world.at(2, "UPDATE t SET v = '' WHERE k = 99 RETURNING k") == [(99,)]
    assert len(world.node(2).store.descriptors()) == 3
    world.rejoin(1)
    world.restart(1)
    world.assert_consistent()


@pytest.mark.parametrize("again", [False, True], ids=["merged", "split again"])
@pytest.mark.parametrize("raft", [RaftOptions(), RaftOptions(**SHORT_LOGS)], ids=["log", "snapshot"])
def test_G14_node_that_missed_a_merge_catches_up(monkeypatch, raft, again):
    world = PlaceWorld(3, 2, raft=raft, range_merge_after=1_000_000)
    before_the_merge(monkeypatch, lambda: world.isolate(3))
    world.sql("ALTER TABLE t UNSPLIT ALL")
    world.until(lambda: len(world.ranges()) == 1)
    frozen = world.node(3).store.descriptor_of(3)
    world.sql(*["ALTER TABLE t SPLIT AT VALUES (50)"] * again, "UPDATE t SET v = 'new'")
    assert not world.ranges()[0].precedes(frozen)  # Otherwise the stale replica would be unfrozen.
    world.wait(4)
    world.rejoin(3)
    world.assert_consistent()
    assert 3 not in world.node(3).store.slots


@pytest.mark.parametrize("after_us", [0, 500, 1_000, 2_000, 4_000, 12_000])
def test_P3_merge_completes_after_all_nodes_lose_power(monkeypatch, after_us):
    world = PlaceWorld(3, 2, range_merge_after=1)
    frozen = before_the_merge(monkeypatch, lambda: None)
    world.sql("ALTER TABLE t UNSPLIT ALL")
    world.until(frozen, step_s=0.0002)
    world.loop.run_until_us(world.loop.now_us + after_us)
    for host in world.hosts:
        host.power_off()
        host.start()
    world.until(lambda: len(world.running()) == 3 and len(world.ranges()) == 1)
    world.assert_consistent()


def test_K1_range_merge_waits_until_locks_are_released():
    world = PlaceWorld(3, 2, range_merge_after=1_000_000)
    world.sql("BEGIN", "UPDATE t SET v = '' WHERE k = 1")
    world.at(2, "ALTER TABLE t UNSPLIT ALL")
    world.wait(4)
    assert len(world.ranges()) == 2 and world.at(2, "SELECT k FROM t WHERE k = 99") == [(99,)]
    world.sql("COMMIT")
    world.until(lambda: len(world.ranges()) == 1)


@pytest.mark.quick
def test_R1_delayed_duplicate_split_request_does_not_revive_a_merged_range():
    world = PlaceWorld(3, 2, range_merge_after=1)
    right, sender = world.ranges()[1], world.node(1).sender
    world.sql("ALTER TABLE t UNSPLIT ALL")
    world.until(lambda: len(world.ranges()) == 1)
    world.sql("ALTER TABLE t SPLIT AT VALUES (25)")
    late = sender.send(right.start, api.SplitAt(right.start, right.range_id), sender.deadline_us())
    world.finish(world.hosts[0].incarnation.spawn(late))
    world.wait(0.5)
    assert sorted(world.node(1).store.slots) == [one.range_id for one in world.node(1).descriptors()]
    world.assert_consistent()


@pytest.mark.parametrize("restart", [False, True], ids=["running", "restarted"])
@pytest.mark.parametrize("range_id", [2, 3], ids=["left", "right"])
def test_G5_replica_that_was_uninitialized_during_a_merge_is_cleaned_up(monkeypatch, range_id, restart):
    world = PlaceWorld(3, 2, range_merge_after=1)
    before_the_merge(monkeypatch, lambda: world.isolate(3))
    world.sql("ALTER TABLE t UNSPLIT ALL")
    world.until(lambda: len(world.ranges()) == 1)
    store = world.node(3).store
    world.hosts[2].incarnation.call_soon(lambda: store.lifecycle.uninitialize(store.slots[range_id]))
    world.finish(world.hosts[2].incarnation.spawn(store.writer.sync()))
    world.rejoin(3)
    if restart:
        world.restart(3)
    world.assert_consistent()
    world.until(lambda: sorted(world.node(3).store.slots) == [1, 2], 6)


def test_G14_refused_range_merge_is_retried_with_backoff():
    # Rebalancing is off because a new leader would reset the backoff.
    world = PlaceWorld(3, 2, range_merge_after=1, rebalance=False)
    world.sql("BEGIN", "UPDATE t SET v = 'y' WHERE k = 1")
    world.at(2, "ALTER TABLE t UNSPLIT ALL")
    before = world.ranges()[0].generation
    world.wait(30)
    assert 2 <= world.ranges()[0].generation - before <= 8


def test_G14_merge_into_range_1_is_not_blocked_by_its_own_meta_index_write():
    """Regression test for a merge into range 1 that blocked itself (found by simulation seed 6410).

    A merge first freezes the right-hand range, and that step updated the range's row in the meta index (the map from
    keys to ranges, stored in range 1). A long commit wait kept the row locked, and the lock in range 1 blocked the
    merge.
    """
    world = PlaceWorld(3, range_merge_after=1)
    first, process, cut = world.node(1), world.hosts[0].incarnation, prefix_end(SYSTEM)
    world.finish(process.spawn(first.split_queue.split(cut)))
    world.wait(1)
    for node in world.running():
        node.clock.error_bound_us = node.clock.latest_bound_us = 1_000_000
    world.finish(process.spawn(first.sql.control.unsplit([cut])))
    world.until(lambda: len(first.descriptors()) == 2)
    world.assert_consistent()
