"""The record of each type of job. Code that treats the types differently reads these records, and tests for no type.

The lambdas let an embedded database put off importing a type's module. A layer above SQL adds the records of its own
types when it creates the `JobPoller`.
"""

from __future__ import annotations

from typing import Final

from txndb.sql.job_types import backup_job, concurrent_index, continuous_backup, cron_scheduler, restore_job
from txndb.sql.job_types.spec import JobSpec, resuming
from txndb.sql.job_types.standby import following
from txndb.sql.job_types.subscriptions import worker
from txndb.sql.jobs.records import JobType
from txndb.sql.jobs.rules import Refusal

JOB_SPECS: Final = {
    JobType.BACKUP: JobSpec(
        run=resuming(lambda session, claim: backup_job.resume_backup(session, claim)),
        needs_location=True,
        protects_timestamp=True,
    ),
    JobType.CONTINUOUS_BACKUP: JobSpec(
        run=resuming(lambda session, claim: continuous_backup.run_continuous_backup(session, claim)),
        needs_location=True,
        counts_as_load=False,
        has_run_limit=False,
        is_handed_over=True,
        wait_refusal=Refusal("is a continuous backup", "It runs until its schedule is paused or dropped."),
    ),
    JobType.RESTORE: JobSpec(
        run=resuming(lambda session, claim: restore_job.resume_restore(session, claim)),
        needs_location=True,
        survives_data_loss=False,
        waits_for_promotion=True,
    ),
    JobType.SCHEMA_CHANGE: JobSpec(
        run=resuming(lambda session, claim: concurrent_index.resume_builds(session, claim)),
        needs_superuser=False,
        waits_for_promotion=True,
    ),
    JobType.STANDBY: JobSpec(
        run=lambda services, claim: following.run_standby(services, claim),
        needs_location=True,
        counts_as_load=False,
        has_run_limit=False,
        is_handed_over=True,
        cancel_refusal=Refusal("keeps the standby following", "Use PAUSE JOB, or ALTER CLUSTER PROMOTE."),
    ),
    JobType.SUBSCRIPTION: JobSpec(
        run=lambda services, claim: worker.run_subscription(services, claim),
        counts_as_load=False,
        has_run_limit=False,  # It never ends.
        waits_for_promotion=True,
        control_refusal=Refusal("belongs to a subscription", "Use ALTER SUBSCRIPTION or DROP SUBSCRIPTION."),
    ),
    JobType.CRON: JobSpec(
        run=lambda services, claim: cron_scheduler.end_interrupted_run(services, claim),
        open_scheduler=lambda *installation: cron_scheduler.CronScheduler(*installation),
        counts_as_load=False,
        has_run_limit=False,
        keeps_record=False,  # The runs are many, and cron.job_run_details has their history.
        waits_for_promotion=True,
        control_refusal=Refusal(
            "is a run of pg_cron", "Call pg_cancel_backend with its job_pid from cron.job_run_details."
        ),
        wait_refusal=Refusal("is a run of pg_cron", "Its outcome will be in cron.job_run_details."),
    ),
}
