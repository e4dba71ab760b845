"""Connects a node's table statistics and statement statistics with those of the other nodes."""

from __future__ import annotations

from typing import Final

from txndb.cluster.members.failure_detector import FailureDetector
from txndb.cluster.role import NodeRole
from txndb.cluster.wire.member_calls import NOTHING, Call
from txndb.primitives.ids import NodeId
from txndb.resources.duties import Alarm, Run
from txndb.sql.catalog.activity import StatementFilter, StatementReport
from txndb.sql.session.configuration.settings import Settings
from txndb.sql.session.shared.services import SqlServices
from txndb.sql.statistics.refresh import Refresher

_STORED: Final = Call("statistics stored", NOTHING, bool)
_STATEMENTS: Final = Call("statements", NOTHING, StatementReport)
_RESET: Final = Call("reset statements", StatementFilter, bool)


class StatisticsPeers:
    """Keeps table statistics refreshed, tells peers when new ones are stored, and collects peers' statement
    statistics.
    """

    def __init__(self, node: NodeRole, services: SqlServices, detector: FailureDetector) -> None:
        self._node = node
        self._services = services
        self._detector = detector
        target = int(Settings(services.settings).get("default_statistics_target"))
        self.refresher = Refresher(
            services.statistics,
            lambda: node.node,
            node.env.time,
            target,
            services.scheduler,
            services.statements.scans,
        )
        self._unnotified: dict[NodeId, None] = {}
        """The members that have not yet acknowledged that new statistics were stored."""
        self.news_alarm = Alarm()
        self.refresh_alarm = Alarm()
        self._peers: list[NodeId] = []
        services.statistics.on_stored = self._announce
        services.statements.peers = self
        node.member_calls.answer(_STORED, self._on_stored)
        node.member_calls.answer(_STATEMENTS, lambda _: services.statements.report())
        node.member_calls.answer(_RESET, self._on_reset)

    def notify_peers(self) -> Run | None:
        """Send the pending notifications."""
        peers = list(self._node.live_peers)
        if peers != self._peers:  # a node may have stopped between storing statistics and announcing them
            self._peers = peers
            self.refresher.is_behind = True
        unnotified = [peer for peer in self._unnotified if peer in self._node.live_peers]
        return self._notify(unnotified) if unnotified else None

    def _announce(self, only_counts: bool) -> None:
        """Notify peers that statistics were stored, so that they reload them all. Every node that writes stores row
        counts regularly, so with `only_counts` just the few peers probed in this round are notified.
        """
        self._unnotified.update(
            dict.fromkeys(self._detector.probed if only_counts else self._node.other_members())
        )
        self.news_alarm.ring()

    async def _notify(self, peers: list[NodeId]) -> None:
        self._unnotified = {peer: None for peer in self._unnotified if peer not in peers}
        answers = await self._node.member_calls.ask_all(_STORED, None, peers)
        self._unnotified.update((peer, None) for peer in peers if peer not in answers)

    def _on_stored(self, _: None) -> bool:
        self.refresher.is_behind = True
        self.refresh_alarm.ring()
        return True

    async def reports(self) -> list[StatementReport]:
        """Return the statement statistics of the other nodes that answer."""
        return list(
            (await self._node.member_calls.ask_all(_STATEMENTS, None, self._node.live_peers)).values()
        )

    async def reset(self, chosen: StatementFilter) -> None:
        """Discard statement statistics on the other nodes that answer."""
        await self._node.member_calls.ask_all(_RESET, chosen, self._node.live_peers)

    def _on_reset(self, chosen: StatementFilter) -> bool:
        self._services.statements.reset_here(chosen)
        return True
