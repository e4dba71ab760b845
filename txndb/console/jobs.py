"""The page of jobs: backup schedules, the jobs of pg_cron, and backups, restores and concurrent index builds."""

from __future__ import annotations

import math
from typing import Final

from txndb.cluster.node import Node
from txndb.console.background import BackgroundRead
from txndb.console.markup import Html, progress_bar, state, table, tag
from txndb.console.query import ROWS, Query
from txndb.console.units import age, counted, duration, utc
from txndb.sql.job_types.cron_scheduler import read_summaries
from txndb.sql.job_types.cron_tables import RECENT_RUNS, JobSummary
from txndb.sql.jobs.records import FINISHED_KEPT_US, JobRecord, Status, read_jobs
from txndb.sql.jobs.schedule_health import ScheduleHealth, ScheduleState
from txndb.sql.jobs.schedules import read_schedules
from txndb.sql.session.shared.redaction import for_log
from txndb.txn.gather import gather

_STALE_US: Final = 5_000_000
_DAY_US: Final = 24 * 3600 * 1_000_000
_COLORS: Final = {
    Status.RUNNING: "busy",
    Status.PAUSED: "warning",
    Status.SUCCEEDED: "good",
    Status.FAILED: "bad",
}
_SCHEDULE_COLORS: Final = {
    ScheduleState.ACTIVE: "good",
    ScheduleState.PAUSED: "warning",
    ScheduleState.FAILING: "bad",
}
_COMMAND_CHARS_MAX: Final = 300
_NONE_ACTIVE: Final = "No backup, restore or index build is running."


class JobsPage:
    """Renders the page from the job records that this node has last read."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._jobs: list[JobRecord] = []
        self._schedules: list[ScheduleHealth] = []
        self._cron_jobs: list[tuple[str, JobSummary]] = []
        self._cron_read_us = 0
        self._cron_reading = BackgroundRead(node, self._read_cron_jobs)
        self._read_us = 0
        self._reading = BackgroundRead(node, self._read)

    async def _read(self) -> None:
        wall_us = self._node.env.time.wall_us
        snapshot = self._node.snapshot()
        monitor = self._node.sql.services.jobs.schedules
        self._schedules = await monitor.refresh(snapshot, await read_schedules(snapshot))
        self._jobs, self._read_us = await read_jobs(snapshot, wall_us()), wall_us()

    async def _read_cron_jobs(self) -> None:
        self._cron_jobs = await read_summaries(self._node.sql.services, ROWS)
        self._cron_read_us = self._node.env.time.wall_us()

    def _schedule_table(self) -> Html:
        now_us = self._node.env.time.wall_us()
        schedules = sorted(self._schedules, key=lambda health: -health.age_us(now_us))
        return table(
            "Backup schedules",
            ("schedule", "state", "last success", "*command", "recurrence", "next run (UTC)"),
            [_schedule_row(health, now_us) for health in schedules],
            "No backup is scheduled.",
        )

    def _cron_table(self) -> Html:
        if not self._cron_jobs:
            return Html()
        is_stale = self._node.env.time.wall_us() - self._cron_read_us > _STALE_US
        return table(
            f"The first {ROWS} jobs of pg_cron" if len(self._cron_jobs) == ROWS else "Jobs of pg_cron",
            (">job", "name", "last outcome", "*command", "schedule", "database", "user", "last run (UTC)"),
            [_cron_row(database, job) for database, job in self._cron_jobs],
            note=(
                f"Failures are counted among each job's last {RECENT_RUNS} runs.",
                f" These jobs were last read at {utc(self._cron_read_us)} UTC." if is_stale else "",
            ),
        )

    async def page(self, query: Query) -> object:
        await gather([self._reading.refresh(), self._cron_reading.refresh()])
        if not self._read_us:
            return tag("p", "The job records cannot be read at the moment.", class_="notice")
        is_stale = self._node.env.time.wall_us() - self._read_us > _STALE_US
        notice = tag("p", f"These records were last read at {utc(self._read_us)} UTC.", class_="notice")
        active = [_active_row(job, self._read_us) for job in self._jobs if not job.is_finished]
        finished = sorted((job for job in self._jobs if job.is_finished), key=lambda job: -job.finished_us)
        shown, pages = query.paginate(finished)
        heads = ">job", "*description", "status", "user"
        return (
            notice if is_stale else "",
            self._schedule_table(),
            self._cron_table(),
            table("Active", (*heads, "progress", ">node", ">age"), active[:ROWS], _NONE_ACTIVE),
            table(
                f"Finished ({len(finished):,})",
                (*heads, "ended (UTC)", ">duration"),
                map(_finished_row, shown),
                f"No job has ended in the last {FINISHED_KEPT_US // _DAY_US} days.",
            ),
            pages,
        )


def _schedule_row(health: ScheduleHealth, now_us: int) -> tuple[object, ...]:
    schedule = health.schedule
    age_us = health.age_us(now_us)
    error = health.error
    shown = health.state(now_us)
    return (
        schedule.label,
        state(shown.value, _SCHEDULE_COLORS[shown]),
        tag("span", "never", class_="bad") if math.isinf(age_us) else f"{age(age_us)} ago",
        (
            tag("code", schedule.command),
            tag("div", f"{error.code}: {error.message}", class_="bad") if error else "",
        ),
        schedule.recurrence,
        "–" if health.is_paused else utc(schedule.shown_run_us(health.lasting)),
    )


def _cron_row(database: str, job: JobSummary) -> tuple[object, ...]:
    has_failed = job.status == "failed"
    command = for_log(job.command[:_COMMAND_CHARS_MAX]) + "…" * (len(job.command) > _COMMAND_CHARS_MAX)
    return (
        job.id,
        job.name or "–",
        state(job.status, "bad" if has_failed else "good") if job.status else "–",
        (tag("code", command), _cron_failures(job)),
        (job.schedule, "" if job.is_active else (" ", state("inactive", "warning"))),
        database,
        job.username,
        "–" if job.started_us is None else utc(job.started_us),
    )


def _cron_failures(job: JobSummary) -> Html:
    if not job.failure_count:
        return Html()
    when = "" if job.failed_us is None else f", last at {utc(job.failed_us)}"
    text = f"{counted(job.failure_count, 'recent run')} failed{when}: {job.failure_message or ''}"
    return tag("div", text, class_="bad" if job.status == "failed" else "warning")


def _identity(job: JobRecord, detail: object) -> tuple[object, ...]:
    label = state(job.status.value, _COLORS.get(job.status, "quiet"))
    return job.id, (tag("code", job.description), detail), label, job.owner.user


def _active_row(job: JobRecord, now_us: int) -> tuple[object, ...]:
    is_orphan = job.status is Status.RUNNING and job.expires_us <= now_us
    detail = tag("div", "waiting for a node to adopt it" if is_orphan else job.running_status, class_="quiet")
    progress = "–" if job.fraction is None else progress_bar(job.fraction)
    node = job.node if job.node and not is_orphan else "–"
    return *_identity(job, detail), progress, node, duration(max(0, now_us - job.created_us))


def _finished_row(job: JobRecord) -> tuple[object, ...]:
    color = _COLORS.get(job.status, "quiet")
    error = tag("div", f"{job.error.code}: {job.error.message}", class_=color) if job.error else ""
    return *_identity(job, error), utc(job.finished_us), duration(max(0, job.finished_us - job.created_us))
