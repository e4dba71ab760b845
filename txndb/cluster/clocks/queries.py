"""Asks members for their time in the frames of the peer connections, which is much cheaper than a gRPC call."""

from __future__ import annotations

from typing import Final, Protocol

from txndb.cluster.environment import Environment
from txndb.cluster.wire.messages import ClockQuery, ClockReply, Item
from txndb.cluster.wire.pending import PendingRequests
from txndb.cluster.wire.routes import Routes
from txndb.primitives.ids import NodeId

ROUND_TRIP_US_MAX: Final = 5_000
"""A later reply is ignored. It may have waited behind large frames, and a delay hides as much of a clock's error."""


class QueryingNode(Protocol):
    """The part of a node that `query_clock` uses."""

    env: Environment
    incarnation: int
    pending_requests: PendingRequests
    routes: Routes

    def send(self, to: NodeId, item: Item) -> None:
        """Send an item to a peer."""


async def query_clock(node: QueryingNode, peer: NodeId) -> bytes | None:
    """Return a peer's encoded clock reading, or None if it does not come in time over a direct connection.

    Only the reply to this very query counts, because the clock must be read after that was sent (T7).
    """
    if not node.routes.is_answering(peer) or peer in node.routes.relays:
        return None
    now_us = node.env.time.monotonic_us
    asked_us = now_us()
    with node.pending_requests.open(peer, ClockReply) as request:
        node.send(peer, ClockQuery(node.incarnation, request.id))
        reply = await request.wait(ROUND_TRIP_US_MAX)
    # A busy event loop may deliver a late reply before the timeout.
    return None if reply is None or now_us() - asked_us > ROUND_TRIP_US_MAX else reply.reading
