"""Brings the tables of pg_cron up to date: it writes the backlog to them, and corrects next times.

Each step concerns one job and gives way to users' locks, so a locked row delays neither a run nor another job's step.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

from txndb.exceptions import LockTimeoutError
from txndb.sql.job_types.cron_tables import APPLICATION_NAME, CronTables, with_tables
from txndb.sql.jobs.cron_backlog import Backlog
from txndb.sql.session.session import Session

_RUNS_PER_STEP: Final = 50


class CatchUp:
    """Works on one installation in a session of the scheduler."""

    def __init__(self, session: Session, extension_id: int) -> None:
        self._session = session
        self._extension_id = extension_id
        self._backlog = Backlog(extension_id)

    async def _step(self, work: Callable[[CronTables], Awaitable[bool]]) -> bool:
        """Return the result of `work`, or False if a user's lock is in its way."""

        async def if_installed(tables: CronTables) -> bool:
            return await tables.is_installed(self._extension_id) and await work(tables)

        try:
            return await with_tables(self._session, if_installed, gives_way=True)
        except LockTimeoutError:
            return False

    async def write_backlog(self) -> None:
        """Move the entries of the backlog to their tables, as far as locks allow (rule J24)."""
        snapshot = self._session.services.kv.snapshot()
        for job_id in await self._backlog.read_starts(snapshot):
            await self._step(partial(self._write_start, job_id))
        async for job_id in self._backlog.jobs_with_runs(snapshot):
            while await self._step(partial(self._write_runs, job_id)):
                pass

    async def _write_start(self, job_id: int, tables: CronTables) -> bool:
        txn = tables.block.write_txn(APPLICATION_NAME)
        if (start := await self._backlog.read_start(txn, job_id)) is not None:
            if (job := await tables.read_job(job_id)) is not None:
                await tables.record_start(job, start)
            self._backlog.delete_start(txn, job_id)
        return True

    async def _write_runs(self, job_id: int, tables: CronTables) -> bool:
        """Write a job's oldest deferred runs, and return whether there may be more."""
        txn = tables.block.write_txn(APPLICATION_NAME)
        runs = await self._backlog.read_runs(txn, job_id, _RUNS_PER_STEP)
        for run in runs:
            if run.start is not None:
                await tables.add_run(job_id, run.run_id, run.start)
            if run.end is not None:
                await tables.record_end(run.run_id, run.end)
            self._backlog.delete_run(txn, job_id, run.run_id)
        return len(runs) == _RUNS_PER_STEP

    async def correct_next_times(self, *, checks_zone: bool) -> bool:
        """Choose the next times again that a fast clock has chosen (rule T9), or that another time zone has given.

        Return whether all of them could be corrected.
        """

        async def find(tables: CronTables) -> list[int]:
            is_installed = await tables.is_installed(self._extension_id)
            return await tables.wrongly_planned(checks_zone=checks_zone) if is_installed else []

        async def correct(job_id: int, tables: CronTables) -> bool:
            await tables.plan_again(job_id)
            return True

        job_ids = await with_tables(self._session, find, read_only=True)
        return all([await self._step(partial(correct, job_id)) for job_id in job_ids])
