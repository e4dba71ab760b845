"""One run of a job of pg_cron. It is a job like a backup, with a record and a claim, but it is never resumed.

Invariants:
1. One transaction sets the cron job's next time, adds the run to the history, and stores its record with this node's
   claim. It requires that the previous run has ended (rule J12). Only that node ever executes the command.
2. One transaction records the outcome and deletes the record. After it, the run commits nothing (rule J13). A node
   that adopts the record runs only this transaction.
3. The command runs in a session that has logged in as the job's owner (rule J14).
"""

from __future__ import annotations

from contextlib import aclosing
from typing import Final

from txndb.errors import FeatureNotSupportedError, TxndbError, sql_error
from txndb.errors.sqlstate import SqlState
from txndb.sql.jobs.claims import Claim
from txndb.sql.jobs.cron_runs import CronRun, RunFence, is_running, mark_running
from txndb.sql.jobs.records import JobOwner, JobType
from txndb.sql.session.api import Result
from txndb.sql.session.session import Session
from txndb.sql.workers.cron_tables import (
    CronTables,
    DueJob,
    Outcome,
    with_tables,
)
from txndb.sql.workers.job_runner import new_record, store_job

APPLICATION_NAME: Final = "pg_cron"


async def start_run(
    session: Session, extension_id: int, cron_job_id: int, process_id: int
) -> tuple[DueJob, CronRun, Claim] | None:
    """Start a run if the job is due and its previous run has ended. `session` is the scheduler's."""
    services = session.services
    database_id = session.context.info.database_id

    async def start(tables: CronTables) -> tuple[DueJob, CronRun, Claim] | None:
        if not await tables.is_installed(extension_id):
            return None
        txn = tables.block.write_txn(APPLICATION_NAME)
        job = await tables.lock_if_due(cron_job_id, services.wall_us())
        if job is None or await is_running(txn, database_id, job.id):
            return None
        run_id = await tables.record_start(job, process_id, services.wall_us())
        run = CronRun(database_id=database_id, extension_id=extension_id, cron_job_id=job.id, run_id=run_id)
        owner = JobOwner(job.owner_id or 0, job.username, database_id, "", services.host.node)
        record = await new_record(services, JobType.CRON, f"run {run_id} of cron job {job.id}", owner)
        claim = services.jobs.claim(record)
        store_job(txn, record, run)
        mark_running(txn, run, record.id)
        return job, run, claim

    return await with_tables(session, start)


def check_not_copied(job: DueJob, database: str) -> None:
    """Refuse the job of a copied database, which would do the work of its original again (rule J15)."""
    if job.scheduled_in != database:
        raise sql_error(
            SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE,
            f'the job was scheduled in database "{job.scheduled_in}", which has been copied or renamed',
            hint=f"Confirm where it is to run, with cron.alter_job({job.id}, database := …).",
        )


def check_owner(job: DueJob, session: Session) -> None:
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
    lines = {"ERROR": error.message, "DETAIL": error.detail, "HINT": error.hint}
    return Outcome("failed", "\n".join(f"{label}:  {text}" for label, text in lines.items() if text))


async def end_run(session: Session, claim: Claim, run: CronRun, outcome: Outcome) -> None:
    """Record the outcome and let the next run start. `session` is the scheduler's."""
    services = session.services

    async def end(tables: CronTables) -> None:
        if await tables.is_installed(run.extension_id):
            await tables.record_end(run.run_id, outcome, services.wall_us())
        txn = tables.block.write_txn(APPLICATION_NAME)
        await claim.succeed_in(txn)  # The record is deleted, and the history has the outcome.
        txn.delete(run.key)

    await with_tables(session, end)
