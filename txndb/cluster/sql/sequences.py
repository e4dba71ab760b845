"""Carries requests between nodes about the blocks of sequence values that each has cached.

It implements `txndb.sql.executor.sequences.cache.Peers`. Requests for the values of ordered sequences are as frequent
as inserts, so they share the frames of range requests instead of being unary calls.
"""

from __future__ import annotations

import asyncio
from typing import Final

import msgspec

from txndb.cluster.role import NodeRole
from txndb.cluster.wire.member_calls import Call
from txndb.cluster.wire.messages import SequenceRequest, SequenceResponse
from txndb.primitives.ids import NodeId
from txndb.sql.executor.sequences.cache import BlockQuestion, BlockUse, Draw, Drawn, SequenceCache
from txndb.sql.executor.sequences.source import SequenceSource

BLOCKS: Final = Call("sequence blocks", BlockQuestion, list[BlockUse | None])
DRAW_TIMEOUT_US: Final = 1_000_000
"""A source that has not answered after this long loses its role."""
RESIGN_S: Final = 1.0
"""The longest that giving up the roles may delay a stop. The remaining ones are taken over as after a crash."""


class SequencePeers:
    """Connects a node's `SequenceCache` to those of the other nodes."""

    def __init__(self, node: NodeRole, cache: SequenceCache) -> None:
        self._node = node
        self._cache = cache
        self._source = SequenceSource(cache)
        node.member_calls.answer(BLOCKS, cache.answer)

    def members(self) -> list[int]:
        """The ids of all nodes of the cluster."""
        return [member.node for member in self._node.all_members()]

    async def ask(self, node: int, question: BlockQuestion) -> list[BlockUse | None] | None:
        """Return a node's answer, or None. A node that is not connected is not asked."""
        if node not in self._node.live_peers:
            return None
        return await self._node.member_calls.ask(NodeId(node), BLOCKS, question)

    def renew_leases(self) -> None:
        """Renew the leases of blocks, and move sources to their callers."""
        for work in (*self._cache.renewals(), *self._source.moves(self._node.live_peers)):
            self._node.spawn(work, "sequence lease")

    # --- asking a source

    async def draw(self, node: int, draw: Draw) -> Drawn | None:
        """Return a source's answer, or None."""
        if node not in self._node.live_peers:
            return None
        with self._node.pending_requests.open(NodeId(node), SequenceResponse) as request:
            request_id = self._node.incarnation, request.id
            self._node.send(request.peer, SequenceRequest(request_id, msgspec.msgpack.encode(draw)))
            reply = await request.wait(DRAW_TIMEOUT_US)
        if reply is None or not reply.step:
            return None
        return Drawn(range(reply.first, reply.first + reply.count * reply.step, reply.step), reply.source)

    # --- being a source

    def on_request(self, sender: NodeId, item: SequenceRequest) -> None:
        try:
            draw = msgspec.msgpack.decode(item.draw, type=Draw)
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            self._node.env.event(f"discarded a request for sequence values from node {sender}: {error}")
            return
        if (drawn := self._source.answer_at_once(sender, draw)) is not None:
            self._respond(sender, item, drawn)
        else:
            self._node.spawn(self._respond_later(sender, item, draw), "sequence values")

    async def _respond_later(self, sender: NodeId, item: SequenceRequest, draw: Draw) -> None:
        self._respond(sender, item, await self._source.answer(sender, draw))

    def _respond(self, to: NodeId, item: SequenceRequest, drawn: Drawn) -> None:
        values, source = drawn
        self._node.send(to, SequenceResponse(item.request_id, source, values.start, values.step, len(values)))

    async def resign(self) -> None:
        """Stop being a source, if there are nodes that could take over."""
        if self._node.live_peers:
            # Canceling would wait for a commit in flight. The task ends with the node at the latest.
            await asyncio.wait(
                [self._node.spawn(self._source.resign(), "resign sequences")], timeout=RESIGN_S
            )
