"""Detects indexes whose order does not match this node's ICU collations, and nodes with different ICU libraries.

Both are reported as health problems. If no table uses an ICU collation, the only cost is one read of the catalog.
"""

from __future__ import annotations

from functools import partial
from typing import Final

import msgspec

from txndb.cluster.role import NodeRole
from txndb.cluster.wire.member_calls import NOTHING, Call
from txndb.exceptions import TxndbError
from txndb.primitives.ids import NodeId
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.collation_check import CollationCheck
from txndb.sql.session.shared.services import SqlServices
from txndb.sql.types import icu

ROUND_US: Final = 3_000_000
"""The pause between rounds while there is a mismatch or an unchecked index."""
IDLE_ROUND_US: Final = 60_000_000
_NAMED_MAX: Final = 8


class CollationReport(msgspec.Struct, frozen=True, array_like=True):
    """A node's ICU library fingerprint, and the number of indexes whose order does not match that library."""

    library: str
    outdated_count: int


REPORT: Final = Call("collations", NOTHING, CollationReport)


class CollationMonitor:
    """Periodically checks collated indexes against this node's ICU library, and compares that library with
    its peers'.
    """

    def __init__(self, node: NodeRole, services: SqlServices) -> None:
        self._node = node
        self._services = services
        self._check = CollationCheck(services, node.env.event)
        self._newest_catalog = Catalog(0, ())
        self._peers: list[NodeId] = []
        self._reports: dict[NodeId, CollationReport] = {}
        self._last_round_us: int | None = None
        self._is_running = False
        node.member_calls.answer(
            REPORT, lambda _: CollationReport(icu.library_fingerprint(), self.outdated_count)
        )

    def on_catalog(self, catalog: Catalog) -> None:
        """Remember the newest catalog that the node has loaded, whose indexes the next check examines."""
        if catalog.version > self._newest_catalog.version:
            self._newest_catalog = catalog

    async def before_session(self) -> None:
        """Before a session starts, spot-check the order of each collated index that has no stored collation
        fingerprint.
        """
        self._check.observe(self._newest_catalog)
        await self._check.check_samples()

    def on_time(self) -> None:
        """Start a round of checks if one is due. Called about once a second."""
        self._check.observe(self._newest_catalog)
        if self._newest_catalog.version and not self._check.is_icu_used:
            self._reports = {}
        elif not self._is_running and self._is_round_due():
            self._is_running = True
            self._node.spawn(self._run_round(), "collation check")

    def _is_round_due(self) -> bool:
        if self._last_round_us is None or self._peers != sorted(self._node.live_peers):
            return True
        has_work = self.troubles() or self._check.pending() or not self._newest_catalog.version
        pause_us = ROUND_US if has_work else IDLE_ROUND_US
        return self._node.env.time.monotonic_us() >= self._last_round_us + pause_us

    async def _run_round(self) -> None:
        try:
            if not self._newest_catalog.version:
                await self._read_catalog()
            if self._check.is_icu_used:
                await self._ask_peers()
            if self._check.outdated or self._check.pending():
                await self._check_indexes()
        except TxndbError as error:
            if self._check.is_icu_used:
                self._node.env.event(
                    f"could not check indexes against this node's collations, will retry: {error.message}"
                )
        finally:
            self._last_round_us = self._node.env.time.monotonic_us()
            self._is_running = False

    async def _read_catalog(self) -> None:
        """Load the current catalog. An idle node holds no catalog lease, so it would otherwise not learn of a REINDEX
        or of another node's check.
        """
        lease = await self._services.leases.acquire_at(self._node.snapshot())
        self._check.observe(lease.catalog)

    async def _check_indexes(self) -> None:
        await self._read_catalog()
        await self._check.check_samples()
        nodes_agree = not self._differing_peers() and all(
            peer in self._reports for peer in self._node.other_members()
        )
        for table, index in self._check.pending():
            work = partial(self._check.check_fully, table, index, nodes_agree=nodes_agree)
            await self._services.scheduler.in_background(work)

    async def _ask_peers(self) -> None:
        self._peers = sorted(self._node.live_peers)
        self._reports = await self._node.member_calls.ask_all(REPORT, None, self._peers)

    def _differing_peers(self) -> dict[NodeId, CollationReport]:
        return {
            peer: report
            for peer, report in self._reports.items()
            if report.library != icu.library_fingerprint()
        }

    @property
    def outdated_count(self) -> int:
        return len(self._check.outdated)

    def has_better_peer(self) -> bool:
        """Whether some indexes do not match this node's ICU library, while a peer with another library can use them
        all.
        """
        return self.outdated_count > 0 and any(
            not report.outdated_count for report in self._differing_peers().values()
        )

    def troubles(self) -> dict[str, str]:
        """Return health warnings, by name, about indexes that do not match this node's collations and differing ICU
        libraries.
        """
        troubles = {}
        if outdated := self._check.outdated:
            names = ", ".join(outdated[:_NAMED_MAX])
            if len(outdated) > _NAMED_MAX:
                names += f" and {len(outdated) - _NAMED_MAX} more"
            troubles["collations"] = (
                f"indexes do not match the collations of this node, which has {icu.library_fingerprint()}: {names}; "
                "give all nodes the same ICU library, and run REINDEX DATABASE"
            )
        if differing := self._differing_peers():
            peers = ", ".join(f"node {peer} has {report.library}" for peer, report in differing.items())
            troubles["icu"] = (
                f"collations differ between nodes: this node has {icu.library_fingerprint()}, {peers}"
            )
        return troubles
