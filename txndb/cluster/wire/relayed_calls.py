"""Sends unary calls and snapshots to a member along its route (`txndb.cluster.wire.routes`).

A relay repeats the call or the stream to the member over its own connection, and passes back the answer or the error.
It holds one chunk of a snapshot at a time, because both streams have flow control.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Annotated, Final

import msgspec

from txndb.cluster.wire.envelopes import Chain
from txndb.cluster.wire.routes import RoutedNode, Routes
from txndb.exceptions import ProtocolError, UnavailableError
from txndb.primitives.ids import NodeId

METHOD: Final = "relay"
SNAPSHOT_PREFIX: Final = b"relay:"
"""Marks the header of a snapshot for another member. An ordinary header starts with the protocol version."""


class _Forward(msgspec.Struct, frozen=True, array_like=True):
    """A call, or the header of a snapshot, for another member."""

    cluster_id: bytes
    to: NodeId
    payload: bytes
    method: str = ""
    timeout_us: Annotated[int, msgspec.Meta(ge=0)] = 0


class RelayedCalls:
    """Makes one node's calls to members, and relays those of others."""

    def __init__(self, node: RoutedNode, routes: Routes) -> None:
        self._node = node
        self._routes = routes

    async def call(self, to: NodeId, method: str, payload: bytes, timeout_us: int) -> bytes:
        """Make a unary call to a member. Raises the callee's `TxndbError`, or `UnavailableError`."""
        self._routes.expect(to)
        hop = self._routes.relays.get(to, to)
        if hop != to:
            payload = msgspec.msgpack.encode(_Forward(self._node.cluster_id, to, payload, method, timeout_us))
            method = METHOD
        return await self._node.env.transport.call(self._address_of(hop), method, payload, timeout_us)

    async def send_snapshot(self, to: NodeId, header: bytes, chunks: AsyncIterator[bytes]) -> bytes:
        """Stream a snapshot to a member, and return its answer. Raises `UnavailableError`."""
        hop = self._routes.relays.get(to, to)
        if hop != to:
            forward = msgspec.msgpack.encode(_Forward(self._node.cluster_id, to, header))
            header = SNAPSHOT_PREFIX + Chain().seal(forward)
        return await self._node.env.transport.send_snapshot(hop, header, chunks)

    async def on_call(self, payload: bytes) -> bytes:
        """Relay a call."""
        forward = self._accept(payload)
        address = self._address_of(forward.to)
        return await self._node.env.transport.call(
            address, forward.method, forward.payload, forward.timeout_us
        )

    async def on_snapshot(self, header: bytes, chunks: AsyncIterator[bytes]) -> bytes:
        """Relay a snapshot whose header starts with `SNAPSHOT_PREFIX`."""
        forward = self._accept(Chain().open(header.removeprefix(SNAPSHOT_PREFIX)))
        return await self._node.env.transport.send_snapshot(forward.to, forward.payload, chunks)

    def _accept(self, encoded: bytes) -> _Forward:
        try:
            forward = msgspec.msgpack.decode(encoded, type=_Forward)
        except (msgspec.MsgspecError, UnicodeDecodeError) as error:
            raise ProtocolError(f"invalid request to relay: {error}") from error
        if forward.method == METHOD or forward.payload.startswith(SNAPSHOT_PREFIX):
            raise ProtocolError("a request is relayed only once")
        if forward.cluster_id != self._node.cluster_id or not self._routes.is_connected(forward.to):
            raise UnavailableError(
                f"node {self._node.node} cannot relay to node {forward.to}: it is not connected"
            )
        return forward

    def _address_of(self, peer: NodeId) -> str:
        member = self._node.other_members().get(peer)
        if member is None or not member.address:
            raise UnavailableError(f"the address of node {peer} is not known")
        return member.address
