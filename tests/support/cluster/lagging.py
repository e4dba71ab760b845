"""Helpers that make a Raft follower's log fall behind the leader's log."""

from __future__ import annotations

import pytest

from tests.support.cluster.lease_world import TABLES_RANGE, LeaseWorld
from txndb.cluster.options import RaftOptions


def leader_of_tables(world: LeaseWorld) -> int:
    return next(
        n for n in (1, 2, 3) if any(r.range_id == TABLES_RANGE for r in world.node(n).store.leaders())
    )


def follower(world: LeaseWorld) -> int:
    return 1 + leader_of_tables(world) % 3


def applied(world: LeaseWorld, number: int) -> int:
    """Return the last Raft index that a node has applied for the tables, or 0 if its replica is uninitialized."""
    state = world.node(number).store.slots[TABLES_RANGE].replica.state
    return state.applied_index if state is not None else 0


def fall_behind(world: LeaseWorld, monkeypatch: pytest.MonkeyPatch) -> tuple[int, int]:
    """Isolate a follower of the tables until it needs a snapshot. Return the leader's and follower's node numbers."""
    leader, away = leader_of_tables(world), follower(world)
    monkeypatch.setattr(world.node(leader).store.compactor, "_options", RaftOptions(keep_entries=0))
    world.isolate(away)
    writer = world.connect(leader)
    for k in range(300):
        world.execute(writer, f"INSERT INTO t VALUES ({k + 2}, 0)")
    log = world.node(leader).store.slots[TABLES_RANGE].log
    for _ in range(200):
        if log.first_index() > applied(world, away):
            break
        world.wait(0.1)
    assert log.first_index() > applied(world, away) + 1
    return leader, away
