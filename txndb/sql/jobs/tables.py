"""The rows of SHOW JOBS and SHOW SCHEDULES, and of the equivalent virtual tables in the schema `txndb_internal`."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from txndb.encoding.values import Interval
from txndb.primitives.datum import Datum
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.virtual import INTERNAL, VirtualColumn, VirtualTable
from txndb.sql.jobs.records import JobRecord, Status, read_job, read_jobs
from txndb.sql.jobs.schedules import Schedule, read_schedules
from txndb.sql.types.core import FLOAT8, INT8, INTERVAL, TEXT, TIMESTAMPTZ
from txndb.sql.types.datetime.calendar import UNIX_EPOCH_US
from txndb.txn.api import KV

Row = tuple[Datum, ...]
JOB_COLUMNS: Final = {
    "job_id": INT8,
    "job_type": TEXT,
    "description": TEXT,
    "user_name": TEXT,
    "status": TEXT,
    "running_status": TEXT,
    "created": TIMESTAMPTZ,
    "finished": TIMESTAMPTZ,
    "modified": TIMESTAMPTZ,
    "fraction_completed": FLOAT8,
    "error": TEXT,
    "error_code": TEXT,
    "coordinator_id": INT8,
    "num_runs": INT8,
    "schedule_id": INT8,
}
SCHEDULE_COLUMNS: Final = {
    "id": INT8,
    "label": TEXT,
    "schedule_status": TEXT,
    "next_run": TIMESTAMPTZ,
    "recurrence": TEXT,
    "full_backup": TEXT,
    "retention": INTERVAL,
    "last_job_id": INT8,
    "last_job_status": TEXT,
    "last_job_error": TEXT,
    "owner": TEXT,
    "created": TIMESTAMPTZ,
    "command": TEXT,
}
_DAY_US: Final = 24 * 3600 * 1_000_000


def _time(unix_us: int) -> int | None:
    return unix_us - UNIX_EPOCH_US if unix_us else None


def job_row(job: JobRecord, now_us: int) -> Row:
    is_unclaimed = job.status is Status.RUNNING and (not job.node or job.expires_us <= now_us)
    running_status = job.running_status or None
    if is_unclaimed and job.expires_us <= now_us:
        running_status = "waiting for a node to adopt it"
    return (
        *(job.id, job.type.value, job.description, job.owner.user, job.status.value, running_status),
        *map(_time, (job.created_us, job.finished_us, job.modified_us)),
        job.fraction,
        *((job.error.message, job.error.code) if job.error else (None, None)),
        *(None if is_unclaimed else job.node or None, job.run, job.schedule_id or None),
    )


def schedule_row(schedule: Schedule, last: JobRecord | None) -> Row:
    return (
        *(schedule.id, schedule.label, "PAUSED" if schedule.is_paused else "ACTIVE"),
        None if schedule.is_paused else _time(schedule.shown_run_us(last)),
        *(schedule.recurrence, schedule.full_backup),
        Interval(0, *divmod(schedule.retention_us, _DAY_US)) if schedule.retention_us else None,
        schedule.last_job_id or None,
        last.status.value if last else None,
        last.error.message if last and last.error else None,
        *(schedule.owner.user, _time(schedule.created_us), schedule.command),
    )


async def schedule_rows(kv: KV) -> list[Row]:
    snapshot = kv.snapshot()
    return [
        schedule_row(schedule, await read_job(snapshot, schedule.last_job_id))
        for schedule in await read_schedules(snapshot)
    ]


def job_tables(kv: KV, wall_us: Callable[[], int]) -> list[VirtualTable]:
    """Return the tables `jobs` and `schedules`."""

    async def jobs(_catalog: Catalog) -> list[Row]:
        now_us = wall_us()
        return [job_row(job, now_us) for job in await read_jobs(kv.snapshot(), now_us)]

    async def schedules(_catalog: Catalog) -> list[Row]:
        return await schedule_rows(kv)

    return [
        VirtualTable(
            name,
            INTERNAL,
            tuple(VirtualColumn(column, kind.oid) for column, kind in columns.items()),
            lambda *_: (),
            fetch=fetch,
        )
        for name, columns, fetch in (("jobs", JOB_COLUMNS, jobs), ("schedules", SCHEDULE_COLUMNS, schedules))
    ]
