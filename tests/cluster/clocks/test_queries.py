"""Members that serve compare their clocks in frames, with the same results as by calls to their addresses."""

from __future__ import annotations

import asyncio
from functools import partial

import pytest

from tests.support.cluster.lease_world import LeaseWorld
from txndb.cluster.clocks import watch
from txndb.cluster.wire.messages import ClockQuery, ClockReply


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
        if method == watch.METHOD:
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
    monkeypatch.setattr(keeper.queries, "on_reply", lambda sender, reply: None)
    for _ in range(30):
        world.wait(0.1)
        assert set(keeper.watch.serving) == {2, 3}
        assert not keeper.watch.silent_since_us
    assert len(set(addresses)) == 2


@pytest.mark.parametrize("as_drift", [True, False])
def test_backlog_of_frames_does_not_hide_a_wrong_clock(monkeypatch, as_drift):
    world = settled_world()
    queries = world.node(1).clock_keeper.queries
    on_reply = queries.on_reply
    monkeypatch.setattr(queries, "on_reply", partial(world.loop.call_later, 0.12, on_reply))
    world.hosts[0].clock.jump(-100_000, as_drift=as_drift)
    world.wait(3.0)
    assert not world.node(1).clock.within_bound()


def test_reply_counts_only_for_its_own_query_and_sender():
    world = settled_world()
    queries = world.node(1).clock_keeper.queries

    async def ask_amid_other_replies():
        asking = asyncio.ensure_future(queries.ask(2))
        await asyncio.sleep(0)
        *_, (_, query) = queries._waiting
        incarnation, number = query.incarnation, query.number
        queries.on_reply(3, ClockReply(query, b"of another node"))
        queries.on_reply(2, ClockReply(ClockQuery(incarnation - 1, number), b"to an earlier process"))
        queries.on_reply(2, ClockReply(ClockQuery(incarnation, number - 1), b"to an earlier query"))
        return await asking

    assert watch._decode(world.run(ask_amid_other_replies())).node == 2
