"""Checks that a joining node can be reached at the address that it advertises.

A member that no other can reach would hold up everything that needs all members. The admitting member therefore calls
the node back. It uses `debug.status`, which every release answers while it joins.
"""

from __future__ import annotations

from typing import Any, Final

from txndb.cluster.environment import Transport
from txndb.cluster.wire.member_calls import NOTHING, Call, as_json
from txndb.cluster.wire.messages import JoinRequest
from txndb.exceptions import TxndbError, UnavailableError

STATUS: Final = Call("debug.status", NOTHING, as_json(dict[str, Any]), is_bare=True)
REFUSALS_MAX: Final = 10
"""A joining node gives up after this many refusals. A single one may be due to a lost call."""
HINT: Final = (
    "Set --advertise to a host and port at which the other nodes reach this node's --rpc address, "
    "and let them through its firewall."
)


async def check(transport: Transport, request: JoinRequest) -> None:
    """Raise `UnavailableError` unless the joining node itself answers at its address."""
    try:
        status = await STATUS.send(transport.call, request.address, None)
    except TxndbError as error:
        cause = error.message
    else:
        node = status.get("node")
        cluster_id = status.get("cluster_id")
        if (node, cluster_id) == (request.node, request.cluster_id.hex()):
            return
        cause = f"another node answers there (node {node} of cluster {cluster_id})"
    raise UnavailableError(
        f"the cluster cannot reach this node at its advertised address {request.address}: {cause}", hint=HINT
    )


def is_refusal(error: TxndbError) -> bool:
    """Return whether `check` raised this error."""
    return error.hint == HINT
