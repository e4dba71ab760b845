"""Checks that a joining node can be reached at the address that it advertises.

A member that no other can reach would hold up everything that needs all members. The admitting member therefore calls
the node back. It uses `debug.status`, which every release answers while it joins.
"""

from __future__ import annotations

from typing import Final

import msgspec

from txndb.cluster.environment import Transport
from txndb.cluster.wire.messages import JoinRequest
from txndb.exceptions import TxndbError, UnavailableError

STATUS_METHOD: Final = "debug.status"
TIMEOUT_US: Final = 2_000_000
REFUSALS_MAX: Final = 10
"""A joining node gives up after this many refusals. A single one may be due to a lost call."""
HINT: Final = (
    "Set --advertise to a host and port at which the other nodes reach this node's --rpc address, "
    "and let them through its firewall."
)


class _Status(msgspec.Struct):
    node: int
    cluster_id: str


async def check(transport: Transport, request: JoinRequest) -> None:
    """Raise `UnavailableError` unless the joining node itself answers at its address."""
    try:
        answer = await transport.call(request.address, STATUS_METHOD, b"", TIMEOUT_US)
        status = msgspec.json.decode(answer, type=_Status)
    except TxndbError as error:
        cause = error.message
    except msgspec.MsgspecError:
        cause = "its answer is malformed"
    else:
        if status == _Status(request.node, request.cluster_id.hex()):
            return
        cause = f"another node answers there (node {status.node} of cluster {status.cluster_id})"
    raise UnavailableError(
        f"the cluster cannot reach this node at its advertised address {request.address}: {cause}", hint=HINT
    )


def is_refusal(error: TxndbError) -> bool:
    """Return whether `check` raised this error."""
    return error.hint == HINT
