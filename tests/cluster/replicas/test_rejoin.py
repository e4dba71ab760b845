"""A node rejoins after its peers have truncated their Raft logs or garbage-collected old MVCC versions."""

from __future__ import annotations

import pytest

from tests.support.cluster.lagging import applied, fall_behind, follower
from tests.support.cluster.lease_world import LeaseWorld

BEYOND_GC_TTL_S = 10
"""A duration longer than the GC TTL of the simulated nodes."""


@pytest.fixture
def world() -> LeaseWorld:
    world = LeaseWorld()
    world.at(1, "CREATE TABLE t (k int PRIMARY KEY, v int)", "INSERT INTO t VALUES (1, 1)")
    return world


@pytest.mark.slow
def test_node_starts_after_being_isolated_for_longer_than_the_gc_ttl(world: LeaseWorld) -> None:
    """A node starts while it is cut off from its peers, and stays cut off for longer than old MVCC versions are kept.

    Once reconnected, it must not read at a timestamp that it chose earlier, because those versions have been
    garbage-collected.
    """
    away = follower(world)
    host = world.hosts[away - 1]
    host.kill()
    world.isolate(away)
    host.start()
    world.wait(BEYOND_GC_TTL_S)
    assert not host.ready
    world.rejoin(away)
    for _ in range(100):
        if not host.ready:
            world.wait(0.1)
    assert world.at(away, "SELECT v FROM t") == [(1,)]


def test_startup_catalog_read_is_retried_after_waiting_longer_than_the_gc_ttl(world: LeaseWorld) -> None:
    """The last step of startup reads the catalog to check whether the cluster is bootstrapped.

    It must retry if its snapshot has become too old.
    """
    away = follower(world)
    world.isolate(away)
    look = world.start(world.node(away).sql.start())
    world.wait(BEYOND_GC_TTL_S)
    assert not look.done()
    world.rejoin(away)
    world.finish(look)


@pytest.mark.slow
@pytest.mark.parametrize("answer_only", [False, True], ids=["stream", "answer"])
def test_follower_catches_up_promptly_after_a_raft_snapshot_or_its_reply_is_lost(
    world: LeaseWorld, monkeypatch: pytest.MonkeyPatch, answer_only: bool
) -> None:
    """While a Raft snapshot is in flight, the leader sends the follower no log entries.

    If the snapshot or its reply is lost, the node must therefore tell Raft, or the follower would never catch up.
    """
    leader, away = fall_behind(world, monkeypatch)
    writer = world.connect(leader)
    world.rejoin(away)
    sender = world.node(leader).placement.sender
    for _ in range(50_000):
        if sender.in_progress:
            break
        world.loop.run_until_us(world.loop.now_us + 100)
    assert sender.in_progress
    if answer_only:
        world.network.block([(away, other) for other in (1, 2, 3) if other != away])
    else:
        world.isolate(away)
    for _ in range(100):
        if away not in world.node(leader).live_peers:
            break
        world.wait(0.1)
    assert away not in world.node(leader).live_peers
    world.rejoin(away)
    world.execute(writer, "INSERT INTO t VALUES (1000, 0)")
    wanted = applied(world, leader)
    world.wait(5)
    assert applied(world, away) >= wanted
