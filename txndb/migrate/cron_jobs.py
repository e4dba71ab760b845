"""Carries over the jobs of pg_cron that run in the migrated database.

The stream does not have them, because they would then run on both sides. A cutover copies them as inactive jobs, and
activates them after its last comparison. On either side, the extension may be in another database of the server.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from textwrap import shorten
from typing import Final, NamedTuple

import click

from txndb.exceptions.sqlstate import SqlState
from txndb.migrate.database import Database
from txndb.migrate.display import counted, print_list
from txndb.migrate.errors import MigrationError, StatementError

_IS_INSTALLED: Final = "SELECT true FROM pg_extension WHERE extname = 'pg_cron'"
_LOCAL_NAMES: Final = "'{localhost, 127.0.0.1, ::1, \"\", /%}'"
_JOBS: Final = f"""SELECT jobid, jobname::text, schedule, command, username, active, database,
    nodename LIKE ANY ({_LOCAL_NAMES}::text[]) FROM cron.job ORDER BY jobid"""
_NAME_WIDTH: Final = 60


class Job(NamedTuple):
    id: int
    name: str | None
    schedule: str
    command: str
    username: str
    is_active: bool
    database: str
    is_local: bool

    @property
    def identity(self) -> tuple[str, ...]:
        """What the job's copy has in common with it. The copy has another id if this one is taken."""
        return (
            (self.username, self.schedule, self.command) if self.name is None else (self.username, self.name)
        )

    def __str__(self) -> str:
        return (
            f"the cron job {self.id} ({self.name or shorten(self.command, _NAME_WIDTH, placeholder=' ...')})"
        )


class Handover(NamedTuple):
    """The ids of the active jobs that were copied."""

    source_ids: list[int]
    target_ids: list[int]


def _name_of(database: Database) -> str:
    return str(database.value("SELECT current_database()::text"))


@contextmanager
def _installation(database: Database) -> Iterator[Database | None]:
    """Open a session in the database of the same server that has pg_cron, if there is one."""
    if database.value(_IS_INSTALLED):
        yield database
        return
    if database.is_txndb:
        names = database.column("SELECT datname FROM pg_database WHERE datallowconn ORDER BY oid")
    else:
        names = database.column(
            "SELECT datname FROM pg_database WHERE datname = current_setting('cron.database_name', true)"
        )
    for name in names:
        with database.session_in(name) as session:
            if session.value(_IS_INSTALLED):
                yield session
                return
    yield None


def _read_jobs(installation: Database) -> list[Job]:
    return [Job(*row) for row in installation.rows(_JOBS)]


def _source_jobs(source: Database) -> tuple[list[Job], list[str]]:
    """Return the jobs to copy, and descriptions of those that stay behind."""
    name = _name_of(source)
    try:
        with _installation(source) as installation:
            jobs = [] if installation is None else _read_jobs(installation)
    except StatementError as error:
        if error.sqlstate not in (
            SqlState.INSUFFICIENT_PRIVILEGE,
            SqlState.INVALID_AUTHORIZATION_SPECIFICATION,
        ):
            raise
        return [], [f"any jobs of pg_cron, which this user cannot read\n    {error}"]
    losses = [
        f"{job}, which runs on another server" for job in jobs if job.database == name and not job.is_local
    ]
    if installation is source:
        losses += [
            f"{job}, which runs in the database {job.database}" for job in jobs if job.database != name
        ]
    return [job for job in jobs if job.database == name and job.is_local], losses


def _obstacle(target: Database, job: Job) -> str:
    """Return why the target cannot run a job, or "" if it can."""
    if not target.value("SELECT true FROM pg_roles WHERE rolname = %s", job.username):
        return f"the target lacks the role {job.username}"
    if target.is_txndb:
        try:
            target.rows("SELECT txndb_cron_next_run(%s, now())", job.schedule)
        except StatementError as error:
            if error.sqlstate not in (SqlState.INVALID_PARAMETER_VALUE, SqlState.FEATURE_NOT_SUPPORTED):
                raise
            return str(error.args[0])
    return ""


def _jobs_to_copy(source: Database, target: Database) -> tuple[list[Job], list[str]]:
    jobs, losses = _source_jobs(source)
    obstacles = {job: _obstacle(target, job) for job in jobs}
    losses += [f"{job}\n    {obstacle}" for job, obstacle in obstacles.items() if obstacle]
    return [job for job in jobs if not obstacles[job]], losses


def _zone_of(database: Database) -> str:
    zone = database.value("SELECT current_setting('cron.timezone', true)") or "GMT"
    return "GMT" if zone.upper().removeprefix("ETC/") == "UTC" else str(zone)


def _warn_about_zone(source: Database, target: Database) -> None:
    if (old := _zone_of(source)).lower() != (new := _zone_of(target)).lower():
        click.echo(
            f"The jobs' schedules are in the time zone {old} on the source, but {new} on the target. "
            f"To keep their times, restart the target with cron.timezone={old}."
        )


def print_cron_report(source: Database, target: Database) -> None:
    jobs, losses = _jobs_to_copy(source, target)
    print_list(
        "The cutover will copy these jobs of pg_cron, without their history:", [str(job) for job in jobs]
    )
    print_list("These jobs of pg_cron will not carry over:", losses)
    if jobs:
        _warn_about_zone(source, target)


def copy_cron_jobs(source: Database, target: Database) -> Handover:
    """Copy the jobs as inactive ones. This may be repeated, and then updates the earlier copies."""
    jobs, losses = _jobs_to_copy(source, target)
    copy_ids: dict[Job, int] = {}
    if jobs:
        with _installation(target) as found, (found or target).transaction():
            if found is None and (refusal := target.refusal_of("CREATE EXTENSION pg_cron")):
                losses += [f"{job}\n    {refusal}" for job in jobs]
            else:
                copy_ids = _store(found or target, _name_of(target), jobs)
                losses += [
                    f"{job}, whose name another database's job has" for job in jobs if job not in copy_ids
                ]
        click.echo(f"Copied {counted(len(copy_ids), 'job')} of pg_cron.")
        _warn_about_zone(source, target)
    print_list("These jobs of pg_cron were not copied:", losses)
    print_list(
        "These jobs are inactive, as on the source. cron.alter_job(ID, active := true) activates one:",
        [str(job._replace(id=copy_id)) for job, copy_id in copy_ids.items() if not job.is_active],
    )
    active = [job for job in copy_ids if job.is_active]
    return Handover([job.id for job in active], [copy_ids[job] for job in active])


def _store(installation: Database, database_name: str, jobs: list[Job]) -> dict[Job, int]:
    """Write the jobs to cron.job, and return the ids of their copies."""
    present = _read_jobs(installation)
    taken_ids = {job.id for job in present}
    foreign_names = {
        job.identity for job in present if job.name is not None and job.database != database_name
    }
    earlier_ids: dict[tuple[str, ...], list[int]] = {}
    for job in present:
        if job.database == database_name:
            earlier_ids.setdefault(job.identity, []).append(job.id)
    last_id = max(job.id for job in (*present, *jobs))
    installation.rows(
        "SELECT setval('cron.jobid_seq', greatest(last_value, %s)) FROM cron.jobid_seq", last_id
    )
    copy_ids = {}
    for job in jobs:
        if earlier := earlier_ids.get(job.identity):
            copy_ids[job] = installation.value(
                "UPDATE cron.job SET schedule = %s, command = %s, active = false WHERE jobid = %s RETURNING jobid",
                job.schedule,
                job.command,
                earlier.pop(0),
            )
        elif job.identity not in foreign_names:
            copy_ids[job] = installation.value(
                "INSERT INTO cron.job (jobid, jobname, schedule, command, username, database, active) "
                "VALUES (coalesce(%s::bigint, nextval('cron.jobid_seq')), %s, %s, %s, %s, %s, false) RETURNING jobid",
                None if job.id in taken_ids else job.id,
                job.name,
                job.schedule,
                job.command,
                job.username,
                database_name,
            )
    return copy_ids


def _setting_active(job_ids: list[int], *, is_active: bool) -> str:
    return f"UPDATE cron.job SET active = {str(is_active).lower()} WHERE jobid IN ({', '.join(map(str, job_ids))})"


def _run_in_installation(database: Database, statement: str) -> None:
    with _installation(database) as installation:
        (installation or database).run(statement)


def hand_over_cron_jobs(
    source: Database, target: Database, handover: Handover, *, with_way_back: bool
) -> None:
    """Activate the copies. A source that follows the target gets their results, so its own jobs must stop first."""
    if not handover.source_ids:
        return
    stop = _setting_active(handover.source_ids, is_active=False)
    start = _setting_active(handover.target_ids, is_active=True)
    try:
        if with_way_back:
            _run_in_installation(source, stop)
        _run_in_installation(target, start)
    except StatementError as error:
        advice = (
            f"The rest of the cutover is complete. On the source, run: {stop}",
            f"On the target, run: {start}",
        )
        raise MigrationError(f"the jobs of pg_cron were not activated: {error}", *advice) from None
    if with_way_back:
        click.echo("The jobs of pg_cron now run on the target, and are inactive on the source.")
    else:
        click.echo(f"The jobs of pg_cron now run on the target, and still on the source. There, run: {stop}")
