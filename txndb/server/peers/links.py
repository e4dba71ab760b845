"""The persistent TCP connections between nodes: one outgoing connection to each other node, and the incoming ones.

They carry frames, which are batches of messages that this module treats as opaque bytes. A frame is written at once,
and queued only while the socket's buffer is full. A lost outgoing connection is dialed again after a backoff that
doubles from 50 ms to 1 s, or at once when that peer connects to this node.

Invariants:
1. `Peer.send` never blocks and queues at most `PEER_QUEUE_BYTES_MAX` bytes. A frame that does not fit, or whose peer is
   not connected, is dropped and counted.
2. For each peer, `on_peer_up` and `on_peer_down` are called alternately. `on_peer_up` comes first, and only after the
   handshake has shown that the peer is the expected node of the same cluster.
3. Frames of one connection arrive in order and at most once. Frames in flight may be lost if the connection breaks.
4. If a node connects twice, the connection from its older incarnation (process start) is refused or closed.

The kernel detects a paused or unplugged peer (keep-alive, TCP_USER_TIMEOUT), and Raft a slow one.
`txndb.server.peers.transport` uses this module.
"""

from __future__ import annotations

import asyncio
import socket
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Final, Protocol, cast

from txndb.cluster.members.addresses import parse_address
from txndb.cluster.wire.packets import PACKET_BYTES_MAX, PacketReader, encode_packet
from txndb.exceptions import ProtocolError
from txndb.host import platform
from txndb.primitives.ids import NodeId
from txndb.releases.versions import BINARY_VERSION, PREVIOUS_VERSION
from txndb.resources.limits import PEER_QUEUE_BYTES_MAX, UNIDENTIFIED_MAX
from txndb.server.access.layer import TlsLayer
from txndb.server.peers.handshake import (
    HANDSHAKE_BYTES_MAX,
    MAGIC,
    VERSION,
    Hello,
    Welcome,
    decode_hello,
    decode_welcome,
    encode_hello,
    encode_welcome,
)
from txndb.server.peers.names import connect_by_name
from txndb.tls.tunnel import Tunnel

CONNECT_TIMEOUT_S: Final = 2.0
HANDSHAKE_TIMEOUT_S: Final = 5.0
BACKOFF_MIN_S: Final = 0.05
BACKOFF_MAX_S: Final = 1.0
COALESCE_BYTES_MAX: Final = 256 * 1024
WRITE_HIGH_WATER_BYTES: Final = 1024 * 1024
DEAD_PEER_MS: Final = 3000
"""After this long without an acknowledgement the kernel gives a connection up."""
ASK_EVERY_S: Final = 0.1
UNACKNOWLEDGED_MS: Final = 300
"""A machine that leaves sent data unacknowledged for this long counts as unreachable."""
_STARTING: Final = "this node is starting and not a member yet"
"""The reason given for refusing a peer's connection during start-up. It is temporary, so neither side logs it."""


class FrameReceiver(Protocol):
    """The callbacks through which a node receives messages from its peers, and learns that a peer is up or down."""

    def on_message(self, sender: NodeId, payload: bytes) -> None: ...
    def on_peer_up(self, peer: NodeId) -> None: ...
    def on_peer_down(self, peer: NodeId) -> None: ...


class LocalEndpoint:
    """This node's side of all peer connections: its identity for the handshake, and callbacks for messages
    and logging.
    """

    def __init__(
        self,
        node: NodeId,
        incarnation: int,
        cluster_id: bytes,
        receiver: FrameReceiver,
        event: Callable[[str], None],
        new_tunnel: Callable[[], Tunnel | None] = lambda: None,
        oldest_release: Callable[[], int] = lambda: PREVIOUS_VERSION,
    ) -> None:
        self.new_tunnel = new_tunnel
        self._oldest_release = oldest_release
        self.node = node
        self.incarnation = incarnation
        self.cluster_id = cluster_id
        self.receiver = receiver
        self.event = event

    def release_refusal(self, peer: int, release: int) -> str:
        """Return why a peer's release may not exchange frames with this node, or "" if it may."""
        if release >= (oldest := self._oldest_release()):
            return ""
        return f"node {peer} runs an earlier release than the cluster allows. Start it on release 0.{oldest}"


def tune_socket(transport: asyncio.Transport) -> None:
    """Disable Nagle's algorithm, and let the kernel detect dead peers, which does not wake the event loop."""
    sock = transport.get_extra_info("socket")
    if sock is None or sock.family not in (socket.AF_INET, socket.AF_INET6):
        return
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for name, value in (
        (platform.KEEPALIVE_IDLE, 1),
        ("TCP_KEEPINTVL", 1),
        ("TCP_KEEPCNT", 3),
        ("TCP_USER_TIMEOUT", DEAD_PEER_MS),
    ):
        platform.set_tcp_option(sock, name, value)


def acknowledges(transport: asyncio.Transport) -> bool:
    """Return whether the peer's kernel is acknowledging the TCP data sent on this connection, according to TCP_INFO.

    Return False if this system does not provide that information.
    """
    try:
        info = platform.tcp_info(transport.get_extra_info("socket"))
    except OSError:
        return False
    return info is not None and (not info.unacknowledged or info.last_acknowledged_ms <= UNACKNOWLEDGED_MS)


class _Outgoing(asyncio.Protocol):
    """One outgoing connection to a peer, from dialling until it is lost."""

    def __init__(self, hello: Hello, tunnel: Tunnel | None = None) -> None:
        self._tunnel = tunnel
        loop = asyncio.get_running_loop()
        self.hello = hello
        self.welcome: asyncio.Future[Welcome] = loop.create_future()
        self.lost: asyncio.Future[None] = loop.create_future()
        self.since_s = self.asked_s = loop.time()
        self.writable = True
        self.on_writable: Callable[[], None] | None = None
        self.transport: asyncio.Transport | None = None
        self._reader = PacketReader(HANDSHAKE_BYTES_MAX)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = transport = cast(asyncio.Transport, transport)  # uvloop's is not a subclass
        tune_socket(transport)
        transport.set_write_buffer_limits(high=WRITE_HIGH_WATER_BYTES)
        if self._tunnel is not None:
            layer = TlsLayer(transport, self._tunnel, lambda why: self._fail(ProtocolError(f"TLS: {why}")))
            layer.data_received(b"")  # Start the handshake: the TLS client sends first.
            self.transport = transport = layer
        transport.write(encode_hello(self.hello))

    def data_received(self, data: bytes) -> None:
        try:
            if self.welcome.done():
                raise ProtocolError("the peer sent unexpected data after its handshake reply")
            for frame in self._reader.feed(data):
                self.welcome.set_result(decode_welcome(frame))
                break
        except ProtocolError as e:
            self._fail(e)

    def pause_writing(self) -> None:
        self.writable = False

    def resume_writing(self) -> None:
        self.writable = True
        if self.on_writable is not None:
            self.on_writable()

    def connection_lost(self, error: Exception | None) -> None:
        self._fail(ProtocolError(f"the connection was closed{f': {error}' if error else ''}"))
        if not self.lost.done():
            self.lost.set_result(None)

    def _fail(self, error: ProtocolError) -> None:
        if not self.welcome.done():
            self.welcome.set_exception(error)
            self.welcome.exception()  # the waiter may have given up already
        if self.transport is not None:
            self.transport.abort()


class Peer:
    """The send queue and the outgoing connection to one peer, which is dialled again whenever it is lost."""

    def __init__(self, local: LocalEndpoint, node: NodeId, address: str) -> None:
        self.node = node
        self.address = address
        self.dropped_frames = 0
        self.sent_bytes = 0
        self._local = local
        self._loop = asyncio.get_running_loop()
        self._connection: _Outgoing | None = None
        self._queue: list[bytes] = []
        self._queued_bytes = 0
        self._kick = asyncio.Event()
        self._last_failure = ""
        self._task = self._loop.create_task(self._run(), name=f"peer-{node}")

    @property
    def is_up(self) -> bool:
        return self._connection is not None

    def send(self, payload: bytes) -> None:
        """Send or queue a frame without blocking. Drop it if it is too large, the queue is full or the peer is not
        connected.
        """
        size = len(payload) + 4
        if (
            self._connection is None
            or size > PACKET_BYTES_MAX
            or self._queued_bytes + size > PEER_QUEUE_BYTES_MAX
        ):
            self.dropped_frames += 1
            return
        self._queue.append(payload)
        self._queued_bytes += size
        self._flush()

    def reachable_us(self) -> int:
        """Return for how long the connection has been up, or 0 if it is down or the peer's machine has stopped sending
        ACKs.

        TCP ACKs come from the peer's kernel, so they show that it is reachable even if its process is too busy to
        answer. The caller polls this while the peer does not respond. Calls also send empty packets, so that later
        calls have ACKs to check.
        """
        connection = self._connection
        if connection is None or connection.transport is None or connection.transport.is_closing():
            return 0
        now_s = self._loop.time()
        if connection.writable and now_s - connection.asked_s >= ASK_EVERY_S:
            connection.asked_s = now_s
            connection.transport.write(encode_packet([]))
        if not acknowledges(connection.transport):
            return 0
        return max(1, round((now_s - connection.since_s) * 1e6))  # the loop's clock counts milliseconds

    def set_address(self, address: str) -> None:
        """Drop the old connection and dial the peer's new address."""
        if address != self.address:
            self.address = address
            if self._connection is not None and self._connection.transport is not None:
                self._connection.transport.abort()
            self.kick()

    def kick(self) -> None:
        """Dial now instead of waiting for the back-off, because the peer is known to be alive."""
        if self._connection is None:
            self._kick.set()

    def hang_up(self) -> None:
        """Write the queued frames, then close the connection and stop reconnecting."""
        self._flush()
        self._task.cancel()

    async def close(self) -> None:
        """Hang up and wait until the connection's task has ended."""
        self.hang_up()
        await asyncio.gather(self._task, return_exceptions=True)

    def _flush(self) -> None:
        connection = self._connection
        # A transport closes before its protocol is notified, and refuses writes from then on.
        if connection is None or connection.transport is None or connection.transport.is_closing():
            self._drop_queue()
            return
        if not connection.writable or not self._queue:
            return
        queue = self._queue
        self._queue = []
        self.sent_bytes += self._queued_bytes
        if self._queued_bytes <= COALESCE_BYTES_MAX:
            self._queued_bytes = 0
            connection.transport.write(encode_packet(queue))
            return
        self._queued_bytes = 0
        self._flush_in_pieces(connection, queue)

    def _flush_in_pieces(self, connection: _Outgoing, queue: list[bytes]) -> None:
        """Send a large queue as several packets, and stop when the socket's buffer is full."""
        assert connection.transport is not None
        begin = 0
        size = 0
        for i, frame in enumerate(queue):
            if size and size + len(frame) + 4 > COALESCE_BYTES_MAX:
                connection.transport.write(encode_packet(queue[begin:i]))
                begin = i
                size = 0
                if not connection.writable or connection.transport.is_closing():
                    break
            size += len(frame) + 4
        rest = queue[begin:]
        if connection.transport.is_closing():
            self.dropped_frames += len(rest)
        elif connection.writable:
            connection.transport.write(encode_packet(rest))
        else:
            left = sum(len(frame) + 4 for frame in rest)
            self._queue[:0] = rest
            self._queued_bytes += left
            self.sent_bytes -= left

    def _drop_queue(self) -> None:
        self.dropped_frames += len(self._queue)
        self._queue.clear()
        self._queued_bytes = 0

    async def _run(self) -> None:
        backoff_s = BACKOFF_MIN_S
        while True:
            self._kick.clear()
            try:
                connection = await self._dial()
            except (OSError, TimeoutError, ProtocolError, UnicodeError) as e:
                # The resolver raises UnicodeError for an invalid host name. The peer's address may still change.
                self._log_failure(str(e) or type(e).__name__)
            else:
                backoff_s = BACKOFF_MIN_S
                await self._run_connection(connection)
            try:
                async with asyncio.timeout(backoff_s):
                    await self._kick.wait()
            except TimeoutError:
                backoff_s = min(backoff_s * 2, BACKOFF_MAX_S)

    async def _dial(self) -> _Outgoing:
        """Connect and perform the handshake. A refusal raises an error with the peer's reason."""
        host, port = parse_address(self.address)
        return await connect_by_name(host, port, partial(self._connect, port=port), CONNECT_TIMEOUT_S)

    async def _connect(self, ip_address: str, port: int) -> _Outgoing:
        local = self._local
        hello = Hello(VERSION, local.cluster_id, local.node, local.incarnation, self.node, BINARY_VERSION)
        connection = _Outgoing(hello, local.new_tunnel())
        try:
            await self._loop.create_connection(lambda: connection, ip_address, port)
            welcome = await connection.welcome
            if welcome.error:
                raise ProtocolError(welcome.error)
            if welcome.node != self.node:
                raise ProtocolError(f"expected node {self.node} at this address, found node {welcome.node}")
            if refusal := local.release_refusal(welcome.node, welcome.release):
                raise ProtocolError(refusal)
        except BaseException:
            if connection.transport is not None:
                connection.transport.abort()
            raise
        return connection

    async def _run_connection(self, connection: _Outgoing) -> None:
        """Report the peer as up, wait until the connection is lost, and report it as down."""
        local = self._local
        self._last_failure = ""
        self._connection = connection
        connection.on_writable = self._flush
        local.event(f"connected to node {self.node} at {self.address}")
        local.receiver.on_peer_up(self.node)
        try:
            await connection.lost
        finally:
            self._connection = None
            self._drop_queue()
            if connection.transport is not None:
                connection.transport.close()
            local.receiver.on_peer_down(self.node)
        local.event(f"lost the connection to node {self.node} at {self.address}")

    def _log_failure(self, message: str) -> None:
        """Log a connection failure once for each new reason, not for each attempt."""
        if message not in (self._last_failure, _STARTING):
            self._last_failure = message
            self._local.event(f"cannot reach node {self.node} at {self.address}: {message}")


class Incoming(asyncio.Protocol):
    """An incoming peer connection, whose first four bytes were `MAGIC`."""

    def __init__(self, registry: IncomingRegistry, transport: asyncio.Transport) -> None:
        self.transport = transport
        self.node = NodeId(0)
        self.incarnation = 0
        self._registry = registry
        self._reader = PacketReader(HANDSHAKE_BYTES_MAX)
        self._prefix = len(MAGIC)
        self._receiver: FrameReceiver | None = None
        tune_socket(transport)
        loop = asyncio.get_running_loop()
        self._deadline = loop.call_later(HANDSHAKE_TIMEOUT_S, transport.abort)
        registry.add_unidentified(self)

    def data_received(self, data: bytes) -> None:
        if self._prefix:
            data = data[self._prefix :]
            self._prefix = 0
        try:
            frames = self._reader.feed(data)
            if self._receiver is None:
                frames = self._handshake(frames)
        except ProtocolError as e:
            self._registry.event(
                f"closed the peer connection from {self._peer_address()} after a protocol error: {e}"
            )
            self.transport.abort()
            return
        receiver = self._receiver
        if receiver is not None:
            node = self.node
            for frame in frames:
                receiver.on_message(node, frame)

    def connection_lost(self, error: Exception | None) -> None:
        self._deadline.cancel()
        self._registry.forget(self)

    def _handshake(self, frames: list[bytes]) -> list[bytes]:
        if not frames:
            return []
        hello = decode_hello(frames[0])
        self._deadline.cancel()
        error = self._registry.refusal(hello)
        local = self._registry.local
        node, incarnation = (local.node, local.incarnation) if local else (0, 0)
        self.transport.write(encode_welcome(Welcome(VERSION, node, incarnation, error, BINARY_VERSION)))
        if error or local is None:
            if hello.version == VERSION and (local is None or hello.cluster_id != local.cluster_id):
                self._registry.on_stranger(hello)
            if local is not None and self._registry.is_new_refusal(hello.node, error):
                self._registry.event(
                    f"refused the connection of node {hello.node} ({self._peer_address()}): {error}"
                )
            self.transport.close()
            return []
        self.node = NodeId(hello.node)
        self.incarnation = hello.incarnation
        self._reader.bytes_max = PACKET_BYTES_MAX
        self._receiver = local.receiver
        self._registry.accept(self)
        return frames[1:]

    def _peer_address(self) -> str:
        peer = self.transport.get_extra_info("peername")
        return f"{peer[0]}:{peer[1]}" if isinstance(peer, tuple) else "a peer"


class IncomingRegistry:
    """Tracks a node's incoming peer connections, and decides from their handshakes whether to accept them."""

    def __init__(self, event: Callable[[str], None], on_sign_of_life: Callable[[NodeId], None]) -> None:
        self.event = event
        self.local: LocalEndpoint | None = None
        self.on_stranger: Callable[[Hello], None] = lambda _: None
        """Is told of each caller whose cluster this node does not belong to, or not yet."""
        self._on_sign_of_life = on_sign_of_life
        self._connections: dict[Incoming, None] = {}
        self._unidentified: dict[Incoming, None] = {}
        self._incarnations: dict[NodeId, int] = {}
        self._refusals: deque[tuple[int, str]] = deque(maxlen=UNIDENTIFIED_MAX)

    def is_new_refusal(self, node: int, why: str) -> bool:
        """Record a refused connection, and return whether this node id and reason are new and should be logged.
        Refusals repeat when peers keep dialling a node that used to have this address.
        """
        if (node, why) in self._refusals:
            return False
        self._refusals.append((node, why))
        return True

    def refusal(self, hello: Hello) -> str:
        """Return why a hello is refused, or "" if it is acceptable."""
        local = self.local
        if hello.version != VERSION:
            return f"peer protocol version {hello.version} is not supported, expected version {VERSION}"
        if local is None:
            return _STARTING
        if hello.cluster_id != local.cluster_id:
            return (
                f"node {hello.node} belongs to cluster {hello.cluster_id.hex()}, "
                f"this node to cluster {local.cluster_id.hex()}"
            )
        if hello.to != local.node:
            return f"this is node {local.node}, not node {hello.to}"
        if hello.node == local.node or hello.node <= 0:
            return f"node id {hello.node} is invalid or belongs to this node"
        known = self._incarnations.get(NodeId(hello.node), 0)
        if hello.incarnation < known:
            return (
                f"incarnation {hello.incarnation} of node {hello.node} is outdated: incarnation {known} has already "
                "connected"
            )
        return local.release_refusal(hello.node, hello.release)

    def add_unidentified(self, connection: Incoming) -> None:
        """Register a connection that has not sent its hello yet, or close it if there are too many of those."""
        if len(self._unidentified) >= UNIDENTIFIED_MAX:
            connection.transport.abort()
        else:
            self._unidentified[connection] = None

    def accept(self, connection: Incoming) -> None:
        """Register an incoming connection, and close any older connections from the same node."""
        for other in [c for c in self._connections if c.node == connection.node]:
            other.transport.abort()
        self._unidentified.pop(connection, None)
        self._connections[connection] = None
        self._incarnations[connection.node] = connection.incarnation
        self._on_sign_of_life(connection.node)

    def forget(self, connection: Incoming) -> None:
        self._unidentified.pop(connection, None)
        self._connections.pop(connection, None)

    def close(self) -> None:
        for connection in [*self._unidentified, *self._connections]:
            connection.transport.abort()
