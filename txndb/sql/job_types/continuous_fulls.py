"""Starts the full backups of a continuous schedule, each as a job of its own (rule J18).

A full backup is taken as of the end of an increment that is already written, so the increments after it lead on from
it. It is due at the schedule's times, and whenever none leads to the last increment.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from msgspec.structs import replace

from txndb.sql.backup.archive import Archive, Manifest
from txndb.sql.backup.links import Link, bases_of, link_name, links_among, name_prefix
from txndb.sql.job_types.backup_job import BackupDetails, BackupPlan
from txndb.sql.job_types.job_runner import new_record, store_job
from txndb.sql.jobs.claims import Claim, ClaimLostError
from txndb.sql.jobs.records import JobError, JobRecord, JobType, Status, read_job
from txndb.sql.jobs.schedules import Schedule, put_schedule, read_schedule
from txndb.sql.session.shared.services import SqlServices
from txndb.txn.api import Txn

RETRY_US = 30_000_000
"""The pause after a full backup that has failed or was canceled. It doubles with each further one."""
RETRY_MAX_US: Final = 3600 * 1_000_000


def _bases(archive: Archive, last: Manifest, damaged: Collection[str], since: int = 0) -> list[Link]:
    """Return the listed full backups from `since` on that lead to `last`, the latest first."""
    prefix = name_prefix(since)
    names = [name for name in archive.listed if name > prefix and name not in damaged]
    return bases_of(links_among(names, last.history_name), last.at)


class FullBackups:
    """The full backups of one run of a continuous schedule."""

    def __init__(
        self, services: SqlServices, claim: Claim, schedule: Schedule, details: BackupDetails
    ) -> None:
        self._services = services
        self._claim = claim
        self._schedule = schedule
        self._details = details
        self._base: Manifest | None = None
        """The latest full backup from which increments lead to the last one."""
        self._job: JobRecord | None = None
        """The job of the latest full backup, as it was last read."""
        self._is_current = False
        """Whether those two need not be read again, unless the job is active."""
        self._forgotten_count = 0
        self._forgotten_us = 0
        self._attempt_count = 0
        self._failure: JobError | None = None

    @property
    def has_base(self) -> bool:
        return self._base is not None

    def forget_base(self) -> None:
        """Note that the next increment may not continue the earlier ones."""
        self._base = None
        self._is_current = False
        self._forgotten_count += 1
        self._forgotten_us = self._services.wall_us()

    def check_base(self, archive: Archive, last: Manifest, damaged: Collection[str]) -> None:
        """Look for a base again if the archive's latest listing does not lead from the known one to `last`."""
        if self._base is not None and self._base.link not in _bases(archive, last, damaged, self._base.at):
            self._is_current = False

    async def start_if_due(
        self, archive: Archive, last: Manifest, damaged: Collection[str]
    ) -> JobError | None:
        """Start a full backup as of the end of `last` if one is due. Return the error of the latest that has ended."""
        forgotten_count = self._forgotten_count
        if not self._is_current or self._is_job_active:
            await self._read_job()
            self._is_current &= self._is_job_active
        if not self._is_current:
            base = await self._find_base(archive, last, damaged)
            if forgotten_count != self._forgotten_count:
                return self._failure
            self._base = base
            self._is_current = True
        if self._is_job_active:
            return self._failure
        if not self._is_due(last):
            self._failure = None
            self._attempt_count = 0
        elif not self._is_pausing():
            self._is_current = False
            self._attempt_count += 1
            await self._start(last)
        return self._failure

    @property
    def _is_job_active(self) -> bool:
        return self._job is not None and not self._job.is_finished

    async def _read_job(self) -> None:
        snapshot = self._services.kv.snapshot()
        if (schedule := await read_schedule(snapshot, self._schedule.id)) is None:
            raise ClaimLostError
        job = self._job = await read_job(snapshot, schedule.full_job_id)
        if job is not None and job.status is Status.SUCCEEDED:
            self._attempt_count = 0
        if job is not None and job.is_finished:
            self._failure = job.error and replace(
                job.error, message=f"the full backup, job {job.id}, did not succeed: {job.error.message}"
            )

    async def _find_base(self, archive: Archive, last: Manifest, damaged: Collection[str]) -> Manifest | None:
        await archive.names(finds_all_lost=False)
        return await anext(archive.intact(link.name for link in _bases(archive, last, damaged)), None)

    def _is_due(self, last: Manifest) -> bool:
        if self._base is None or self._base.schedule != self._schedule.id:
            return True
        if self._base.at == last.at or last.is_last:
            return False
        return self._schedule.needs_full(self._base.wall_times_us[1], self._services.wall_us())

    def _is_pausing(self) -> bool:
        """Return whether a full backup has failed lately. One of an earlier history had to fail, and does not count."""
        job = self._job
        if job is None or job.status is Status.SUCCEEDED or job.created_us <= self._forgotten_us:
            return False
        pause_us = min(RETRY_US << max(0, self._attempt_count - 1), RETRY_MAX_US)
        return 0 <= self._services.wall_us() - job.finished_us < pause_us

    async def _start(self, last: Manifest) -> None:
        services = self._services
        manifest = replace(
            last,
            name=link_name(last.history_name, last.at, last.at, services.random_bytes(4)),
            since=last.at,
            schedule=self._schedule.id,
            whole=[],
            continued=[],
            files=[],
            is_first=False,
        )
        plan = BackupPlan(manifest, [], ())
        details = replace(self._details, plan=plan, is_incremental=False, no_hold=True)
        record = await new_record(services, JobType.BACKUP, self._schedule.command, self._schedule.owner)
        record.schedule_id = self._schedule.id

        async def create(txn: Txn, _own_record: JobRecord) -> None:
            if (schedule := await read_schedule(txn, self._schedule.id)) is None:
                raise ClaimLostError
            schedule.full_job_id = record.id
            put_schedule(txn, schedule)
            store_job(txn, record, details)
            plan.protect(txn, record.id)

        await self._claim.update(create)
        services.jobs.alarm.ring()
