"""Connects a node's table statistics and statement statistics with those of the other nodes."""

from __future__ import annotations

from typing import Final, TypeVar

from txndb.cluster.members.failure_detector import FailureDetector
from txndb.cluster.role import NodeRole
from txndb.primitives.ids import NodeId
from txndb.sql.catalog.activity import StatementFilter, StatementReport
from txndb.sql.session.configuration.settings import Settings
from txndb.sql.session.shared.services import SqlServices
from txndb.sql.statistics.refresh import Refresher
from txndb.txn.gather import gather

T = TypeVar("T")
_STORED: Final = "statistics stored"
_STATEMENTS: Final = "statements"
_RESET: Final = "reset statements"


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
            node,
            node.env.time.monotonic_us,
            node.env.event,
            target,
            services.scheduler,
            services.statements.scans,
        )
        self._unnotified: dict[NodeId, None] = {}
        """The members that have not yet acknowledged that new statistics were stored."""
        self._is_notifying = False
        self._peers: list[NodeId] = []
        services.statistics.on_stored = self._announce
        services.statements.peers = self
        node.member_calls.answer(_STORED, bool, self._on_stored)
        node.member_calls.answer(_STATEMENTS, bool, self._on_statements)
        node.member_calls.answer(_RESET, StatementFilter, self._on_reset)

    def on_time(self) -> None:
        """Retry pending notifications, and run the refresher. Called about once a second."""
        peers = list(self._node.live_peers)
        if peers != self._peers:  # a node may have stopped between storing statistics and announcing them
            self._peers = peers
            self.refresher.is_behind = True
        self._maybe_notify()
        self.refresher.on_time()

    def _announce(self, only_counts: bool) -> None:
        """Notify peers that statistics were stored, so that they reload them all. Every node that writes stores row
        counts regularly, so with `only_counts` just the few peers probed in this round are notified.
        """
        self._unnotified.update(
            dict.fromkeys(self._detector.probed if only_counts else self._node.other_members())
        )
        self._maybe_notify()

    def _maybe_notify(self) -> None:
        peers = [peer for peer in self._unnotified if peer in self._node.live_peers]
        if peers and not self._is_notifying:
            self._is_notifying = True
            self._node.spawn(self._notify(peers), "statistics news")

    async def _notify(self, peers: list[NodeId]) -> None:
        self._unnotified = {peer: None for peer in self._unnotified if peer not in peers}
        answers = await gather(
            [self._node.member_calls.ask(peer, _STORED, question=True, answer=bool) for peer in peers]
        )
        self._unnotified.update(
            (peer, None) for peer, acknowledged in zip(peers, answers, strict=True) if not acknowledged
        )
        self._is_notifying = False

    async def _on_stored(self, _: bool) -> bool:
        self.refresher.is_behind = True
        self.refresher.on_time()
        return True

    async def _ask_all(self, subject: str, question: bool | StatementFilter, answer: type[T]) -> list[T]:
        node = self._node
        answers = await gather(
            [node.member_calls.ask(peer, subject, question, answer) for peer in node.live_peers]
        )
        return [reply for reply in answers if reply is not None]

    async def reports(self) -> list[StatementReport]:
        """Return the statement statistics of the other nodes that answer."""
        return await self._ask_all(_STATEMENTS, question=True, answer=StatementReport)

    async def _on_statements(self, _: bool) -> StatementReport:
        return self._services.statements.report()

    async def reset(self, chosen: StatementFilter) -> None:
        """Discard statement statistics on the other nodes that answer."""
        await self._ask_all(_RESET, question=chosen, answer=bool)

    async def _on_reset(self, chosen: StatementFilter) -> bool:
        self._services.statements.reset_here(chosen)
        return True
