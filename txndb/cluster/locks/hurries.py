"""Tells a gateway that a request waits for one of its commits, which must therefore settle at once (rule M9).

The message is not repeated. If it is lost, the commit settles in its gateway's next two rounds.
"""

from __future__ import annotations

from txndb.cluster.role import NodeRole
from txndb.cluster.wire.messages import Hurry
from txndb.primitives.ids import NodeId


def send_hurry(node: NodeRole, gateway: NodeId, hurry: Hurry) -> None:
    if gateway == node.node:
        on_hurry(node, gateway, hurry)
    else:
        node.send(gateway, hurry)


def on_hurry(node: NodeRole, sender: NodeId, hurry: Hurry) -> None:
    if (attempt := node.transactions.get(hurry.attempt)) is not None:
        attempt.is_awaited = True
        node.finisher.hurry(hurry.attempt)
