"""A node that fails again and again cannot use up a range's replica ids."""

from __future__ import annotations

import pytest

from tests.support.cluster.placement_world import PlaceWorld
from txndb.cluster.placement import replicate_queue, setbacks
from txndb.cluster.placement.setbacks import Setbacks
from txndb.cluster.wire.messages import Member
from txndb.primitives.ids import NodeId
from txndb.raft.core import Raft

NODE = NodeId(4)
MINUTE_US = 60_000_000


def _wasted_ids(step_us: int, steps: int, *, restarts: bool, ids_are_short: bool = False) -> int:
    """Count the learners on a node that fails one in every step in which it has not been skipped."""
    record = Setbacks()
    count = 0
    for step in range(steps):
        member = Member(NODE, step if restarts else 0, "")
        record.observe([member], step * step_us)
        now_us = (step + 1) * step_us - 1
        if NODE not in record.skipped(now_us, ids_are_short=ids_are_short):
            record.on_failed_learner(member, now_us)
            count += 1
    return count


@pytest.mark.parametrize("life_us", [MINUTE_US // 6, 5 * MINUTE_US, 600 * MINUTE_US])
def test_endless_crash_loop_wastes_only_a_few_ids(life_us):
    assert _wasted_ids(life_us, 5_000, restarts=True) < 20


def test_process_whose_learners_keep_failing_cannot_take_the_last_ids():
    assert _wasted_ids(70 * MINUTE_US, 5_000, restarts=False) == 5_000
    assert _wasted_ids(70 * MINUTE_US, 5_000, restarts=False, ids_are_short=True) < 30


def test_repaired_node_gets_replicas_soon_and_is_forgiven_after_a_day():
    record = Setbacks()
    for _ in range(20):
        record.on_failed_learner(Member(NODE, 1, ""), 0)
    restarted = [Member(NODE, 2, "")]
    record.observe(restarted, 0)
    assert (record.skipped(0), record.skipped(1_000_000)) == ({NODE}, set())
    record.observe(restarted, setbacks.FORGOTTEN_AFTER_US + 1)
    record.observe([Member(NODE, 3, "")], setbacks.FORGOTTEN_AFTER_US + 2)
    assert record.skipped(setbacks.FORGOTTEN_AFTER_US + 2) == set()


@pytest.mark.slow
def test_node_that_crashes_whenever_it_receives_a_replica_must_run_ever_longer_for_the_next(monkeypatch):
    monkeypatch.setattr(replicate_queue, "LEARNER_TIMEOUT_US", 500_000)
    world = PlaceWorld(nodes=3, spare=1, rebalance=False)
    world.join(4)
    may_promote = Raft.may_promote
    monkeypatch.setattr(Raft, "may_promote", lambda raft, learner: False)
    world.sql("ALTER RANGE default CONFIGURE ZONE USING num_replicas = 5")
    lives_s = []
    for _ in range(6):
        started_us = world.loop.now_us
        world.until(lambda: world.ranges()[0].learners)
        lives_s.append((world.loop.now_us - started_us) / 1e6)
        world.hosts[3].kill()
        world.until(lambda: not world.ranges()[0].learners)
        world.hosts[3].start()
    assert lives_s[-1] >= 8, lives_s
    monkeypatch.setattr(Raft, "may_promote", may_promote)
    world.until(lambda: world.holders() == [[1, 2, 3, 4]])
