"""Keeps the lists of unhealthy ranges up to date. A change of one range costs the same however many there are."""

from __future__ import annotations

from collections import Counter
from collections.abc import Set
from typing import NamedTuple

from sortedcontainers import SortedDict

from txndb.cluster.policy import Policy
from txndb.primitives.ids import NodeId, RangeId
from txndb.raft import quorum
from txndb.ranges.descriptor import RangeDescriptor, node_of
from txndb.txn.routing import RangeCache


class Circumstances(NamedTuple):
    """Everything but a range's descriptor that decides whether it is healthy."""

    present: set[NodeId]
    stalled: set[NodeId]
    policy: Policy
    machine_count: int


class RangeHealth:
    """The health of the ranges in one node's cache."""

    def __init__(self, cache: RangeCache) -> None:
        self._cache = cache
        self._circumstances: Circumstances | None = None
        self._judged: dict[RangeId, RangeDescriptor] = {}
        self._counts_by_nodes = Counter[frozenset[NodeId]]()
        self.without_quorum: SortedDict[bytes, RangeDescriptor] = SortedDict()
        self.under_replicated: SortedDict[bytes, RangeDescriptor] = SortedDict()
        """These two map start keys to ranges. A stalled disk holds no replica."""

    def update(self, circumstances: Circumstances) -> None:
        """Judge the ranges that have changed, or all of them if a node or the policy has."""
        changed = self._cache.take_changed()
        for range_id in changed:
            if (old := self._judged.pop(range_id, None)) is not None:
                self._forget(old)
        current = [descriptor for descriptor in map(self._cache.of_range, changed) if descriptor is not None]
        for descriptor in current:
            self._judged[descriptor.range_id] = descriptor
            self._counts_by_nodes[frozenset(descriptor.nodes())] += 1
        if circumstances != self._circumstances:
            self._circumstances = circumstances
            self.without_quorum.clear()
            self.under_replicated.clear()
            current = list(self._judged.values())
        self._judge(current, circumstances)

    def count_on(self, nodes: Set[NodeId]) -> int:
        """Return how many ranges have a voter on any of these nodes."""
        return sum(count for holders, count in self._counts_by_nodes.items() if not holders.isdisjoint(nodes))

    def __len__(self) -> int:
        return len(self._judged)

    def _forget(self, descriptor: RangeDescriptor) -> None:
        self.without_quorum.pop(descriptor.start, None)
        self.under_replicated.pop(descriptor.start, None)
        holders = frozenset(descriptor.nodes())
        self._counts_by_nodes[holders] -= 1
        if not self._counts_by_nodes[holders]:
            del self._counts_by_nodes[holders]

    def _judge(self, descriptors: list[RangeDescriptor], circumstances: Circumstances) -> None:
        present, stalled, policy, machine_count = circumstances
        machines_max = max(machine_count, policy.machines_before_recovery)
        without_quorum = {}
        under_replicated = {}
        by_voters: dict[object, tuple[bool, int]] = {}
        for descriptor in descriptors:
            voters = (descriptor.replicas, descriptor.outgoing)
            if voters not in by_voters:
                has_quorum = quorum.holds(descriptor.config, lambda voter: node_of(voter) in present)
                by_voters[voters] = has_quorum, len(present.intersection(descriptor.nodes()) - stalled)
            has_quorum, count = by_voters[voters]
            if not has_quorum:
                without_quorum[descriptor.start] = descriptor
            if count < machines_max and count < policy.replicas_expected(descriptor.start, machine_count):
                under_replicated[descriptor.start] = descriptor
        self.without_quorum.update(without_quorum)
        self.under_replicated.update(under_replicated)
