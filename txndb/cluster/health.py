"""Reports whether this node can serve, and the cluster's problems as this node sees them.

A member counts as away when it has not answered for some seconds. Its connection state is not enough, because a
suspended process keeps its connections. Silence counts only while this node's own event loop keeps up (rule A3).
A range's health is inferred from which of its replicas' nodes are away, so that no quiescent range is woken. Each
problem is logged when it begins, changes and ends.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from contextlib import suppress
from itertools import islice
from typing import Final

from txndb.cluster import loop_watch, readiness
from txndb.cluster.collations import CollationMonitor
from txndb.cluster.housekeeping.clock_keeper import ClockKeeper
from txndb.cluster.lifetime import lifetime_metrics
from txndb.cluster.machines import count_machines
from txndb.cluster.members.joining import JOIN_PAUSE_S
from txndb.cluster.members.membership import decommissioned
from txndb.cluster.placement.store_pool import StorePool
from txndb.cluster.range_health import Circumstances, RangeHealth
from txndb.cluster.readiness import StartStep
from txndb.cluster.role import NodeRole
from txndb.cluster.standby_monitor import StandbyMonitor
from txndb.encoding.keys import KEY_MIN, TABLES
from txndb.exceptions import TxndbError, UnavailableError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.ids import NodeId
from txndb.ranges import api
from txndb.ranges.descriptor import RangeDescriptor
from txndb.upgrades.service import Upgrades

SILENCE_US: Final = 4_000_000
_NAMED_MAX: Final = 8
_RESOLVED_MESSAGES: Final = {
    "slow": "this node's event loop runs on time again",
    "disk": "this node's disk works again",
    "disks": "no other node reports a stalled disk",
    "slow peers": "no other node reports that it is slow",
    "members": "all nodes are reachable",
    "quorum": "all ranges have a quorum",
    "replicas": "all ranges are fully replicated",
    "clock": "this node's clock is within the cluster's clock error bound",
    "collations": "all indexes match the collations of this node",
    "icu": "no node is known to have a different ICU library",
    "old results": "no generated column or partition key keeps the results of an earlier release",
    "corrections": "all indexes, checks and routines are corrected",
    "standby": "no problem holds up the standby any more",
}
_OF_PEERS: Final = ("disks", "slow peers", "members", "quorum", "replicas")
_WARNINGS: Final = {
    "collations": "indexes were built with the collations of another ICU library, and need REINDEX",
    "icu": "the nodes have different ICU libraries, so their collations differ",
    "old results": "generated columns or partition keys may keep wrong results of an earlier release. See /status",
    "corrections": "indexes, checks or routines are not corrected yet. See /status",
    "standby": "the standby does not advance. See txndb_internal.standby",
}


def _format_range_ids(ranges: Mapping[bytes, RangeDescriptor]) -> str:
    names = ", ".join(str(descriptor.range_id) for descriptor in islice(ranges.values(), _NAMED_MAX))
    return names + (f" and {len(ranges) - _NAMED_MAX} more" if len(ranges) > _NAMED_MAX else "")


class Health:
    """Monitors the cluster from one node."""

    def __init__(
        self,
        node: NodeRole,
        clock_keeper: ClockKeeper,
        store_pool: StorePool,
        collations: CollationMonitor,
        upgrades: Upgrades,
        standby: StandbyMonitor,
    ) -> None:
        self._store_pool = store_pool
        self._collations = collations
        self._monitors = collations, upgrades, standby
        self._node = node
        self._clock_keeper = clock_keeper
        self._silent_since_us = clock_keeper.watch.silent_since_us
        self._connected_us: dict[NodeId, int] = {}
        self.started = False
        self.is_founder = False
        """Whether this process creates the cluster, instead of joining it."""
        self._start_step = StartStep.CHECKING_HOST
        self.troubles: dict[str, str] = {}
        self._logged: dict[str, str | None] = {}
        self._logged_elections_won = self._logged_leases_lost = 0
        self._ranges = RangeHealth(node.sender.cache)

    async def wait_until_serving(self) -> None:
        """Wait until range 1 answers and this node's clock is within the error bound.

        Range 1 is needed to locate all other ranges. The clock may be synchronized only some time after the machine's
        start.
        """
        node = self._node
        key = b"\x08"
        answer = None
        self._start_step = StartStep.FINDING_RANGE_1
        while not isinstance(answer, api.Description):  # any other answer has corrected the route
            if node.retired.is_set():
                raise decommissioned(node.node)
            with suppress(UnavailableError):
                answer = await node.sender.send(key, api.Describe(key), node.sender.deadline_us())
        self._start_step = StartStep.CHECKING_CLOCK
        while not node.clock.within_bound():  # noqa: ASYNC110 - the kernel offers no notification
            await asyncio.sleep(JOIN_PAUSE_S)
        self._start_step = StartStep.READING_CATALOG

    def why_not_started(self) -> str:
        """Return what `Node.start` is waiting for, with the operator's next step."""
        node = self._node
        if not node.node or node.identity.joining:
            return readiness.FOUNDING if self.is_founder else readiness.JOINING
        step = self._start_step
        away = self._away()
        if own_problem := self._own_problem():
            return own_problem
        if self._has_lost_catalog():
            return readiness.no_quorum(away)
        if step is not StartStep.CHECKING_HOST and (clock_problem := self._clock_keeper.problem()):
            return clock_problem
        if not node.store.capacity.has_room:
            return readiness.DISK_FULL
        if away:
            names = readiness.name_nodes(away)
            return f"{step.value}. There is no answer from {names}: start those nodes, or repair the network"
        return step.value

    def why_not_restored(self) -> str:
        """Return why the next node must not be stopped yet, or "": this node has taken the place of one that lost its
        disk, and ranges still count on the lost replicas."""
        node = self._node
        lost = readiness.replaced_members(node.node, node.all_members()) - self.present()
        if not lost:
            return ""
        count = self.ranges().count_on(lost)
        if not count:
            return ""
        return (
            f"this node replaces {readiness.name_nodes(lost)}, whose replicas are not rebuilt yet (ranges left: "
            f"{count}). That begins after node_dead_after, or at once with `txndb node decommission {min(lost)}`"
        )

    def _own_problem(self) -> str:
        """Return a fault of this node that can make other nodes look faulty, or ""."""
        node = self._node
        return node.store.disk.problem() or (loop_watch.PROBLEM if node.loop_watch.is_slow else "")

    def _stalled(self) -> set[NodeId]:
        """Return the members whose disks have stalled, which may include this one."""
        node = self._node
        others = self._store_pool.stalled_since_us.keys() & node.live_peers.keys()
        return others | {node.node} if node.store.disk.is_stalled else others

    def is_slow(self, member: NodeId) -> bool:
        """Return whether a member that is connected, or this node, has last reported that its event loop runs late."""
        node = self._node
        if member == node.node:
            return node.loop_watch.is_slow
        report = self._store_pool.reports.get(member)
        return report is not None and report.is_slow and member in node.live_peers

    def _away(self) -> set[NodeId]:
        return {member.node for member in self._node.all_members()} - self.present()

    def present(self) -> set[NodeId]:
        """Return this node and the connected members that have not been unresponsive for `SILENCE_US`."""
        node = self._node
        now_us = self._node.env.time.monotonic_us()
        connected_us = self._connected_us
        if connected_us.keys() != node.live_peers.keys():
            connected_us = self._connected_us = {
                peer: connected_us.get(peer, now_us) for peer in node.live_peers
            }
        running_us = node.loop_watch.running_since_us()
        return {node.node, *connected_us}.difference(
            peer
            for peer, since_us in self._silent_since_us.items()
            if now_us - max(since_us, connected_us.get(peer, 0), running_us) >= SILENCE_US
        )

    def ranges(self) -> RangeHealth:
        """Return the present health of all ranges."""
        node = self._node
        machine_count = count_machines(node.all_members())
        self._ranges.update(Circumstances(self.present(), self._stalled(), node.policy, machine_count))
        return self._ranges

    def why_not_serving(self) -> str:
        """Return why this node cannot serve, or "". A table range without a quorum does not count, because no other
        node would do better, and neither does a full disk if no other node has room."""
        if disk_problem := self._node.store.disk.problem():
            return disk_problem
        if self._has_lost_catalog():
            return self._own_problem() or "the catalog's range has no quorum"
        if clock_problem := self._clock_keeper.problem():
            return clock_problem
        if self._collations.has_better_peer():
            return _WARNINGS["collations"]
        if not self._node.store.capacity.has_room and self.available_peers():
            return "the disk is full"
        return ""

    def available_peers(self) -> set[NodeId]:
        """Return the other nodes that answer, have room, trust their clocks and are not stopping."""
        reports = self._store_pool.reports
        return {
            peer for peer in self.present() - {self._node.node} if peer in reports and reports[peer].available
        }

    def warnings(self) -> list[str]:
        """Return the problems that need an operator although the node serves. They name no objects, because the health
        check needs no login."""
        own = [loop_watch.PROBLEM] if self._node.loop_watch.is_slow else []
        if not self._node.store.capacity.has_room:
            own.append("the disk is full, so only reads and the removal of data work")
        if self._lacks_machines_after_recovery():
            own.append("a forced recovery has left too few machines for the zones' replicas. Join new nodes")
        return own + [_WARNINGS[name] for name in self._troubles_of_data()]

    def _troubles_of_data(self) -> dict[str, str]:
        return {name: text for monitor in self._monitors for name, text in monitor.troubles().items()}

    def _lacks_machines_after_recovery(self) -> bool:
        policy = self._node.policy
        members = (member for member in self._node.all_members() if not policy.stage(member.node))
        machine_count = count_machines(members)
        # The catalog has as many replicas as any table.
        return machine_count < policy.replicas_expected(KEY_MIN, machine_count)

    def _has_lost_catalog(self) -> bool:
        return next(iter(self.ranges().without_quorum), TABLES) < TABLES

    def quorum_error(self) -> TxndbError | None:
        """Return the error for a login if the catalog's range has no quorum. It names no addresses, because the client
        is not authenticated."""
        if not self._has_lost_catalog():
            return None
        if self._node.loop_watch.is_slow:
            return sql_error(SqlState.CANNOT_CONNECT_NOW, loop_watch.PROBLEM, hint="Connect to another node.")
        away = readiness.name_nodes(self._away())
        return sql_error(
            SqlState.CANNOT_CONNECT_NOW,
            f"the cluster has no quorum: node {self._node.node} gets no answer from {away}, "
            "so it is cut off from the majority",
            hint="Connect to another node, start those nodes, or repair the network between them. If they are lost "
            "for good, restore a backup or see `txndb node recover --help`.",
        )

    def check(self) -> None:
        """Log changes of the cluster's health."""
        self.troubles = self._troubles()
        self._log_troubles()
        if ("replicas" in self.troubles and not self._node.store.slots) or self.why_not_restored():
            self._node.descriptor_exchange.refresh_next_page()  # Ranges that are not here may be stale.
        self._log_lease_changes()

    def _troubles(self) -> dict[str, str]:
        node = self._node
        troubles = self._troubles_of_data()
        if disk_problem := node.store.disk.problem():
            troubles["disk"] = disk_problem
        elif node.store.disk.is_slow:
            troubles["disk"] = "the disk is slow, so this node avoids leases. Check the data volume"
        if node.loop_watch.is_slow:
            troubles["slow"] = loop_watch.PROBLEM
        else:
            troubles |= self._troubles_of_peers()
        if clock_problem := self._clock_keeper.problem():
            troubles["clock"] = f"this node does not serve: {clock_problem}"
        return troubles

    def _troubles_of_peers(self) -> dict[str, str]:
        present = self.present()
        ranges = self.ranges()
        away = ", ".join(
            f"node {member.node} ({member.address})"
            for member in self._node.all_members()
            if member.node not in present
        )
        others = present - {self._node.node}
        troubles = {}
        if stalled := self._stalled() & others:
            troubles["disks"] = f"stalled disks: {readiness.name_nodes(stalled)}"
        if slow := list(filter(self.is_slow, self._node.live_peers)):
            troubles["slow peers"] = f"slow nodes, whose event loops run late: {readiness.name_nodes(slow)}"
        if away:
            troubles["members"] = f"{'no answer from' if self.started else 'starting: waiting for'} {away}"
        if ranges.without_quorum:
            troubles["quorum"] = f"ranges without a quorum: {_format_range_ids(ranges.without_quorum)}"
        if ranges.under_replicated:
            troubles["replicas"] = f"under-replicated ranges: {_format_range_ids(ranges.under_replicated)}"
        return troubles

    def _log_troubles(self) -> None:
        """Log the problems that have changed. A slow node cannot tell whether those of its peers have ended."""
        for name, resolved_message in _RESOLVED_MESSAGES.items():
            is_unknown = name in _OF_PEERS and "slow" in self.troubles
            if not is_unknown and self.troubles.get(name) != self._logged.get(name):
                self._logged[name] = self.troubles.get(name)
                self._node.env.event(self.troubles.get(name, resolved_message))

    def _log_lease_changes(self) -> None:
        store = self._node.store
        if store.resources.leases_lost > self._logged_leases_lost:
            self._node.env.event(
                f"range leases lost: {store.resources.leases_lost - self._logged_leases_lost} "
                "(on this node since the last report, not counting transfers)"
            )
        if store.flush_loop.elections_won > self._logged_elections_won:
            self._node.env.event(
                f"Raft elections won: {store.flush_loop.elections_won - self._logged_elections_won} "
                "(by this node since the last report)"
            )
        self._logged_elections_won = store.flush_loop.elections_won
        self._logged_leases_lost = store.resources.leases_lost

    def metrics(self) -> dict[str, float]:
        node = self._node
        ranges = self.ranges()
        return {
            "txndb_members_away": len(self._away()),
            "txndb_ranges_without_quorum": len(ranges.without_quorum),
            "txndb_ranges_short_of_replicas": len(ranges.under_replicated),
            "txndb_indexes_outdated": self._collations.outdated_count,
            "txndb_disk_free_bytes": node.store.capacity.free_bytes,
            "txndb_disk_wait_seconds": node.store.disk.waited_us / 1e6,
            "txndb_event_loop_lag_seconds": node.loop_watch.lag_us / 1e6,
            "txndb_elections_won_total": node.store.flush_loop.elections_won,
            "txndb_leases_lost_total": node.store.resources.leases_lost,
            **lifetime_metrics(node, self._store_pool.tally),
        }
