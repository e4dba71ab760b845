"""Composes the parts of placement on one node."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from typing import Final

from txndb.cluster.placement.decommission import Decommissioner
from txndb.cluster.placement.fitness import Fitness
from txndb.cluster.placement.inventory import (
    INVENTORY,
    Inventory,
    InventoryQuestion,
    OperationKind,
    RangeOperation,
    report_replica,
)
from txndb.cluster.placement.keeper import PolicyKeeper
from txndb.cluster.placement.leases import LeaseBalancer
from txndb.cluster.placement.load_splits import LoadSplitter
from txndb.cluster.placement.merge_queue import MergeQueue
from txndb.cluster.placement.replicate_queue import ReplicateQueue, describe
from txndb.cluster.placement.store_pool import StorePool
from txndb.cluster.replicas.consistency import ConsistencyChecker
from txndb.cluster.replicas.receiving import SnapshotReceiver
from txndb.cluster.replicas.replica_gc import ReplicaGC
from txndb.cluster.replicas.sending import SnapshotSender
from txndb.cluster.role import NodeRole
from txndb.cluster.wire.messages import PolicyNews, Report
from txndb.primitives.ids import NodeId
from txndb.ranges.descriptor import node_of

MEMBERS_PER_SKIPPED_ROUND: Final = 10
REPORTS_PER_TURN: Final = 1_000


class Placement:
    """The placement components of one node. `on_policy` is called when the policy changes."""

    def __init__(self, node: NodeRole, on_policy: Callable[[], None]) -> None:
        self._node = node
        self._on_policy = on_policy
        self.keeper = PolicyKeeper(node, self._broadcast_policy)
        self.store_pool = StorePool(node, self.keeper)
        self._fitness = Fitness(node)
        self.replicate_queue = ReplicateQueue(node, self.store_pool)
        self.load_splitter = LoadSplitter(node, self.store_pool)
        self._lease_balancer = LeaseBalancer(node)
        self.merger = MergeQueue(node, self.replicate_queue, self.store_pool)
        self.decommissioner = Decommissioner(node, self.keeper, self.store_pool)
        self.replica_gc = ReplicaGC(node)
        self.sender = SnapshotSender(node)
        self.receiver = SnapshotReceiver(node, self.replica_gc)
        self.consistency = ConsistencyChecker(node)
        self._survey_due = True
        self._probe_due = False
        self._rounds_skipped = 0
        node.member_calls.answer(INVENTORY, self._inventory)

    def is_member(self) -> bool:
        node = self._node
        return len(node.all_members()) > len(node.other_members())

    def on_news(self) -> None:
        """Schedule placement decisions for the next tick instead of the next second, because the cluster
        has changed.
        """
        self._survey_due = True

    def on_report(self, sender: NodeId, report: Report) -> None:
        """Record a member's report of its liveness and load, and reconsider placement if it has become available."""
        self._survey_due |= self.store_pool.on_report(sender, report)

    def _broadcast_policy(self) -> None:
        self._on_policy()
        self._survey_due = True
        for peer in self._node.live_peers:
            self._node.send(peer, PolicyNews(self.keeper.policy))

    def on_tick(self) -> None:
        """Advance replica changes, and send reports and look for new changes when due. Called many times a second."""
        self._survey_due |= self._fitness.on_tick()
        should_survey = (self.replicate_queue.advance() or self._survey_due) and self.is_member()
        if should_survey:
            self._survey_due = False
            self.store_pool.count()
        if should_survey or self._probe_due:
            self.store_pool.report(list(self.replicate_queue.pinned), probe=self._probe_due)
            self._probe_due = False
        if should_survey:
            self.replicate_queue.survey()

    def probe_members(self) -> None:
        """Begin a round of probes, and detect silent members."""
        self._probe_due = True
        for silent in self.store_pool.next_round():
            self.sender.on_peer_down(silent)

    def check_consistency(self) -> None:
        self.consistency.check_if_due(self.store_pool.tally.totals.serving)

    def rebalance(self) -> None:
        """Transfer leases that are better held elsewhere, and make this tick look for replicas to move."""
        self.store_pool.count()
        if not self.is_member():
            return
        self.replicate_queue.remind_removed_nodes()
        if self._skips_round():
            return
        self._survey_due = True
        if self._node.live_peers and self._node.node in self.store_pool.reports:
            busy = self.merger.merging | self.replicate_queue.changing.keys()
            views = self.store_pool.views()
            keeps_leases = views[self._node.node].is_eligible
            leaders = self._node.store.active.leaders()
            self._lease_balancer.run(
                [replica for replica in leaders if not keeps_leases or replica.range_id not in busy],
                views,
            )

    def _skips_round(self) -> bool:
        """Return whether to skip this round of replica and lease rebalancing.

        Choosing moves examines every member, so a large cluster does it less often while nothing changes. A node
        that visits its ranges in batches skips no round, because it could skip the same batches every time.
        """
        if not self._node.store.active.visits_all:
            return False
        changed = self.store_pool.has_changed
        self.store_pool.has_changed = False
        is_calm = not (changed or self.replicate_queue.queue or self.replicate_queue.pinned)
        skips = (
            is_calm and self._rounds_skipped < len(self._node.other_members()) // MEMBERS_PER_SKIPPED_ROUND
        )
        self._rounds_skipped = self._rounds_skipped + 1 if skips else 0
        return skips

    async def _inventory(self, question: InventoryQuestion) -> Inventory:
        store = self._node.store
        if isinstance(question, bool):
            slots = list(store.slots.values())
        else:
            slots = list(dict.fromkeys(slot for span in question for slot in store.table.overlapping(*span)))
        held = []
        for slot in slots:
            held.append(report_replica(slot.replica))
            if not len(held) % REPORTS_PER_TURN:
                await asyncio.sleep(0)
        return Inventory(self._node.node, held, list(self._list_operations()))

    def _list_operations(self) -> Iterator[RangeOperation]:
        for range_id, replica in self.replicate_queue.changing.items():
            learning = [f"node {node_of(learner)} catches up" for learner in replica.raft.config.learners]
            yield RangeOperation(
                OperationKind.REPLICATE,
                range_id,
                running=True,
                detail=", ".join(learning) or "the voters change",
            )
        for replica, change in self.replicate_queue.queue:
            yield RangeOperation(
                OperationKind.REPLICATE,
                replica.range_id,
                running=False,
                detail=f"{describe(change)} ({change.reason.name.lower()})",
            )
        for key in filter(None, (self.sender.in_progress, *self.sender.waiting)):
            yield RangeOperation(
                OperationKind.SNAPSHOT,
                key[0],
                running=key == self.sender.in_progress,
                detail=f"to node {node_of(key[1])}",
            )
        if (transfer := self.receiver.transfer) is not None:
            arrived = (
                f"{transfer.incoming.size_bytes} bytes from node {node_of(transfer.head.message.sender)}"
            )
            yield RangeOperation(
                OperationKind.SNAPSHOT,
                transfer.head.range_id,
                running=transfer.stream is not None,
                detail=arrived,
            )
        yield from (
            RangeOperation(OperationKind.SPLIT, range_id, running=True, detail=reason.value)
            for range_id, reason in self.load_splitter.splitting.items()
        )
        yield from (
            RangeOperation(OperationKind.MERGE, range_id, running=True)
            for range_id in sorted(self.merger.merging)
        )
        yield from (
            RangeOperation(OperationKind.CONSISTENCY, range_id, running=True)
            for range_id in sorted(self.consistency.checking)
        )

    def metrics(self) -> dict[str, float]:
        """Return the metrics that the page /metrics shows."""
        return {
            "txndb_members_dead": sum(
                self.store_pool.is_dead(member.node) for member in self._node.all_members()
            ),
            "txndb_replica_changes_total": self.replicate_queue.changed_count,
            "txndb_range_merges_total": self.merger.merged_count,
            "txndb_snapshot_sent_bytes_total": self.sender.sent_bytes,
            "txndb_snapshots_resumed_total": self.sender.resumed_count,
            "txndb_snapshot_files_total": self.receiver.ingested_file_count,
            "txndb_consistency_checks_total": self.consistency.checked_count,
            "txndb_consistency_differences_total": self.consistency.differing_count,
            "txndb_replicas_quarantined_total": self.consistency.quarantined_count,
        }
