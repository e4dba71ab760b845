"""A node that was away for longer than the others keep log entries or versions, and comes back."""

from __future__ import annotations

import pytest

from tests.support.cluster.lagging import applied, fall_behind, follower
from tests.support.cluster.lease_world import LeaseWorld

KEPT_S = 10
"""Longer than the simulated nodes keep versions."""


@pytest.fixture
def world() -> LeaseWorld:
    world = LeaseWorld()
    world.at(1, "CREATE TABLE t (k int PRIMARY KEY, v int)", "INSERT INTO t VALUES (1, 1)")
    return world


def test_a_start_that_waits_longer_than_versions_are_kept_serves_in_the_end(world: LeaseWorld) -> None:
    """It asks for a lease, not for the rows of when it began to wait."""
    away = follower(world)
    host = world.hosts[away - 1]
    host.kill()
    world.isolate(away)
    host.start()
    world.wait(KEPT_S)
    assert not host.ready
    world.rejoin(away)
    for _ in range(100):
        if not host.ready:
            world.wait(0.1)
    assert world.at(away, "SELECT v FROM t") == [(1,)]


def test_a_look_at_the_catalog_that_waits_so_long_is_made_anew(world: LeaseWorld) -> None:
    """The last step of a start: does the cluster have its first rows?"""
    away = follower(world)
    world.isolate(away)
    look = world.start(world.node(away).sql.start())
    world.wait(KEPT_S)
    assert not look.done()
    world.rejoin(away)
    world.finish(look)


@pytest.mark.parametrize("answer_only", [False, True], ids=["stream", "answer"])
def test_a_peer_whose_snapshot_or_its_answer_is_lost_is_served_again_at_once(
    world: LeaseWorld, monkeypatch: pytest.MonkeyPatch, answer_only: bool
) -> None:
    """Raft sends a peer nothing else while a snapshot is under way: that it is lost must be said."""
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
        world.network.block([(away, leader)])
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
