"""Lists each node's replicas and queued work. The request wakes no range, and works for ranges without a leader."""

from __future__ import annotations

from collections.abc import Sequence
from enum import StrEnum
from typing import Final

import msgspec

from txndb.cluster.role import NodeRole
from txndb.cluster.wire.member_calls import Call
from txndb.encoding.keys import KEY_MAX, KEY_MIN
from txndb.primitives.ids import NodeId, RangeId, ReplicaId, Timestamp
from txndb.ranges.descriptor import RangeDescriptor
from txndb.ranges.replica import Replica
from txndb.txn.routing import RangeCache

InventoryQuestion = bool | Sequence[tuple[bytes, bytes]]
"""The key spans whose replicas are wanted, or True for all replicas."""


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
    lease_us: int = 0
    replica_us: int = 0
    """The processor time per second that the lease and the replica take (rule N10)."""
    is_indivisible: bool = False
    """Whether the range keeps its leaseholder's node busy, and cannot be split."""

    @property
    def processor_us(self) -> int:
        return self.lease_us + self.replica_us


class OperationKind(StrEnum):
    """The kind of background work on a range."""

    REPLICATE = "replicate"
    SNAPSHOT = "snapshot"
    SPLIT = "split"
    MERGE = "merge"
    CONSISTENCY = "consistency"


class RangeOperation(msgspec.Struct, frozen=True, array_like=True):
    """A background operation on a range."""

    queue: OperationKind
    range_id: RangeId
    running: bool
    detail: str = ""


class Inventory(msgspec.Struct, frozen=True, array_like=True):
    """The replicas and the background work of one node."""

    node: NodeId
    held: list[ReplicaReport]
    work: list[RangeOperation]


INVENTORY: Final = Call[InventoryQuestion, Inventory]("inventory", InventoryQuestion, Inventory)


def report_replica(replica: Replica) -> ReplicaReport:
    """Describe a replica's current state."""
    report = ReplicaReport(replica.range_id, replica.replica_id, replica.raft.term, replica.raft.quiesced)
    report.replica_us = replica.replica_time.rate_us
    if (state := replica.state) is not None:
        report.descriptor = state.descriptor
        report.applied = state.applied_index
        report.closed_ts = state.closed_ts
        report.size_bytes = state.size_bytes
    if replica.leaseholder is not None:
        report.leads = True
        report.load = replica.leaseholder.meter.load
        report.lease_us = replica.lease_us
        report.is_indivisible = replica.leaseholder.meter.is_indivisible
    return report


async def collect_inventories(node: NodeRole, spans: Sequence[tuple[bytes, bytes]] = ()) -> list[Inventory]:
    """Return the inventories of the members that answer. They may leave out the replicas outside `spans`."""
    return list((await node.member_calls.ask_all(INVENTORY, spans or True)).values())


def ranges_of(inventories: list[Inventory], known: list[RangeDescriptor]) -> list[RangeDescriptor]:
    """Return the newest descriptors from the inventories and from `known`, in key order."""
    cache = RangeCache()
    reported = [
        report.descriptor
        for inventory in inventories
        for report in inventory.held
        if report.descriptor is not None
    ]
    for descriptor in sorted([*reported, *known], key=lambda candidate: -candidate.generation):
        cache.insert(descriptor)
    return cache.descriptors()


def cover_all(ranges: list[RangeDescriptor]) -> bool:
    """Return whether the ranges cover the whole key space."""
    return [KEY_MIN, *(descriptor.end for descriptor in ranges)] == [
        *(descriptor.start for descriptor in ranges),
        KEY_MAX,
    ]
