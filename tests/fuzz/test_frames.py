"""Frames between members with damage that no checksum found: dropped, refused or answered, never an exception.

Real frames of a small cluster are recorded while it runs SQL; bytes of them are changed and handed to a node again. Who
speaks for a member can lie in ways that no check finds (that is what TLS is for); what is tested is that nothing
a decoder accepts makes a handler raise, and that afterwards every node answers, from data that is as it was.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from random import Random

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from tests.support.cluster.lease_world import LeaseWorld
from tests.support.fuzz.baseline import MAKE, kept
from tests.support.fuzz.budget import budget
from tests.support.fuzz.damage import damaged
from txndb.cluster.wire.messages import KvRequest, decode_frame
from txndb.ids import NodeId
from txndb.ranges import api

pytestmark = pytest.mark.fuzz

Frame = tuple[int, NodeId, bytes]
"""Bytes that mean something in msgpack: nil, wide integers, ends of ranges."""


def recorded() -> tuple[LeaseWorld, list[Frame]]:
    """A cluster, and the frames of its short life."""
    world = LeaseWorld()
    frames: list[Frame] = []

    def record(number: int, deliver: Callable[[NodeId, bytes], None], sender: NodeId, payload: bytes) -> None:
        if not any(is_split(item) for item in decode_frame(payload)):
            frames.append((number, sender, payload))
        deliver(sender, payload)

    for number in (1, 2, 3):
        node = world.node(number)
        node.on_message = partial(record, number, node.on_message)  # type: ignore[method-assign]
    world.at(2, *MAKE, "ALTER TABLE kept SPLIT AT VALUES (5)")
    world.at(3, "BEGIN", "UPDATE kept SET b = 'y' WHERE a IN (1, 9)", "SELECT count(*) FROM kept", "COMMIT")
    world.wait(1)
    for number in (1, 2, 3):
        del world.node(number).on_message
    return world, frames


def is_split(item: object) -> bool:
    """A split that names another range's id is a lie that its log then holds, not damage."""
    return isinstance(item, KvRequest) and isinstance(item.request, api.SplitAt)


@budget(4, by_seed=True)
@given(st.integers(0, 2**32))
@example(2)
@example(40)
@example(292)
@example(377)
def test_no_frame_makes_a_handler_raise(seed: int) -> None:
    rng = Random(seed)
    world, frames = recorded()
    before = kept(world)
    for _ in range(60):
        number, sender, payload = rng.choice(frames)
        world.hosts[number - 1].incarnation.call_soon(
            world.node(number).on_message, sender, damaged(rng, payload)
        )
        world.loop.run_until_us(world.loop.now_us)
        if rng.random() < 0.1:
            world.wait(0.1)
    assert kept(world) == before
