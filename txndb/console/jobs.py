"""The page of jobs: backups, restores and concurrent index builds, both active and finished."""

from __future__ import annotations

from typing import Final

from txndb.cluster.node import Node
from txndb.console.background import BackgroundRead
from txndb.console.markup import Html, progress_bar, state, table, tag
from txndb.console.query import ROWS, Query
from txndb.console.units import duration, size, utc
from txndb.releases.versions import Since
from txndb.sql.jobs.records import FINISHED_KEPT_US, JobRecord, Status, read_jobs

_STALE_US: Final = 5_000_000
_DAY_US: Final = 24 * 3600 * 1_000_000
_COLORS: Final = {
    Status.RUNNING: "busy",
    Status.PAUSED: "warning",
    Status.SUCCEEDED: "good",
    Status.FAILED: "bad",
}
_NONE_ACTIVE: Final = "No backup, restore or index build is running."


class JobsPage:
    """Renders the page from the job records that this node has last read."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._jobs: list[JobRecord] = []
        self._read_us = 0
        self._reading = BackgroundRead(node, self._read)

    async def _read(self) -> None:
        wall_us = self._node.env.time.wall_us
        self._jobs, self._read_us = await read_jobs(self._node.snapshot(), wall_us()), wall_us()

    async def page(self, query: Query) -> object:
        if self._node.version_in_use < Since.JOBS:
            return await self._running_in_sessions()
        await self._reading.refresh()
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
            table("Active", (*heads, "progress", ">node", ">age"), active[:ROWS], _NONE_ACTIVE),
            table(
                f"Finished ({len(finished):,})",
                (*heads, "ended (UTC)", ">duration"),
                map(_finished_row, shown),
                f"No job has ended in the last {FINISHED_KEPT_US // _DAY_US} days.",
            ),
            pages,
        )

    async def _running_in_sessions(self) -> Html:
        """List the jobs that run inside sessions, for cluster versions without job records."""
        rows = []
        for one in (await self._node.sql.services.sessions.survey()).sessions:
            started = (
                one.process_id,
                tag("code", one.query),
                duration(self._node.env.time.wall_us() - one.query_us),
            )
            if one.copying is not None:
                rows.append((*started, one.copying.phase, size(one.copying.bytes_done)))
            elif one.progress is not None:
                rows.append((*started, one.progress.phase, f"{one.progress.rows_done:,} rows"))
        return table("Active", (">pid", "*statement", ">age", "phase", ">done"), rows, _NONE_ACTIVE)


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
