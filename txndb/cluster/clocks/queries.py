"""Asks members for their time in the frames of the peer connections, which is much cheaper than a gRPC call."""

from __future__ import annotations

import asyncio
from itertools import count
from typing import Final, Protocol

from txndb.cluster.environment import Environment
from txndb.cluster.wire.messages import ClockQuery, ClockReply, Item
from txndb.cluster.wire.routes import Routes
from txndb.primitives.ids import NodeId

ROUND_TRIP_US_MAX: Final = 5_000
"""A later reply is ignored. It may have waited behind large frames, and a delay hides as much of a clock's error."""


class QueryingNode(Protocol):
    """The part of a node that `ClockQueries` uses."""

    env: Environment
    incarnation: int
    routes: Routes

    def send(self, to: NodeId, item: Item) -> None:
        """Send an item to a peer."""


class ClockQueries:
    """The open queries of one node."""

    def __init__(self, node: QueryingNode) -> None:
        self._node = node
        self._numbers = count()
        self._waiting: dict[tuple[NodeId, ClockQuery], asyncio.Future[bytes]] = {}

    def reaches(self, peer: NodeId) -> bool:
        """Return whether a peer answers on its direct connection."""
        routes = self._node.routes
        return routes.is_answering(peer) and peer not in routes.relays

    async def ask(self, peer: NodeId) -> bytes:
        """Return a peer's encoded clock reading. Raises `TimeoutError`."""
        query = ClockQuery(self._node.incarnation, next(self._numbers))
        self._waiting[peer, query] = asyncio.get_running_loop().create_future()
        now_us = self._node.env.time.monotonic_us
        asked_us = now_us()
        try:
            self._node.send(peer, query)
            async with asyncio.timeout(ROUND_TRIP_US_MAX / 1e6):
                reading = await self._waiting[peer, query]
        finally:
            del self._waiting[peer, query]
        # A busy event loop may deliver a late reply before the timeout.
        if now_us() - asked_us > ROUND_TRIP_US_MAX:
            raise TimeoutError
        return reading

    def on_reply(self, sender: NodeId, reply: ClockReply) -> None:
        """Accept a reply only for the query that it names, because the clock must be read after that was sent (T7)."""
        waiter = self._waiting.get((sender, reply.query))
        if waiter is not None and not waiter.done():
            waiter.set_result(reply.reading)
