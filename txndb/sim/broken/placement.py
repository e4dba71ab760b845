"""Changes of replicas, merges and reads at followers: deliberately broken variants that tests must detect."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Any, Final
from weakref import WeakKeyDictionary

from msgspec.structs import replace

from txndb.cluster.members.failure_detector import FailureDetector
from txndb.cluster.placement import allocator, replicate_queue
from txndb.cluster.placement.merge_queue import MergeQueue
from txndb.cluster.placement.store_pool import StorePool
from txndb.cluster.replicas.replica_gc import ReplicaGC
from txndb.cluster.replicas.snapshots import OutgoingSnapshot, Pairs
from txndb.cluster.wire.messages import Report
from txndb.primitives.ids import NodeId, ReplicaId
from txndb.raft import quorum
from txndb.raft.core import Raft
from txndb.raft.types import Config
from txndb.ranges import stale
from txndb.ranges.replica import Replica
from txndb.sim.broken.variants import Variant
from txndb.storage.versioned import VersionedEngine

_view = OutgoingSnapshot.__init__


def _incoming_only(config: Config, values: Mapping[ReplicaId, int]) -> int:
    """Break rule G1: ignore the outgoing voters of a joint Raft configuration when counting a quorum."""
    return quorum.majority_value([values[voter] for voter in config.voters])


async def _silence_is_proof(self: ReplicaGC, slot: Any, known: Any) -> bool:
    """Break rule G5: a replica assumes that it was removed from its range, without asking for proof."""
    return True


_sent: Final[WeakKeyDictionary[VersionedEngine, dict[tuple[bytes, bytes], Pairs]]] = WeakKeyDictionary()


class _Resumed:
    """An engine wrapper that returns stale data, from the previous Raft snapshot, for the first half of a key span."""

    def __init__(self, engine: VersionedEngine) -> None:
        self._engine = engine
        self.get = engine.get

    def iterate(self, start: bytes, end: bytes) -> Pairs:
        sent = _sent.setdefault(self._engine, {})
        now = list(self._engine.iterate(start, end))
        before = sent.get((start, end), now)
        sent[start, end] = now
        rest = now[len(now) // 2 :]
        return [pair for pair in before if not rest or pair[0] < rest[0][0]] + rest


def _of_many_views(self: OutgoingSnapshot, engine: VersionedEngine, replica: Replica, to: ReplicaId) -> None:
    """Break rule G8: build a Raft snapshot from a mix of old and current data, instead of one consistent view."""
    resumed: Any = _Resumed(engine)
    _view(self, resumed, replica, to)


def _remove_first(
    voters: Sequence[allocator.NodeView], *rest: Any, **options: Any
) -> allocator.ReplicaChange | None:
    """Break rule G10: a dead voter is removed before its replacement is added."""
    for one in voters:
        if one.dead:
            return allocator.ReplicaChange(allocator.Reason.REPAIR, allocator.NO_NODE, one.node)
    return allocator.choose_change(voters, *rest, **options)


async def _stay_frozen(self: MergeQueue, replica: Any, holder: Any) -> None:
    """Break rule G14: a range that is frozen for a merge never checks whether the merge committed or aborted."""


_on_report = StorePool.on_report
_next_round = FailureDetector.next_round


def _never_answer(self: StorePool, sender: NodeId, report: Report) -> bool:
    """Break rule F1: a node does not answer liveness probes, so only the nodes that it probes itself hear from it."""
    return _on_report(self, sender, replace(report, is_probe=False))


def _believe_rumours(self: FailureDetector, others: Collection[NodeId], *rest: Any) -> None:
    """Break rule F2: suspect any node that a peer reports as failed, even if it responds to this node."""
    _next_round(self, others, *rest)
    self.suspects |= {
        one: self._now_us - since_us for one, since_us in self._rumours_being_checked.items() if one in others
    }


VARIANTS: Final[dict[str, list[Variant]]] = {
    "F1": [Variant(StorePool, "on_report", _never_answer)],
    "F2": [Variant(FailureDetector, "next_round", _believe_rumours)],
    "G1": [Variant(quorum, "reached", _incoming_only)],
    "G2": [Variant(Raft, "is_settled", lambda self: True)],
    "G4": [Variant(Raft, "may_promote", lambda self, learner: True)],
    "G5": [Variant(ReplicaGC, "_is_removed", _silence_is_proof)],
    "G8": [Variant(OutgoingSnapshot, "__init__", _of_many_views)],
    "G10": [Variant(replicate_queue, "choose_change", _remove_first)],
    "G14": [Variant(MergeQueue, "_thaw", _stay_frozen)],
    "G15": [Variant(stale, "readable_ts", lambda state, start, end: state.closed_ts)],
    "G16": [Variant(allocator, "fits", lambda new, staying: True)],
}
