"""Runs the steps of an upgrade for one node, as the catalogs that it loads show a need for them."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from txndb.exceptions import ignoring_expected_errors
from txndb.releases.versions import Since
from txndb.resources.duties import Alarm
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.virtual import SessionInfo
from txndb.sql.ddl.context import DdlContext
from txndb.sql.session.shared.services import SqlServices
from txndb.upgrades import correction_job, texts
from txndb.upgrades.colliding_oids import OidRepair
from txndb.upgrades.cron_functions import CronRenewal
from txndb.upgrades.maintenance import change_catalog
from txndb.upgrades.named_constants import follow_renames
from txndb.upgrades.outdated import Findings, Outdated, Survey
from txndb.upgrades.unquoted_paths import with_quoted_paths

ROUND_US: Final = 3_000_000
"""The pause between two surveys while the catalog changes, or corrections wait for the cluster version."""
_LOGIN_WAIT_S: Final = 2
_NAMED_MAX: Final = 8


class Upgrades:
    """The `OldFormats` of a node. Every node surveys its catalog, but only the leader of range 1 changes anything.

    On a standby, that waits for the promotion (rule J22).
    """

    def __init__(self, services: SqlServices, is_in_charge: Callable[[], bool]) -> None:
        self._services = services
        self._is_in_charge = is_in_charge
        self._oid_repair = OidRepair(services)
        self._cron_renewal = CronRenewal(services)
        self._newest = Catalog(0, ())
        self._survey = Survey(services.virtual)
        self._findings = Findings([], [])
        self._troubles: dict[str, str] = {}
        self._head_start: asyncio.Task[None] | None = None
        self.alarm = Alarm()
        services.may_keep_old_results = self._may_keep_old_results

    def _may_keep_old_results(self, database_id: int) -> bool:
        is_surveyed = database_id in self._survey.catalog.descriptors
        return not is_surveyed or any(kept.database_id == database_id for kept in self._findings.kept)

    async def resolve(self, loaded: Catalog, known: Catalog | None = None) -> Catalog:
        return await texts.resolve_catalog(self._services.virtual, with_quoted_paths(loaded, known), known)

    def after_ddl(self, c: DdlContext, before: Catalog) -> None:
        follow_renames(c, before)
        if texts.are_left(c.catalog) or texts.are_left(before):
            texts.convert(c)

    def on_catalog(self, catalog: Catalog) -> None:
        """Note a committed catalog that the node has loaded."""
        if catalog.version > self._newest.version:
            self._newest = catalog
            self.alarm.ring_in(ROUND_US)

    async def before_session(self, info: SessionInfo) -> None:
        if info.on_standby:
            return
        if self._head_start is None and self.has_work() and texts.are_left(self._newest):
            self._head_start = self._services.host.spawn(
                self._convert_ahead(), "head start of the conversion"
            )
        if self._head_start is not None:
            await asyncio.shield(self._head_start)
        is_dump = info.application_name == "pg_dump"
        await self._oid_repair.before_session(self._newest, info.database_id, is_dump=is_dump)
        await self._cron_renewal.before_session(self._newest, info.database_id)

    async def _convert_ahead(self) -> None:
        """Convert the texts before the first logins end, so that this DDL does not abort their transactions.

        A long transaction or the lease of a dead node can hold it up. The logins then go on, and a round repeats it.
        """
        with ignoring_expected_errors(), suppress(TimeoutError):
            async with asyncio.timeout(_LOGIN_WAIT_S):
                await change_catalog(self._services, "upgrade", _convert_texts)

    def has_work(self) -> bool:
        return self._has_news() or any(self._findings) or texts.are_left(self._newest)

    def _has_news(self) -> bool:
        return self._newest.version > self._survey.catalog.version

    async def advance(self) -> None:
        """Run a round. Without news it reads the catalog again, because an idle node would see no change."""
        await self.run_round(reloads=not self._has_news())
        if self._findings.correctable and not self._may_correct():
            self.alarm.ring_in(ROUND_US)

    async def run_round(self, *, reloads: bool = True) -> None:
        services = self._services
        if reloads:
            self.on_catalog((await services.leases.acquire_at(services.kv.snapshot())).catalog)
        self._findings = await self._survey.advance(self._newest)
        self._troubles = self._describe_findings()
        if not self._is_in_charge() or self._newest.standby is not None:
            return
        if texts.are_left(self._newest):
            await change_catalog(services, "upgrade", _convert_texts)
        if self._findings.correctable and self._may_correct():
            await correction_job.start_if_due(services)

    def _may_correct(self) -> bool:
        return self._services.kv.version_in_use >= Since.CORRECTION_JOBS

    def troubles(self) -> dict[str, str]:
        """Return the health warnings by their names."""
        return dict(self._troubles)

    def _describe_findings(self) -> dict[str, str]:
        troubles = {}
        if self._findings.kept:
            troubles["old results"] = (
                f"these may keep the wrong results of an earlier release: {self._names(self._findings.kept)}; "
                "define them again, with any routines that they call"
            )
        if self._findings.correctable and self._may_correct() and self._newest.standby is None:
            troubles["corrections"] = (
                f"these are not corrected yet: {self._names(self._findings.correctable)}; "
                "SHOW JOBS has the progress or the error"
            )
        return troubles

    def _names(self, outdated: list[Outdated]) -> str:
        names = ", ".join(one.describe(self._survey.catalog) for one in outdated[:_NAMED_MAX])
        return names + (f" and {len(outdated) - _NAMED_MAX} more" if len(outdated) > _NAMED_MAX else "")


async def _convert_texts(c: DdlContext) -> None:
    texts.convert(c)
