"""Sends unary calls and snapshots to a member along its route (`txndb.cluster.wire.routes`).

A relay repeats the call or the stream to the member over its own connection, and passes back the answer or the error.
It holds one chunk of a snapshot at a time, because both streams have flow control.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Annotated, Final

import msgspec

from txndb.cluster.wire.envelopes import Chain
from txndb.cluster.wire.member_calls import RAW, Call
from txndb.cluster.wire.routes import RoutedNode, Routes
from txndb.exceptions import ProtocolError, UnavailableError
from txndb.primitives.ids import NodeId

SNAPSHOT_PREFIX: Final = b"relay:"
"""Marks the header of a snapshot for another member. An ordinary header starts with the protocol version."""


class _Forward(msgspec.Struct, frozen=True, array_like=True):
    """A call, or the header of a snapshot, for another member."""

    cluster_id: bytes
    to: NodeId
    payload: bytes
    method: str = ""
    timeout_us: Annotated[int, msgspec.Meta(ge=0)] = 0


RELAY: Final = Call("relay", _Forward, RAW, is_bare=True)


class RelayedCalls:
    """Makes one node's calls to members, and relays those of others."""

    def __init__(self, node: RoutedNode, routes: Routes) -> None:
        self._node = node
        self._routes = routes

    async def call(self, to: NodeId, method: str, payload: bytes, timeout_us: int) -> bytes:
        """Make a unary call to a member. Raises the callee's `TxndbError`, or `UnavailableError`."""
        self._routes.expect(to)
        hop = self._routes.relays.get(to, to)
        call = self._node.env.transport.call
        if hop == to:
            return await call(self._address_of(to), method, payload, timeout_us)
        forward = _Forward(self._node.cluster_id, to, payload, method, timeout_us)
        return await RELAY.send(call, self._address_of(hop), forward, timeout_us)

    async def send_snapshot(self, to: NodeId, header: bytes, chunks: AsyncIterator[bytes]) -> bytes:
        """Stream a snapshot to a member, and return its answer. Raises `UnavailableError`."""
        hop = self._routes.relays.get(to, to)
        if hop != to:
            forward = RELAY.question.encode(_Forward(self._node.cluster_id, to, header))
            header = SNAPSHOT_PREFIX + Chain().seal(forward)
        return await self._node.env.transport.send_snapshot(hop, header, chunks)

    async def on_call(self, forward: _Forward) -> bytes:
        """Relay a call."""
        self._check(forward)
        address = self._address_of(forward.to)
        return await self._node.env.transport.call(
            address, forward.method, forward.payload, forward.timeout_us
        )

    async def on_snapshot(self, header: bytes, chunks: AsyncIterator[bytes]) -> bytes:
        """Relay a snapshot whose header starts with `SNAPSHOT_PREFIX`."""
        try:
            forward = RELAY.question.decode(Chain().open(header.removeprefix(SNAPSHOT_PREFIX)))
        except (msgspec.MsgspecError, UnicodeDecodeError) as error:
            raise ProtocolError(f"invalid request to relay: {error}") from error
        self._check(forward)
        return await self._node.env.transport.send_snapshot(forward.to, forward.payload, chunks)

    def _check(self, forward: _Forward) -> None:
        if forward.method == RELAY.subject or forward.payload.startswith(SNAPSHOT_PREFIX):
            raise ProtocolError("a request is relayed only once")
        if forward.cluster_id != self._node.cluster_id or not self._routes.is_connected(forward.to):
            raise UnavailableError(
                f"node {self._node.node} cannot relay to node {forward.to}: it is not connected"
            )

    def _address_of(self, peer: NodeId) -> str:
        member = self._node.other_members().get(peer)
        if member is None or not member.address:
            raise UnavailableError(f"the address of node {peer} is not known")
        return member.address
