"""One run of a job of pg_cron. It is a job like a backup, with a record and a claim, but it is never resumed.

Invariants:
1. One transaction sets the cron job's next time, adds the run to the history, and stores its record with this node's
   claim. It requires that the previous run has ended (rule J12). Only that node ever executes the command.
2. One transaction records the outcome and deletes the record. After it, the run commits nothing (rule J13). A node
   that adopts the record runs only this transaction.
3. The command runs in a session that has logged in as the job's owner (rule J14).
4. If a user's lock is in the way of either transaction, another takes its place, which writes the backlog instead of
   the tables (rule J24). While a job has a backlog, its later runs join that, so that the history gets them in order.
"""

from __future__ import annotations

from contextlib import aclosing
from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from txndb.exceptions import FeatureNotSupportedError, LockTimeoutError, TxndbError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.ids import Timestamp
from txndb.releases.versions import Since
from txndb.sql.job_types.cron_tables import (
    APPLICATION_NAME,
    CronJob,
    CronTables,
    Outcome,
    with_tables,
)
from txndb.sql.job_types.job_runner import new_record, store_job
from txndb.sql.jobs.claims import Claim
from txndb.sql.jobs.cron_backlog import Backlog, DeferredRun, DeferredStart, RunEnd, RunStart
from txndb.sql.jobs.cron_runs import CronRun, RunFence, is_running, mark_running
from txndb.sql.jobs.records import TEXT_CHARS_MAX, JobOwner, JobType
from txndb.sql.session.api import Result
from txndb.sql.session.session import Session
from txndb.txn.api import Txn


class StartedRun(NamedTuple):
    job: CronJob
    run: CronRun
    claim: Claim
    begins_backlog: bool = False
    """Whether it is the first of the job's runs that a user's lock keeps out of the tables."""


class _HasBacklog(Exception):
    """The job's earlier runs are not in the tables yet."""


def _may_defer(session: Session) -> bool:
    return session.services.kv.version_in_use >= Since.CRON_BACKLOG


class RunStarter:
    """Starts a run if its job is due and the previous run has ended. `session` is the scheduler's."""

    def __init__(self, session: Session, extension_id: int, cron_job_id: int, process_id: int) -> None:
        self._session = session
        self._services = session.services
        self._database_id = session.context.info.database_id
        self._extension_id = extension_id
        self._job_id = cron_job_id
        self._process_id = process_id
        self._backlog = Backlog(extension_id)
        self._may_defer = False
        """Whether the transaction has got past the other nodes, so that a lock in its way is probably a user's."""

    async def start(self) -> StartedRun | None:
        try:
            return await with_tables(self._session, self._start_in_tables)
        except (LockTimeoutError, _HasBacklog):
            if not self._may_defer:
                raise
        job, read_ts = await with_tables(self._session, self._read_unlocked, read_only=True)
        if job is None:
            return None
        return await with_tables(self._session, partial(self._start_in_backlog, job, read_ts))

    async def _start_in_tables(self, tables: CronTables) -> StartedRun | None:
        if not await tables.is_installed(self._extension_id):
            return None
        txn = tables.block.write_txn(APPLICATION_NAME)
        self._may_defer = False
        has_backlog = bool(await self._backlog.read_start(txn, self._job_id))
        if await is_running(txn, self._database_id, self._job_id):
            return None
        has_backlog = has_backlog or bool(await self._backlog.read_runs(txn, self._job_id, 1))
        self._may_defer = has_backlog or _may_defer(self._session)
        if has_backlog:
            raise _HasBacklog
        if self._may_defer:
            tables.give_way()
        job = await tables.read_job(self._job_id)
        if job is None or (start := self._start_if_due(job)) is None:
            return None
        run_id = await tables.new_run_id()
        await tables.record_start(job, start)
        await tables.add_run(job.id, run_id, self._history_of(job, start))
        return await self._claim(txn, job, run_id)

    async def _read_unlocked(self, tables: CronTables) -> tuple[CronJob | None, Timestamp]:
        """Return the job with its true next time, and the timestamp of the snapshot that shows it."""
        job = await tables.read_job(self._job_id) if await tables.is_installed(self._extension_id) else None
        snapshot = tables.block.snapshot
        assert snapshot is not None
        if job is not None:
            job = tables.after_start(job, await self._backlog.read_start(snapshot, job.id))
        return job, snapshot.fix()

    async def _start_in_backlog(
        self, job: CronJob, read_ts: Timestamp, tables: CronTables
    ) -> StartedRun | None:
        if not await tables.is_installed(self._extension_id) or (start := self._start_if_due(job)) is None:
            return None
        txn = tables.block.write_txn(APPLICATION_NAME)
        earlier = await self._backlog.read_start(txn, job.id)
        # Each start and each end writes the key of the run, so its age shows whether the snapshot has missed a run.
        txn.newest_locked = Timestamp(0)
        if await is_running(txn, self._database_id, job.id) or txn.newest_locked > read_ts:
            return None
        begins_backlog = earlier is None and not await self._backlog.read_runs(txn, job.id, 1)
        run_id = await tables.new_run_id()
        self._backlog.put_start(txn, job.id, replace(start, count=earlier.count + 1) if earlier else start)
        self._backlog.put_run(txn, job.id, DeferredRun(run_id=run_id, start=self._history_of(job, start)))
        return (await self._claim(txn, job, run_id))._replace(begins_backlog=begins_backlog)

    def _start_if_due(self, job: CronJob) -> DeferredStart | None:
        now_us = self._services.wall_us()
        if job.due_us is None or job.due_us > now_us:
            return None
        return DeferredStart(due_us=job.due_us, started_us=now_us, count=1)

    def _history_of(self, job: CronJob, start: DeferredStart) -> RunStart:
        return RunStart(
            process_id=self._process_id,
            database=job.database,
            username=job.username,
            command=job.command,
            started_us=start.started_us,
        )

    async def _claim(self, txn: Txn, job: CronJob, run_id: int) -> StartedRun:
        services = self._services
        run = CronRun(
            database_id=self._database_id, extension_id=self._extension_id, cron_job_id=job.id, run_id=run_id
        )
        owner = JobOwner(job.owner_id or 0, job.username, self._database_id, "", services.host.node)
        record = await new_record(services, JobType.CRON, f"run {run_id} of cron job {job.id}", owner)
        claim = services.jobs.claim(record)
        store_job(txn, record, run)
        mark_running(txn, run, record.id)
        return StartedRun(job, run, claim)


def check_not_copied(job: CronJob, database: str) -> None:
    """Refuse the job of a copied database, which would do the work of its original again (rule J15)."""
    if job.scheduled_in != database:
        raise sql_error(
            SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE,
            f'the job was scheduled in database "{job.scheduled_in}", which has been copied or renamed',
            hint=f"Confirm where it is to run, with cron.alter_job({job.id}, database := …).",
        )


def check_owner(job: CronJob, session: Session) -> None:
    """Refuse a role that has only taken over the name of the job's owner (rule J14)."""
    if session.context.identity.login.id != job.owner_id:
        raise sql_error(
            SqlState.INVALID_AUTHORIZATION_SPECIFICATION,
            f'role "{job.username}" is not the role for which the job was scheduled',
            hint=f"A superuser can assign the job with cron.alter_job({job.id}, username := …).",
        )


async def execute_command(session: Session, command: str, fence: RunFence) -> Outcome:
    """Run a command as a client's query string, and discard its rows and notices."""
    session.transactions.fence = fence.check
    session.notices.on_waiting = session.notices.clear
    session.enable_streaming()
    message = ""
    async with aclosing(session.simple(command)) as results:
        async for result in results:
            message = await _summarize(result)
    if session.in_transaction:
        raise sql_error(
            SqlState.INVALID_TRANSACTION_TERMINATION,
            "the command has left a transaction open, which was rolled back",
            hint="End it with COMMIT.",
        )
    return Outcome("succeeded", message)


async def _summarize(result: Result) -> str:
    if result.copy is not None:
        raise FeatureNotSupportedError("COPY from or to the client is not supported in a cron job")
    if result.columns is None:
        return result.tag
    row_count = len(result.rows)
    if result.rest is not None:
        try:
            async for rows in result.rest:
                row_count += len(rows)
        finally:
            await result.rest.close()
    return "1 row" if row_count == 1 else f"{row_count} rows"


def failure_of(error: TxndbError) -> Outcome:
    lines = {"ERROR": error.message, "DETAIL": error.detail, "HINT": error.hint, "CONTEXT": error.context}
    return Outcome("failed", "\n".join(f"{label}:  {text}" for label, text in lines.items() if text))


async def end_run(session: Session, claim: Claim, run: CronRun, outcome: Outcome) -> None:
    """Record the outcome and let the next run start. `session` is the scheduler's."""
    services = session.services
    backlog = Backlog(run.extension_id)
    end = RunEnd(status=outcome.status, message=outcome.message[:TEXT_CHARS_MAX], ended_us=services.wall_us())

    async def record(tables: CronTables, *, defers: bool) -> None:
        txn = tables.block.write_txn(APPLICATION_NAME)
        if await tables.is_installed(run.extension_id):
            deferred = await backlog.read_run(txn, run.cron_job_id, run.run_id)
            if deferred is None and not defers:
                await tables.record_end(run.run_id, end)
            else:
                backlog.put_run(
                    txn, run.cron_job_id, replace(deferred or DeferredRun(run_id=run.run_id), end=end)
                )
        await claim.succeed_in(txn)  # The record is deleted, and the history has the outcome.
        txn.delete(run.key)

    may_defer = _may_defer(session)
    try:
        await with_tables(session, partial(record, defers=False), gives_way=may_defer)
    except LockTimeoutError:
        if not may_defer:
            raise
        await with_tables(session, partial(record, defers=True))
    services.jobs.failed_cron_run_count += outcome.status == "failed"
