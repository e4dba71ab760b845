"""Routes the probes that detect deadlocks (rule K9, `txndb.ranges.deadlocks`).

A probe goes from a leaseholder to the gateway of a transaction that holds a lock, and from there to the range in which
that transaction is waiting. A probe that follows a stale route is dropped, and a new one is sent later.
"""

from __future__ import annotations

import asyncio

from msgspec.structs import replace

from txndb.cluster.role import NodeRole
from txndb.cluster.wire.messages import ProbeEnvelope
from txndb.primitives.ids import NodeId, RangeId
from txndb.ranges.descriptor import node_of


def send_probe(node: NodeRole, to: NodeId, envelope: ProbeEnvelope) -> None:
    """Deliver a probe in a later turn of the loop, even to this node."""
    if to == node.node:
        asyncio.get_running_loop().call_soon(on_probe, node, to, envelope)
    else:
        node.send(to, envelope)


def on_probe(node: NodeRole, sender: NodeId, envelope: ProbeEnvelope) -> None:
    """Handle a deadlock detection probe, addressed to a range of this node or to a transaction."""
    probe = envelope.probe
    if envelope.range_id != RangeId(0):
        slot = node.store.slots.get(envelope.range_id)
        if slot is not None and slot.replica.leaseholder is not None:
            slot.replica.leaseholder.on_probe(probe)
            node.store.process_outputs(slot.replica)
        return
    txn = node.transactions.get(probe.target.attempt)
    if txn is not None and txn.wound is not None and txn.meta.attempt == probe.holder:
        # The holder is already aborted, but its client has not rolled back yet. Return the probe to its origin, which
        # then wounds the holder.
        returning_probe = replace(probe, target=probe.origin)
        send_probe(node, probe.origin.gateway, ProbeEnvelope(RangeId(0), returning_probe))
        return
    route = (
        node.sender.cache.find(txn.waits.pending_key)
        if txn is not None and txn.waits.pending_request
        else None
    )
    if route is not None:
        send_probe(node, node_of(route.leader), ProbeEnvelope(route.descriptor.range_id, probe))
