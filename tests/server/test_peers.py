"""Tests that a node drops and counts unsent frames, without raising, when it loses the connection to another node.

An asyncio transport rejects writes as soon as it starts closing, one event loop iteration before it calls
`connection_lost`.
"""

from __future__ import annotations

import asyncio
import socket
import struct
from collections.abc import Callable, Coroutine
from typing import Any

import uvloop

from tests.support.server.recorder import WAIT_S, Recorder
from txndb.cluster.wire.packets import PacketReader
from txndb.primitives.ids import NodeId
from txndb.server.peers.handshake import MAGIC, VERSION, Welcome, encode_welcome
from txndb.server.peers.links import COALESCE_BYTES_MAX, CONNECT_TIMEOUT_S, WRITE_HIGH_WATER_BYTES
from txndb.server.peers.transport import ServerTransport

CLUSTER = b"c" * 16
RESET_ON_CLOSE = struct.pack("ii", 1, 0)


class Caller:
    """A test setup in which node 1, a real `ServerTransport`, connects to a fake node 2.

    Node 2 is a plain listening socket, so that the test can reject handshakes and reset connections at will.
    """

    def __init__(self) -> None:
        self.events: list[str] = []
        self.received = Recorder()
        self.transport = ServerTransport(self.events.append)
        self.errors: list[str] = []
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.listener.setblocking(False)

    @property
    def address(self) -> str:
        return f"127.0.0.1:{self.listener.getsockname()[1]}"

    async def begin(self) -> None:
        """Start node 1's transport, which then tries to connect to node 2."""
        asyncio.get_running_loop().set_exception_handler(lambda _, context: self.errors.append(str(context)))
        await self.transport.listen("127.0.0.1", 0)
        self.transport.start(NodeId(1), 1, CLUSTER, self.received)
        self.transport.set_address(NodeId(2), self.address)

    async def answer(self, error: str = "") -> socket.socket:
        """Acting as node 2, accept the next connection, answer its handshake, and return the accepted socket."""
        loop = asyncio.get_running_loop()
        sock, _ = await loop.sock_accept(self.listener)
        packets = PacketReader()
        hello: list[bytes] = []
        await loop.sock_recv(sock, len(MAGIC))
        while not hello:
            hello = packets.feed(await loop.sock_recv(sock, 4096))
        await loop.sock_sendall(sock, encode_welcome(Welcome(VERSION, NodeId(2), 1, error)))
        return sock

    async def connect(self) -> socket.socket:
        """Start node 1, complete its handshake with node 2, and return node 2's end of the connection."""
        await self.begin()
        sock = await self.answer()
        await self.received.until(lambda: ("up", 2) in self.received.peers)
        return sock

    def dropped(self) -> float:
        return self.transport.metrics()["txndb_peer_frames_dropped_total"]

    async def close(self) -> None:
        self.listener.close()
        await self.transport.close()


def run(scenario: Callable[[Caller], Coroutine[Any, Any, None]]) -> None:
    async def bounded() -> None:
        caller = Caller()
        async with asyncio.timeout(3 * WAIT_S):
            try:
                await scenario(caller)
            finally:
                await caller.close()
        assert not caller.errors

    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(bounded())


def test_frame_sent_on_a_closing_connection_is_dropped() -> None:
    async def scenario(caller: Caller) -> None:
        sock = await caller.connect()
        # Changing the address closes the connection, but the sender is notified only later.
        caller.transport.set_address(NodeId(2), "127.0.0.1:1")
        caller.transport.send(NodeId(2), b"late")
        await caller.received.until(lambda: ("down", 2) in caller.received.peers)
        assert caller.dropped() == 1
        sock.close()

    run(scenario)


def test_connection_reset_during_a_flush_drops_the_remaining_frames() -> None:
    """If the peer resets the connection while queued frames are being written, the unwritten frames are counted as
    dropped.

    The test queues several times the write buffer's high-water mark. The transport then writes to the socket, and
    notices the reset, while some frames are still queued.
    """

    async def scenario(caller: Caller) -> None:
        sock = await caller.connect()
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, RESET_ON_CLOSE)
        connection = caller.transport.peers[NodeId(2)]._connection
        assert connection is not None
        connection.pause_writing()
        count = 4 * WRITE_HIGH_WATER_BYTES // COALESCE_BYTES_MAX
        for _ in range(count):
            caller.transport.send(NodeId(2), b"z" * COALESCE_BYTES_MAX)
        sock.close()  # just before the flush, so that the transport has not noticed yet
        connection.resume_writing()
        await caller.received.until(lambda: ("down", 2) in caller.received.peers)
        assert 0 < caller.dropped() < count, "some frames must be written before the reset is noticed"

    run(scenario)


def test_handshake_rejection_is_not_logged_if_the_peer_is_still_starting() -> None:
    """A peer that is still starting rejects handshakes only temporarily, so that is not logged.

    Any other rejection is logged once.
    """

    async def scenario(caller: Caller) -> None:
        await caller.begin()
        for error in ("this node is starting and not a member yet", "full", "full"):
            (await caller.answer(error)).close()
        sock = await caller.answer()
        await caller.received.until(lambda: ("up", 2) in caller.received.peers)
        refusals = [event for event in caller.events if "cannot reach" in event]
        assert refusals == [f"cannot reach node 2 at {caller.address}: full"]
        sock.close()

    run(scenario)


def test_dns_lookup_slower_than_the_connect_timeout_is_awaited_and_not_repeated() -> None:
    lookups = []

    class SlowResolver(asyncio.SelectorEventLoop):
        skipped_s = 0.0

        def time(self):
            return super().time() + self.skipped_s

        async def getaddrinfo(self, host, port, **options):
            if host == "slow.test":
                lookups.append(host)
                self.skipped_s += 2 * CONNECT_TIMEOUT_S
                await asyncio.sleep(0.01)  # Let the timers fire that are due now.
            return await super().getaddrinfo("127.0.0.1", port, **options)

    class CallerByName(Caller):
        @property
        def address(self) -> str:
            return f"slow.test:{self.listener.getsockname()[1]}"

    async def scenario() -> None:
        caller = CallerByName()
        try:
            async with asyncio.timeout(WAIT_S + 2 * CONNECT_TIMEOUT_S):
                (await caller.connect()).close()
            assert lookups == ["slow.test"]
        finally:
            await caller.close()

    with asyncio.Runner(loop_factory=SlowResolver) as runner:
        runner.run(scenario())
