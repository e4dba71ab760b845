"""Parser actions for jobs and backup schedules."""

from __future__ import annotations

from typing import Any

from txndb.sql.parse.actions.context import NodeBuilder, ParseContext
from txndb.sql.parse.ast.backups import BackupStatement
from txndb.sql.parse.ast.jobs import ControlJob, ControlSchedule, CreateSchedule, ShowJobs, ShowSchedules

show_jobs = NodeBuilder(ShowJobs)
show_job = NodeBuilder(ShowJobs, "job_id")
show_job_when_complete = NodeBuilder(ShowJobs, "job_id", when_complete=True)
control_job = NodeBuilder(ControlJob, "verb job_id")
show_schedules = NodeBuilder(ShowSchedules)
drop_schedule = NodeBuilder(ControlSchedule, "if_exists schedule", verb="DROP")


def control_schedule(ctx: ParseContext, pos: int, verb: str, schedule: int | str) -> ControlSchedule:
    if verb == "CANCEL":
        raise ctx.fail(pos)
    return ControlSchedule(verb, schedule, pos=pos)


def create_schedule(
    ctx: ParseContext,
    pos: int,
    if_not_exists: bool | None,
    label: str,
    target: dict[str, Any] | None,
    location: str,
    backup_options: list[tuple[str, str | None]] | None,
    recurrence: str,
    full_backup: str | None,
    options: list[tuple[str, str | None]] | None,
) -> CreateSchedule:
    backup = BackupStatement("BACKUP", location, tuple(backup_options or ()), pos=pos, **target or {})
    return CreateSchedule(
        label, backup, recurrence, full_backup, tuple(options or ()), bool(if_not_exists), pos=pos
    )
