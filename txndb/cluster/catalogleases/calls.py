"""Sends a DDL's requests to other lease holders, and matches their replies."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from enum import Enum, auto
from typing import Final, NamedTuple

from txndb.cluster.catalogleases.messages import (
    ChangeNotice,
    InUseReply,
    LeasesReturned,
    LockAnnouncement,
    LockUsers,
    encode_message,
)
from txndb.cluster.catalogleases.rows import LeaseRow
from txndb.cluster.catalogleases.waits import check_ddl_may_wait, wait_briefly
from txndb.cluster.role import NodeRole
from txndb.primitives.ids import NodeId, Timestamp
from txndb.txn.coordinator import Transaction

ASK_AGAIN_US: Final = 300_000
"""A request is repeated if it gets no reply for this long."""

Reply = InUseReply | LeasesReturned | LockUsers
MakeRequest = Callable[[int], ChangeNotice | LockAnnouncement]
"""Builds a request with the given id."""


class OlderUsers(Enum):
    """Whether a holder has transactions that are older than a DDL, and use an object that it changes."""

    NONE = auto()
    SOME = auto()
    UNKNOWN = auto()
    """The holder did not reply."""


class PendingCall(NamedTuple):
    """A request that awaits its reply."""

    holder: NodeId
    payload: bytes
    reply: asyncio.Future[Reply]


class HolderCalls:
    """The requests that the DDL transactions of one node have sent."""

    def __init__(self, node: NodeRole) -> None:
        self._node = node
        self._count = 0
        self._pending: dict[int, PendingCall] = {}

    async def ask(
        self, holder: NodeId, make_request: MakeRequest, timeout_us: int = ASK_AGAIN_US
    ) -> Reply | None:
        """Send a request once, and return its reply, or None if none arrives in time."""
        with self._open_call(holder, make_request) as call:
            return await self._send(call, timeout_us)

    async def ask_for_older_users(self, holder: NodeId, make_request: MakeRequest) -> OlderUsers:
        """Ask a node once whether a transaction older than the DDL uses an object that the DDL changes."""
        reply = await self.ask(holder, make_request)
        if not isinstance(reply, InUseReply):
            return OlderUsers.UNKNOWN
        return OlderUsers.SOME if reply.older else OlderUsers.NONE

    async def ask_to_end_lease(
        self, ddl: Transaction, holder: NodeId, row: LeaseRow, make_request: MakeRequest
    ) -> Timestamp:
        """Ask another node to end its lease, repeating the request until it replies or the lease expires.

        Return the timestamp that the DDL must commit above: the last use that the node reports, or else the lease's
        expiry (D4).
        """
        node = self._node
        since_us = node.env.time.monotonic_us()
        with self._open_call(holder, make_request) as call:
            while node.clock.earliest() <= row.expiry:
                reply = await self._send(call)
                if isinstance(reply, LeasesReturned):
                    # The holder's clock may be wrong, but the lease was never used beyond its expiry (D1, S2).
                    return min(reply.used_ts, row.expiry)
                await check_ddl_may_wait(node, ddl, since_us)
        return row.expiry

    def on_reply(self, sender: NodeId, reply: Reply) -> None:
        call = self._pending.get(reply.request)
        if call is not None and call.holder == sender and not call.reply.done():
            call.reply.set_result(reply)

    @contextmanager
    def _open_call(self, holder: NodeId, make_request: MakeRequest) -> Iterator[PendingCall]:
        # Ids are unique across restarts, so that a reply to the previous process is not mistaken for ours.
        self._count += 1
        request_id = self._node.incarnation << 32 | self._count
        payload = encode_message(make_request(request_id))
        call = PendingCall(holder, payload, asyncio.get_running_loop().create_future())
        self._pending[request_id] = call
        try:
            yield call
        finally:
            del self._pending[request_id]

    async def _send(self, call: PendingCall, timeout_us: int = ASK_AGAIN_US) -> Reply | None:
        """Send the request and return its reply, or None if none arrives in time."""
        if (
            call.holder != self._node.node
        ):  # this node's lease from before a restart has to expire (invariant 4)
            self._node.send_session(call.holder, call.payload)
        return call.reply.result() if await wait_briefly(call.reply, timeout_us) else None
