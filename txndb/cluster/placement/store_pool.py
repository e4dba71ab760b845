"""The liveness and load of all members, which report to each other once a second and whenever that changes.

These reports, and the comparison of clocks, are all that an idle cluster sends. A node is *dead* when it has been
silent for `node_dead_after` here and at a majority of the members (G10). Silence is counted only while this process
runs, because a suspended process hears from no node.
"""

from __future__ import annotations

from typing import Final

from txndb.cluster.placement.allocator import NodeView
from txndb.cluster.placement.keeper import PolicyKeeper
from txndb.cluster.policy import DecommissionStage
from txndb.cluster.role import NodeRole
from txndb.cluster.wire.messages import Descriptors, Member, PolicyNews, Report
from txndb.ids import NodeId, RangeId
from txndb.raft.quorum import majority_value
from txndb.versions import Since

AWAY_US: Final = 3_500_000
TURN_US_MAX: Final = 1_500_000


class StorePool:
    """One node's view of the liveness and load of all members."""

    def __init__(self, node: NodeRole, keeper: PolicyKeeper) -> None:
        self._node = node
        self._keeper = keeper
        self.reports: dict[NodeId, Report] = {}
        self._silent_us: dict[NodeId, int] = {}
        self._heard: set[NodeId] = set()
        """The members that have reported since the last round."""
        self._turn_us = node.env.time.monotonic_us()
        self._dead: dict[NodeId, list[NodeId]] = {}
        """The dead nodes, each with the members that judged it dead, so that a joining replacement does not reopen the
        vote."""
        self._counted = (False, 0, 0, 0)
        self.stopping = False

    def on_report(self, sender: NodeId, report: Report) -> bool:
        """Record a report, and return whether its sender is new, is back, or can take replicas again."""
        node, before = self._node, self.reports.get(sender)
        self.reports[sender], self._silent_us[sender] = report, 0
        self._heard.add(sender)
        if report.policy_version < node.policy.version:
            node.send(sender, PolicyNews(node.policy))
        if sender in node.store.absent:
            node.store.on_peer_returned(sender)
            node.send(sender, Descriptors(node.store.descriptors()))
            return True
        return before is None or report.available > before.available

    def on_time(self) -> list[NodeId]:
        """Return the members that have just fallen silent. Called about once a second."""
        node, now_us = self._node, self._node.env.time.monotonic_us()
        passed_us, self._turn_us = min(now_us - self._turn_us, TURN_US_MAX), now_us
        others = [member.node for member in node.all_members() if member.node != node.node]
        self._silent_us = {
            one: 0 if one in self._heard else self.silent_us(one) + passed_us for one in others
        }
        self._heard.clear()
        away = [one for one in others if not self.is_live(one) and one not in node.store.absent]
        for one in away:
            node.store.absent.add(one)
            node.store.on_peer_unreachable(one)
        dead = {
            one: self._observers_of(one)
            for one in others
            if self.is_dead(one) and node.policy.stage(one) < DecommissionStage.STOPPING
        }
        for one in sorted(dead.keys() - self._dead):
            node.env.event(
                f"node {one} counts as dead: its replicas are replaced where another node can take them"
            )
        self._dead = dead
        return away

    def count(self) -> None:
        """Count this node's replicas, leases and load for the next reports."""
        replicas = leases = load = 0
        receiving = False
        for slot in self._node.store.slots.values():
            replica = slot.replica
            if replica.replica_id in replica.raft.config.voters:
                replicas += 1
            elif slot.partial is not None or replica.replica_id in replica.raft.config.learners:
                receiving = True
            if replica.leaseholder is not None:
                leases += 1
                load += replica.leaseholder.meter.load
        self._counted = (receiving, replicas, leases, load)

    def report(self, aligning: list[RangeId]) -> None:
        """Send this node's report to its peers."""
        node = self._node
        able = node.store.has_room and node.clock.within_bound() and not self.stopping
        silent = [one for one, us in self._silent_us.items() if us >= node.policy.settings.node_dead_after]
        report = Report(self._keeper.synced_version, able, *self._counted, silent, aligning)
        self.reports[node.node] = report
        for peer in node.live_peers:
            node.send(peer, report)

    def silent_us(self, member: NodeId) -> int:
        """Return how long a member has been silent."""
        return self._silent_us.get(member, 0)

    def is_live(self, member: NodeId) -> bool:
        """Return whether a member is connected and reports."""
        reports = member in self.reports or self._node.version_in_use < Since.PLACEMENT
        connected = reports and member in self._node.live_peers
        return member == self._node.node or (connected and self.silent_us(member) < AWAY_US)

    def is_dead(self, member: NodeId) -> bool:
        """Return whether a member's replicas are to be replaced."""
        node = self._node
        if self.silent_us(member) < node.policy.settings.node_dead_after:
            return False
        return (
            majority_value([self._reports_silent(judge, member) for judge in self._observers_of(member)]) > 0
        )

    def _observers_of(self, member: NodeId) -> list[NodeId]:
        node = self._node
        return self._dead.get(member) or [
            one.node for one in node.all_members() if node.policy.stage(one.node) < DecommissionStage.STOPPING
        ]

    def aligned_by_others(self) -> set[RangeId]:
        """Return the ranges that the other members report as `aligning`."""
        others = [one for one in self.reports if one != self._node.node and self.is_live(one)]
        return {range_id for one in others for range_id in self.reports[one].aligning}

    def _reports_silent(self, judge: NodeId, member: NodeId) -> bool:
        return judge == self._node.node or (self.is_live(judge) and member in self.reports[judge].silent)

    def views(self) -> dict[NodeId, NodeView]:
        """Return the views of all current and former members."""
        views = {member.node: self._view(member) for member in self._node.all_members()}
        return views | {gone: NodeView(gone, dead=True, leaving=True) for gone in self._keeper.refused()}

    def _view(self, member: Member) -> NodeView:
        policy, one = self._node.policy, member.node
        view = NodeView(
            one, tuple(filter(None, member.locality.split(","))), self.is_live(one), self.is_dead(one)
        )
        view.leaving = policy.stage(one) is not DecommissionStage.ACTIVE
        if (report := self.reports.get(one)) is not None:
            drained = policy.drained.get(one) == member.incarnation
            view.takes = view.live and report.available and not (view.leaving or view.dead or drained)
            view.receiving, view.replicas = report.receiving, report.replicas
            view.leases, view.load = report.leases, report.load
        return view
