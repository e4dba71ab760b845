"""Matches replies in frames to the requests that wait for them.

Requests that are too frequent or too urgent for unary calls share the frames of the peer connections. The sender puts a
request's id into its message, and the peer returns it with the reply. Either may be lost. Requests to ranges are not
here, because they have a protocol for repeating them (`txndb.cluster.wire.calls`).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any, Generic, Self, TypeVar

from txndb.primitives.ids import NodeId

Reply = TypeVar("Reply")


class PendingRequest(Generic[Reply]):
    """A request that accepts a reply for as long as its `with` block lasts."""

    __slots__ = ("_table", "_woken", "id", "peer", "reply", "reply_type")

    def __init__(
        self, table: dict[int, PendingRequest[Any]], request_id: int, peer: NodeId, reply_type: type[Reply]
    ) -> None:
        self._table = table
        self.id = request_id
        self.peer = peer
        self.reply_type = reply_type
        self.reply: Reply | None = None
        self._woken: asyncio.Future[None] | None = None

    def __enter__(self) -> Self:
        self._table[self.id] = self
        return self

    def __exit__(self, *_: object) -> None:
        del self._table[self.id]

    async def wait(self, timeout_us: int) -> Reply | None:
        """Return the reply, or None after the timeout or the loss of the route. The caller may then wait again."""
        if self.reply is None:
            loop = asyncio.get_running_loop()
            self._woken = loop.create_future()
            timer = loop.call_later(timeout_us / 1e6, self.wake)
            try:
                await self._woken
            finally:
                timer.cancel()
        return self.reply

    def wake(self) -> None:
        if self._woken is not None and not self._woken.done():
            self._woken.set_result(None)


class PendingRequests:
    """The open requests of one node. `next_id` never repeats an id, not even one of an earlier process."""

    def __init__(self, next_id: Callable[[], int]) -> None:
        self._next_id = next_id
        self._requests: dict[int, PendingRequest[Any]] = {}

    def open(self, peer: NodeId, reply_type: type[Reply]) -> PendingRequest[Reply]:
        return PendingRequest(self._requests, self._next_id(), peer, reply_type)

    def on_reply(self, sender: NodeId, request_id: int, reply: object) -> None:
        """Accept the first reply that comes from the peer that was asked, and has the expected type."""
        request = self._requests.get(request_id)
        if request and request.peer == sender and request.reply is None and type(reply) is request.reply_type:
            request.reply = reply
            request.wake()

    def on_peer_down(self, peer: NodeId) -> None:
        for request in self._requests.values():
            if request.peer == peer:
                request.wake()
