"""Merges, and deaths in the middle of them (R2, G14)."""

import pytest

from tests.support.cluster.placement_world import PlaceWorld
from txndb.cluster.options import RaftOptions
from txndb.cluster.placement.merge_queue import MergeQueue
from txndb.encoding.keys import META, META_END
from txndb.ids import TIMESTAMP_MAX
from txndb.ranges import api
from txndb.sim.options import SHORT_LOGS
from txndb.storage import mvcc


def before_the_merge(monkeypatch, do):
    """Once, when the right is frozen everywhere."""
    repeat_until_idle, due = MergeQueue._repeat_until_idle, [do]

    async def insisting(self, key, request):
        if isinstance(request, api.Merge) and due:
            due.pop()()
        return await repeat_until_idle(self, key, request)

    monkeypatch.setattr(MergeQueue, "_repeat_until_idle", insisting)
    return lambda: not due


def test_only_boundaries_that_nobody_wants_go_wherever_the_replicas_are():
    world = PlaceWorld(5, 4, range_merge_after=1_000_000)
    world.wait(6)
    assert len(world.ranges()) == 4 and world.holders()[1:] != world.holders()[:-1]
    world.sql("ALTER TABLE t UNSPLIT ALL", "ALTER TABLE t SPLIT AT VALUES (50)")
    world.until(lambda: len(world.ranges()) == 2)
    world.wait(3)
    world.must_be_sound()
    assert [row[1] for row in world.sql("SHOW RANGES FROM TABLE t")] == [None, "/t/t_pkey/50"]
    engine = world.node(world.holders()[0][0]).engine
    assert len(mvcc.scan(engine, META, META_END, TIMESTAMP_MAX, limit=9, bytes_max=9999).rows) == 2


def test_G14_a_frozen_range_thaws_when_its_leader_dies(monkeypatch):
    world = PlaceWorld(3, 2, range_merge_after=1_000_000)
    frozen = before_the_merge(monkeypatch, lambda: world.isolate(1))
    world.sql("ALTER TABLE t UNSPLIT AT VALUES (50)")
    world.until(frozen)
    world.hosts[0].kill()
    assert world.at(2, "UPDATE t SET v = '' WHERE k = 99 RETURNING k") == [(99,)]
    assert len(world.node(2).store.descriptors()) == 2
    world.rejoin(1)
    world.restart(1)
    world.must_be_sound()


@pytest.mark.parametrize("again", [False, True], ids=["merged", "split again"])
@pytest.mark.parametrize("raft", [RaftOptions(), RaftOptions(**SHORT_LOGS)], ids=["log", "snapshot"])
def test_G14_a_node_misses_the_merge(monkeypatch, raft, again):
    world = PlaceWorld(3, 2, raft=raft, range_merge_after=1_000_000)
    before_the_merge(monkeypatch, lambda: world.isolate(3))
    world.sql("ALTER TABLE t UNSPLIT ALL")
    world.until(lambda: len(world.ranges()) == 1)
    frozen = world.node(3).store.descriptor_of(2)
    world.sql(*["ALTER TABLE t SPLIT AT VALUES (50)"] * again, "UPDATE t SET v = 'new'")
    assert not world.ranges()[0].precedes(frozen)  # which would thaw it
    world.wait(4)
    world.rejoin(3)
    world.must_be_sound()
    assert 2 not in world.node(3).store.slots


@pytest.mark.parametrize("after_us", [0, 500, 1_000, 2_000, 4_000, 12_000])
def test_P3_all_lose_power_around_a_merge(monkeypatch, after_us):
    world = PlaceWorld(3, 2, range_merge_after=1)
    frozen = before_the_merge(monkeypatch, lambda: None)
    world.sql("ALTER TABLE t UNSPLIT ALL")
    world.until(frozen, step_s=0.0002)
    world.loop.run_until_us(world.loop.now_us + after_us)
    for host in world.hosts:
        host.power_off()
        host.start()
    world.until(lambda: len(world.running()) == 3 and len(world.ranges()) == 1)
    world.must_be_sound()


def test_K1_nothing_is_merged_under_a_lock():
    world = PlaceWorld(3, 2, range_merge_after=1_000_000)
    world.sql("BEGIN", "UPDATE t SET v = '' WHERE k = 1")
    world.at(2, "ALTER TABLE t UNSPLIT ALL")
    world.wait(4)
    assert len(world.ranges()) == 2 and world.at(2, "SELECT k FROM t WHERE k = 99") == [(99,)]
    world.sql("COMMIT")
    world.until(lambda: len(world.ranges()) == 1)


def test_R1_a_late_copy_of_a_split_does_not_bring_back_a_merged_range():
    world = PlaceWorld(3, 2, range_merge_after=1)
    right, sender = world.ranges()[1], world.node(1).sender
    world.sql("ALTER TABLE t UNSPLIT ALL")
    world.until(lambda: len(world.ranges()) == 1)
    world.sql("ALTER TABLE t SPLIT AT VALUES (25)")
    late = sender.send(right.start, api.SplitAt(right.start, right.range_id), sender.deadline_us())
    world.finish(world.hosts[0].incarnation.spawn(late))
    world.wait(0.5)
    assert sorted(world.node(1).store.slots) == [one.range_id for one in world.ranges()]
    world.must_be_sound()


@pytest.mark.parametrize("restart", [False, True], ids=["running", "restarted"])
@pytest.mark.parametrize("range_id", [1, 2], ids=["left", "right"])
def test_G5_nothing_is_left_of_a_half_that_was_uninitialized_at_the_merge(monkeypatch, range_id, restart):
    world = PlaceWorld(3, 2, range_merge_after=1)
    before_the_merge(monkeypatch, lambda: world.isolate(3))
    world.sql("ALTER TABLE t UNSPLIT ALL")
    world.until(lambda: len(world.ranges()) == 1)
    store = world.node(3).store
    world.hosts[2].incarnation.call_soon(lambda: store.uninitialize(store.slots[range_id]))
    world.finish(world.hosts[2].incarnation.spawn(store.sync()))
    world.rejoin(3)
    if restart:
        world.restart(3)
    world.must_be_sound()
    world.until(lambda: list(world.node(3).store.slots) == [1], 6)


def test_G14_a_merge_that_is_refused_is_tried_ever_more_rarely():
    world = PlaceWorld(3, 2, range_merge_after=1, rebalance=False)  # each leader counts its own tries
    world.sql("BEGIN", "UPDATE t SET v = 'y' WHERE k = 1")
    world.at(2, "ALTER TABLE t UNSPLIT ALL")
    before = world.ranges()[0].generation
    world.wait(30)
    assert 2 <= world.ranges()[0].generation - before <= 8


def test_G14_a_merge_into_range_1_does_not_stand_in_its_own_way():
    """Seed 6410: the freeze was written to the meta index, and a long commit wait kept that locked."""
    world = PlaceWorld(3, 2, range_merge_after=1)
    for node in world.running():
        node.clock.error_bound_us = node.clock.latest_bound_us = 1_000_000
    world.sql("BEGIN", "UPDATE t SET v = 'y' WHERE k = 1")
    world.at(2, "ALTER TABLE t UNSPLIT ALL")
    world.wait(3)
    world.sql("COMMIT")
    world.until(lambda: len(world.ranges()) == 1)
    world.must_be_sound()
