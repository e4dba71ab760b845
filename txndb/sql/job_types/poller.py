"""Takes over jobs whose node has stopped running them ("adoption"), and starts scheduled jobs that are due.

Each node polls the active jobs and the schedules when it starts, when it loses a peer and when a schedule is due. It
also polls often while any job is running, and otherwise rarely, so that an idle cluster stays quiet. Nodes may race for
a job: a transaction on the job's record decides which one gets it. Each poll also reads when the last good backup
began and how the schedules' runs have ended, for the metrics, and which databases have pg_cron, each of which gets a
`CronScheduler`.
"""

from __future__ import annotations

import asyncio
import math
import traceback
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from functools import partial
from typing import Any, Final

from txndb.encoding.keys import prefix_end
from txndb.exceptions import TxndbError, ignoring_expected_errors, log_if_internal
from txndb.sql.bridge import bridged
from txndb.sql.catalog.store import CRON_INSTALLATIONS, SCHEDULES, id_in_key
from txndb.sql.job_types import backup_job, concurrent_index, cron_scheduler, restore_job, scheduled_jobs
from txndb.sql.job_types.job_runner import LocationDetails, attending, run_claimed
from txndb.sql.job_types.subscriptions import worker
from txndb.sql.jobs.claims import Claim, ClaimLostError
from txndb.sql.jobs.cron_runs import CHANNEL
from txndb.sql.jobs.records import (
    ACTIVE_JOBS,
    JobRecord,
    JobType,
    Status,
    decode_job,
    read_last_backup,
)
from txndb.sql.jobs.schedules import Schedule, decode_schedule
from txndb.sql.session.notifications import NO_DATABASE, Notification
from txndb.sql.session.session import Session
from txndb.sql.session.shared.services import SqlServices

UNREACHABLE_US: Final = 3600 * 1_000_000
"""How long an abandoned backup or restore job waits for a node that can read its backup location. Any node may then
adopt it.
"""
ADOPTED_MAX: Final = 8
"""The most jobs that a node runs besides subscriptions and the jobs of its clients' sessions."""

Work = Callable[[SqlServices, Claim], Awaitable[None]]


class JobAdopter:
    """Runs on each node to take over abandoned jobs and to start scheduled ones."""

    def __init__(self, services: SqlServices, monotonic_us: Callable[[], int], upgrade: Work) -> None:
        """`upgrade` does the work of a job of that type, which belongs to a higher layer."""
        self._services = services
        self._upgrade = upgrade
        self._monotonic_us = monotonic_us
        self._next_poll_us = 0
        self._busy_poll_us = services.kv.limits.job_claim_us // 5
        self._idle_poll_us = services.kv.limits.job_claim_us * 3
        self._is_polling = False
        self._subscription_count = 0
        self._tasks: dict[int, asyncio.Task[None]] = {}
        """The jobs and schedules that this node is running or trying to start, by id."""
        self._unreachable: dict[int, int] = {}
        """For each job whose backup location this node could not read, the time at which to try again."""
        self._cron_schedulers: dict[int, cron_scheduler.CronScheduler] = {}
        """The scheduler of each installation of pg_cron, by the extension's id."""
        services.jobs.poll_soon = self._poll_now
        services.notifications.begin(NO_DATABASE, CHANNEL, self)

    def take(self, notification: Notification) -> None:
        """Note that pg_cron has been installed."""
        self._next_poll_us = 0

    def on_peer_down(self) -> None:
        self._next_poll_us = 0

    def _poll_now(self) -> None:
        self._next_poll_us = 0
        self.on_time()

    def on_time(self) -> None:
        """Look for jobs and schedules if a poll is due. The node calls this about once a second."""
        if self._next_poll_us <= self._monotonic_us() and not self._is_polling:
            self._is_polling, self._next_poll_us = True, self._monotonic_us() + self._idle_poll_us
            self._services.host.spawn(self._poll(), "job adoption")
        for scheduler in self._cron_schedulers.values():
            scheduler.on_time()

    def _poll_within(self, delay_us: int) -> None:
        self._next_poll_us = min(self._next_poll_us, self._monotonic_us() + delay_us)

    async def _poll(self) -> None:
        active: set[int] = set()
        installations: dict[int, int] = {}
        schedules: list[Schedule] = []
        try:
            snapshot = self._services.kv.snapshot()
            async for page in snapshot.scan(CRON_INSTALLATIONS, prefix_end(SCHEDULES)):
                for key, row in page:
                    if key.startswith(CRON_INSTALLATIONS):
                        installations[id_in_key(key)] = id_in_key(row)
                    elif key.startswith(ACTIVE_JOBS):
                        record = decode_job(row)
                        active.add(record.id)
                        self._consider_job(record)
                    else:
                        schedules.append(schedule := decode_schedule(row))
                        if schedule.last_job_id not in active:
                            self._consider_schedule(schedule)
            self._update_cron_schedulers(installations)
            self._unreachable = {job_id: at for job_id, at in self._unreachable.items() if job_id in active}
            backup = await read_last_backup(self._services.kv.snapshot())
            self._services.jobs.last_backup_us = -math.inf if backup is None else backup.created_us
            await self._services.jobs.schedules.refresh(snapshot, schedules)
        except TxndbError as error:
            log_if_internal(error)
            self._poll_within(self._busy_poll_us)
        finally:
            self._is_polling = False

    def _update_cron_schedulers(self, installations: dict[int, int]) -> None:
        for extension_id in sorted(self._cron_schedulers.keys() - installations.keys()):
            self._cron_schedulers.pop(extension_id).close()
        for extension_id in sorted(installations.keys() - self._cron_schedulers.keys()):
            self._cron_schedulers[extension_id] = cron_scheduler.CronScheduler(
                self._services,
                self._monotonic_us,
                extension_id=extension_id,
                database_id=installations[extension_id],
                watch_jobs=partial(self._poll_within, self._busy_poll_us),
            )

    def _consider_schedule(self, schedule: Schedule) -> None:
        now_us = self._services.wall_us()
        if schedule.is_due(now_us):
            self._poll_within(self._busy_poll_us)
            self._start(schedule.id, partial(scheduled_jobs.start_scheduled_job, self._services, schedule.id))
        elif not schedule.is_paused:
            self._poll_within(schedule.next_run_us - now_us)

    def _consider_job(self, record: JobRecord) -> None:
        jobs = self._services.jobs
        if record.status is Status.RUNNING:
            self._poll_within(self._busy_poll_us)
        if record.id in jobs.claims or self._unreachable.get(record.id, 0) > self._monotonic_us():
            return
        if not jobs.is_adoptable(record):
            return
        if record.type is JobType.SUBSCRIPTION:
            self._start(record.id, partial(self._adopt_subscription, record))
        elif record.type is JobType.CRON:
            self._start(record.id, partial(self._end_cron_run, record))
        elif len(self._tasks) - self._subscription_count < ADOPTED_MAX:
            self._start(record.id, partial(self._adopt, record))

    def _start(self, number: int, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
        if number not in self._tasks:
            task = self._tasks[number] = self._services.host.spawn(
                self._guarded(number, work), f"job {number}"
            )
            task.add_done_callback(lambda _: self._tasks.pop(number))

    async def _guarded(self, number: int, work: Callable[[], Awaitable[None]]) -> None:
        """Run background work and contain its errors, so that they cannot stop the node."""
        try:
            # The job's record has an expected error, or the next poll tries again.
            with suppress(ClaimLostError), ignoring_expected_errors():
                await work()
        except Exception:  # noqa: BLE001
            self._services.statements.log(
                f"job {number} failed with an unexpected exception: {traceback.format_exc()}"
            )

    async def _may_adopt(self, record: JobRecord) -> bool:
        """Return whether this node may take over a job, which for a backup or restore needs access to its location.

        The node must be able to read the job's marker file there, since a directory of the same name may be a different
        one (rule J7). The node on which the job was created needs no such proof. After `UNREACHABLE_US`, any node may
        adopt the job, so that it fails instead of waiting forever.
        """
        services = self._services
        if record.type not in (JobType.BACKUP, JobType.RESTORE) or record.owner.node == services.host.node:
            return True
        if record.modified_us + UNREACHABLE_US <= services.wall_us():
            return True
        details = await services.jobs.read_details(record.id, LocationDetails)
        try:
            await (await services.admin.open_location(details.location)).read(details.marker)
        except TxndbError as error:
            log_if_internal(error)
            self._unreachable[record.id] = self._monotonic_us() + self._idle_poll_us
            return False
        return True

    async def _end_cron_run(self, record: JobRecord) -> None:
        if (claim := await self._services.jobs.adopt(record.id)) is not None:
            await cron_scheduler.end_interrupted_run(self._services, claim)

    async def _adopt_subscription(self, record: JobRecord) -> None:
        services = self._services
        session = await services.startup.open_maintenance_session(
            services, f"job {record.id}", database_id=record.owner.database_id
        )
        session.backend_status.query = record.description
        self._subscription_count += 1
        try:
            if (claim := await services.jobs.adopt(record.id)) is not None:
                services.statements.log(
                    f"this node took over subscription job {claim.id}, starting run {claim.run}"
                )
                await worker.Worker(session, claim).run()
        finally:
            self._subscription_count -= 1
            await session.close()

    async def _adopt(self, record: JobRecord) -> None:
        services = self._services
        if not await self._may_adopt(record):
            return
        claim = await services.jobs.adopt(record.id)
        if claim is None:
            return
        services.statements.log(f"this node took over job {claim.id}, starting run {claim.run}")
        owner = record.owner
        session = await services.startup.open_maintenance_session(
            services, f"job {claim.id}", owner.role_id, owner.database_id, owner.search_path
        )
        session.backend_status.query = record.description
        try:
            await session.guard.run(bridged(_resume(session, claim, self._upgrade)))
        finally:
            await session.close()


async def _resume(session: Session, claim: Claim, upgrade: Work) -> None:
    async def work() -> None:
        jobs = session.services.jobs
        match claim.record.type:
            case JobType.BACKUP:
                await backup_job.resume_backup(
                    session, claim, await jobs.read_details(claim.id, backup_job.BackupDetails)
                )
            case JobType.RESTORE:
                await restore_job.resume_restore(
                    session, claim, await jobs.read_details(claim.id, restore_job.RestoreDetails)
                )
            case JobType.SCHEMA_CHANGE:
                details = await jobs.read_details(claim.id, concurrent_index.IndexBuildDetails)
                await concurrent_index.build_indexes(
                    session, claim, details, session.services.kv.limits.internal_lock_wait_us
                )
            case JobType.UPGRADE:
                await upgrade(session.services, claim)

    async with attending(session, claim):
        await run_claimed(session, claim, work, is_adopted=True)
