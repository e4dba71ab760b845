"""Tests that a node survives corrupt frames (batches of messages between nodes) that the checksum failed to catch.

The test records the frames of a small cluster that runs SQL, changes some bytes, and delivers them again. A node may
drop, reject or answer such a frame, but no handler may raise, and every node must still serve the same data.
Deliberately forged frames are out of scope, because TLS prevents them.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from random import Random

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from tests.support.cluster.lease_world import LeaseWorld
from tests.support.fuzz.baseline import BASELINE_SETUP, read_baseline
from tests.support.fuzz.budget import budget
from tests.support.fuzz.damage import damaged
from txndb.cluster.wire.messages import KvRequest, decode_frame
from txndb.primitives.ids import NodeId
from txndb.ranges import api

pytestmark = pytest.mark.fuzz

Frame = tuple[int, NodeId, bytes]
"""A recorded batch of messages between two nodes, as (receiving node, sending node, encoded payload)."""


def record_frames() -> tuple[LeaseWorld, list[Frame]]:
    """Run a short workload, and return the cluster and the frames that its nodes received."""
    world = LeaseWorld()
    frames: list[Frame] = []

    def record(number: int, deliver: Callable[[NodeId, bytes], None], sender: NodeId, payload: bytes) -> None:
        if not any(is_split(item) for item in decode_frame(payload)):
            frames.append((number, sender, payload))
        deliver(sender, payload)

    for number in (1, 2, 3):
        node = world.node(number)
        node.on_message = partial(record, number, node.on_message)  # type: ignore[method-assign]
    world.at(2, *BASELINE_SETUP, "ALTER TABLE kept SPLIT AT VALUES (5)")
    world.at(3, "BEGIN", "UPDATE kept SET b = 'y' WHERE a IN (1, 9)", "SELECT count(*) FROM kept", "COMMIT")
    world.wait(1)
    for number in (1, 2, 3):
        del world.node(number).on_message
    return world, frames


def is_split(item: object) -> bool:
    """Return whether a message is a request to split a range.

    The test does not corrupt these. With a changed range id such a request would still be valid, so the node would
    append it to the Raft log.
    """
    return isinstance(item, KvRequest) and isinstance(item.request, api.SplitAt)


@budget(4, by_seed=True)
@given(st.integers(0, 2**32))
@example(2)
@example(40)
@example(292)
@example(377)
def test_corrupt_network_frame_from_a_peer_does_not_crash_the_node_or_change_data(seed: int) -> None:
    rng = Random(seed)
    world, frames = record_frames()
    before = read_baseline(world)
    for _ in range(60):
        number, sender, payload = rng.choice(frames)
        world.hosts[number - 1].incarnation.call_soon(
            world.node(number).on_message, sender, damaged(rng, payload)
        )
        world.loop.run_until_us(world.loop.now_us)
        if rng.random() < 0.1:
            world.wait(0.1)
    assert read_baseline(world) == before
