"""Snapshots that a leader sends, between the turn in which Raft wants one and the end of the stream."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Any, cast

import pytest

from tests.support.cluster.store_world import FIRST, ME, TERM, THIRD, StoreWorld, descriptor, lead, node_over
from txndb.cluster.node import Node
from txndb.ids import NodeId, ReplicaId
from txndb.raft.types import Append, AppendResponse, HeartbeatResponse, PreVoteResponse, Role, VoteResponse
from txndb.ranges.replica import Replica

WHOLE = descriptor(1, b"a", b"z")


def show_an_empty_log(world: StoreWorld, range_id: int = 1) -> None:
    """Node 3 has nothing: it needs a snapshot."""
    world.step(range_id, AppendResponse(ME, THIRD, TERM, 10, 0, True, 0, 0))


class Wire:
    """A transport that takes every snapshot, and nothing else."""

    def __init__(self) -> None:
        self.taken: list[NodeId] = []
        self.in_progress = 0
        self.clear = asyncio.Event()
        """Until it is set, nothing arrives."""
        self.clear.set()

    async def send_snapshot(self, to: NodeId, header: bytes, chunks: AsyncIterator[bytes]) -> bytes:
        self.in_progress += 1
        try:
            await self.clear.wait()
        finally:
            self.in_progress -= 1
        self.taken.append(to)
        return b"ok"

    def send(self, to: NodeId, frame: bytes) -> None:
        """Lost."""


def sender(world: StoreWorld) -> tuple[Node, Wire]:
    """A node that sends the snapshots its store asks for, and what it sends them with."""
    wire = Wire()
    world.transport = cast(Any, wire)
    return node_over(world), wire


def test_a_snapshot_whose_peer_goes_before_its_first_step_is_sent_again() -> None:
    """A task that is cancelled before it began never enters its coroutine: what must follow its end cannot stand there.
    The follower would have waited for ever, for Raft sends it nothing else meanwhile."""
    world = StoreWorld(WHOLE)
    node, wire = sender(world)
    replica = lead(world)

    def start_and_lose_the_peer(of: Replica, to: ReplicaId) -> None:
        node.start_snapshot(of, to)
        node.on_peer_down(NodeId(3))

    world.snapshot_wanted = start_and_lose_the_peer
    show_an_empty_log(world)
    world.settle()
    assert not wire.taken and not node.placement.sender.in_progress

    world.snapshot_wanted = node.start_snapshot
    world.step(1, HeartbeatResponse(ME, THIRD, TERM, world.loop.now_us, 0))
    world.settle()
    assert wire.taken == [3] and not node.placement.sender.in_progress
    assert [peer.state for peer in replica.raft.status().peers if peer.replica == THIRD] == ["probe"]


def lead_four_to_an_empty_node() -> tuple[StoreWorld, Node, Wire]:
    """Node 3 comes back and lacks everything of four ranges; nothing that it is sent arrives yet."""
    boundaries = b"abcde"
    world = StoreWorld(
        *[descriptor(i + 1, boundaries[i : i + 1], boundaries[i + 1 : i + 2]) for i in range(4)]
    )
    node, wire = sender(world)
    wire.clear.clear()
    world.snapshot_wanted = node.start_snapshot
    for range_id in range(1, 5):
        lead(world, range_id)
        show_an_empty_log(world, range_id)
        world.settle()
    return world, node, wire


def test_a_node_that_lacks_all_is_not_sent_all_at_once() -> None:
    """One at a time, so that commits go on (G8)."""
    world, node, wire = lead_four_to_an_empty_node()
    assert wire.in_progress == 1
    wire.clear.set()
    world.settle()
    assert wire.taken == [3] * 4 and not node.placement.sender.in_progress


def test_snapshots_that_wait_for_their_turn_are_asked_for_again_when_their_peer_was_gone() -> None:
    world, node, wire = lead_four_to_an_empty_node()
    world.loop.call_soon(node.on_peer_down, NodeId(3))
    world.settle()
    assert not wire.in_progress and not node.placement.sender.in_progress
    wire.clear.set()
    for range_id in range(1, 5):
        world.step(range_id, HeartbeatResponse(ME, THIRD, TERM, world.loop.now_us, 0))
    world.settle()
    assert wire.taken == [3] * 4


@pytest.mark.parametrize("again", [False, True], ids=["follows", "leads again"])
def test_a_snapshot_is_sent_only_in_the_term_that_wanted_it(again: bool) -> None:
    """It names its sender as the leader of its term. One that was wanted before a flush and sent behind it named a
    term that another leads: its receiver then took that one's appends for those of an impostor."""
    world = StoreWorld(WHOLE)
    replica = lead(world)
    world.snapshot_wanted = lambda of, to: terms.append((of.raft.role, of.raft.term))
    terms: list[tuple[Role, int]] = []
    replica.raft.propose(b"", world.loop.now_us)
    show_an_empty_log(world)
    world.turn()
    assert world.log_calls.waiting and not terms
    world.step(1, Append(ME, FIRST, TERM + 3, 11, TERM, [], 11, 0))
    if again:
        replica.raft.campaign(world.loop.now_us)
        world.step(1, PreVoteResponse(ME, FIRST, TERM + 4, True))
        world.step(1, VoteResponse(ME, FIRST, TERM + 4, True))
        assert (replica.raft.role, replica.raft.term) == (Role.LEADER, TERM + 4)
    world.settle()
    assert not terms


def test_a_snapshot_that_waits_for_a_flush_is_sent_behind_it() -> None:
    world = StoreWorld(WHOLE)
    replica = lead(world)
    replica.raft.propose(b"", world.loop.now_us)
    show_an_empty_log(world)
    world.settle()
    assert f"snapshot to {THIRD}" in world.story
