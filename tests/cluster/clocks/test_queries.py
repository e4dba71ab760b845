"""Members that serve compare their clocks in frames, with the same results as by calls to their addresses."""

from __future__ import annotations

import pytest

from tests.support.cluster.lease_world import LeaseWorld
from txndb.cluster.clocks import watch
from txndb.cluster.wire.messages import ClockQuery, ClockReply
from txndb.releases.versions import BINARY_VERSION, Since


def settled_world(version=BINARY_VERSION):
    world = LeaseWorld(seed=3, binary_version=version)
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


@pytest.mark.parametrize(("version", "calls"), [(BINARY_VERSION, 0), (Since.CLOCK_QUERIES - 1, 6)])
def test_healthy_cluster_makes_no_calls_once_all_members_understand_queries(monkeypatch, version, calls):
    world = settled_world(version)
    addresses = record_calls(world, monkeypatch)
    world.wait(3.0)
    assert len(addresses) == calls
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


def test_reply_counts_only_for_its_own_query_and_sender():
    world = settled_world()
    node = world.node(1)
    queries = node.clock_keeper.queries
    world.network.clog([(2, 1)], 200_000)
    asking = world.start(queries.ask(2))
    world.wait(0.01)
    *_, (_, query) = queries._waiting
    queries.on_reply(3, ClockReply(query, b"of another node"))
    queries.on_reply(2, ClockReply(ClockQuery(query.incarnation - 1, query.number), b"to an earlier process"))
    queries.on_reply(2, ClockReply(ClockQuery(query.incarnation, query.number - 1), b"to an earlier query"))
    assert watch._decode(world.finish(asking)).node == 2
