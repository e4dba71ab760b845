"""Detects indexes whose order does not match this node's ICU collations, and nodes with different ICU libraries.

Both are reported as health problems. If no table uses an ICU collation, the only cost is one read of the catalog.
"""

from __future__ import annotations

from functools import partial
from typing import Final

import msgspec

from txndb.cluster.role import NodeRole
from txndb.cluster.wire.member_calls import NOTHING, Call
from txndb.primitives.ids import NodeId
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.collation_check import CollationCheck
from txndb.sql.session.shared.services import SqlServices
from txndb.sql.types import icu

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
        node.member_calls.answer(
            REPORT, lambda _: CollationReport(icu.library_fingerprint(), self.outdated_count)
        )

    def on_catalog(self, catalog: Catalog) -> Catalog:
        """Remember the newest catalog that the node has loaded, whose indexes the next check examines.

        Return the catalog for the node to use.
        """
        catalog = self._check.with_unstored_results(catalog)
        if catalog.version > self._newest_catalog.version:
            self._newest_catalog = catalog
        return catalog

    async def before_session(self) -> None:
        """Before a session starts, spot-check the order of each collated index that has no stored collation
        fingerprint.
        """
        self._check.observe(self._newest_catalog)
        await self._check.check_samples()

    def is_icu_used(self) -> bool:
        return self._check.is_icu_used

    def has_work(self) -> bool:
        """Return whether there is a mismatch, an unchecked index, or a peer that has not been asked."""
        self._check.observe(self._newest_catalog)
        if not self._newest_catalog.version:
            return True
        if not self._check.is_icu_used:
            self._reports = {}
            return False
        return bool(self.troubles() or self._check.pending()) or self._peers != sorted(self._node.live_peers)

    async def check(self) -> None:
        if not self._newest_catalog.version:
            await self._read_catalog()
        if self._check.is_icu_used:
            await self.ask_peers()
        if self._check.outdated or self._check.pending():
            await self._check_indexes()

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

    async def ask_peers(self) -> None:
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
            remedy = "give all nodes the same ICU library, and run REINDEX DATABASE"
            if self._services.site_role.is_standby:
                remedy = "give all nodes the ICU library of the primary, or run REINDEX DATABASE after the promotion"
            troubles["collations"] = (
                f"indexes do not match the collations of this node, which has {icu.library_fingerprint()}: {names}; "
                f"{remedy}"
            )
        if differing := self._differing_peers():
            peers = ", ".join(f"node {peer} has {report.library}" for peer, report in differing.items())
            troubles["icu"] = (
                f"collations differ between nodes: this node has {icu.library_fingerprint()}, {peers}"
            )
        return troubles
