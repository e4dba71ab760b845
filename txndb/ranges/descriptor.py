"""Range descriptors: which keys a range holds, who its replicas are, and how often that has changed.

A replica's id carries its node (`make_replica_id`), so that a Raft configuration alone says where to send. The
authoritative descriptor is in the range's own replicated state, and every other copy is only a cache.
"""

from __future__ import annotations

import msgspec

from txndb.primitives.ids import NodeId, RangeId, ReplicaId
from txndb.raft.types import Config

SEQUENCE_BITS = 20
SEQUENCE_MAX = (1 << 56 - SEQUENCE_BITS) - 1
"""How many replicas a range can have in its life. The Raft log keeps a replica's id in 56 bits."""
NODE_ID_MAX = (1 << SEQUENCE_BITS) - 1
FIRST_NEIGHBOUR = RangeId(-1)
"""The value of `RangeDescriptor.neighbour` that stands for the original right neighbor: the range that has started at
this boundary ever since the boundary was first created.
"""


def make_replica_id(node: NodeId, sequence: int) -> ReplicaId:
    """The id of a node's `sequence`-th replica of a range; sequences are never reused within the range."""
    return ReplicaId(sequence << SEQUENCE_BITS | node)


def node_of(replica: ReplicaId) -> NodeId:
    """The node that holds a replica."""
    return NodeId(replica & NODE_ID_MAX)


class RangeDescriptor(msgspec.Struct, frozen=True, array_like=True):
    """Describes a range: its id, its keys [start, end) and its replicas. `generation` increases with every change."""

    range_id: RangeId
    start: bytes
    end: bytes
    replicas: tuple[ReplicaId, ...]
    """The voters. In a joint configuration, these are the incoming ones."""
    generation: int
    next_sequence: int
    outgoing: tuple[ReplicaId, ...] = ()
    """The outgoing voters of a joint configuration."""
    learners: tuple[ReplicaId, ...] = ()
    mergeable: bool = False
    """Whether the range may be merged into its left neighbour, because no user asked for a split at its start."""
    neighbour: RangeId = RangeId(0)
    """The id of the range that begins at `end`.

    It is tracked only from the first merge on, because only then can a later split create a different range at the same
    boundary.
    """
    merged_id_max: RangeId = RangeId(0)
    """The highest id of any former range that started within this range's keys and was removed by a merge."""

    @property
    def config(self) -> Config:
        """The range's Raft configuration. The descriptor is the only place where it is stored (G7)."""
        return Config(tuple(sorted(self.replicas)), self.outgoing, self.learners)

    @property
    def is_changing(self) -> bool:
        """Whether a replica is being added or removed."""
        return bool(self.outgoing or self.learners)

    def with_config(self, config: Config) -> RangeDescriptor:
        """Return a copy with the replicas of `config` and the next generation number."""
        return msgspec.structs.replace(
            self,
            replicas=config.voters,
            outgoing=config.outgoing,
            learners=config.learners,
            generation=self.generation + 1,
            next_sequence=max(self.next_sequence, 1 + (max(config.members) >> SEQUENCE_BITS)),
        )

    def has_removed(self, replica: ReplicaId) -> bool:
        """Whether a replica of this range was permanently removed, as opposed to not added yet (G5)."""
        return replica >> SEQUENCE_BITS < self.next_sequence and replica not in self.config.members

    def has_merged(self, other: RangeDescriptor) -> bool:
        """Whether `other` was merged into this range.

        A range keeps its start key for as long as it exists, so it is gone if a newer, different range contains that
        key.
        """
        newer = self.generation > other.generation
        return newer and self.range_id != other.range_id and self.contains(other.start)

    def precedes(self, right: RangeDescriptor) -> bool:
        """Whether exactly the range `right` begins where this one ends."""
        return self.end == right.start and self.neighbour in (0, FIRST_NEIGHBOUR, right.range_id)

    def may_merge(self, right: RangeDescriptor) -> bool:
        """Whether `right` can be merged into this range: they are adjacent, have voters on the same nodes, and neither
        is changing its replicas (G7).
        """
        at_rest = not self.is_changing and not right.is_changing
        return at_rest and self.precedes(right) and sorted(self.nodes()) == sorted(right.nodes())

    def overlaps(self, other: RangeDescriptor) -> bool:
        """Whether the two ranges have a key in common."""
        return self.start < other.end and other.start < self.end

    def contains(self, key: bytes) -> bool:
        """Whether the key is in the range."""
        return self.start <= key < self.end

    def contains_span(self, start: bytes, end: bytes) -> bool:
        """Whether all of [start, end) is in the range."""
        return self.start <= start and end <= self.end

    def nodes(self) -> tuple[NodeId, ...]:
        """The nodes that hold voters, in the order of `replicas`."""
        return tuple(node_of(r) for r in self.replicas)

    def sure_nodes(self) -> list[NodeId]:
        """Return the voters' nodes, as shown to operators. During a joint configuration these are the old voters,
        because they are still needed.
        """
        return [node_of(voter) for voter in self.outgoing or self.replicas]

    def replica_on(self, node: NodeId) -> ReplicaId | None:
        """The voter a node holds, if any."""
        for replica in self.replicas:
            if node_of(replica) == node:
                return replica
        return None
