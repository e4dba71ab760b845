"""The syntax of statements about jobs and backup schedules."""

from __future__ import annotations

from txndb.sql.parse.ast.backups import BackupStatement
from txndb.sql.parse.ast.queries import Statement


class ShowJobs(Statement, frozen=True, eq=False):
    """SHOW JOBS, or SHOW JOB [WHEN COMPLETE] with an id."""

    job_id: int | None = None
    when_complete: bool = False


class ControlJob(Statement, frozen=True, eq=False):
    """A statement that controls a job. `verb` is CANCEL, PAUSE or RESUME."""

    verb: str
    job_id: int


class CreateSchedule(Statement, frozen=True, eq=False):
    """CREATE SCHEDULE, which runs `backup` at the times given by the cron expression `recurrence`.

    `full_backup` says when to take a full backup. It is a cron expression, ALWAYS, or None for the default.
    """

    label: str
    backup: BackupStatement
    recurrence: str
    full_backup: str | None = None
    options: tuple[tuple[str, str | None], ...] = ()
    if_not_exists: bool = False


class ShowSchedules(Statement, frozen=True, eq=False):
    pass


class ControlSchedule(Statement, frozen=True, eq=False):
    """A statement that controls a schedule, given by its id or label. `verb` is DROP, PAUSE or RESUME."""

    verb: str
    schedule: int | str
    if_exists: bool = False
