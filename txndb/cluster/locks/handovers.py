"""Carries a lock table that is too large for one message from a range's old leader to its new one (rule L4).

The old leader offers the table in pieces (`txndb.ranges.handover`), and the new one fetches them one by one before it
serves. Neither node is kept from its other work for longer than one piece takes. If a piece does not arrive, the new
leader asks the gateways for their locks, as after a failure (rule Y1).
"""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine, Iterator
from contextlib import suppress
from typing import Any, Final, Protocol

import msgspec

from txndb.cluster.environment import Environment
from txndb.cluster.replicas.store import Store
from txndb.cluster.wire.member_calls import Call, MemberCalls
from txndb.primitives.ids import NodeId, RangeId
from txndb.ranges.handover import add_piece
from txndb.ranges.outputs import Handover
from txndb.ranges.replica import Replica

OFFER_LASTS_S: Final = 5.0
"""How long the old leader keeps a table of which no piece is requested."""


class PieceRequest(msgspec.Struct, frozen=True, array_like=True):
    range_id: RangeId
    term: int
    """The term of the new leader."""
    number: int


PIECE: Final = Call[PieceRequest, bytes | None]("locks", PieceRequest, bytes | None)


class HandoverNode(Protocol):
    """The part of a node that `Handovers` uses."""

    env: Environment

    @property
    def store(self) -> Store:
        """The replicas."""

    def spawn(self, work: Coroutine[Any, Any, Any], name: str) -> asyncio.Task[Any]:
        """Run a coroutine as a task of the node."""


class _Offer:
    """The remaining pieces of one lock table. The last one that was sent is kept, in case its request is repeated."""

    def __init__(self, pieces: Iterator[bytes]) -> None:
        self.pieces = pieces
        self.number = -1
        self.piece = b""
        self.requested = asyncio.Event()

    @property
    def is_complete(self) -> bool:
        return self.number >= 0 and not self.piece


class Handovers:
    """Offers and fetches the large lock tables of one node."""

    def __init__(self, node: HandoverNode, calls: MemberCalls) -> None:
        self._node = node
        self._calls = calls
        self._offers: dict[tuple[RangeId, int], _Offer] = {}
        calls.answer(PIECE, self._answer)

    @property
    def are_pending(self) -> bool:
        """Whether another node may still need this one to hand over locks."""
        return bool(self._offers)

    def offer(self, range_id: RangeId, term: int, pieces: Iterator[bytes]) -> None:
        """Keep the pieces of a lock table for the range's leader in `term`."""
        self._offers[range_id, term] = offer = _Offer(pieces)
        self._node.spawn(self._expire((range_id, term), offer), f"offer the locks of r{range_id}")

    async def _expire(self, key: tuple[RangeId, int], offer: _Offer) -> None:
        with suppress(TimeoutError):
            while not offer.is_complete:
                offer.requested.clear()
                async with asyncio.timeout(OFFER_LASTS_S):
                    await offer.requested.wait()
        self._offers.pop(key, None)

    async def _answer(self, request: PieceRequest) -> bytes | None:
        """Return a piece, b"" after the last one, or None if it is not available."""
        offer = self._offers.get((request.range_id, request.term))
        if offer is None:
            return None
        if request.number == offer.number + 1:
            offer.number = request.number
            offer.piece = next(offer.pieces, b"")
            offer.requested.set()
        return offer.piece if request.number == offer.number else None

    def fetch(self, replica: Replica, source: NodeId, handover: Handover) -> None:
        """Start to fill a handover with the locks that `source` offers."""
        self._node.spawn(self._fetch(replica, source, handover), f"fetch the locks of r{replica.range_id}")

    async def _fetch(self, replica: Replica, source: NodeId, handover: Handover) -> None:
        number = 0
        while replica.handover is handover and handover.is_arriving:
            request = PieceRequest(replica.range_id, handover.term, number)
            piece = await self._calls.ask(source, PIECE, request)
            if piece is None or not add_piece(handover, piece):
                self._node.env.event(
                    f"range {replica.range_id}: node {source} did not hand over its locks, so it counts as failed"
                )
                if replica.handover is handover:
                    replica.handover = None
                break
            number += 1
        replica.on_time()
        self._node.store.process_outputs(replica)
