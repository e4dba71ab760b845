"""Carries the heartbeats between nodes that renew the leases of quiescent ranges (rule Z2).

`txndb.raft.support` decides what they mean. This module sends them, and resumes the requests that wait for a reply.
"""

from __future__ import annotations

from collections.abc import Callable

from txndb.clock import TimeSource
from txndb.cluster.replicas.store.disk_watch import DiskWatch
from txndb.cluster.replicas.store.owner import StoreNode
from txndb.cluster.replicas.store.slots import Slot
from txndb.primitives.ids import NodeId
from txndb.raft.support import NodeHeartbeat, NodeHeartbeatReply, NodeSupport
from txndb.ranges.outputs import AwaitsSupport


class NodeHeartbeats:
    """Sends and answers the node heartbeats of one store."""

    def __init__(
        self,
        *,
        owner: StoreNode,
        time: TimeSource,
        support: NodeSupport,
        disk: DiskWatch,
        interval_us: int,
        process_outputs: Callable[[Slot], None],
    ) -> None:
        self._owner = owner
        self._time = time
        self._support = support
        self._disk = disk
        self._interval_us = interval_us
        self._process_outputs = process_outputs
        self._waiting: dict[Slot, None] = {}
        """The quiescent leaders that need the next reply for their lease."""

    def send_due(self) -> None:
        """Send the heartbeats that are due. A node whose disk has stalled must lose its leases instead (A1)."""
        if not self._disk.is_stalled:
            for node, heartbeat in self._support.take_heartbeats(
                self._time.monotonic_us(), self._interval_us
            ):
                self._owner.send(node, heartbeat)

    def on_awaits_support(self, slot: Slot, output: AwaitsSupport) -> None:
        self._waiting[slot] = None
        self.send_due()

    def on_heartbeat(self, sender: NodeId, heartbeat: NodeHeartbeat) -> None:
        reply = self._support.on_heartbeat(sender, heartbeat, self._time.monotonic_us())
        if reply is not None:
            self._owner.send(sender, reply)

    def on_reply(self, sender: NodeId, reply: NodeHeartbeatReply) -> None:
        self._support.on_reply(sender, reply, self._time.monotonic_us())
        waiting = self._waiting
        self._waiting = {}
        for slot in waiting:
            if not slot.gone and slot.replica.leaseholder is not None:
                slot.replica.leaseholder.on_lease()
                self._process_outputs(slot)
