"""Reads and writes the tables of pg_cron for the scheduler. Times are microseconds since the Unix epoch."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, Final, NamedTuple, TypeVar

from txndb.primitives.datum import Datum
from txndb.sql.bridge import bridged
from txndb.sql.catalog.descriptors import ROOT_ROLE_ID, ExtensionDesc
from txndb.sql.jobs.cron_backlog import DeferredStart, RunEnd, RunStart
from txndb.sql.jobs.records import CLOCKS_APART_US
from txndb.sql.session.blocks.block import Block
from txndb.sql.session.planning.source import make_source
from txndb.sql.session.session import Session
from txndb.sql.types.datetime.calendar import UNIX_EPOCH_US
from txndb.sql.types.datetime.cron_expressions import is_interval, next_job_time

T = TypeVar("T")
APPLICATION_NAME: Final = "pg_cron"
RUNS_KEPT_PER_JOB: Final = 1000
RUNS_KEPT: Final = 1_000_000
"""The limit on the whole history, which includes the runs of jobs that no longer exist."""
PRUNED_EVERY_RUNS: Final = 100
_PRUNED_MAX: Final = 1000
_LOCK_WAIT_US: Final = 1_000_000
"""How long the scheduler waits for a lock, before it tries again later."""
_SHORT_WAIT_US: Final = 50_000
"""How long it waits if it can do without the lock. That is too short to wound the holder (rule K9)."""
INTERRUPTED: Final = (
    "the run was interrupted by the loss of its node, and may have committed some or all of its work"
)
_COPIED: Final = "the run was in progress when a dump, backup or copy of this database was made"

RECENT_RUNS: Final = 200
_SUMMARIES: Final = """
    SELECT j.jobid, jobname, schedule, j.command, j.username, active, latest.status, failures.count,
        failure.return_message,
        CASE WHEN latest.start_time BETWEEN '1970-01-01' AND '9999-01-01' THEN latest.start_time END,
        CASE WHEN failure.start_time BETWEEN '1970-01-01' AND '9999-01-01' THEN failure.start_time END
    FROM (SELECT * FROM cron.job ORDER BY jobid LIMIT $1::bigint) j
    CROSS JOIN LATERAL (
        SELECT max(runid) AS latest_id, count(*) FILTER (WHERE status = 'failed') AS count,
            max(runid) FILTER (WHERE status = 'failed') AS failure_id
        FROM (
            SELECT runid, status FROM cron.job_run_details d WHERE d.jobid = j.jobid AND status <> 'running'
            ORDER BY runid DESC LIMIT $2::bigint
        ) recent
    ) failures
    LEFT JOIN cron.job_run_details latest ON latest.runid = failures.latest_id
    LEFT JOIN cron.job_run_details failure ON failure.runid = failures.failure_id
    ORDER BY j.jobid
"""


class CronJob(NamedTuple):
    """A row of cron.job, with its row of cron.job_schedule."""

    id: int
    schedule: str
    command: str
    database: str
    username: str
    owner_id: int | None
    scheduled_in: str
    run_count: int
    due_us: int | None
    """The next time, or None if the job has none."""
    planned_us: int | None


class Outcome(NamedTuple):
    """The `status` and `return_message` of a run that has ended."""

    status: str
    message: str


class JobSummary(NamedTuple):
    """A row of cron.job, with its latest run that has ended, and the failures among its last `RECENT_RUNS`.

    The fields of a run that does not exist are None.
    """

    id: int
    name: str | None
    schedule: str
    command: str
    username: str
    is_active: bool
    status: str | None
    failure_count: int
    failure_message: str | None
    started_us: int | None
    failed_us: int | None


class CronTables:
    """The tables of one installation, within one transaction."""

    def __init__(self, session: Session, block: Block) -> None:
        self._session = session
        self._zone = session.env.cron_zone.as_tzinfo()
        self.block = block

    async def _query(self, sql: str, *params: Datum) -> list[tuple[Any, ...]]:
        source = make_source(self._session.services, sql, lift=False)
        return (await self._session.run_inner(source, params, self.block)).rows

    def give_way(self) -> None:
        """From now on, soon fail with `LockTimeoutError` where the transaction meets a lock."""
        self.block.limit_waits(_SHORT_WAIT_US, _LOCK_WAIT_US)

    async def is_installed(self, extension_id: int) -> bool:
        """Whether the extension still exists. Otherwise tables of the same names would be a user's."""
        catalog = await self.block.catalog_use.tracking_catalog()
        extension = catalog.by_id(extension_id)
        return (
            isinstance(extension, ExtensionDesc)
            and extension.database_id == self._session.context.info.database_id
        )

    async def earliest(self, count: int) -> list[tuple[int, int]]:
        """Return the id and the next time of the jobs that are due first."""
        rows = await self._query(
            "SELECT jobid, next_run FROM cron.job_schedule WHERE next_run > '-infinity' ORDER BY next_run "
            "LIMIT $1::bigint",
            count,
        )
        return [(job_id, next_run + UNIX_EPOCH_US) for job_id, next_run in rows]

    async def summaries(self, count: int) -> list[JobSummary]:
        """Return the first jobs by id."""
        rows = await self._query(_SUMMARIES, count, RECENT_RUNS)
        return [
            JobSummary._make(
                (*row, *(None if time is None else time + UNIX_EPOCH_US for time in (started, failed)))
            )
            for *row, started, failed in rows
        ]

    async def read_job(self, job_id: int) -> CronJob | None:
        """Read a job's rows. A transaction that writes locks them, in the order in which users' statements do."""
        jobs = await self._query(
            "SELECT jobid, schedule, command, database, username FROM cron.job WHERE jobid = $1::bigint",
            job_id,
        )
        states = await self._query(
            "SELECT owner::oid, scheduled_in, run_count, next_run, planned_at FROM cron.job_schedule "
            f"WHERE jobid = $1::bigint {'' if self.block.read_only else 'FOR UPDATE'}",
            job_id,
        )
        if not jobs or not states:
            return None
        *state, next_run, planned_at = states[0]
        return CronJob._make((*jobs[0], *state, _since_unix_epoch(next_run), _since_unix_epoch(planned_at)))

    def after_start(self, job: CronJob, start: DeferredStart | None) -> CronJob:
        """Return a job as it is after a start that its rows do not reflect. It may have been changed since."""
        if start is None:
            return job
        job = job._replace(run_count=job.run_count + start.count)
        if job.due_us is None or job.due_us > start.started_us:
            return job
        # Counting from the due time keeps an interval from drifting.
        next_us = next_job_time(job.schedule, start.due_us, self._zone)
        if next_us is not None and next_us <= start.started_us:
            next_us = next_job_time(job.schedule, start.started_us, self._zone)
        return job._replace(due_us=next_us, planned_us=start.started_us)

    async def record_start(self, job: CronJob, start: DeferredStart) -> None:
        await self._store_state(self.after_start(job, start))

    async def _store_state(self, job: CronJob) -> None:
        await self._query(
            "UPDATE cron.job_schedule SET next_run = $2::timestamptz, planned_at = $3::timestamptz, "
            "run_count = $4::bigint WHERE jobid = $1::bigint",
            job.id,
            None if job.due_us is None else job.due_us - UNIX_EPOCH_US,
            None if job.planned_us is None else job.planned_us - UNIX_EPOCH_US,
            job.run_count,
        )

    def _is_wrongly_planned(self, schedule: str, due_us: int, planned_us: int) -> bool:
        if planned_us > self._session.services.wall_us() + CLOCKS_APART_US:
            return True
        return not is_interval(schedule) and due_us != next_job_time(schedule, max(planned_us, 0), self._zone)

    async def wrongly_planned(self, *, checks_zone: bool) -> list[int]:
        """Return the ids of the jobs whose next time was chosen by a clock that was far ahead.

        `checks_zone` adds those that were planned in another time zone, for which all jobs must be read.
        """
        since_us = 0 if checks_zone else self._session.services.wall_us() + CLOCKS_APART_US
        rows = await self._query(
            "SELECT jobid, (SELECT schedule FROM cron.job j WHERE j.jobid = s.jobid), next_run, planned_at "
            "FROM cron.job_schedule s WHERE planned_at > $1::timestamptz AND next_run IS NOT NULL",
            since_us - UNIX_EPOCH_US,
        )
        job_ids = []
        for job_id, schedule, next_run, planned_at in rows:
            times_us = next_run + UNIX_EPOCH_US, planned_at + UNIX_EPOCH_US
            if schedule is not None and self._is_wrongly_planned(schedule, *times_us):
                job_ids.append(job_id)
            await asyncio.sleep(0)
        return job_ids

    async def plan_again(self, job_id: int) -> None:
        """Correct a job's next time, unless another node has done so."""
        job = await self.read_job(job_id)
        if job is None or job.due_us is None or job.planned_us is None:
            return
        if self._is_wrongly_planned(job.schedule, job.due_us, job.planned_us):
            now_us = self._session.services.wall_us()
            due_us = next_job_time(job.schedule, now_us, self._zone)
            await self._store_state(job._replace(due_us=due_us, planned_us=now_us))

    async def new_run_id(self) -> int:
        ((run_id,),) = await self._query("SELECT nextval('cron.runid_seq')")
        return int(run_id)

    async def add_run(self, job_id: int, run_id: int, start: RunStart) -> None:
        """Add a run to the history, which must have the ends of the job's earlier runs."""
        await self._query(
            "UPDATE cron.job_run_details SET status = 'failed', return_message = $2::text WHERE status = 'running' "
            "AND runid = (SELECT runid FROM cron.job_run_details WHERE jobid = $1::bigint ORDER BY runid DESC LIMIT 1)",
            job_id,
            _COPIED,
        )
        await self._query(
            "INSERT INTO cron.job_run_details (jobid, runid, job_pid, database, username, command, status, start_time) "
            "VALUES ($1::bigint, $2::bigint, $3::integer, $4::text, $5::text, $6::text, 'running', $7::timestamptz)",
            job_id,
            run_id,
            start.process_id,
            start.database,
            start.username,
            start.command,
            start.started_us - UNIX_EPOCH_US,
        )

    async def record_end(self, run_id: int, end: RunEnd) -> None:
        await self._query(
            "UPDATE cron.job_run_details SET status = $2::text, return_message = $3::text, "
            "end_time = $4::timestamptz WHERE runid = $1::bigint",
            run_id,
            end.status,
            end.message,
            end.ended_us - UNIX_EPOCH_US,
        )

    async def prune(self, job_id: int, run_id: int) -> None:
        """Delete a limited number of the runs that exceed `RUNS_KEPT_PER_JOB` or `RUNS_KEPT`."""
        await self._query(
            "DELETE FROM cron.job_run_details WHERE runid IN (SELECT runid FROM cron.job_run_details "
            f"WHERE jobid = $1::bigint ORDER BY runid DESC OFFSET {RUNS_KEPT_PER_JOB} LIMIT {_PRUNED_MAX})",
            job_id,
        )
        await self._query(
            "DELETE FROM cron.job_run_details WHERE runid IN (SELECT runid FROM cron.job_run_details "
            f"WHERE runid <= $1::bigint ORDER BY runid LIMIT {_PRUNED_MAX})",
            run_id - RUNS_KEPT,
        )


def _since_unix_epoch(timestamp: int | None) -> int | None:
    return None if timestamp is None else timestamp + UNIX_EPOCH_US


async def with_tables(
    session: Session,
    work: Callable[[CronTables], Awaitable[T]],
    *,
    read_only: bool = False,
    gives_way: bool = False,
) -> T:
    """Run `work` in a serializable transaction as root, whatever defaults the database's owner has set.

    If it is `read_only`, it reads a snapshot and waits for no lock. If it `gives_way`, it soon fails with
    `LockTimeoutError` where it meets one.
    """

    async def attempt(block: Block) -> T:
        block.set_isolation("serializable", session.context.info.has_snapshot_isolation)
        block.limit_waits(_LOCK_WAIT_US, _LOCK_WAIT_US)
        tables = CronTables(session, block)
        if gives_way:
            tables.give_way()
        return await work(tables)

    async def transact() -> T:
        return await session.transactions.autocommit(attempt, read_only=read_only)

    with session.context.identity.acting_as(None, ROOT_ROLE_ID):
        return await session.guard.run(bridged(transact()))
