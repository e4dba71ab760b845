"""Messages queued for a peer in one event loop iteration are sent in one network frame, up to a size limit."""

from __future__ import annotations

from typing import Any, cast

import pytest

from tests.support.cluster.store_world import ME, THIRD, StoreWorld
from txndb.cluster.wire.calls import FRAME_BYTES_GOAL, Calls
from txndb.cluster.wire.messages import Item, KvResponse, RaftEnvelope, decode_frame
from txndb.primitives.ids import NodeId, RangeId, Timestamp
from txndb.raft.types import KIND_NORMAL, Append, Entry
from txndb.ranges import api
from txndb.resources.limits import ANSWER_BYTES_MAX, FRAME_BYTES_MAX, ROW_BYTES_MAX


class FakeTransport:
    """A fake transport that records the frames sent."""

    def __init__(self) -> None:
        self.frames: list[bytes] = []

    def send(self, to: NodeId, frame: bytes) -> None:
        self.frames.append(frame)


def append(index: int, size: int) -> RaftEnvelope:
    entries = [Entry(index, 1, KIND_NORMAL, bytes(size))]
    return RaftEnvelope(RangeId(1), Append(THIRD, ME, 1, index - 1, 1, entries, 0, 0))


def frames_of(*items: Item) -> list[bytes]:
    """Queue the messages for one peer in a single event loop iteration, and return the network frames sent."""
    world, wire = StoreWorld(), FakeTransport()

    async def queue() -> None:
        calls = Calls(cast(Any, wire), world.time)
        for item in items:
            calls.send(NodeId(3), item)

    world.run(queue())
    return wire.frames


def test_messages_queued_together_share_one_frame() -> None:
    items = [append(index, 100) for index in range(1, 9)]
    frames = frames_of(*items)
    assert [decode_frame(frame) for frame in frames] == [items]


@pytest.mark.slow
def test_messages_exceeding_the_frame_size_are_split_into_frames_in_order() -> None:
    """An oversized frame would be dropped entirely, including its heartbeats and responses."""
    size = FRAME_BYTES_GOAL // 5
    items = [append(1, 10), *[append(index, size) for index in range(2, 9)], append(9, 2 * FRAME_BYTES_GOAL)]
    frames = frames_of(*items)
    assert [item for frame in frames for item in decode_frame(frame)] == items
    assert all(len(frame) <= FRAME_BYTES_GOAL for frame in frames[:-1])
    assert len(decode_frame(frames[-1])) == 1


def values(number: int, count: int, size: int) -> KvResponse:
    return KvResponse(number, api.Values(b"", [bytes(size)] * count, Timestamp(0)))


@pytest.mark.slow
def test_oversized_response_is_replaced_by_an_error() -> None:
    """A response that exceeds the frame size limit cannot be sent.

    Without an error in its place, the caller would retry until it timed out.
    """
    small, row = values(1, 3, 10), values(3, 1, ROW_BYTES_MAX)
    frames = frames_of(small, values(2, 11, FRAME_BYTES_MAX // 10), row)
    first, refused, last = (item for frame in frames for item in decode_frame(frame))
    assert (first, last) == (small, row)
    assert refused == KvResponse(2, api.ANSWER_TOO_LARGE)
    assert all(len(frame) <= ANSWER_BYTES_MAX for frame in frames)
