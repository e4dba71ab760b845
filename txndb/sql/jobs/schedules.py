"""Backup schedules: their records, and the times at which they are due. Times are microseconds since the Unix epoch."""

from __future__ import annotations

from typing import Final

import msgspec

from txndb.encoding.keys import prefix_end
from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.catalog.store import SCHEDULES
from txndb.sql.jobs.records import CLOCKS_APART_US, JobOwner, JobRecord, id_key, read_jobs
from txndb.sql.types.datetime.cron_expressions import is_interval, next_job_time, next_time
from txndb.txn.api import Lock, ReadView, Txn

ALWAYS: Final = "ALWAYS"
SCHEDULES_MAX: Final = 1000
_HOUR_US: Final = 3600 * 1_000_000


class Schedule(msgspec.Struct, kw_only=True):
    """One schedule. It has at most one job at a time, except that a continuous one has a second for a full backup."""

    id: int
    label: str
    owner: JobOwner
    created_us: int
    command: str
    """The text of the BACKUP statement that the schedule runs, with any encryption key redacted."""
    location: str
    details: bytes
    """The encoded `BackupDetails` for the schedule's jobs, including any encryption key."""
    recurrence: str
    full_backup: str
    """The cron expression of the full backups, or `ALWAYS`."""
    retention_us: int
    """How far into the past a restore must remain possible, or 0 if backups are never deleted."""
    next_run_us: int
    is_paused: bool = False
    last_job_id: int = 0
    full_job_id: int = 0
    """The job of a continuous schedule's latest full backup."""

    @property
    def is_continuous(self) -> bool:
        """Whether the schedule runs every few seconds, as one lasting job (rule J17)."""
        return is_interval(self.recurrence)

    @property
    def interval_us(self) -> int:
        """The time between the increments of a continuous schedule."""
        return self._next_time(self.recurrence, 0)

    def _next_time(self, expression: str, after_us: int) -> int:
        if self.is_continuous and is_interval(expression):
            return next_job_time(expression, after_us) or after_us
        return next_time(expression, after_us)

    def next_run_after(self, now_us: int) -> int:
        expressions = [self.recurrence] + [self.full_backup] * (self.full_backup != ALWAYS)
        return min(self._next_time(expression, now_us) for expression in expressions)

    def is_due(self, now_us: int) -> bool:
        """Return whether the next run's time has come, or was chosen by a clock that was far ahead (rule T9)."""
        if self.is_paused:
            return False
        return not now_us < self.next_run_us <= self.next_run_after(now_us + CLOCKS_APART_US)

    def shown_run_us(self, last: JobRecord | None) -> int:
        """Return the time of the next backup. A continuous schedule does not store it, so that is an estimate."""
        if self.is_continuous and last is not None:
            return max(self.next_run_us, last.modified_us + self.interval_us)
        return self.next_run_us

    def needs_full(self, last_full_us: int, now_us: int) -> bool:
        return self.full_backup == ALWAYS or self._next_time(self.full_backup, last_full_us) <= now_us


decode_schedule: Final = msgspec.msgpack.Decoder(Schedule).decode


def default_full_backup(recurrence: str, now_us: int) -> str:
    """Return the default FULL BACKUP frequency for a schedule with this cron expression.

    It is daily if the schedule runs at least hourly, weekly if it runs at least daily, and otherwise `ALWAYS`.
    """
    if is_interval(recurrence):
        return "@daily"
    at = next_time(recurrence, now_us)
    longest_us = 0
    for _ in range(24):
        before = at
        at = next_time(recurrence, at)
        longest_us = max(longest_us, at - before)
    return "@daily" if longest_us <= _HOUR_US else "@weekly" if longest_us <= 24 * _HOUR_US else ALWAYS


def check_room_for(new: Schedule, others: list[Schedule]) -> None:
    """Raise an error if a new schedule's label or location is taken, or if there are too many."""
    if any(other.label == new.label for other in others):
        raise sql_error(SqlState.DUPLICATE_OBJECT, f'schedule "{new.label}" already exists')
    if len(others) >= SCHEDULES_MAX:
        raise sql_error(
            SqlState.PROGRAM_LIMIT_EXCEEDED, f"a cluster may have at most {SCHEDULES_MAX} schedules"
        )
    for other in others:
        if other.location == new.location:
            message = f'schedule "{other.label}" already writes to {new.location}'
            raise sql_error(
                SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE,
                message,
                hint="Give each schedule a location of its own.",
            )


def put_schedule(txn: Txn, schedule: Schedule) -> None:
    txn.put(id_key(SCHEDULES, schedule.id), msgspec.msgpack.encode(schedule))


def delete_schedule(txn: Txn, schedule_id: int) -> None:
    txn.delete(id_key(SCHEDULES, schedule_id))


async def read_schedule(view: ReadView, schedule_id: int) -> Schedule | None:
    """Return a schedule, or None if there is none. If `view` is a transaction, this locks the schedule's row."""
    (row,) = await view.get([id_key(SCHEDULES, schedule_id)], Lock.EXCLUSIVE)
    return None if row is None else decode_schedule(row)


async def read_owner_ids(view: ReadView) -> set[int]:
    """Return the ids of the roles and databases of all jobs and schedules, which may outlive them."""
    owners = [job.owner for job in await read_jobs(view, now_us=0)]
    owners += [schedule.owner for schedule in await read_schedules(view)]
    return {owner.role_id for owner in owners} | {owner.database_id for owner in owners}


async def read_schedules(view: ReadView) -> list[Schedule]:
    pages = view.scan(SCHEDULES, prefix_end(SCHEDULES))
    return [decode_schedule(row) async for page in pages for _, row in page]
