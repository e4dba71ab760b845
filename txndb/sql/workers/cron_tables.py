"""Reads and writes the tables of pg_cron for the scheduler. Times are microseconds since the Unix epoch."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, Final, NamedTuple, TypeVar

from txndb.primitives.datum import Datum
from txndb.sql.bridge import bridged
from txndb.sql.catalog.descriptors import ROOT_ROLE_ID, ExtensionDesc
from txndb.sql.jobs.records import CLOCKS_APART_US, TEXT_CHARS_MAX
from txndb.sql.session.blocks.block import Block
from txndb.sql.session.planning.source import make_source
from txndb.sql.session.session import Session
from txndb.sql.types.datetime.calendar import UNIX_EPOCH_US
from txndb.sql.types.datetime.cron_expressions import next_job_time

T = TypeVar("T")
RUNS_KEPT_PER_JOB: Final = 1000
RUNS_KEPT: Final = 1_000_000
"""The limit on the whole history, which includes the runs of jobs that no longer exist."""
PRUNED_EVERY_RUNS: Final = 100
_PRUNED_MAX: Final = 1000
_LOCK_WAIT_US: Final = 1_000_000
"""How long the scheduler waits for a user's transaction on its tables, before it tries again later."""
INTERRUPTED: Final = (
    "the run was interrupted by the loss of its node, and may have committed some or all of its work"
)
_COPIED: Final = "the run was in progress when a dump, backup or copy of this database was made"


class DueJob(NamedTuple):
    """A row of cron.job, with its row of cron.job_schedule."""

    id: int
    schedule: str
    command: str
    database: str
    username: str
    owner_id: int | None
    scheduled_in: str
    run_count: int
    due_us: int


class Outcome(NamedTuple):
    """The `status` and `return_message` of a run that has ended."""

    status: str
    message: str


class JobSummary(NamedTuple):
    """A row of cron.job, with its latest run that has ended. Without such a run, the last three fields are None."""

    id: int
    name: str | None
    schedule: str
    command: str
    username: str
    is_active: bool
    status: str | None
    message: str | None
    started_us: int | None


class CronTables:
    """The tables of one installation, within one transaction."""

    def __init__(self, session: Session, block: Block) -> None:
        self._session = session
        self.block = block

    async def _query(self, sql: str, *params: Datum) -> list[tuple[Any, ...]]:
        source = make_source(self._session.services, sql, lift=False)
        return (await self._session.run_inner(source, params, self.block)).rows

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
        rows = await self._query(
            "SELECT j.jobid, jobname, schedule, j.command, j.username, active, status, return_message, "
            "CASE WHEN start_time BETWEEN '1970-01-01' AND '9999-01-01' THEN start_time END "
            "FROM (SELECT * FROM cron.job ORDER BY jobid LIMIT $1::bigint) j LEFT JOIN LATERAL "
            "(SELECT status, return_message, start_time FROM cron.job_run_details d WHERE d.jobid = j.jobid "
            "AND status <> 'running' ORDER BY runid DESC LIMIT 1) run ON true ORDER BY j.jobid",
            count,
        )
        return [
            JobSummary._make((*row, None if start is None else start + UNIX_EPOCH_US)) for *row, start in rows
        ]

    async def planned_by_fast_clock(self, now_us: int) -> list[tuple[Any, ...]]:
        """Return the id and schedule of active jobs whose next time was chosen by a clock that was far ahead."""
        return await self._query(
            "SELECT jobid, (SELECT schedule FROM cron.job j WHERE j.jobid = s.jobid) FROM cron.job_schedule s "
            "WHERE planned_at > $1::timestamptz AND next_run IS NOT NULL",
            now_us + CLOCKS_APART_US - UNIX_EPOCH_US,
        )

    async def plan_again(self, now_us: int) -> None:
        """Correct the next times that a wrong clock has chosen (rule T9)."""
        for job_id, schedule in await self.planned_by_fast_clock(now_us):
            await self._set_next_run(job_id, next_job_time(schedule, now_us), now_us, started_count=0)

    async def _set_next_run(
        self, job_id: int, next_us: int | None, now_us: int, *, started_count: int
    ) -> None:
        await self._query(
            "UPDATE cron.job_schedule SET next_run = $2::timestamptz, planned_at = $3::timestamptz, "
            "run_count = run_count + $4::bigint WHERE jobid = $1::bigint",
            job_id,
            None if next_us is None else next_us - UNIX_EPOCH_US,
            now_us - UNIX_EPOCH_US,
            started_count,
        )

    async def lock_if_due(self, job_id: int, now_us: int) -> DueJob | None:
        """Lock a job's rows, in the order in which users' statements do. Return them if its time has come."""
        jobs = await self._query(
            "SELECT jobid, schedule, command, database, username FROM cron.job WHERE jobid = $1::bigint",
            job_id,
        )
        states = await self._query(
            "SELECT owner::oid, scheduled_in, run_count, next_run FROM cron.job_schedule "
            "WHERE jobid = $1::bigint FOR UPDATE",
            job_id,
        )
        if not jobs or not states:
            return None
        *state, next_run = states[0]
        if next_run is None or next_run + UNIX_EPOCH_US > now_us:
            return None
        return DueJob._make((*jobs[0], *state, next_run + UNIX_EPOCH_US))

    async def record_start(self, job: DueJob, process_id: int, now_us: int) -> int:
        """Set the job's next time, add a run to the history, and return the run's id."""
        next_us = next_job_time(
            job.schedule, job.due_us
        )  # Counting from the due time keeps an interval from drifting.
        if next_us is not None and next_us <= now_us:
            next_us = next_job_time(job.schedule, now_us)
        await self._set_next_run(job.id, next_us, now_us, started_count=1)
        await self._query(
            "UPDATE cron.job_run_details SET status = 'failed', return_message = $2::text WHERE status = 'running' "
            "AND runid = (SELECT runid FROM cron.job_run_details WHERE jobid = $1::bigint ORDER BY runid DESC LIMIT 1)",
            job.id,
            _COPIED,
        )
        ((run_id,),) = await self._query(
            "INSERT INTO cron.job_run_details (jobid, job_pid, database, username, command, status, start_time) "
            "VALUES ($1::bigint, $2::integer, $3::text, $4::text, $5::text, 'running', $6::timestamptz) "
            "RETURNING runid",
            job.id,
            process_id,
            job.database,
            job.username,
            job.command,
            now_us - UNIX_EPOCH_US,
        )
        return int(run_id)

    async def record_end(self, run_id: int, outcome: Outcome, now_us: int) -> None:
        await self._query(
            "UPDATE cron.job_run_details SET status = $2::text, return_message = $3::text, "
            "end_time = $4::timestamptz WHERE runid = $1::bigint",
            run_id,
            outcome.status,
            outcome.message[:TEXT_CHARS_MAX],
            now_us - UNIX_EPOCH_US,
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


async def with_tables(
    session: Session, work: Callable[[CronTables], Awaitable[T]], *, read_only: bool = False
) -> T:
    """Run `work` in a serializable transaction as root, whatever defaults the database's owner has set."""

    async def attempt(block: Block) -> T:
        block.set_isolation("serializable", session.context.info.has_snapshot_isolation)
        block.limit_waits(_LOCK_WAIT_US, _LOCK_WAIT_US)
        return await work(CronTables(session, block))

    async def transact() -> T:
        return await session.transactions.autocommit(attempt, read_only=read_only)

    with session.context.identity.acting_as(None, ROOT_ROLE_ID):
        return await session.guard.run(bridged(transact()))
