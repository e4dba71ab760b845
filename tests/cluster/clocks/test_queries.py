"""Members that serve compare their clocks in frames, with the same results as by calls to their addresses."""

from __future__ import annotations

import asyncio
from functools import partial

import pytest

from tests.support.cluster.lease_world import LeaseWorld
from txndb.cluster.clocks import watch
from txndb.cluster.clocks.queries import query_clock
from txndb.cluster.wire.calls import INCARNATION_SHIFT
from txndb.cluster.wire.messages import ClockQuery, ClockReply, SequenceResponse, encode_frame

pytestmark = pytest.mark.slow


def settled_world():
    world = LeaseWorld(seed=3)
    world.wait(3.0)
    return world


def record_calls(world, monkeypatch):
    """Return a list that receives the address of each call of node 1 for another's time."""
    transport = world.node(1).env.transport
    call = transport.call
    addresses = []

    def recorded(address, method, *rest):
        if method == watch.READING.subject:
            addresses.append(address)
        return call(address, method, *rest)

    monkeypatch.setattr(transport, "call", recorded)
    return addresses


def test_healthy_cluster_makes_no_calls(monkeypatch):
    world = settled_world()
    addresses = record_calls(world, monkeypatch)
    world.wait(3.0)
    assert not addresses
    assert set(world.node(1).clock_keeper.watch.serving) == {2, 3}


def test_member_whose_replies_are_held_up_is_called_and_does_not_count_as_silent(monkeypatch):
    world = settled_world()
    addresses = record_calls(world, monkeypatch)
    keeper = world.node(1).clock_keeper
    monkeypatch.setattr(world.node(1).pending_requests, "on_reply", lambda *_: None)
    for _ in range(30):
        world.wait(0.1)
        assert set(keeper.watch.serving) == {2, 3}
        assert not keeper.watch.silent_since_us
    assert len(set(addresses)) == 2


@pytest.mark.parametrize("as_drift", [True, False])
def test_backlog_of_frames_does_not_hide_a_wrong_clock(monkeypatch, as_drift):
    world = settled_world()
    requests = world.node(1).pending_requests
    monkeypatch.setattr(requests, "on_reply", partial(world.loop.call_later, 0.12, requests.on_reply))
    world.hosts[0].clock.jump(-100_000, as_drift=as_drift)
    world.wait(3.0)
    assert not world.node(1).clock.within_bound()


@pytest.mark.quick
def test_reply_counts_only_for_its_own_query_and_sender():
    world = settled_world()
    node = world.node(1)

    async def ask_amid_other_replies():
        asking = asyncio.ensure_future(query_clock(node, 2))
        await asyncio.sleep(0)
        number = max(node.pending_requests._requests)
        of_earlier_process = ClockQuery(node.incarnation - 1, number - (1 << INCARNATION_SHIFT))
        node.on_frame(3, encode_frame([ClockReply(ClockQuery(node.incarnation, number), b"of another node")]))
        node.on_frame(2, encode_frame([ClockReply(of_earlier_process, b"to an earlier process")]))
        node.on_frame(
            2, encode_frame([ClockReply(ClockQuery(node.incarnation, number - 1), b"to an earlier one")])
        )
        node.on_frame(2, encode_frame([SequenceResponse((node.incarnation, number), 2, 1, 1, 1)]))
        return await asking

    assert watch.READING.decode_answer(world.run(ask_amid_other_replies())).node == 2
