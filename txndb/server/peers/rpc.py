"""gRPC between nodes: unary calls (join, admin, debug), Raft snapshot streams, and the standard health service.

It uses generic handlers and msgspec payloads, so there is no generated code:

    /txndb.Node/Call      unary          request -> response
    /txndb.Node/Snapshot  bidirectional  the sender sends a `SnapshotHead` and then chunks; the receiver
                                         acknowledges each, and sends its result as the last message
    /grpc.health.v1.Health

Requests, responses and `SnapshotHead`s are wrapped with a checksum (`txndb.cluster.wire.envelopes`). A snapshot's
header and chunks have their own checksums (`txndb.cluster.replicas.snapshots`). A `TxndbError` in a handler is sent
back and raised at the caller with the same class. Network failures are raised there as `UnavailableError`.

Invariants:
1. Every call has a deadline, and so has every message of a stream (`STREAM_IDLE_S`), so a silent peer cannot hang it.
2. Flow control: the next chunk of a snapshot is sent only after the receiver has consumed the previous one.

The server listens on a private address (see `listen_address`), to which `txndb.server.peers.transport` proxies the gRPC
connections that arrive on the node's --rpc address. grpc is imported when the first server or client is created.
"""

from __future__ import annotations

import asyncio
import os
import secrets
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Any, Final, Protocol

import msgspec

from txndb.cluster.wire.envelopes import (
    Chain,
    decode_answer,
    decode_call,
    encode_answer,
    encode_call,
    encode_error,
)
from txndb.exceptions import DamagedError, ProtocolError, TxndbError, UnavailableError
from txndb.host import platform
from txndb.primitives.ids import NodeId
from txndb.resources.limits import FRAME_BYTES_MAX
from txndb.server.peers.diagnosis import explain_silence
from txndb.tls.tunnel import NODE_NAME

if TYPE_CHECKING:
    from txndb.server.access.certificates import Certificates, MutualTls

STREAM_IDLE_S: Final = 15.0
SILENT_CALLS_MAX: Final = 3
"""After this many consecutive unanswered calls a new connection is opened, because the old one may be dead."""
_CALL: Final = "/txndb.Node/Call"
_SNAPSHOT: Final = "/txndb.Node/Snapshot"
_ACK: Final = b"\x00"


class CallReceiver(Protocol):
    """The callbacks through which a node answers gRPC calls and receives Raft snapshots."""

    async def on_call(self, method: str, payload: bytes) -> bytes: ...
    async def on_snapshot(self, sender: NodeId, header: bytes, chunks: AsyncIterator[bytes]) -> bytes: ...


class SnapshotHead(msgspec.Struct, frozen=True, array_like=True):
    """The first message of a snapshot stream."""

    cluster_id: bytes
    sender: int
    to: int
    header: bytes


def load_grpc() -> Any:
    """Import and return `grpc`, with its logging and its fork handlers turned off (a node never forks)."""
    os.environ.setdefault("GRPC_VERBOSITY", "NONE")
    os.environ.setdefault("GRPC_ENABLE_FORK_SUPPORT", "0")
    import grpc.aio

    return grpc


def listen_address() -> str:
    """Return a local address for the internal gRPC server, to which the node's --rpc port proxies connections.

    It is an abstract Unix socket on Linux and a loopback port elsewhere, so a killed process leaves no socket file.
    """
    if platform.LINUX:
        return f"unix-abstract:txndb-{os.getpid()}-{secrets.token_hex(8)}"
    return "127.0.0.1:0"


_NO_ANSWER: Final = "no node answers"
_OPTIONS: Final = (
    ("grpc.max_receive_message_length", FRAME_BYTES_MAX),
    ("grpc.max_send_message_length", FRAME_BYTES_MAX),
    ("grpc.enable_http_proxy", 0),
    ("grpc.so_reuseport", 0),
    # Otherwise a new channel would share the connection of the one it replaces.
    ("grpc.use_local_subchannel_pool", 1),
    ("grpc.max_concurrent_streams", 256),
)


class RpcServer:
    """A node's gRPC server, which handles calls, snapshot streams and health checks."""

    def __init__(self) -> None:
        self.receiver: CallReceiver | None = None
        self.cluster_id = b""
        self.node = NodeId(0)
        self.early_answers: dict[str, bytes] = {}
        """Fixed responses by method name, which are served during start-up while `receiver` is still None."""
        self._grpc = load_grpc()
        from grpc_health.v1 import health, health_pb2, health_pb2_grpc

        self._health_pb = health_pb2
        self._health = health.aio.HealthServicer()
        self._server = self._grpc.aio.server(options=_OPTIONS)
        health_pb2_grpc.add_HealthServicer_to_server(self._health, self._server)
        self._server.add_generic_rpc_handlers((self._handlers(),))

    def _handlers(self) -> Any:
        handlers = {
            "Call": self._grpc.unary_unary_rpc_method_handler(self._on_call),
            "Snapshot": self._grpc.stream_stream_rpc_method_handler(self._on_snapshot),
        }
        return self._grpc.method_handlers_generic_handler("txndb.Node", handlers)

    async def start(self, private: MutualTls | None = None) -> str | tuple[str, int]:
        """Start listening, and return the address for asyncio to connect to: an abstract socket path or (host, port).

        Every user of the machine can connect to that address. If `private` is given, the server therefore requires
        mutual TLS with those keys, which only this process has.
        """
        address = listen_address()
        if private is None:
            port = self._server.add_insecure_port(address)
        else:
            keys = self._grpc.ssl_server_credentials(
                [(private.key, private.chain)], private.roots, require_client_auth=True
            )
            port = self._server.add_secure_port(address, keys)
        await self.set_serving(False)
        await self._server.start()
        kind, _, name = address.partition(":")
        return f"\0{name}" if kind == "unix-abstract" else ("127.0.0.1", port)

    async def set_serving(self, serving: bool) -> None:
        """Set the status that the health service reports."""
        statuses = self._health_pb.HealthCheckResponse
        await self._health.set("", statuses.SERVING if serving else statuses.NOT_SERVING)

    async def close(self, grace_s: float) -> None:
        """Stop the server, giving running calls `grace_s` seconds to finish."""
        await self._server.stop(grace_s)

    async def _on_call(self, request: bytes, context: Any) -> bytes:
        try:
            call = decode_call(request)
            if self.receiver is None and call.method in self.early_answers:
                return encode_answer(self.early_answers[call.method])
            if self.receiver is None:
                raise UnavailableError("this node is starting and not a member yet")
            return encode_answer(await self.receiver.on_call(call.method, call.payload))
        except DamagedError as e:  # A caller of another version also understands a gRPC status.
            await context.abort(self._grpc.StatusCode.DATA_LOSS, e.message)
            return b""
        except TxndbError as e:
            return encode_error(e)

    async def _on_snapshot(self, _requests: AsyncIterator[bytes], context: Any) -> None:
        messages = self._messages(context)
        try:
            head = msgspec.msgpack.decode(Chain().open(await anext(messages)), type=SnapshotHead)
            if self.receiver is None or head.cluster_id != self.cluster_id or head.to != self.node:
                raise UnavailableError(
                    f"the snapshot is for node {head.to}, but reached a different node or cluster"
                )
            answer = await self.receiver.on_snapshot(NodeId(head.sender), head.header, messages)
            reply = encode_answer(answer)
        except (msgspec.DecodeError, UnicodeDecodeError, StopAsyncIteration) as e:
            reply = encode_error(ProtocolError(f"malformed snapshot stream: {e}"))
        except TxndbError as e:
            reply = encode_error(e)
        await context.write(reply)

    async def _messages(self, context: Any) -> AsyncIterator[bytes]:
        """Yield the stream's messages, acknowledging each when the next is requested."""
        while True:
            try:
                async with asyncio.timeout(STREAM_IDLE_S):
                    message = await context.read()
            except TimeoutError:
                raise UnavailableError(
                    f"snapshot transfer timed out: no data from the sender for {STREAM_IDLE_S:g} s"
                ) from None
            if message is self._grpc.aio.EOF:
                return
            yield message
            await context.write(_ACK)


class _Channel:
    """A gRPC channel with a count of the calls that use it.

    Closing a channel cancels every call on it, so a replaced channel is closed by its last call.
    """

    def __init__(self, channel: Any) -> None:
        self.grpc = channel
        self.users = 0
        self.silent_calls = 0


class RpcClient:
    """Makes calls to other nodes, with one channel per address."""

    def __init__(self, certificates: Callable[[], Certificates] | None = None) -> None:
        self._certificates = certificates
        self._grpc = load_grpc()
        self._channels: dict[str, _Channel] = {}
        self._replaced: dict[_Channel, None] = {}

    async def call(self, address: str, method: str, payload: bytes, timeout_us: int) -> bytes:
        """Make a unary call. Raise the callee's error, or `UnavailableError`."""
        try:
            async with self._channel(address) as channel:
                stub = channel.grpc.unary_unary(_CALL)
                answer = await stub(encode_call(method, payload), timeout=timeout_us / 1e6)
        except UnavailableError as error:
            if method == "join" and error.message.startswith(_NO_ANSWER):
                raise await explain_silence(address, error, secured=self._certificates is not None) from None
            raise
        return decode_answer(answer)

    async def send_snapshot(self, address: str, head: SnapshotHead, chunks: AsyncIterator[bytes]) -> bytes:
        """Stream a snapshot; raises the receiver's error, or `UnavailableError`."""
        async with self._channel(address) as channel:
            call = channel.grpc.stream_stream(_SNAPSHOT)()
            try:
                reply = await self._exchange(call, Chain().seal(msgspec.msgpack.encode(head)))
                async for chunk in chunks:
                    if reply != _ACK:
                        break
                    reply = await self._exchange(call, chunk)
                else:
                    if reply == _ACK:
                        await call.done_writing()
                        reply = await self._exchange(call, None)
            except TimeoutError:
                self._replace(address, channel)
                raise UnavailableError(
                    f"snapshot transfer timed out: no response from the receiver for {STREAM_IDLE_S:g} s"
                ) from None
            finally:
                call.cancel()
        return decode_answer(reply)

    async def close(self) -> None:
        """Close all channels."""
        channels = [*self._channels.values(), *self._replaced]
        self._channels = {}
        self._replaced = {}
        for channel in channels:
            await channel.grpc.close()

    async def _exchange(self, call: Any, message: bytes | None) -> bytes:
        """Send a message (if any) and wait for the receiver's reply."""
        async with asyncio.timeout(STREAM_IDLE_S):
            if message is not None:
                await call.write(message)
            reply = await call.read()
        if reply is self._grpc.aio.EOF:
            raise UnavailableError("the receiver of a snapshot ended the stream without an answer")
        return bytes(reply)

    @asynccontextmanager
    async def _channel(self, address: str) -> AsyncIterator[_Channel]:
        """Provide the shared gRPC channel to `address` for the duration of one call, and convert gRPC errors to
        `TxndbError`s.
        """
        channel = self._channels.get(address)
        if channel is None:
            channel = _Channel(self._dial(address))
            self._channels[address] = channel
        channel.users += 1
        try:
            yield channel
            channel.silent_calls = 0
        except self._grpc.aio.AioRpcError as e:
            raise self._failure(address, channel, e) from None
        except asyncio.CancelledError:
            # grpc also raises this for a call whose channel was closed. Propagate it only if this task was cancelled.
            task = asyncio.current_task()
            if task is not None and task.cancelling():
                raise
            raise UnavailableError(f"the connection to {address} was closed during a call") from None
        finally:
            channel.users -= 1
            if channel in self._replaced and not channel.users:
                del self._replaced[channel]
                await channel.grpc.close()

    def _dial(self, address: str) -> Any:
        if self._certificates is None:
            return self._grpc.aio.insecure_channel(address, options=_OPTIONS)
        own = self._certificates().peers
        keys = self._grpc.ssl_channel_credentials(own.roots, own.key, own.chain)
        return self._grpc.aio.secure_channel(
            address, keys, (*_OPTIONS, ("grpc.ssl_target_name_override", NODE_NAME))
        )

    def _failure(self, address: str, channel: _Channel, error: Any) -> TxndbError:
        codes = self._grpc.StatusCode
        if error.code() == codes.DATA_LOSS:
            return DamagedError(
                f"an RPC to {address} was corrupted in transit or used another protocol version"
            )
        if error.code() == codes.DEADLINE_EXCEEDED:
            channel.silent_calls += 1
            if channel.silent_calls >= SILENT_CALLS_MAX:
                self._replace(address, channel)
            return UnavailableError(f"the node at {address} did not answer in time")
        if error.code() == codes.UNAVAILABLE:
            # A channel that failed backs off by itself for up to two minutes; a fresh one dials at once.
            self._replace(address, channel)
        detail = str(error.details() or "")[:500]
        if "CERTIFICATE_VERIFY_FAILED" in detail:
            return UnavailableError(
                f"the certificate of {address} has expired or was issued by another CA", detail=detail
            )
        how = " with TLS" if self._certificates else ""
        return UnavailableError(f"{_NO_ANSWER} at {address}{how}", detail=detail)

    def _replace(self, address: str, channel: _Channel) -> None:
        """Give later calls a new channel, and let running calls finish on the old one."""
        if self._channels.get(address) is channel:
            del self._channels[address]
            self._replaced[channel] = None
