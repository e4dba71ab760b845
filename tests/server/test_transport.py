"""Tests of node-to-node networking over loopback sockets: message frames, RPCs, Raft snapshots and their failures."""

from __future__ import annotations

import asyncio
import errno
import socket
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from contextlib import closing, suppress
from typing import Any, ClassVar

import msgspec
import pytest
import uvloop

from tests.support.server.recorder import WAIT_S, Recorder
from txndb.cluster.wire.envelopes import Chain, decode_answer
from txndb.cluster.wire.packets import PacketReader
from txndb.exceptions import DamagedError, RetryError, SqlError, UnavailableError
from txndb.primitives.ids import NodeId
from txndb.resources.limits import PEER_QUEUE_BYTES_MAX
from txndb.server.peers import links, rpc
from txndb.server.peers.handshake import MAGIC, VERSION, Hello, decode_welcome, encode_hello
from txndb.server.peers.links import LocalEndpoint, Peer
from txndb.server.peers.rpc import RpcClient, SnapshotHead
from txndb.server.peers.transport import ServerTransport

CLUSTER = b"c" * 16
HTTP2_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"


class Member:
    """A cluster member's transport, with its address and a record of the messages that it received."""

    listening: ClassVar[list[Member]] = []

    def __init__(self, node: int) -> None:
        self.node = NodeId(node)
        self.events: list[str] = []
        self.received = Recorder()
        self.transport = ServerTransport(self.events.append)
        self.address = ""

    async def listen(self, port: int = 0) -> Member:
        self.address = f"127.0.0.1:{await self.transport.listen('127.0.0.1', port)}"
        self.listening.append(self)
        return self

    def start(self, incarnation: int = 1, cluster: bytes = CLUSTER) -> Member:
        self.transport.start(self.node, incarnation, cluster, self.received)
        return self


async def pair() -> tuple[Member, Member]:
    """Return two nodes whose transports are connected to each other."""
    a, b = (await Member(1).listen()).start(), (await Member(2).listen()).start()
    a.transport.set_address(b.node, b.address)
    b.transport.set_address(a.node, a.address)
    await a.received.until(lambda: ("up", 2) in a.received.peers)
    await b.received.until(lambda: ("up", 1) in b.received.peers)
    return a, b


async def close(*members: Member) -> None:
    for member in members:
        await member.transport.close()


def run(scenario: Callable[[], Coroutine[Any, Any, None]]) -> None:
    async def bounded() -> None:
        try:
            async with asyncio.timeout(3 * WAIT_S):
                await scenario()
        finally:  # uvloop never returns from closing a loop that has an open listener
            while Member.listening:
                await close(Member.listening.pop())

    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(bounded())


async def dial(address: str) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    host, port = address.split(":")
    return await asyncio.open_connection(host, int(port))


async def handshake_error(member: Member, hello: Hello) -> str:
    """Send the handshake `hello` to a node. Return its reason for rejecting the handshake, or "" if it accepts."""
    reader, writer = await dial(member.address)
    writer.write(encode_hello(hello))
    frames: list[bytes] = []
    packets = PacketReader()
    while not frames:
        frames = packets.feed(await reader.read(4096))
    writer.close()
    return decode_welcome(frames[0]).error


async def is_closed(reader: asyncio.StreamReader) -> bool:
    """Wait for one byte, and return whether the remote end closed or reset the connection instead."""
    try:
        return await reader.read(1) == b""
    except ConnectionResetError:
        return True


def test_frames_of_any_size_arrive_intact_and_in_order() -> None:
    async def scenario() -> None:
        a, b = await pair()
        sent = [b"", b"x" * 3_000_000, *(b"%d" % i for i in range(5000)), b"y" * 300_000]
        for frame in sent:
            a.transport.send(b.node, frame)
        b.transport.send(a.node, b"back")
        await b.received.until(lambda: len(b.received.frames) >= len(sent))
        await a.received.until(lambda: len(a.received.frames) >= 1)
        assert b.received.frames == [(1, frame) for frame in sent]
        assert a.received.frames == [(2, b"back")]
        await close(a, b)

    run(scenario)


def test_a_restarted_peer_is_reached_again_at_its_address() -> None:
    async def scenario() -> None:
        a, b = await pair()
        port = int(b.address.rpartition(":")[2])
        await b.transport.close()
        await a.received.until(lambda: a.received.peers == [("up", 2), ("down", 2)])
        a.transport.send(b.node, b"lost")
        assert a.transport.metrics()["txndb_peer_frames_dropped_total"] == 1
        again = (await Member(2).listen(port)).start(incarnation=2)
        await a.received.until(lambda: a.received.peers == [("up", 2), ("down", 2), ("up", 2)])
        a.transport.send(b.node, b"found")
        await again.received.until(lambda: again.received.frames == [(NodeId(1), b"found")])
        await close(a, again)

    run(scenario)


def test_a_peer_that_moved_is_reached_at_its_new_address() -> None:
    async def scenario() -> None:
        a, b = await pair()
        moved = (await Member(2).listen()).start(incarnation=2)
        a.transport.set_address(b.node, moved.address)
        await a.received.until(lambda: a.received.peers == [("up", 2), ("down", 2), ("up", 2)])
        a.transport.send(b.node, b"there")
        await moved.received.until(lambda: moved.received.frames == [(NodeId(1), b"there")])
        await close(a, b, moved)

    run(scenario)


@pytest.mark.parametrize("bad", ["[::1]", "db..example:7433", "x" * 70 + ":7433", "h\u00e9..:5", "a\0b:5"])
def test_invalid_peer_address_is_logged_and_ignored(bad: str) -> None:
    """The cluster's stored membership may list an invalid address for a peer. A node must still start and reach its
    other peers.
    """

    async def scenario() -> None:
        a, b = (await Member(1).listen()).start(), (await Member(2).listen()).start()
        a.transport.set_address(b.node, bad)
        assert [line for line in a.events if "cannot reach node 2" in line and "is not an address" in line]
        a.transport.set_address(b.node, b.address)
        await a.received.until(lambda: ("up", 2) in a.received.peers)
        await close(a, b)

    run(scenario)


def test_peer_is_reached_once_its_invalid_hostname_is_replaced_by_a_valid_address(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Connecting to an invalid hostname raises `UnicodeError`, not `OSError`. The reconnect loop must survive it."""
    monkeypatch.setattr("txndb.server.peers.links.parse_address", lambda address: address.rsplit(":", 1))

    async def scenario() -> None:
        b = (await Member(2).listen()).start()
        complained, received = asyncio.Event(), Recorder()
        local = LocalEndpoint(NodeId(1), 1, CLUSTER, received, lambda _: complained.set())
        peer = Peer(local, b.node, "db..example:7433")
        async with asyncio.timeout(WAIT_S):
            await complained.wait()
        peer.set_address(b.address)
        await received.until(lambda: ("up", 2) in received.peers)
        await peer.close()
        await close(b)

    run(scenario)


@pytest.mark.slow
def test_full_send_queue_drops_frames_and_counts_them() -> None:
    async def scenario() -> None:
        a, b = await pair()
        frame = b"z" * (PEER_QUEUE_BYTES_MAX // 4)
        for _ in range(6):
            a.transport.send(b.node, frame)
        # The first fills the socket's buffer, and three more fit in the queue.
        assert a.transport.metrics()["txndb_peer_frames_dropped_total"] == 2
        await b.received.until(lambda: len(b.received.frames) == 4)
        await close(a, b)

    run(scenario)


@pytest.mark.parametrize(
    ("hello", "error"),
    [
        (Hello(VERSION + 1, CLUSTER, 7, 1, 1), f"version {VERSION + 1} is not supported"),
        (Hello(VERSION, b"other", 7, 1, 1), "node 7 belongs to cluster"),
        (Hello(VERSION, CLUSTER, 7, 1, 3), "this is node 1, not node 3"),
        (Hello(VERSION, CLUSTER, 1, 1, 1), "node id 1 is invalid or belongs to this node"),
        (Hello(VERSION, CLUSTER, 2, 4, 1), "incarnation 4 of node 2 is outdated"),
    ],
)
def test_invalid_handshake_is_rejected_with_a_reason(hello: Hello, error: str) -> None:
    async def scenario() -> None:
        member = (await Member(1).listen()).start()
        assert await handshake_error(member, Hello(VERSION, CLUSTER, 2, 5, 1)) == ""
        assert error in await handshake_error(member, hello)
        assert any(error in line for line in member.events)
        await close(member)

    run(scenario)


def test_handshakes_and_rpcs_are_rejected_until_the_node_has_joined_a_cluster() -> None:
    async def scenario() -> None:
        member, caller = await Member(1).listen(), await Member(2).listen()
        assert "not a member yet" in await handshake_error(member, Hello(VERSION, CLUSTER, 2, 1, 1))
        with pytest.raises(UnavailableError, match="not a member yet"):
            await caller.transport.call(member.address, "echo", b"", 5_000_000)
        await close(member, caller)

    run(scenario)


@pytest.mark.slow
@pytest.mark.parametrize(
    "garbage",
    [
        b"GET / HTTP/1.1\r\n\r\n",
        b"\x00" * 64,
        MAGIC + b"\xff" * 64,
        MAGIC + b"\x05\x00\x00\x00\x00\x00\x00\x00hello",
        encode_hello(Hello(VERSION, CLUSTER, 2, 1, 1)) + b"\xff" * 8,
        encode_hello(Hello(VERSION, CLUSTER, 2, 1, 1)) + b"\x04\x00\x00\x00\x00\x00\x00\x00\x09\x00\x00\x00",
    ],
)
def test_node_closes_only_the_peer_connection_that_sent_invalid_bytes(garbage: bytes) -> None:
    async def scenario() -> None:
        a, b = await pair()
        reader, writer = await dial(a.address)
        writer.write(garbage)
        while not await is_closed(reader):
            pass
        writer.close()
        b.transport.send(a.node, b"still here")
        await a.received.until(lambda: (NodeId(2), b"still here") in a.received.frames)
        await close(a, b)

    run(scenario)


def test_number_of_peer_connections_that_have_sent_nothing_is_limited(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("txndb.server.peers.transport.UNIDENTIFIED_MAX", 2)

    async def scenario() -> None:
        member = (await Member(1).listen()).start()
        silent = [await dial(member.address) for _ in range(2)]
        reader, writer = await dial(member.address)
        assert await is_closed(reader)
        for w in [writer, *(w for _, w in silent)]:
            w.close()
        await close(member)

    run(scenario)


def test_incomplete_handshake_times_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("txndb.server.peers.transport.IDENTIFY_TIMEOUT_S", 0.05)
    monkeypatch.setattr("txndb.server.peers.links.HANDSHAKE_TIMEOUT_S", 0.05)

    async def scenario() -> None:
        member = (await Member(1).listen()).start()
        for opening in (b"", MAGIC[:2], MAGIC, MAGIC + b"\x09\x00"):
            reader, writer = await dial(member.address)
            writer.write(opening)
            assert await is_closed(reader)
            writer.close()
        await close(member)

    run(scenario)


def test_rpc_returns_its_result_or_raises_the_original_error_class() -> None:
    async def scenario() -> None:
        a, b = await pair()

        def call(method: str, payload: bytes) -> Awaitable[bytes]:
            return a.transport.call(b.address, method, payload, 5_000_000)

        assert await call("echo", b"p" * 1_000_000) == b"p" * 1_000_000
        with pytest.raises(RetryError) as retry:
            await call("retry", b"")
        assert (retry.value.message, retry.value.detail, retry.value.hint) == ("lost", "why", "again")
        with pytest.raises(SqlError) as unknown:
            await call("nonsense", b"")
        assert unknown.value.code == "42883"
        with pytest.raises(UnavailableError, match="did not answer in time"):
            await a.transport.call(b.address, "hang", b"", 50_000)
        with pytest.raises(UnavailableError, match="no node answers at"):
            await a.transport.call("127.0.0.1:1", "echo", b"", 2_000_000)
        await close(a, b)

    run(scenario)


def test_dead_rpc_connection_is_replaced_while_another_call_still_uses_it() -> None:
    async def scenario() -> None:
        a, b = await pair()
        host, _, port = b.address.rpartition(":")
        clients: list[asyncio.StreamWriter] = []
        forgotten: list[asyncio.StreamWriter] = []

        async def pipe(client, reader, writer) -> None:
            while data := await reader.read(65536):
                if client not in forgotten:
                    writer.write(data)
            writer.close()

        async def firewall(reader, writer) -> None:
            clients.append(writer)
            with closing(writer):  # The end of the test may cancel this task at any point.
                far_reader, far_writer = await asyncio.open_connection(host, int(port))
                with closing(far_writer):
                    both = pipe(writer, reader, far_writer), pipe(writer, far_reader, writer)
                    await asyncio.gather(*both, return_exceptions=True)

        async with await asyncio.start_server(firewall, "127.0.0.1", 0) as server:
            address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
            assert await a.transport.call(address, "echo", b"p", 20_000_000) == b"p"
            forgotten += clients
            waiting = asyncio.ensure_future(a.transport.call(address, "echo", b"p", 60_000_000))
            for _ in range(rpc.SILENT_CALLS_MAX):
                with pytest.raises(UnavailableError, match="did not answer in time"):
                    await a.transport.call(address, "echo", b"p", 50_000)
            assert await a.transport.call(address, "echo", b"p", 10_000_000) == b"p"
            waiting.cancel()
            await close(a, b)

    run(scenario)


def test_rpc_timeout_does_not_cancel_other_rpcs_or_snapshot_transfers(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """RPCs to one node share a gRPC channel, which is replaced after repeated timeouts. The old channel must stay
    open until the calls that use it have finished.
    """
    monkeypatch.setattr("txndb.server.peers.rpc.SILENT_CALLS_MAX", 2)

    async def scenario() -> None:
        a, b = await pair()
        go_on = asyncio.Event()

        async def chunks() -> AsyncIterator[bytes]:
            yield b"one"
            await go_on.wait()
            yield b"two"

        def call(method: str, timeout_us: int) -> Awaitable[bytes]:
            return a.transport.call(b.address, method, b"p", timeout_us)

        waiting = asyncio.ensure_future(call("wait", 20_000_000))
        snapshot = asyncio.ensure_future(a.transport.send_snapshot(b.node, b"head", chunks()))
        await b.received.until(lambda: "wait" in b.received.calls)
        for _ in range(3):
            with pytest.raises(UnavailableError, match="did not answer in time"):
                await call("hang", 50_000)
        assert await call("echo", 5_000_000) == b"p"
        go_on.set()
        b.received.until_released.set()
        assert (await waiting, await snapshot) == (b"p", b"2")
        await close(a, b)

    run(scenario)


@pytest.mark.parametrize("turns", range(4))
def test_closing_the_transport_closes_a_connection_that_was_just_accepted(turns: int) -> None:
    async def scenario() -> None:
        member = await Member(1).listen()
        host, port = member.address.split(":")
        with socket.create_connection((host, int(port)), timeout=WAIT_S) as client:
            for _ in range(turns):
                await asyncio.sleep(0)
            await close(member)
            with suppress(ConnectionResetError):
                assert client.recv(1) == b""

    run(scenario)


def test_closing_the_transport_closes_proxied_grpc_connections(monkeypatch: pytest.MonkeyPatch) -> None:
    """Closing a node's transport also closes the gRPC connections that it is forwarding to the node's gRPC server.

    It must not wait for that server, which is unresponsive here, because the event loop cannot shut down while a
    connection is open.
    """
    caller, slow_server = socket.socket(), socket.create_server(("127.0.0.1", 0))
    caller.setblocking(False)
    slow_server.setblocking(False)

    async def scenario() -> None:
        member = (await Member(1).listen()).start()
        monkeypatch.setattr(member.transport, "_rpc_address", slow_server.getsockname())
        host, port = member.address.split(":")
        loop = asyncio.get_running_loop()
        await loop.sock_connect(caller, (host, int(port)))
        await loop.sock_sendall(caller, HTTP2_PREFACE)
        joined, _ = await loop.sock_accept(slow_server)
        with joined:
            assert await loop.sock_recv(joined, 100) == HTTP2_PREFACE
            await member.transport.close()
            assert await loop.sock_recv(joined, 100) == b""

    with caller, slow_server:
        run(scenario)


def test_closing_the_rpc_client_fails_pending_calls_with_unavailable_error() -> None:
    """If a pending RPC raised `CancelledError` instead, the calling task would end silently, as if cancelled."""

    async def scenario() -> None:
        a, b = await pair()
        client = RpcClient()
        calling = asyncio.ensure_future(client.call(b.address, "hang", b"", 20_000_000))
        await b.received.until(lambda: b.received.calls == ["hang"])
        await client.close()
        with pytest.raises(UnavailableError, match="was closed during a call"):
            await calling
        cancelled = asyncio.ensure_future(client.call(b.address, "hang", b"", 20_000_000))
        await b.received.until(lambda: b.received.calls == ["hang"] * 2)
        cancelled.cancel()
        with pytest.raises(asyncio.CancelledError):
            await cancelled
        await client.close()
        await close(a, b)

    run(scenario)


def test_corrupt_rpc_request_is_not_executed_and_corrupt_reply_is_rejected(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def scenario() -> None:
        a, b = await pair()
        for coder in ("encode_call", "encode_answer"):
            with monkeypatch.context() as wires:
                encode = getattr(rpc, coder)
                wires.setattr(rpc, coder, lambda *sent, encode=encode: flipped(encode(*sent)))
                with pytest.raises(DamagedError):
                    await a.transport.call(b.address, "echo", b"p", 5_000_000)
                assert b.received.calls == ([] if coder == "encode_call" else ["echo"])
        assert await a.transport.call(b.address, "echo", b"p", 5_000_000) == b"p"
        await close(a, b)

    run(scenario)


def test_raft_snapshot_with_a_corrupt_header_is_rejected() -> None:
    async def scenario() -> None:
        import grpc.aio

        member = (await Member(1).listen()).start()
        head = Chain().seal(msgspec.msgpack.encode(SnapshotHead(CLUSTER, 2, 1, b"head")))
        async with grpc.aio.insecure_channel(member.address) as channel:
            stream = channel.stream_stream("/txndb.Node/Snapshot")
            assert decode_answer([reply async for reply in stream(iter([head]))][-1]) == b"0"
            reply = [reply async for reply in stream(iter([flipped(head)]))][-1]
            with pytest.raises(DamagedError):
                decode_answer(reply)
        assert len(member.received.snapshots) == 1
        await close(member)

    run(scenario)


def flipped(message: bytes) -> bytes:
    """Return the message with one bit flipped."""
    return message[:-1] + bytes([message[-1] ^ 4])


def test_raft_snapshot_is_streamed_and_a_receiver_error_reaches_the_sender() -> None:
    async def chunks() -> AsyncIterator[bytes]:
        for i in range(40):
            yield bytes([i]) * 100_000

    async def scenario() -> None:
        a, b = await pair()
        assert await a.transport.send_snapshot(b.node, b"head", chunks()) == b"40"
        sender, header, received = b.received.snapshots[0]
        assert (sender, header, len(received), received[39][:1]) == (1, b"head", 40, b"\x27")
        b.received.refuse_snapshot_after = 2
        with pytest.raises(RetryError, match="enough"):
            await a.transport.send_snapshot(b.node, b"head", chunks())
        with pytest.raises(UnavailableError, match="address of node 9"):
            await a.transport.send_snapshot(NodeId(9), b"", chunks())
        await close(a, b)

    run(scenario)


def test_raft_snapshot_transfer_times_out_when_the_sender_stalls(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("txndb.server.peers.rpc.STREAM_IDLE_S", 0.1)

    async def scenario() -> None:
        a, b = await pair()

        async def silent() -> AsyncIterator[bytes]:
            yield b"one"
            await b.received.until(lambda: bool(b.received.failures))
            yield b"two"

        with pytest.raises(UnavailableError):
            await a.transport.send_snapshot(b.node, b"head", silent())
        assert "timed out: no data from the sender" in str(b.received.failures[0])
        await close(a, b)

    run(scenario)


def test_grpc_health_check_reports_whether_the_node_is_serving() -> None:
    async def scenario() -> None:
        import grpc.aio
        from grpc_health.v1 import health_pb2, health_pb2_grpc

        member = (await Member(1).listen()).start()
        async with grpc.aio.insecure_channel(member.address) as channel:
            check = health_pb2_grpc.HealthStub(channel).Check
            statuses = [(await check(health_pb2.HealthCheckRequest())).status]
            await member.transport.set_serving(True)
            statuses.append((await check(health_pb2.HealthCheckRequest())).status)
        assert statuses == [
            health_pb2.HealthCheckResponse.NOT_SERVING,
            health_pb2.HealthCheckResponse.SERVING,
        ]
        await close(member)

    run(scenario)


def test_listening_on_an_address_in_use_fails() -> None:
    async def scenario() -> None:
        a, b = await Member(1).listen(), Member(2)
        with pytest.raises(OSError) as error:
            await b.listen(int(a.address.rpartition(":")[2]))
        assert error.value.errno == errno.EADDRINUSE
        await close(a)

    run(scenario)


def test_scenario_runner_closes_listening_sockets_when_the_scenario_raises() -> None:
    async def scenario() -> None:
        await pair()
        raise KeyError

    with pytest.raises(KeyError):
        run(scenario)


def test_peer_is_reachable_immediately_after_connecting() -> None:
    async def scenario() -> None:
        a, b = await pair()
        a.transport.peers[b.node]._connection.since_s = asyncio.get_running_loop().time()
        assert a.transport.reachable_us(b.node) > 0

    run(scenario)


def test_idle_peer_stays_reachable_while_it_acknowledges_tcp_probes() -> None:
    async def scenario() -> None:
        a, b = await pair()
        for member in (a, b):
            member.transport.peers[NodeId(3 - member.node)].send(b"hello")
        assert a.transport.reachable_us(b.node) > 0
        assert a.transport.reachable_us(NodeId(7)) == 0
        await asyncio.sleep(2 * links.ASK_EVERY_S)
        for _ in range(3):  # the probes are empty packets, which peers of every release ignore
            assert a.transport.reachable_us(b.node) > links.ASK_EVERY_S * 1e6
            await asyncio.sleep(links.ASK_EVERY_S)
        a.transport.send(b.node, b"last")
        await b.received.until(lambda: (1, b"last") in b.received.frames)
        await b.transport.close()
        await a.received.until(lambda: ("down", 2) in a.received.peers)
        assert a.transport.reachable_us(b.node) == 0
        await close(a)

    run(scenario)
