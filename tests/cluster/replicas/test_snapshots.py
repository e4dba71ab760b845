"""Tests of sending Raft snapshots: queueing, disconnected peers, and a change of Raft term before a
snapshot is sent.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Any, cast

import pytest

from tests.support.cluster.store_world import FIRST, ME, TERM, THIRD, StoreWorld, descriptor, lead, node_over
from txndb.cluster.node import Node
from txndb.primitives.ids import NodeId, ReplicaId
from txndb.raft.types import Append, AppendResponse, HeartbeatResponse, PreVoteResponse, Role, VoteResponse
from txndb.ranges.replica import Replica

WHOLE = descriptor(1, b"a", b"z")


def show_an_empty_log(world: StoreWorld, range_id: int = 1) -> None:
    """Make node 3 report an empty Raft log to the leader, so that the leader must send it a Raft snapshot."""
    world.step(range_id, AppendResponse(ME, THIRD, TERM, 10, 0, True, 0, 0))


class FakeTransport:
    """A fake network transport that records the recipients of Raft snapshots and drops all other messages."""

    def __init__(self) -> None:
        self.taken: list[NodeId] = []
        self.in_progress = 0
        self.clear = asyncio.Event()
        """Snapshots are blocked until this event is set."""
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
        """Drop the frame."""


def sender(world: StoreWorld) -> tuple[Node, FakeTransport]:
    """Return a node that uses the store of `world`, and the fake transport through which it sends snapshots."""
    wire = FakeTransport()
    world.transport = cast(Any, wire)
    return node_over(world), wire


def test_raft_snapshot_cancelled_before_its_task_starts_is_sent_again() -> None:
    """The task that sends a Raft snapshot is canceled before it starts, because the receiver disconnects.

    Such a task never runs its coroutine, so code outside the task must report the failure to Raft. Otherwise Raft would
    wait for the snapshot forever and send the follower no entries.
    """
    world = StoreWorld(WHOLE)
    node, wire = sender(world)
    replica = lead(world)

    def start_and_lose_the_peer(of: Replica, to: ReplicaId) -> None:
        node.start_snapshot(of, to)
        node.on_unreachable(NodeId(3))

    world.snapshot_wanted = start_and_lose_the_peer
    show_an_empty_log(world)
    world.settle()
    assert not wire.taken and not node.placement.sender.in_progress

    world.snapshot_wanted = node.start_snapshot
    world.step(1, HeartbeatResponse(ME, THIRD, TERM, world.loop.now_us, 0))
    world.settle()
    assert wire.taken == [3] and not node.placement.sender.in_progress
    assert [peer.state for peer in replica.raft.status().peers if peer.replica == THIRD] == ["probe"]


def queue_four_snapshots() -> tuple[StoreWorld, Node, FakeTransport]:
    """Set up a node that leads four ranges and must send node 3 a Raft snapshot of each.

    The returned transport blocks the snapshots until its `clear` event is set.
    """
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


def test_raft_snapshots_are_sent_one_at_a_time() -> None:
    """Sending several Raft snapshots at once would delay transaction commits (rule G8)."""
    world, node, wire = queue_four_snapshots()
    assert wire.in_progress == 1
    wire.clear.set()
    world.settle()
    assert wire.taken == [3] * 4 and not node.placement.sender.in_progress


def test_queued_raft_snapshots_are_requested_again_after_the_peer_reconnects() -> None:
    world, node, wire = queue_four_snapshots()
    world.loop.call_soon(node.on_unreachable, NodeId(3))
    world.settle()
    assert not wire.in_progress and not node.placement.sender.in_progress
    wire.clear.set()
    for range_id in range(1, 5):
        world.step(range_id, HeartbeatResponse(ME, THIRD, TERM, world.loop.now_us, 0))
    world.settle()
    assert wire.taken == [3] * 4


@pytest.mark.parametrize("again", [False, True], ids=["follows", "leads again"])
def test_raft_snapshot_is_sent_only_in_the_term_in_which_it_was_requested(again: bool) -> None:
    """Regression test: Raft requested a snapshot before a log flush, and the node sent it afterwards, labeled with
    a newer term in which it was no longer leader.

    The receiver mistook the sender for that term's leader, and rejected the real leader's appends.
    """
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


def test_raft_snapshot_requested_during_a_log_flush_is_sent_after_the_flush() -> None:
    world = StoreWorld(WHOLE)
    replica = lead(world)
    replica.raft.propose(b"", world.loop.now_us)
    show_an_empty_log(world)
    world.settle()
    assert f"snapshot to {THIRD}" in world.story
