"""The interface through which a store uses its node."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from typing import Any, Protocol

from txndb.cluster.wire.calls import RemoteHandle
from txndb.cluster.wire.messages import Hurry, Item, Recall, YieldRequest
from txndb.memory.budget import MemoryBudget
from txndb.primitives.ids import NodeId, RangeId, ReplicaId
from txndb.ranges import api
from txndb.ranges.descriptor import RangeDescriptor
from txndb.ranges.locks import LockEntry
from txndb.ranges.outputs import FetchLocks, OfferLocks
from txndb.ranges.replica import Replica
from txndb.ranges.state import Effect
from txndb.resources.pool import Pool


class StoreNode(Protocol):
    """The part of a node that `Store` uses."""

    memory: MemoryBudget
    pool: Pool

    def send(self, to: NodeId, item: Item) -> None:
        """Queue an item for a peer."""

    def send_queued(self) -> None:
        """Send the queued items now, rather than in the next turn of the loop."""

    def is_silent(self, peer: NodeId) -> bool:
        """Return whether a peer has a route, but has stopped answering."""

    def answer_remote(self, handle: RemoteHandle, response: api.Response) -> None:
        """Answer a peer's request."""

    def wound_notice(self, entry: LockEntry, why: api.Wounded) -> None:
        """Tell a transaction's gateway that it was aborted because an older transaction needed its lock."""

    def hurry_commit(self, gateway: NodeId, hurry: Hurry) -> None:
        """Tell a gateway, which may be this node, that a request waits for its commit."""

    def recall_locks(self, gateway: NodeId, recall: Recall) -> None:
        """Deliver a recall to a gateway, which may be this node."""

    def ask_for_locks(self, replica: Replica) -> None:
        """Collect the gateways' locks for a new leaseholder."""

    def ask_to_yield(self, gateway: NodeId, request: YieldRequest) -> None:
        """Tell a reader's gateway that the reader is in another transaction's way."""

    def send_probe(self, probe: api.Probe) -> None:
        """Send a probe for deadlocks to its target's gateway."""

    def offer_locks(self, replica: Replica, offer: OfferLocks) -> None:
        """Keep a large lock table for the replica's successor as leader."""

    def fetch_locks(self, replica: Replica, wanted: FetchLocks) -> None:
        """Fetch a large lock table from the replica's predecessor as leader."""

    def on_serving(self, replica: Replica) -> None:
        """A replica became a serving leaseholder."""

    def on_descriptor(self, descriptor: RangeDescriptor) -> None:
        """A range's descriptor changed here."""

    def on_collected(self, replica: Replica, effect: Effect) -> None:
        """A batch of garbage collection applied. `effect.resume` is where the next one starts."""

    def on_checksum(self, replica: Replica, effect: Effect) -> None:
        """A checksum command applied."""

    def on_superseded(self, range_id: RangeId) -> None:
        """Note that a Raft message named a newer replica id for this range than the local one, which may be
        obsolete.
        """

    def start_snapshot(self, replica: Replica, to: ReplicaId) -> None:
        """A follower needs a snapshot."""

    def spawn(self, work: Coroutine[Any, Any, None], name: str) -> asyncio.Task[None]:
        """Run a coroutine as a task the node owns."""
