"""Takes over jobs whose node has stopped running them ("adoption"), and starts scheduled jobs that are due.

Each node polls the active jobs and the schedules when it starts, when it loses a peer and when a schedule is due. It
also polls often while any job is running, and otherwise rarely, so that an idle cluster stays quiet. Nodes may race for
a job: a transaction on the job's record decides which one gets it. Each poll also reads when the last good backup
began and how the schedules' runs have ended, for the metrics.

The same scan finds the installed extensions that run jobs, each of which gets a `JobScheduler`. Those are polled in a
duty of their own, because they need a catalog lease and users' ranges, and adoption must not wait for either.
"""

from __future__ import annotations

import math
import traceback
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Final

from txndb.encoding.keys import prefix_end
from txndb.exceptions import TxndbError, ignoring_expected_errors, log_if_internal
from txndb.resources.duties import Alarm
from txndb.sql.catalog.store import JOB_EXTENSIONS, SCHEDULES, id_in_key
from txndb.sql.job_types import scheduled_jobs
from txndb.sql.job_types.job_runner import LocationDetails
from txndb.sql.job_types.spec import JobScheduler, JobSpec
from txndb.sql.jobs.claims import INSTALLATIONS_CHANNEL, ClaimLostError
from txndb.sql.jobs.records import ACTIVE_JOBS, JobRecord, JobType, Status, decode_job, read_last_backup
from txndb.sql.jobs.schedules import Schedule, decode_schedule
from txndb.sql.session.notifications import NO_DATABASE, Notification
from txndb.sql.session.shared.services import SqlServices

UNREACHABLE_US: Final = 3600 * 1_000_000
"""How long an abandoned job waits for a node that can read its backup location. Any node may then adopt it."""
ADOPTED_MAX: Final = 8
"""The most adopted jobs that count as load which a node runs at a time."""


class JobPoller:
    """Runs on each node to take over abandoned jobs and to start scheduled ones."""

    def __init__(self, services: SqlServices, specs: Mapping[JobType, JobSpec]) -> None:
        self.services = services
        self._specs = services.jobs.rules = specs
        self._alarm = services.jobs.alarm
        self.schedulers_alarm = Alarm()
        self.busy_poll_us = services.kv.limits.job_claim_us // 5
        self.idle_poll_us = services.kv.limits.job_claim_us * 3
        self._tasks: dict[str, bool] = {}
        """Whether each piece of work that this node is doing counts as load, by its name."""
        self._unreachable: dict[int, int] = {}
        """For each job whose backup location this node could not read, the time at which to try again."""
        self.schedulers: dict[int, list[JobScheduler]] = {}
        """The schedulers of each installed extension that runs jobs, by its id."""
        services.notifications.begin(NO_DATABASE, INSTALLATIONS_CHANNEL, self)

    def take(self, notification: Notification) -> None:
        """Note that an extension that runs jobs has been installed."""
        self._alarm.ring_in()

    def watch_jobs(self) -> None:
        """Poll again soon, because a running job may lose its node."""
        self._alarm.ring_in(self.busy_poll_us)

    async def poll_jobs(self) -> None:
        active: dict[int, JobRecord] = {}
        installations: dict[int, int] = {}
        schedules: list[Schedule] = []
        snapshot = self.services.kv.snapshot()
        async for page in snapshot.scan(JOB_EXTENSIONS, prefix_end(SCHEDULES)):
            for key, row in page:
                if key.startswith(JOB_EXTENSIONS):
                    installations[id_in_key(key)] = id_in_key(row)
                elif key.startswith(ACTIVE_JOBS):
                    record = decode_job(row)
                    active[record.id] = record
                    self._consider_job(record)
                else:
                    schedules.append(schedule := decode_schedule(row))
                    if schedule.last_job_id not in active:
                        self._consider_schedule(schedule)
        self._update_schedulers(installations)
        self._unreachable = {job_id: at for job_id, at in self._unreachable.items() if job_id in active}
        backup = await read_last_backup(self.services.kv.snapshot())
        self.services.jobs.last_backup_us = -math.inf if backup is None else backup.created_us
        await self.services.jobs.schedules.refresh(snapshot, schedules, active)

    async def poll_schedulers(self) -> None:
        """Poll all schedulers, even if one fails."""
        failure: TxndbError | None = None
        for scheduler in [scheduler for schedulers in self.schedulers.values() for scheduler in schedulers]:
            try:
                await scheduler.poll()
            except TxndbError as error:
                if failure is not None:
                    log_if_internal(failure)
                failure = error
        if failure is not None:
            raise failure

    def _update_schedulers(self, installations: dict[int, int]) -> None:
        for extension_id in sorted(self.schedulers.keys() - installations.keys()):
            for scheduler in self.schedulers.pop(extension_id):
                scheduler.close()
        for extension_id in sorted(installations.keys() - self.schedulers.keys()):
            self.schedulers[extension_id] = [
                spec.open_scheduler(self, extension_id, installations[extension_id])
                for spec in self._specs.values()
                if spec.open_scheduler is not None
            ]
            self.schedulers_alarm.ring_in()

    def _consider_schedule(self, schedule: Schedule) -> None:
        now_us = self.services.wall_us()
        if schedule.is_due(now_us):
            self.watch_jobs()
            work = partial(scheduled_jobs.start_scheduled_job, self.services, schedule.id)
            self.start(f"schedule {schedule.id}", work)
        elif not schedule.is_paused:
            self._alarm.ring_in(schedule.next_run_us - now_us)

    def _consider_job(self, record: JobRecord) -> None:
        jobs = self.services.jobs
        if record.status is Status.RUNNING:
            self.watch_jobs()
        if record.id in jobs.claims or self._unreachable.get(record.id, 0) > self.services.monotonic_us():
            return
        is_load = self._specs[record.type].counts_as_load
        if jobs.is_adoptable(record) and not (is_load and sum(self._tasks.values()) >= ADOPTED_MAX):
            self.start(f"job {record.id}", partial(self._adopt, record), is_load=is_load)

    def start(self, name: str, work: Callable[[], Awaitable[None]], *, is_load: bool = False) -> None:
        """Run work as a task whose errors cannot stop the node, unless work of that name is running."""

        async def run() -> None:
            try:
                # The job's record has an expected error, or the next poll tries again.
                with suppress(ClaimLostError), ignoring_expected_errors():
                    await work()
            except Exception:  # noqa: BLE001
                self.services.statements.log(
                    f"{name} failed with an unexpected exception: {traceback.format_exc()}"
                )
            finally:
                del self._tasks[name]

        if name not in self._tasks:
            self._tasks[name] = is_load
            self.services.host.spawn(run(), name)

    async def _has_location(self, record: JobRecord) -> bool:
        """Return whether this node has access to a job's backup location.

        The node must be able to read the job's marker file there, since a directory of the same name may be a different
        one (rule J7). The node on which the job was created needs no such proof. After `UNREACHABLE_US`, any node may
        adopt the job, so that it fails instead of waiting forever.
        """
        services = self.services
        if (
            record.owner.node == services.host.node
            or record.modified_us + UNREACHABLE_US <= services.wall_us()
        ):
            return True
        details = await services.jobs.read_details(record.id, LocationDetails)
        try:
            await (await services.admin.open_location(details.location)).read(details.marker)
        except TxndbError as error:
            log_if_internal(error)
            self._unreachable[record.id] = services.monotonic_us() + self.idle_poll_us
            return False
        return True

    async def _adopt(self, record: JobRecord) -> None:
        spec = self._specs[record.type]
        if spec.needs_location and not await self._has_location(record):
            return
        if (claim := await self.services.jobs.adopt(record.id)) is not None:
            await spec.run(self.services, claim)
