"""Lists each node's replicas and queued work. The request wakes no range, and works for ranges without a leader."""

from __future__ import annotations

from typing import Final

import msgspec

from txndb.cluster.role import NodeRole
from txndb.encoding.keys import KEY_MAX, KEY_MIN
from txndb.ids import NodeId, RangeId, ReplicaId, Timestamp
from txndb.ranges.descriptor import RangeDescriptor
from txndb.ranges.replica import Replica
from txndb.txn.recovery import gather
from txndb.txn.routing import RangeCache

SUBJECT: Final = "inventory"


class ReplicaReport(msgspec.Struct, array_like=True):
    """The state of one replica, as it reports it."""

    range_id: RangeId
    replica: ReplicaId
    term: int
    quiesced: bool
    descriptor: RangeDescriptor | None = None
    applied: int = 0
    closed_ts: Timestamp = Timestamp(0)
    leads: bool = False
    size_bytes: int = 0
    load: int = 0


class RangeOperation(msgspec.Struct, frozen=True, array_like=True):
    """A background operation on a range."""

    queue: str
    range_id: RangeId
    running: bool
    detail: str = ""


class Inventory(msgspec.Struct, frozen=True, array_like=True):
    """The replicas and the background work of one node."""

    node: NodeId
    held: list[ReplicaReport]
    work: list[RangeOperation]


def held_of(replica: Replica) -> ReplicaReport:
    """Describe a replica's current state."""
    held = ReplicaReport(replica.range_id, replica.replica_id, replica.raft.term, replica.raft.quiesced)
    if (state := replica.state) is not None:
        held.descriptor = state.descriptor
        held.applied = state.applied_index
        held.closed_ts = state.closed_ts
        held.size_bytes = state.size_bytes
    if replica.leaseholder is not None:
        held.leads = True
        held.load = replica.leaseholder.meter.load
    return held


async def collect_inventories(node: NodeRole) -> list[Inventory]:
    """Return the inventories of the members that answer."""
    asked = [node.node, *(peer for peer in node.live_peers if peer not in node.store.absent)]
    answers = await gather([node.member_calls.ask(one, SUBJECT, True, Inventory) for one in sorted(asked)])
    return [answer for answer in answers if answer is not None]


def ranges_of(stock: list[Inventory], known: list[RangeDescriptor]) -> list[RangeDescriptor]:
    """The newest descriptors among those held and those `known`, in key order."""
    cache = RangeCache()
    held = [one.descriptor for part in stock for one in part.held if one.descriptor is not None]
    for descriptor in sorted([*held, *known], key=lambda one: -one.generation):
        cache.insert(descriptor)
    return cache.descriptors()


def cover_all(ranges: list[RangeDescriptor]) -> bool:
    """Return whether the ranges cover the whole key space."""
    return [KEY_MIN, *(one.end for one in ranges)] == [*(one.start for one in ranges), KEY_MAX]
