"""Sends a DDL's requests to other lease holders."""

from __future__ import annotations

from collections.abc import Callable
from enum import Enum, auto
from typing import Final, TypeVar

from txndb.cluster.catalogleases.messages import (
    ChangeNotice,
    InUseReply,
    LeasesReturned,
    LockAnnouncement,
    LockUsers,
    encode_message,
)
from txndb.cluster.catalogleases.rows import LeaseRow
from txndb.cluster.catalogleases.waits import check_ddl_may_wait
from txndb.cluster.role import NodeRole
from txndb.primitives.ids import NodeId, Timestamp
from txndb.txn.coordinator import Transaction

ASK_AGAIN_US: Final = 300_000
"""A request is repeated if it gets no reply for this long."""

Reply = TypeVar("Reply", InUseReply, LockUsers)
MakeRequest = Callable[[int], ChangeNotice | LockAnnouncement]
"""Builds a request with the given id."""


class OlderUsers(Enum):
    """Whether a holder has transactions that are older than a DDL, and use an object that it changes."""

    NONE = auto()
    SOME = auto()
    UNKNOWN = auto()
    """The holder did not reply."""


async def ask_holder(
    node: NodeRole,
    holder: NodeId,
    make_request: MakeRequest,
    reply_type: type[Reply],
    timeout_us: int = ASK_AGAIN_US,
) -> Reply | None:
    """Send a request once, and return its reply, or None if none arrives in time."""
    with node.pending_requests.open(holder, reply_type) as request:
        _send(node, holder, encode_message(make_request(request.id)))
        return await request.wait(timeout_us)


async def ask_for_older_users(node: NodeRole, holder: NodeId, make_request: MakeRequest) -> OlderUsers:
    """Ask a node once whether a transaction older than the DDL uses an object that the DDL changes."""
    if (reply := await ask_holder(node, holder, make_request, InUseReply)) is None:
        return OlderUsers.UNKNOWN
    return OlderUsers.SOME if reply.older else OlderUsers.NONE


async def ask_to_end_lease(
    node: NodeRole, ddl: Transaction, holder: NodeId, row: LeaseRow, make_request: MakeRequest
) -> Timestamp:
    """Ask another node to end its lease, repeating the request until it replies or the lease expires.

    Return the timestamp that the DDL must commit above: the last use that the node reports, or else the lease's
    expiry (D4).
    """
    since_us = node.env.time.monotonic_us()
    with node.pending_requests.open(holder, LeasesReturned) as request:
        payload = encode_message(make_request(request.id))
        while node.clock.earliest() <= row.expiry:
            _send(node, holder, payload)
            if (reply := await request.wait(ASK_AGAIN_US)) is not None:
                # The holder's clock may be wrong, but the lease was never used beyond its expiry (D1, S2).
                return min(reply.used_ts, row.expiry)
            await check_ddl_may_wait(node, ddl, since_us)
    return row.expiry


def _send(node: NodeRole, holder: NodeId, payload: bytes) -> None:
    # This node's lease from before a restart has to expire (invariant 4).
    if holder != node.node:
        node.send_session(holder, payload)
