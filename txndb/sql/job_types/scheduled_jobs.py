"""Starts the backup job of a schedule that is due."""

from __future__ import annotations

import msgspec

from txndb.sql.job_types.backup_job import BackupDetails
from txndb.sql.job_types.job_runner import new_record, store_job
from txndb.sql.jobs.records import JobType, Status, read_job
from txndb.sql.jobs.schedules import put_schedule, read_schedule
from txndb.sql.session.shared.services import SqlServices
from txndb.txn.api import Txn
from txndb.txn.run import run


async def start_scheduled_job(services: SqlServices, schedule_id: int) -> None:
    """Create a schedule's backup job if it is due and its previous job has ended.

    The same transaction advances the schedule's next run time, so only one node creates the job (rule J9).
    """

    async def start(txn: Txn) -> None:
        schedule = await read_schedule(txn, schedule_id)
        now_us = services.wall_us()
        if schedule is None or not schedule.is_due(now_us):
            return
        last = await read_job(txn, schedule.last_job_id)
        if last is not None and not last.is_finished:
            return
        kind = JobType.CONTINUOUS_BACKUP if schedule.is_continuous else JobType.BACKUP
        record = await new_record(services, kind, schedule.command, schedule.owner)
        record.backed_up_us = last.backed_up_us if last else 0
        details = msgspec.msgpack.decode(schedule.details, type=BackupDetails)
        details.is_incremental = last is not None and last.status is not Status.FAILED
        record.schedule_id = schedule.id
        schedule.last_job_id = record.id
        schedule.next_run_us = schedule.next_run_after(now_us)
        store_job(txn, record, details)
        put_schedule(txn, schedule)
        await txn.commit()

    await run(services.kv, start)
    services.jobs.alarm.ring()
