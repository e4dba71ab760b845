"""Carries a leaseholder's request that a reader yield to the reader's gateway, and a refusal back (rule K10).

A reader that does yield sends no answer, because the leaseholder sees it release its locks.
"""

from __future__ import annotations

import asyncio

from txndb.cluster.role import NodeRole
from txndb.cluster.wire.messages import YieldRefusal, YieldRequest
from txndb.primitives.ids import NodeId
from txndb.txn.locks import yielding


def send_request(node: NodeRole, gateway: NodeId, request: YieldRequest) -> None:
    """Deliver a request in a later turn of the loop, even to this node."""
    if gateway == node.node:
        asyncio.get_running_loop().call_soon(on_request, node, gateway, request)
    else:
        node.send(gateway, request)


def on_request(node: NodeRole, sender: NodeId, request: YieldRequest) -> None:
    """Make one of this node's transactions yield now or after its delay, or answer that it cannot."""
    attempt = node.transactions.get(request.attempt)
    if attempt is not None and attempt.waits.yield_policy:
        attempt.yielding.conflict = attempt.yielding.conflict or request.conflict
        if not request.is_urgent:
            yielding.on_obstruction(node, attempt, request.key)
            return
        if yielding.try_yield(node, attempt, request.key):
            return
    refusal = YieldRefusal(request.range_id, request.attempt)
    if sender == node.node:
        on_refusal(node, sender, refusal)
    else:
        node.send(sender, refusal)


def on_refusal(node: NodeRole, sender: NodeId, refusal: YieldRefusal) -> None:
    """Tell a range of this node that a transaction cannot yield."""
    slot = node.store.slots.get(refusal.range_id)
    if slot is not None and slot.replica.leaseholder is not None:
        slot.replica.leaseholder.on_yield_refusal(refusal.attempt)
        node.store.process_outputs(slot.replica)
