"""SHOW JOBS, CANCEL JOB, PAUSE JOB and RESUME JOB. They need the same privileges as viewing or ending a session."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from txndb.exceptions import SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.catalog.acl.checker import AclChecker
from txndb.sql.catalog.descriptors import READ_ALL_STATS_ID
from txndb.sql.job_types.job_runner import wait_for_job
from txndb.sql.jobs.records import JobRecord, Status, read_job, read_jobs
from txndb.sql.jobs.rules import Refusal
from txndb.sql.jobs.tables import JOB_COLUMNS, job_row
from txndb.sql.parse.ast.jobs import ControlJob, ShowJobs
from txndb.sql.session.api import ColumnInfo, Result
from txndb.sql.session.blocks.block import Block
from txndb.sql.session.monitoring.audit import audit_line
from txndb.sql.session.planning.source import Source
from txndb.sql.session.session import Session
from txndb.sql.types.core import SqlType

_STATUS_AFTER: Final = {"CANCEL": Status.CANCELED, "PAUSE": Status.PAUSED, "RESUME": Status.RUNNING}


def result_columns(types: Mapping[str, SqlType]) -> tuple[ColumnInfo, ...]:
    return tuple(ColumnInfo(name, kind.oid) for name, kind in types.items())


SHOW_JOBS_COLUMNS: Final = result_columns(JOB_COLUMNS)


def require_writable(session: Session, what: str) -> None:
    """Raise 25006 if the session is read-only by its own choice. A standby's jobs and schedules are its own."""
    if session.context.defaults_to_read_only:
        raise sql_error(
            SqlState.READ_ONLY_SQL_TRANSACTION, f"cannot execute {what} in a read-only transaction"
        )


async def _checker(session: Session, block: Block | None) -> AclChecker:
    async with session.context.using_newest_catalog(block) as catalog:
        return session.context.info.acl_checker(catalog.tracking(None))


def _may_see(may: AclChecker, job: JobRecord) -> bool:
    return may.acts_for(job.owner.role_id) or may.acts_for(READ_ALL_STATS_ID)


def _no_such_job(job_id: int) -> SqlError:
    return sql_error(SqlState.UNDEFINED_OBJECT, f"job {job_id} does not exist")


def _refuse(job: JobRecord, refusal: Refusal | None) -> None:
    if refusal is not None:
        raise sql_error(SqlState.WRONG_OBJECT_TYPE, f"job {job.id} {refusal.reason}", hint=refusal.hint)


async def _find_job(session: Session, job_id: int) -> JobRecord:
    job = await read_job(session.services.kv.snapshot(), job_id) if 0 < job_id < 1 << 63 else None
    if job is None:
        raise _no_such_job(job_id)
    return job


async def show_jobs(
    session: Session, node: ShowJobs, _s: Source, _p: Sequence[Datum], block: Block | None
) -> Result:
    services = session.services
    may = await _checker(session, block)
    if node.job_id is None:
        jobs = [
            job for job in await read_jobs(services.kv.snapshot(), services.wall_us()) if _may_see(may, job)
        ]
    else:
        job = await _find_job(session, node.job_id)
        if not _may_see(may, job):
            raise sql_error(SqlState.INSUFFICIENT_PRIVILEGE, f"permission denied for job {job.id}")
        if node.when_complete:
            _refuse(job, services.jobs.rules[job.type].wait_refusal)
        jobs = [(node.when_complete and await wait_for_job(services, job.id)) or job]
    rows = [job_row(job, services.wall_us()) for job in jobs]
    return Result(f"SHOW {len(rows)}", SHOW_JOBS_COLUMNS, rows)


async def control_job(
    session: Session, node: ControlJob, source: Source, _p: Sequence[Datum], _b: Block | None
) -> Result:
    services = session.services
    tag = f"{node.verb} JOB"
    status = _STATUS_AFTER[node.verb]
    require_writable(session, tag)
    job = await _find_job(session, node.job_id)
    may = await _checker(session, None)
    rules = services.jobs.rules[job.type]
    _refuse(job, rules.control_refusal)
    if status is Status.CANCELED:
        _refuse(job, rules.cancel_refusal)
    if rules.needs_superuser:
        may.must_be_superuser(f"control a job of type {job.type}")
    if not may.acts_for(job.owner.role_id):
        raise sql_error(SqlState.INSUFFICIENT_PRIVILEGE, f"permission denied for job {job.id}")
    line = await audit_line(session.context, source.text)
    changed = await services.jobs.set_status(job.id, status, "job canceled by user")
    if changed is None:
        raise _no_such_job(job.id)
    if changed.status is not status:
        raise sql_error(
            SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE,
            f"job {job.id} has already ended, with the status {changed.status}",
        )
    if status is Status.RUNNING:
        services.jobs.alarm.ring()
    elif (claim := services.jobs.claims.get(job.id)) is not None:
        claim.interrupt()
    services.statements.log(line)
    return Result(tag)
