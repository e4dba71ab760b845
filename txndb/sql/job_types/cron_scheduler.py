"""Finds the jobs of pg_cron that are due, and runs them on this node. `JobPoller` polls it.

A poll reads the first entries of an index on the jobs' next times, so its cost does not depend on the number of jobs.
A node polls when the earliest job is due, when cron.job has changed, and when a run of its own has ended. It also polls
as often as an idle poller, in case a notification was lost. Nodes race for a due job, and a transaction decides.

A poll reads a snapshot, so it waits for no lock. If it finds a backlog, another task writes that to the tables.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from operator import itemgetter
from typing import Final

from txndb.encoding.keys import prefix_end
from txndb.exceptions import TxndbError, best_effort, log_if_internal
from txndb.sql.catalog.store import JOB_EXTENSIONS, descriptor_key, id_in_key
from txndb.sql.job_types import cron_job
from txndb.sql.job_types.cron_catch_up import CatchUp
from txndb.sql.job_types.cron_tables import (
    APPLICATION_NAME,
    INTERRUPTED,
    PRUNED_EVERY_RUNS,
    RUNS_KEPT_PER_JOB,
    CronJob,
    CronTables,
    JobSummary,
    Outcome,
    with_tables,
)
from txndb.sql.job_types.job_runner import RECORDING_S
from txndb.sql.job_types.spec import Poller
from txndb.sql.jobs.claims import Claim
from txndb.sql.jobs.cron_backlog import Backlog
from txndb.sql.jobs.cron_runs import CHANNEL, CronRun, RunFence, read_running
from txndb.sql.jobs.records import id_key
from txndb.sql.session.notifications import Notification
from txndb.sql.session.session import Session
from txndb.sql.session.shared.services import SqlServices
from txndb.txn.api import Txn
from txndb.txn.run import run as run_transaction

RUNNING_MAX: Final = 32
"""The most runs that one node executes at a time for one installation."""
_STARTED_PER_POLL: Final = 8
_FORGOTTEN_PER_POLL: Final = 1000


@asynccontextmanager
async def _scheduler_session(services: SqlServices, database_id: int) -> AsyncIterator[Session]:
    session = await services.startup.open_maintenance_session(
        services, "pg_cron scheduler", database_id=database_id, search_path="pg_catalog"
    )
    try:
        session.context.settings.defaults["txndb.ordered_sequences"] = "on"  # Run ids must rise across nodes.
        session.context.apply_settings()
        yield session
    finally:
        await session.close()


async def end_interrupted_run(services: SqlServices, claim: Claim) -> None:
    """Record as failed a run whose node has lost its claim. The command is not repeated (rule J13)."""
    run = await services.jobs.read_details(claim.id, CronRun)
    async with _scheduler_session(services, run.database_id) as session:
        await cron_job.end_run(session, claim, run, Outcome("failed", INTERRUPTED))
    services.statements.log(f"run {run.run_id} of cron job {run.cron_job_id} has failed with its node")


async def read_summaries(services: SqlServices, count: int) -> list[tuple[str, JobSummary]]:
    """Return the first `count` jobs of all installations, each after the name of its installation's database."""
    summaries: list[tuple[str, JobSummary]] = []

    async def read(extension_id: int, tables: CronTables) -> list[JobSummary]:
        return (
            await tables.summaries(count - len(summaries)) if await tables.is_installed(extension_id) else []
        )

    pages = services.kv.snapshot().scan(JOB_EXTENSIONS, prefix_end(JOB_EXTENSIONS))
    for key, row in [pair async for page in pages for pair in page]:
        async with _scheduler_session(services, id_in_key(row)) as session:
            jobs = await with_tables(session, partial(read, id_in_key(key)), read_only=True)
            summaries += [(session.context.info.database, job) for job in jobs]
    return summaries


class CronScheduler:
    """This node's scheduler for one installation of pg_cron."""

    def __init__(self, poller: Poller, extension_id: int, database_id: int) -> None:
        self._poller = poller
        self._services = services = poller.services
        self._alarm = poller.schedulers_alarm
        self._extension_id = extension_id
        self._database_id = database_id
        self._next_clock_check_us = 0
        self._has_checked_zone = False
        """Whether all next times were found to agree with `cron.timezone`, which a restart may have changed."""
        self._launches_jobs = services.settings.get("cron.launch_active_jobs") != "off"
        self._backlog = Backlog(extension_id)
        self._running: set[int] = set()
        """The cron jobs whose runs this node is executing or trying to start."""
        services.notifications.begin(database_id, CHANNEL, self)

    def close(self) -> None:
        self._services.notifications.end(self._database_id, CHANNEL, self)
        self._services.jobs.cron_due_us.pop(self._extension_id, None)

    def take(self, notification: Notification) -> None:
        """Note that cron.job has changed."""
        self._alarm.ring_in()

    async def poll(self) -> None:
        if self._services.jobs.is_stopping:  # The run would be interrupted, so other nodes take it.
            return
        if self._services.site_role.is_standby or not self._services.admin.control.is_cron_enabled:
            self._services.jobs.cron_due_us.pop(self._extension_id, None)
            self._alarm.ring_in(self._poller.busy_poll_us)
            return
        async with _scheduler_session(self._services, self._database_id) as session:
            with best_effort():
                await self._correct_next_times(session)
            if not await with_tables(session, self._start_due_jobs, read_only=True):
                await run_transaction(self._services.kv, self._forget_if_dropped)

    async def _start_due_jobs(self, tables: CronTables) -> bool:
        """Start some of the jobs that are due, and plan the next poll. Return whether the extension exists."""
        if not await tables.is_installed(self._extension_id):
            return False
        has_backlog = not await self._backlog.is_empty(tables.block.view)
        if has_backlog:
            self._alarm.ring_in(self._poller.busy_poll_us)
            self._poller.start(f"the backlog of extension {self._extension_id}", self._write_backlog)
        if not self._launches_jobs:
            return True
        running = await read_running(tables.block.view, self._database_id)
        room = min(_STARTED_PER_POLL, RUNNING_MAX - len(self._running))
        count = len(running | self._running) + room + 1
        earliest = await (
            self._earliest_after_backlog(tables, count) if has_backlog else tables.earliest(count)
        )
        self._services.jobs.cron_due_us.pop(self._extension_id, None)
        for job_id, due_us in earliest:
            self._services.jobs.cron_due_us.setdefault(self._extension_id, due_us)
            delay_us = due_us - self._services.wall_us()
            self._alarm.ring_in(delay_us)
            if delay_us > 0:
                break
            if job_id in running:
                self._poller.watch_jobs()
            elif room > 0 and job_id not in self._running:
                room -= 1
                self._running.add(job_id)
                name = f"cron job {job_id} of extension {self._extension_id}"
                self._poller.start(name, partial(self._run_and_poll, job_id))
        return True

    async def _earliest_after_backlog(self, tables: CronTables, count: int) -> list[tuple[int, int]]:
        """Return what `CronTables.earliest` would if the backlog were written."""
        starts = await self._backlog.read_starts(tables.block.view)
        times = dict(await tables.earliest(count + len(starts)))
        for job_id in sorted(times.keys() & starts.keys()):
            del times[job_id]
            job = await tables.read_job(job_id)
            if job is not None and (due_us := tables.after_start(job, starts[job_id]).due_us) is not None:
                times[job_id] = due_us
        return sorted(times.items(), key=itemgetter(1, 0))[:count]

    async def _write_backlog(self) -> None:
        with best_effort():  # The next poll tries again.
            async with _scheduler_session(self._services, self._database_id) as session:
                await CatchUp(session, self._extension_id).write_backlog()

    async def _correct_next_times(self, session: Session) -> None:
        if self._services.monotonic_us() < self._next_clock_check_us:
            return
        catch_up = CatchUp(session, self._extension_id)
        self._has_checked_zone |= await catch_up.correct_next_times(checks_zone=not self._has_checked_zone)
        self._next_clock_check_us = self._services.monotonic_us() + self._poller.idle_poll_us

    async def _forget_if_dropped(self, txn: Txn) -> None:
        if await txn.get([descriptor_key(self._extension_id)]) == [None]:
            self._services.jobs.cron_due_us.pop(self._extension_id, None)
            if await self._backlog.clear(txn, _FORGOTTEN_PER_POLL):
                txn.delete(id_key(JOB_EXTENSIONS, self._extension_id))
            await txn.commit()
        else:  # This node's catalog is older than the extension.
            self._alarm.ring_in(self._poller.busy_poll_us)

    async def _run_and_poll(self, job_id: int) -> None:
        """Run a job. After an error, the next poll tries again, or a node adopts the run."""
        try:
            if await self._run(job_id):
                self._alarm.ring()  # Further jobs may be waiting for room, or this one for the end of its run.
        finally:
            self._running.remove(job_id)

    async def _run(self, job_id: int) -> bool:
        """Run a job unless another node is first. Return whether this node has run it."""
        if not await self._services.admin.control.confirm_cron_enabled():
            return False
        process_id = self._services.new_process_id()
        async with _scheduler_session(self._services, self._database_id) as session:
            started = await cron_job.RunStarter(session, self._extension_id, job_id, process_id).start()
            database = session.context.info.database
        if started is None:
            return False
        job, run, claim, begins_backlog = started
        if begins_backlog:
            self._services.statements.log(
                f"run {run.run_id} of cron job {job.id} will appear in cron.job_run_details later, "
                "because a transaction has locked the tables of pg_cron"
            )
        async with claim.renewing():
            try:
                cron_job.check_not_copied(job, database)
                outcome = await self._execute(job, process_id, RunFence(run, claim.id))
            except TxndbError as error:
                log_if_internal(error)
                self._services.statements.log(
                    f"run {run.run_id} of cron job {job.id} has failed with SQLSTATE {error.code}"
                )
                outcome = cron_job.failure_of(error)
            await self._record_end(claim, run, outcome)
        if job.run_count % PRUNED_EVERY_RUNS == 0:
            with best_effort():
                await self._prune(run)
        return True

    async def _execute(self, job: CronJob, process_id: int, fence: RunFence) -> Outcome:
        options = {"application_name": APPLICATION_NAME}
        session = await self._services.startup.open_session(
            self._services, job.username, job.database, options
        )
        try:
            session.process_id = process_id
            cron_job.check_owner(job, session)
            return await cron_job.execute_command(session, job.command, fence)
        finally:
            with best_effort():
                await session.close()

    async def _record_end(self, claim: Claim, run: CronRun, outcome: Outcome) -> None:
        """Try until the outcome is recorded or the claim is lost, because no other node knows the outcome."""
        while True:
            try:
                async with _scheduler_session(self._services, self._database_id) as session:
                    return await cron_job.end_run(session, claim, run, outcome)
            except TxndbError as error:
                log_if_internal(error)
                await asyncio.sleep(RECORDING_S)

    async def _prune(self, run: CronRun) -> None:
        async def prune(tables: CronTables) -> None:
            if await tables.is_installed(run.extension_id):
                await tables.prune(run.cron_job_id, run.run_id)

        async def prune_backlog(txn: Txn) -> None:
            await self._backlog.prune_runs(txn, run.cron_job_id, RUNS_KEPT_PER_JOB)
            await txn.commit()

        await run_transaction(self._services.kv, prune_backlog)
        async with _scheduler_session(self._services, self._database_id) as session:
            await with_tables(session, prune, gives_way=True)
