"""Sends key-value requests and other messages to peers, and matches responses to requests.

Messages queued for one peer in the same turn of the event loop are sent together. They may be lost, so a request may
have to be sent again (requests are idempotent). But its response may also be waiting behind others on a slow link, and
a second copy would slow that link further. So the node first asks the peer about the request. The peer's answer follows
the response on the same link, and therefore shows that a response which has not arrived is lost.

A request fails when its peer has answered no request or query for `GIVE_UP_US`, and the caller then looks for another
leaseholder. One periodic `sweep` checks all requests, so none needs its own timer. A request that a peer keeps running
ends when another node is found to lead its range (`txndb.cluster.wire.leader_checks`).
"""

from __future__ import annotations

import asyncio
from typing import Protocol

from txndb.clock import TimeSource
from txndb.cluster.wire.messages import CallQuery, CallStatus, Item, KvRequest, KvResponse, encode_frame
from txndb.exceptions import UnavailableError
from txndb.primitives.ids import NodeId, RangeId, ReplicaId
from txndb.ranges import api
from txndb.ranges.descriptor import node_of
from txndb.resources.limits import ANSWER_BYTES_MAX, FRAME_BYTES_MAX
from txndb.resources.scheduler import IS_ROUTED, Tenant

QUERY_US = 700_000
SENDS_MAX = 3
GIVE_UP_US = 2_000_000
INCARNATION_SHIFT = 40
FRAME_BYTES_GOAL = FRAME_BYTES_MAX // 4
"""Frames above this size are split unless they hold one item, because a full send queue drops a frame as a whole."""

RemoteHandle = tuple[NodeId, int]
"""Identifies a request from a peer: the peer, and the number of the call there."""


class FrameSender(Protocol):
    """Carries frames to peers."""

    def send(self, to: NodeId, payload: bytes) -> None:
        """Send one frame, or drop it if the peer cannot be reached."""


class PendingCall:
    """One request that waits for its answer."""

    __slots__ = ("began_us", "future", "heard_us", "item", "node", "scanning", "send_count", "sent_us")

    def __init__(
        self, node: NodeId, item: KvRequest, future: asyncio.Future[api.Response], now_us: int
    ) -> None:
        self.node = node
        self.item = item
        self.future = future
        self.began_us = now_us
        self.sent_us = now_us
        self.heard_us = now_us
        self.send_count = 1
        self.scanning: Tenant | None = None
        """If the request is a snapshot scan, the admission control tenant whose count of remote scans includes it."""


class Calls:
    """The outbox of a node and its pending calls."""

    def __init__(self, transport: FrameSender, time: TimeSource) -> None:
        self._transport = transport
        self._time = time
        self._loop = asyncio.get_running_loop()
        self._outbox: dict[NodeId, list[Item]] = {}
        self._flush_due = False
        self._last_number = 0
        self._pending: dict[int, PendingCall] = {}
        self._answering: set[NodeId] = set()
        """The peers that have answered a request or a query since the last sweep."""
        self._serving: dict[RemoteHandle, None] = {}
        """The requests from peers that this node has received and not yet answered."""

    def begin(self, incarnation: int) -> None:
        """Start this process's call numbers from its incarnation, so that it ignores responses meant for an earlier
        process.
        """
        self._last_number = incarnation << INCARNATION_SHIFT

    @property
    def next_number(self) -> int:
        return self._last_number + 1

    def take_number(self) -> int:
        """Return a number that no other request of this node has had."""
        self._last_number += 1
        return self._last_number

    # -- sending -------------------------------------------------------------------------------------------

    def send(self, to: NodeId, item: Item) -> None:
        """Queue an item. Everything queued for one peer in this turn of the loop goes in one frame, if it fits."""
        queued = self._outbox.get(to)
        if queued is None:
            queued = self._outbox[to] = []
        queued.append(item)
        if not self._flush_due:
            self._flush_due = True
            self._loop.call_soon(self.flush)

    def flush(self) -> None:
        """Send what is queued."""
        self._flush_due = False
        if self._outbox:
            outbox = self._outbox
            self._outbox = {}
            for node, items in outbox.items():
                self._send_frame(node, items)

    def _send_frame(self, node: NodeId, items: list[Item]) -> None:
        """Send the items in one frame, or in several if one would be so large that all might be dropped together."""
        frame = encode_frame(items)
        if len(frame) > FRAME_BYTES_GOAL and len(items) > 1:
            middle = len(items) // 2
            self._send_frame(node, items[:middle])
            self._send_frame(node, items[middle:])
        else:
            if len(frame) > ANSWER_BYTES_MAX and type(items[0]) is KvResponse:
                # It would be dropped, and requested again forever.
                frame = encode_frame([KvResponse(items[0].number, api.ANSWER_TOO_LARGE)])
            self._transport.send(node, frame)

    # -- our calls -----------------------------------------------------------------------------------------

    async def call(
        self, node: NodeId, range_id: RangeId, request: api.Request, tenant: Tenant | None
    ) -> tuple[api.Response, bool]:
        """Send a request to a node. Returns the response, and whether the request was sent more than once. Raises
        `UnavailableError`.
        """
        self._last_number += 1
        number = self._last_number
        item = KvRequest(number, range_id, request, None if tenant is None else tenant.share, IS_ROUTED.get())
        call = PendingCall(node, item, self._loop.create_future(), self._time.monotonic_us())
        self._pending[number] = call
        if tenant is not None and type(request) is api.SnapshotScan:
            call.scanning = tenant
            tenant.remote_scans += 1
        self.send(node, item)
        try:
            return await call.future, call.send_count > 1
        finally:
            self._pending.pop(number, None)
            if call.scanning is not None:
                call.scanning.on_scan_ended()

    def on_response(self, item: KvResponse) -> None:
        """Complete the call that a response belongs to."""
        call = self._pending.get(item.number)
        if call is None:
            return
        self._answering.add(call.node)
        if isinstance(item.response, api.Waiting):
            call.heard_us = self._time.monotonic_us()
            # The request was sent only once, so `Waiting` is not the answer to a duplicate.
            if call.scanning is not None and call.send_count == 1:
                call.scanning.on_scan_queued()
        elif not call.future.done():
            call.future.set_result(item.response)

    def on_status(self, status: CallStatus) -> None:
        """Send a request again if the peer does not have it, which means that it or its response was lost."""
        call = self._pending.get(status.query.number)
        if call is None or call.future.done():
            return
        self._answering.add(call.node)
        if status.is_running or status.query.send_count != call.send_count:
            return
        if call.send_count < SENDS_MAX:
            self._send_again(call)
        else:
            self._fail(call, "does not answer")

    def sweep(self) -> None:
        """Ask about the calls that have had no response for a while, and fail those whose peer answers nothing."""
        now_us = self._time.monotonic_us()
        for number, call in list(self._pending.items()):
            if call.node in self._answering:
                call.heard_us = now_us
            if now_us - call.heard_us > GIVE_UP_US:
                self._fail(call, "does not answer")
            elif now_us - call.sent_us > QUERY_US:
                call.sent_us = now_us
                self.send(call.node, CallQuery(number, call.send_count))
        self._answering.clear()

    def _send_again(self, call: PendingCall) -> None:
        call.sent_us = self._time.monotonic_us()
        call.send_count += 1
        self.send(call.node, call.item)

    def waiting_for(self, age_us: int) -> list[tuple[RangeId, NodeId]]:
        """Return the range and the callee of the calls that have waited for `age_us`, each pair once."""
        return list(dict.fromkeys((call.item.range_id, call.node) for call in self._older_than(age_us)))

    def redirect(self, range_id: RangeId, leader: ReplicaId, age_us: int) -> None:
        """End the calls to a range that have waited `age_us` for another node than that of its `leader`."""
        for call in self._older_than(age_us):
            if call.item.range_id == range_id and call.node != node_of(leader):
                call.future.set_result(api.NotLeaseholder(range_id, leader, unknown=True))

    def _older_than(self, age_us: int) -> list[PendingCall]:
        began_us = self._time.monotonic_us() - age_us
        return [
            call for call in self._pending.values() if call.began_us <= began_us and not call.future.done()
        ]

    def fail_all(self, node: NodeId, reason: str) -> bool:
        """Fail the pending calls to a peer, and return whether there were any."""
        calls = [call for call in self._pending.values() if call.node == node]
        for call in calls:
            self._fail(call, reason)
        return bool(calls)

    @staticmethod
    def _fail(call: PendingCall, reason: str) -> None:
        if not call.future.done():
            call.future.set_exception(UnavailableError(f"node {call.node} {reason}"))

    # -- calls of peers ------------------------------------------------------------------------------------

    def begin_serving(self, sender: NodeId, number: int) -> bool:
        """Return whether this request is new. A duplicate of a parked request is answered with `Waiting`."""
        handle = (sender, number)
        if handle in self._serving:
            self.send(sender, KvResponse(number, api.Waiting()))
            return False
        self._serving[handle] = None
        return True

    def on_query(self, sender: NodeId, query: CallQuery) -> None:
        """Tell a peer whether its request is still running here."""
        self.send(sender, CallStatus(query, is_running=(sender, query.number) in self._serving))

    def answer(self, handle: RemoteHandle, response: api.Response) -> None:
        """Answer a peer's request."""
        self._serving.pop(handle, None)
        self.send(handle[0], KvResponse(handle[1], response))
