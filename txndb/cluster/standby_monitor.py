"""Reads a standby's status for the metrics, the health warnings and the console.

Every node of a standby does so, because the job may be running on none. A primary reads it only when its node starts,
and when it is told of a demotion or a promotion.
"""

from __future__ import annotations

from txndb.resources.duties import Alarm
from txndb.sql.jobs.standby_status import Stage, StandbyStatus, read_standby_status
from txndb.sql.session.notifications import NO_DATABASE, Notification
from txndb.sql.session.shared.services import SqlServices
from txndb.sql.session.shared.site_role import SITE_ROLE_CHANNEL


class StandbyMonitor:
    """The status as one node has last read it."""

    def __init__(self, services: SqlServices) -> None:
        self._services = services
        self.status: StandbyStatus | None = None
        """None on a primary, even if it was promoted."""
        self.alarm = Alarm()
        self._news_count = 1
        self._read_count = 0
        """The value of `_news_count` when the last successful read began."""
        services.notifications.begin(NO_DATABASE, SITE_ROLE_CHANNEL, self)

    def take(self, notification: Notification) -> None:
        """Note that the cluster has been demoted or promoted."""
        self._news_count += 1
        self.alarm.ring()

    def has_work(self) -> bool:
        has_news = self._read_count < self._news_count
        return has_news or self.status is not None or self._services.site_role.is_standby

    async def refresh(self) -> None:
        services = self._services
        news_count = self._news_count
        snapshot = services.kv.snapshot()
        status = await read_standby_status(snapshot)
        self.status = None if status is None or status.stage is Stage.PROMOTED else status
        if services.site_role.is_standby != (self.status is not None):
            services.site_role.on_catalog(await services.catalog_at(snapshot.fix()))
        self._read_count = news_count

    def troubles(self) -> dict[str, str]:
        """Return the health warnings by their names."""
        problem = self.status and self.status.problem
        if not problem:
            return {}
        return {"standby": f"the standby does not advance: {problem.message}. {problem.hint}".rstrip(". ")}

    def metrics(self) -> dict[str, float]:
        status = self.status
        lag_us = status and status.lag_us(self._services.wall_us())
        return {
            "txndb_standby": status is not None,
            "txndb_standby_loading": status is not None and status.stage is Stage.LOADING,
            "txndb_standby_lag_seconds": (lag_us or 0) / 1e6,
            "txndb_standby_failing": status is not None and status.problem is not None,
        }
