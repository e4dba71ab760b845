"""The liveness and load of all members, as they report it.

A node sends its report to all members when it has changed, and as a probe or an answer of the failure detector, which
repairs a lost one. A node is *dead* when it has been silent for `node_dead_after` here and at a majority of the
members' machines (G10). Silence is counted only while this process runs, because a suspended process hears from no
node. A node that has reported a stalled disk for that long is dead too (A1).
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from msgspec.structs import replace

from txndb.cluster.machines import machine_of_member
from txndb.cluster.members.failure_detector import FailureDetector
from txndb.cluster.placement.allocator import NodeView
from txndb.cluster.placement.disks import DiskUse
from txndb.cluster.placement.keeper import PolicyKeeper
from txndb.cluster.placement.load import DIFFERENCE_US_MIN, Level, RangeLoad
from txndb.cluster.placement.tally import Tally, group_of
from txndb.cluster.policy import DecommissionStage
from txndb.cluster.role import NodeRole
from txndb.cluster.wire.messages import Member, PolicyNews, Report
from txndb.primitives.ids import NodeId, RangeId
from txndb.raft.quorum import majority_value
from txndb.ranges.descriptor import node_of
from txndb.ranges.replica import Replica

AWAY_US: Final = 3_500_000
TURN_US_MAX: Final = 1_500_000
LOAD_MIN: Final = 200
"""Changes of a node's requests per second are measured against at least this."""
AFTER_MOVE_US: Final = 4_000_000
"""For this long after a node has gained or lost a range, it also reports small changes of its processor time."""
FOLLOWING_US: Final = 30_000_000
"""The time that clients get to follow the lease of a bucket, before it follows them."""
CONGESTED_ROUNDS: Final = 5
RECOVERY_US: Final = 300_000_000
"""A node whose admission queue was long for `CONGESTED_ROUNDS` rounds in a row reports no spare capacity for this long.
Otherwise the leases that it sheds would come back at once.
"""


class StorePool:
    """One node's view of the liveness and load of all members."""

    def __init__(self, node: NodeRole, keeper: PolicyKeeper) -> None:
        self._node = node
        self._keeper = keeper
        self.reports: dict[NodeId, Report] = {}
        self.detector = FailureDetector(node.env.rand)
        self.tally = Tally()
        self.has_changed = False
        """Whether a member's report or liveness has changed since `Placement` last reset this."""
        self._announced: Report | None = None
        """The last report that was sent to all members."""
        self._probes_all = True
        self._last_round_us = node.env.time.monotonic_us()
        self._dead: dict[NodeId, list[NodeId]] = {}
        """The dead nodes, each with the members that were entitled to vote when it was declared dead.

        That list stays fixed, so that a newly joined node cannot overturn the majority.
        """
        self.stalled_since_us: dict[NodeId, int] = {}
        """The other members that report a stalled disk, each with the time of its first such report."""
        self._counted = Report(0, False, False, 0, 0, 0, [])
        """A report with only what `count` has found."""
        self._moved_us = 0
        """When the number of this node's replicas or leases last changed."""
        self._congested_rounds = 0
        self._recovered_us = self._last_round_us
        self.stopping = False

    def on_report(self, sender: NodeId, report: Report) -> bool:
        """Record a report, and return whether its sender is new, is back, or can take replicas again."""
        node = self._node
        before = self.reports.get(sender)
        self.reports[sender] = report
        if report.stored_bytes or report.free_bytes:
            self._node.store.resources.staging_room[sender] = report.free_bytes
        self.has_changed |= _differs(before, report)
        self._note_fitness(sender, report)
        self.detector.on_heard(sender, report.suspects)
        if report.is_probe and not self._probes_all:
            self.greet(sender)
        if report.policy_version < node.policy.version:
            node.send(sender, PolicyNews(node.policy))
        if sender in node.store.resources.absent:
            node.store.on_peer_returned(sender)
            node.descriptor_exchange.send_all(sender)
            return True
        return before is None or report.available > before.available

    def _note_fitness(self, sender: NodeId, report: Report) -> None:
        store = self._node.store
        has_recovered = sender in store.resources.hanging and not report.is_disk_hanging
        store.resources.note_fitness(sender, is_hanging=report.is_disk_hanging, is_unfit=report.is_unfit)
        if has_recovered:
            store.on_peer_returned(sender)
        cache = self._node.sender.cache
        if not report.is_slow:
            cache.slow_nodes.pop(sender, None)
        elif sender not in cache.slow_nodes:
            cache.avoid(sender)
        if report.is_disk_stalled:
            self.stalled_since_us.setdefault(sender, self._node.env.time.monotonic_us())
        else:
            self.stalled_since_us.pop(sender, None)

    def next_round(self) -> list[NodeId]:
        """Return the members that have just fallen silent."""
        node = self._node
        now_us = self._node.env.time.monotonic_us()
        elapsed_us = min(now_us - self._last_round_us, TURN_US_MAX)
        self._last_round_us = now_us
        self._congested_rounds = self._congested_rounds + 1 if node.scheduler.has_long_queue else 0
        if self._congested_rounds >= CONGESTED_ROUNDS:
            self._recovered_us = now_us + RECOVERY_US
        others = node.other_members()
        detector = self.detector
        extra_probes = [
            member for member in others if member not in node.live_peers or member not in self.reports
        ]
        detector.next_round(others, extra_probes, elapsed_us)
        self._probes_all = len(detector.probed) == len(others)
        self.has_changed |= bool(detector.suspects or self.stalled_since_us)
        newly_silent = [
            member
            for member in detector.probed
            if not self.is_live(member) and member not in node.store.resources.absent
        ]
        for member in newly_silent:
            node.store.resources.absent.add(member)
            node.store.on_peer_silent(member)
        dead = {
            member: self._observers_of(member)
            for member in (*detector.suspects, *self.stalled_since_us)
            if self.is_dead(member) and node.policy.stage(member) < DecommissionStage.STOPPING
        }
        for member in sorted(dead.keys() - self._dead):
            node.env.event(
                f"node {member} is considered dead: its replicas will be rebuilt on other nodes where possible"
            )
        self._dead = dead
        return newly_silent

    def count(self) -> None:
        """Count this node's replicas, leases and load for the next reports."""
        node = self._node
        now_us = node.env.time.monotonic_us()
        totals = self.tally.update(node.store)
        if (totals.replicas, totals.leases) != (self._counted.replicas, self._counted.leases):
            self._moved_us = now_us
        self._counted = Report(
            0,
            False,
            totals.receiving > 0,
            totals.replicas,
            totals.leases,
            totals.load,
            [],
            lease_us=totals.lease_us,
            replica_us=totals.replica_us,
            local_lease_us=totals.local_lease_us,
            group_replicas=dict(self.tally.group_replicas),
            group_leases=dict(self.tally.group_leases),
        )

    def report(self, aligning: list[RangeId], *, probe: bool) -> None:
        """Send this node's report of its state and load to all peers if it has changed.

        With `probe`, also send it to the members that the failure detector probes in this round. `aligning` lists the
        ranges whose replicas this node is moving for a merge.
        """
        node = self._node
        suspects = self.detector.suspects
        disk = node.store.disk
        takes_data = node.store.capacity.has_room and not disk.is_stalled
        is_available = takes_data and node.clock.within_bound() and not self.stopping
        silent = sorted(
            member
            for member, silent_us in suspects.items()
            if silent_us >= node.policy.settings.node_dead_after
        )
        free_bytes = node.store.capacity.unreserved_bytes(node.store.active.replicas())
        node.store.resources.staging_room[node.node] = free_bytes
        report = replace(
            self._counted,
            policy_version=self._keeper.synced_version,
            available=is_available,
            silent=silent,
            aligning=aligning,
            has_spare_capacity=self._last_round_us >= self._recovered_us,
            is_disk_hanging=disk.is_hanging,
            is_disk_stalled=disk.is_stalled,
            is_slow=node.loop_watch.is_slow,
            is_unfit=node.node in node.store.resources.unfit,
            stored_bytes=node.store.capacity.stored_bytes,
            free_bytes=free_bytes,
        )
        self.reports[node.node] = report
        receivers = dict.fromkeys(self.detector.probed if probe else (), True)
        is_after_move = node.env.time.monotonic_us() - self._moved_us < AFTER_MOVE_US
        if _differs(self._announced, report, noise=0.05 if is_after_move else 0.25):
            self._announced = report
            self.has_changed = True
            receivers = dict.fromkeys(node.live_peers, False) | receivers
        for peer, is_probe in receivers.items():
            self.greet(peer, is_probe=is_probe)

    def greet(self, peer: NodeId, *, is_probe: bool = False) -> None:
        """Send this node's last report to one peer, if it is connected."""
        node = self._node
        if peer in node.live_peers and (report := self.reports.get(node.node)) is not None:
            node.send(peer, replace(report, suspects=dict(self.detector.suspects), is_probe=is_probe))

    def silent_us(self, member: NodeId) -> int:
        """Return how long a member has been silent."""
        return self.detector.suspects.get(member, 0)

    def doubtful(self) -> list[NodeId]:
        """Return the members that are probed in this round, and those that report that they cannot serve."""
        return [
            *self.detector.probed,
            *(member for member, report in self.reports.items() if not report.available),
        ]

    def is_live(self, member: NodeId) -> bool:
        """Return whether a member is connected, has sent a report, and has not been unresponsive for `AWAY_US`."""
        connected = member in self.reports and member in self._node.live_peers
        return member == self._node.node or (connected and self.silent_us(member) < AWAY_US)

    def is_dead(self, member: NodeId) -> bool:
        """Return whether a majority of machines has not heard from a member for `node_dead_after`, or its disk has
        been stalled for that long. Its replicas are then replaced.
        """
        node = self._node
        stalled_us = self.stalled_since_us.get(member)
        if stalled_us is not None and self.is_live(member):
            return self._last_round_us - stalled_us >= node.policy.settings.node_dead_after
        if self.silent_us(member) < node.policy.settings.node_dead_after:
            return False
        machines = {peer.node: machine_of_member(peer) for peer in node.all_members()}
        votes: dict[str | NodeId, bool] = {}
        for observer in self._observers_of(member):
            machine = machines.get(observer, observer)
            votes[machine] = votes.get(machine) or self._reports_silent(observer, member)
        return majority_value(list(votes.values())) > 0

    def _observers_of(self, member: NodeId) -> list[NodeId]:
        node = self._node
        return self._dead.get(member) or [
            peer.node
            for peer in node.all_members()
            if node.policy.stage(peer.node) < DecommissionStage.STOPPING
        ]

    def aligned_by_others(self) -> set[RangeId]:
        """Return the ranges that other members are moving to their left neighbours' nodes, to prepare a merge."""
        others = [peer for peer in self.reports if peer != self._node.node and self.is_live(peer)]
        return {range_id for peer in others for range_id in self.reports[peer].aligning}

    def _reports_silent(self, observer: NodeId, member: NodeId) -> bool:
        return observer == self._node.node or (
            self.is_live(observer) and member in self.reports[observer].silent
        )

    def views(self) -> dict[NodeId, NodeView]:
        """Return the liveness, locality and load of every current and former member, for placement decisions."""
        views = {member.node: self._view(member) for member in self._node.all_members()}
        return views | {gone: NodeView(gone, dead=True, leaving=True) for gone in self._keeper.refused()}

    def _view(self, member: Member) -> NodeView:
        policy = self._node.policy
        node_id = member.node
        view = NodeView(
            node_id,
            locality=tuple(filter(None, member.locality.split(","))),
            live=self.is_live(node_id) and node_id not in self.stalled_since_us,
            dead=self.is_dead(node_id),
        )
        view.leaving = policy.stage(node_id) is not DecommissionStage.ACTIVE
        if (report := self.reports.get(node_id)) is not None:
            drained = policy.drained.get(node_id) == member.incarnation
            view.is_eligible = view.live and report.available and not (view.leaving or view.dead or drained)
            view.is_unfit = report.is_unfit
            view.has_spare_capacity = report.has_spare_capacity
            view.receiving = report.receiving
            view.replicas = report.replicas
            view.leases = report.leases
            view.load = report.load
            view.disk = _disk_use(report)
            view.lease_us = report.lease_us
            view.replica_us = report.replica_us
            view.local_lease_us = report.local_lease_us
            view.group_replicas.update(report.group_replicas)
            view.group_leases.update(report.group_leases)
        return view


def levels_of(views: Mapping[NodeId, NodeView]) -> tuple[Level, Level]:
    """Return how the processor time of leases, and that of replicas, is spread."""
    eligible = [view for view in views.values() if view.is_eligible]
    return Level.of([view.lease_us for view in eligible]), Level.of([view.replica_us for view in eligible])


def load_of(replica: Replica, levels: tuple[Level, Level], now_us: int) -> RangeLoad:
    """Return the load of a range that this node leads. Idle ranges get equal values, and so can share decisions."""
    assert replica.leaseholder is not None
    meter = replica.leaseholder.meter
    gateway = meter.demand.main_gateway
    if (
        group_of(replica)
        and gateway != node_of(replica.replica_id)
        and now_us - meter.since_us < FOLLOWING_US
    ):
        gateway = None
    load = RangeLoad(replica.lease_us, replica.follower_us, gateway, group_of(replica), *levels)
    return load._replace(lease_us=0, replica_us=0) if load.is_idle else load


def _disk_use(report: Report) -> DiskUse:
    return DiskUse(report.stored_bytes, report.free_bytes)


def _differs(before: Report | None, report: Report, noise: float = 0.25) -> bool:
    """Return whether a node's report has changed enough to be sent.

    Changes of less than 25% of the requests, 1% of the disk, or the share `noise` of processor time are ignored.
    """
    if before is None or abs(report.load - before.load) > max(LOAD_MIN, before.load) // 4:
        return True
    for before_us, now_us in ((before.lease_us, report.lease_us), (before.replica_us, report.replica_us)):
        if abs(now_us - before_us) > noise * max(4 * DIFFERENCE_US_MIN, before_us):
            return True
    if abs(_disk_use(report).fullness() - _disk_use(before).fullness()) >= 0.01:
        return True
    return report != replace(
        before,
        stored_bytes=report.stored_bytes,
        free_bytes=report.free_bytes,
        load=report.load,
        lease_us=report.lease_us,
        replica_us=report.replica_us,
        local_lease_us=report.local_lease_us,
        suspects=report.suspects,
        is_probe=report.is_probe,
    )
