"""Tests of the simulated network: message order and loss, partitions, RPCs and the streaming of Raft snapshots."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

import pytest

from tests.support.sim.network import Member, Net
from txndb.exceptions import InternalError, TxndbError, UnavailableError
from txndb.primitives.ids import NodeId
from txndb.sim.machine.network import NetworkOptions
from txndb.sim.nemesis import between, both


def test_both_peers_are_notified_once_of_a_new_connection() -> None:
    net = Net(NetworkOptions(), 3)
    for member in net.members:
        assert sorted(member.ups) == [n for n in (1, 2, 3) if n != member.number]
        assert member.downs == []
    net.loop.dispose()


def test_a_stream_keeps_the_order_of_frames() -> None:
    net = Net(NetworkOptions(latency_mean_us=5_000, tail=0.2))
    frames = [bytes([i]) for i in range(200)]
    for frame in frames:
        net.send(1, 2, frame)
    net.run(2)
    assert net.members[1].got == [(1, frame) for frame in frames]
    net.loop.dispose()


def test_datagrams_are_reordered_lost_and_duplicated() -> None:
    net = Net(NetworkOptions(latency_mean_us=5_000, datagram=True, loss=0.1, duplicate=0.1))
    frames = [bytes([i]) for i in range(200)]
    for frame in frames:
        net.send(1, 2, frame)
    net.run(2)
    got = [payload for _, payload in net.members[1].got]
    assert len(set(got)) < 200
    assert len(got) > len(set(got))
    assert got != sorted(got)
    assert net.members[1].downs == []
    net.loop.dispose()


def test_lost_frame_breaks_the_stream_until_it_reconnects() -> None:
    net = Net(NetworkOptions(loss=1.0))
    net.send(1, 2, b"a")
    net.run(0.001)
    net.network.options = NetworkOptions()
    net.send(1, 2, b"b")
    net.run(10)
    first, second = net.members
    assert second.got == []
    assert (first.downs, second.downs) == ([2], [1])
    assert (first.ups, second.ups) == ([2, 2], [1, 1])
    net.send(1, 2, b"c")
    net.run(1)
    assert second.got == [(1, b"c")]
    net.loop.dispose()


@pytest.mark.parametrize("datagram", [False, True])
def test_partition_blocks_messages_until_it_is_healed(datagram: bool) -> None:
    net = Net(NetworkOptions(datagram=datagram), 3)
    links = between([1], [2, 3])
    net.network.block(links)
    net.send(1, 2, b"x")
    net.send(2, 3, b"y")
    net.run(5)
    assert net.members[1].got == []
    assert net.members[2].got == [(2, b"y")]
    net.network.unblock(links)
    net.run(5)
    net.send(1, 2, b"z")
    net.run(1)
    assert net.members[1].got == [(1, b"z")]
    net.loop.dispose()


def test_one_way_partition_blocks_only_one_direction() -> None:
    net = Net(NetworkOptions(datagram=True))
    net.network.block([(1, 2)])
    net.send(1, 2, b"x")
    net.send(2, 1, b"y")
    net.run(1)
    assert net.members[1].got == []
    assert net.members[0].got == [(2, b"y")]
    net.loop.dispose()


def test_link_stays_blocked_until_all_overlapping_partitions_end() -> None:
    net = Net(NetworkOptions(datagram=True))
    net.network.block(both(1, 2))
    net.network.block([(1, 2)])
    net.network.unblock(both(1, 2))
    assert net.network.is_blocked(1, 2)
    assert not net.network.is_blocked(2, 1)
    net.network.unblock([(1, 2)])
    assert not net.network.is_blocked(1, 2)
    net.loop.dispose()


def test_killed_peer_is_reported_down_and_reconnects_after_a_restart() -> None:
    net = Net(NetworkOptions())
    net.send(1, 2, b"late")
    net.members[1].incarnation.kill()
    net.run(10)
    assert net.members[1].got == []
    assert net.members[0].downs == [2]
    reborn = Member(net.network, 2)
    net.run(5)
    assert net.members[0].ups == [2, 2]
    assert reborn.ups == [], "a peer must not be reported up before its address is known"
    first = net.members[0].transport.address
    reborn.incarnation.call_soon(reborn.transport.set_address, NodeId(1), first)
    net.run(5)
    assert reborn.ups == [1]
    net.loop.dispose()


def test_members_of_another_cluster_are_not_connected() -> None:
    net = Net(NetworkOptions(), 1)
    stranger = Member(net.network, 2, cluster=b"other")
    net.members[0].incarnation.call_soon(net.members[0].transport.set_address, NodeId(2), "h2")
    net.run(5)
    assert net.members[0].ups == stranger.ups == []
    net.loop.dispose()


def _call(net: Net, method: str, address: str = "h2") -> bytes:
    caller = net.members[0]
    task = caller.incarnation.spawn(caller.transport.call(address, method, b"p", 1_000_000))
    net.run(3)
    return task.result()


def test_rpc_returns_the_result_or_raises_the_callees_error() -> None:
    net = Net(NetworkOptions())
    assert _call(net, "echo") == b"echo:p"
    with pytest.raises(InternalError, match="p"):
        _call(net, "fail")
    net.loop.dispose()


def test_rpc_to_an_unknown_address_or_without_a_response_raises_unavailable() -> None:
    net = Net(NetworkOptions())
    with pytest.raises(UnavailableError, match="no node is listening"):
        _call(net, "echo", "h9")
    with pytest.raises(UnavailableError, match="in time"):
        _call(net, "hang")
    net.network.block([(2, 1)])
    with pytest.raises(UnavailableError, match="in time"):
        _call(net, "echo")
    net.loop.dispose()
    assert net.loop.problems == []


async def _chunks(count: int) -> AsyncIterator[bytes]:
    for i in range(count):
        await asyncio.sleep(0.001)
        yield bytes([i])


def _snapshot(net: Net) -> asyncio.Task[bytes]:
    sender = net.members[0]
    return sender.incarnation.spawn(sender.transport.send_snapshot(NodeId(2), b"H", _chunks(30)))


def test_streamed_snapshot_delivers_all_chunks_in_order() -> None:
    net = Net(NetworkOptions())
    task = _snapshot(net)
    net.run(2)
    assert task.result() == b"H" + bytes(range(30))
    net.loop.dispose()


def test_sending_a_snapshot_fails_if_the_peer_is_killed_or_becomes_unreachable() -> None:
    net = Net(NetworkOptions(), 3)
    task = _snapshot(net)
    net.run(0.01)
    net.members[1].incarnation.kill()
    net.run(2)
    with pytest.raises(UnavailableError):
        task.result()
    sender = net.members[0]
    task = sender.incarnation.spawn(sender.transport.send_snapshot(NodeId(3), b"H", _chunks(30)))
    net.run(0.01)
    net.network.block(both(1, 3))
    net.run(2)
    with pytest.raises(TxndbError):
        task.result()
    net.loop.dispose()
    assert net.loop.problems == []
