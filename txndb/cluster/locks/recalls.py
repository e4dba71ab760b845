"""Carries a leaseholder's recall of locks to their gateway, and the acknowledgement back (rule Y2)."""

from __future__ import annotations

import asyncio

from txndb.cluster.role import NodeRole
from txndb.cluster.wire.messages import Recall, Recalled
from txndb.primitives.ids import NodeId, RangeId
from txndb.txn.locks import reporting


def send_recall(node: NodeRole, gateway: NodeId, recall: Recall) -> None:
    """Deliver a recall in a later turn of the loop, or tell its range that the gateway is silent."""
    if gateway == node.node:
        asyncio.get_running_loop().call_soon(on_recall, node, gateway, recall)
    elif node.routes.is_answering(gateway):
        node.send(gateway, recall)
    else:
        asyncio.get_running_loop().call_soon(_on_silent, node, gateway, recall.range_id)


def on_recall(node: NodeRole, sender: NodeId, recall: Recall) -> None:
    reporting.recall(node.transactions, recall.attempt)
    answer = Recalled(recall.range_id, recall.attempt)
    if sender == node.node:
        on_recalled(node, sender, answer)
    else:
        node.send(sender, answer)


def on_recalled(node: NodeRole, sender: NodeId, answer: Recalled) -> None:
    slot = node.store.slots.get(answer.range_id)
    if slot is not None and slot.replica.leaseholder is not None:
        slot.replica.leaseholder.on_recalled(answer.attempt)
        node.store.process_outputs(slot.replica)


def _on_silent(node: NodeRole, gateway: NodeId, range_id: RangeId) -> None:
    slot = node.store.slots.get(range_id)
    if slot is not None and slot.replica.leaseholder is not None:
        slot.replica.leaseholder.on_silent_gateway(gateway)
        node.store.process_outputs(slot.replica)
