"""Connects a node's table statistics and statement statistics with those of the other nodes."""

from __future__ import annotations

from typing import Any, Final, TypeVar

from txndb.cluster.members.failure_detector import FailureDetector
from txndb.cluster.role import NodeRole
from txndb.ids import NodeId
from txndb.sql.catalog.activity import StatementFilter, StatementReport
from txndb.sql.session.services import SqlServices
from txndb.sql.session.settings import Settings
from txndb.sql.statistics.refresh import Refresher
from txndb.txn.recovery import gather
from txndb.versions import Since

T = TypeVar("T")
_STORED: Final = "statistics stored"
_STATEMENTS: Final = "statements"
_RESET: Final = "reset statements"


class StatisticsPeers:
    """Runs the refresher, tells other nodes when statistics were stored, and collects their statements."""

    def __init__(self, node: NodeRole, services: SqlServices, detector: FailureDetector) -> None:
        self._node = node
        self._services = services
        self._detector = detector
        target = int(Settings(services.settings).get("default_statistics_target"))
        self.refresher = Refresher(
            services.statistics, node, node.env.time.monotonic_us, node.env.event, target, services.scheduler
        )
        self._untold: dict[NodeId, None] = {}
        """The members that have not acknowledged the news of the last store."""
        self._telling = False
        self._peers: list[NodeId] = []
        services.statistics.on_stored = self._announce
        services.statements.peers = self
        node.member_calls.answer(_STORED, bool, self._on_stored)
        node.member_calls.answer(_STATEMENTS, bool, self._on_statements)
        node.member_calls.answer(_RESET, StatementFilter, self._on_reset)

    def on_time(self) -> None:
        """Called about once a second."""
        peers = list(self._node.live_peers)
        if peers != self._peers:  # a node may have stopped between storing statistics and announcing them
            self._peers = peers
            self.refresher.is_behind = True
        self._maybe_tell()
        self.refresher.on_time()

    def _announce(self, only_counts: bool) -> None:
        """Every node that writes stores its row counts regularly. So only a few others hear of that each time, and they
        then load all that was stored."""
        self._untold.update(
            dict.fromkeys(self._detector.probed if only_counts else self._node.other_members())
        )
        self._maybe_tell()

    def _maybe_tell(self) -> None:
        peers = [peer for peer in self._untold if peer in self._node.live_peers]
        if peers and not self._telling:
            self._telling = True
            self._node.spawn(self._tell(peers), "statistics news")

    async def _tell(self, peers: list[NodeId]) -> None:
        self._untold = {peer: None for peer in self._untold if peer not in peers}
        answers = await gather([self._node.member_calls.ask(peer, _STORED, True, bool) for peer in peers])
        self._untold.update((peer, None) for peer, told in zip(peers, answers, strict=True) if not told)
        self._telling = False

    async def _on_stored(self, _: bool) -> bool:
        self.refresher.is_behind = True
        self.refresher.on_time()
        return True

    async def _ask_all(self, subject: str, question: Any, answer: type[T]) -> list[T]:
        node = self._node
        peers = list(node.live_peers) if node.version_in_use >= Since.STATISTICS else []
        answers = await gather([node.member_calls.ask(peer, subject, question, answer) for peer in peers])
        return [one for one in answers if one is not None]

    async def reports(self) -> list[StatementReport]:
        """Return the statement statistics of the other nodes that answer."""
        return await self._ask_all(_STATEMENTS, True, StatementReport)

    async def _on_statements(self, _: bool) -> StatementReport:
        return self._services.statements.report()

    async def reset(self, chosen: StatementFilter) -> None:
        """Discard statement statistics on the other nodes that answer."""
        await self._ask_all(_RESET, chosen, bool)

    async def _on_reset(self, chosen: StatementFilter) -> bool:
        self._services.statements.reset_here(chosen)
        return True
