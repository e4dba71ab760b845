"""Runs a durable job (a backup, restore or index build) in a session.

A job starts in the session of its statement, so that session's timeouts, notices and progress views apply to it. The
node holds a claim on the job, which is a lease that it renews. If the claim is released or expires, any node may adopt
the job, that is, take it over and resume it in an internal session.

| event | the job | the statement |
|---|---|---|
| the work fails | fails | raises the error |
| a cancel request or a timeout | is canceled | raises that error |
| the session ends | is adopted | |
| the cluster is unavailable, or the claim is lost | is adopted, or stays paused | waits for the job's outcome |
| the cluster is demoted | waits for the promotion, if it writes | raises 25006 |
| a store's credentials expire | is retried, and later paused | warns, and waits for the job's outcome |
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from functools import partial
from typing import Final

import msgspec

from txndb.exceptions import (
    InternalError,
    LockTimeoutError,
    OutcomeUnknownError,
    SnapshotTooOldError,
    TxndbError,
    best_effort,
    log_if_internal,
)
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.backup.archive import Archive, CredentialsError, LocationUnreachableError
from txndb.sql.backup.encryption import BackupKey, Keyring
from txndb.sql.catalog.activity import CopyProgress
from txndb.sql.catalog.standby_errors import during_recovery
from txndb.sql.jobs.claims import RUNS_MAX, Claim, ClaimLostError
from txndb.sql.jobs.records import (
    DETAILS_SLOT,
    TEXT_CHARS_MAX,
    JobError,
    JobOwner,
    JobRecord,
    JobType,
    Status,
    allocate_id,
    prune_finished,
    put_job,
    read_job,
    revoke_claim,
    state_key,
)
from txndb.sql.session.session import Session
from txndb.sql.session.shared.services import SqlServices
from txndb.txn.api import Txn
from txndb.txn.run import run

RECORDING_S: Final = 2.0
"""How long a failed or canceled statement waits for that status to be written to its job's record."""
PAUSING_RUN: Final = RUNS_MAX // 2
"""From this run on, a job that lacks credentials is paused, so that it does not use up its runs and fail."""
_POLL_S: Final = 0.25


class LocationDetails(msgspec.Struct, kw_only=True):
    """The part of a job's details that backups and restores share."""

    location: str
    marker: str = ""
    """The name of a file that must exist at `location`. A node looks for it before it takes over the job, because the
    same path may be a different directory on that node.
    """
    key: BackupKey | None = None

    async def open_archive(self, services: SqlServices, phase: str) -> Archive:
        return Archive(
            await services.admin.open_location(self.location), CopyProgress(phase), Keyring(self.key)
        )


@contextmanager
def showing_progress(session: Session, claim: Claim, progress: CopyProgress) -> Iterator[None]:
    """Show the progress of a backup or restore in its session and in its job's record."""

    def report() -> tuple[float | None, str]:
        done = progress.parts_done
        total = progress.parts_total
        if progress.bytes_total:
            done = progress.bytes_done
            total = progress.bytes_total
        fraction = min(1.0, done / total) if total else claim.record.fraction or 0.0
        return fraction, f"{progress.phase}, {progress.bytes_done} bytes done"

    claim.progress = report
    session.context.info.copying = progress
    try:
        yield
    finally:
        session.context.info.copying = None


def owner_of(session: Session) -> JobOwner:
    info = session.context.info
    search_path = session.context.settings.get("search_path")
    return JobOwner(info.role_id, info.user, info.database_id, search_path, session.services.host.node)


async def new_record(services: SqlServices, kind: JobType, description: str, owner: JobOwner) -> JobRecord:
    """Return the record of a job that is yet to be stored."""
    job_id = await allocate_id(services.kv)
    now_us = services.wall_us()
    return JobRecord(
        id=job_id,
        type=kind,
        description=description[:TEXT_CHARS_MAX],
        owner=owner,
        created_us=now_us,
        modified_us=now_us,
    )


def store_job(txn: Txn, record: JobRecord, details: msgspec.Struct) -> None:
    put_job(txn, record)
    txn.put(state_key(record.id, DETAILS_SLOT), msgspec.msgpack.encode(details))


@asynccontextmanager
async def attending(session: Session, claim: Claim) -> AsyncIterator[None]:
    """Tie a job to the running statement for the duration of the `with` block.

    If the statement is canceled or times out, the job is canceled too. If the session ends instead, this node's claim
    (its lease on the job) is released, so that any node can resume the job. The job may be created inside the block.
    """
    try:
        yield
    except asyncio.CancelledError:
        reason = session.guard.cancel_reason()
        services = session.services
        if reason is None:
            services.host.spawn(claim.release(), f"release of job {claim.id}")
            raise

        async def cancel() -> None:
            record = await services.jobs.set_status(claim.id, Status.CANCELED, reason.message)
            if record is not None and record.status is Status.SUCCEEDED:
                session.notice("WARNING", SqlState.WARNING, f"job {claim.id} has already succeeded")

        await _record_end(session, claim, cancel)
        raise


async def run_claimed(
    session: Session, claim: Claim, work: Callable[[], Awaitable[object]], *, is_adopted: bool = False
) -> bool:
    """Run a job's `work` while renewing this node's claim (its lease on the job), and record success or failure.

    Return False if the job is left unfinished for a later run, because the claim was lost or the error was transient.
    `is_adopted` means that the job was taken over, so no statement is waiting for it.
    """
    services = session.services
    try:
        async with claim.renewing():
            await work()
    except ClaimLostError:
        return False
    except TxndbError as error:
        if isinstance(error, CredentialsError) and _has_work_to_lose(claim, error):
            await _wait_for_credentials(session, claim, error)
            return False
        if _is_transient(error, is_adopted=is_adopted) or await _has_met_demotion(session, claim, error):
            services.host.spawn(claim.release(error), f"release of job {claim.id}")
            return False
        try:
            await _record_end(session, claim, partial(claim.end, error))
        except ClaimLostError:
            return False
        services.statements.log(f"job {claim.id} has failed with SQLSTATE {error.code}: see SHOW JOBS")
        _prune_soon(services)
        raise
    except Exception as error:
        fault = InternalError(f"internal error: {type(error).__name__}")
        with suppress(ClaimLostError):
            await _record_end(session, claim, partial(claim.end, fault))
        raise
    session.guard.defer_interrupts()
    with suppress(
        ClaimLostError, TxndbError
    ):  # the work has ended the job, or the next run finds nothing left to do
        await claim.end()
    _prune_soon(services)
    return True


def _prune_soon(services: SqlServices) -> None:
    read_needed_ids = partial(services.jobs.schedules.read_needed_job_ids, services.kv)
    services.host.spawn(
        prune_finished(services.kv, services.wall_us(), read_needed_ids), "pruning of finished jobs"
    )


def _is_transient(error: TxndbError, *, is_adopted: bool) -> bool:
    """Whether the job should be retried after this error, instead of failing.

    A lock timeout or an unreachable location is retried only if the job was taken over by a node (`is_adopted`). A job
    that runs in its original statement fails, so that the client hears of the problem promptly.
    """
    if isinstance(error, LockTimeoutError | LocationUnreachableError):
        return is_adopted
    return error.retryable or isinstance(error, OutcomeUnknownError | SnapshotTooOldError)


async def _has_met_demotion(session: Session, claim: Claim, error: TxndbError) -> bool:
    if error.code != SqlState.READ_ONLY_SQL_TRANSACTION:
        return False
    with best_effort():
        await session.context.confirm_site_role()
    return session.services.jobs.is_suspended(claim.record)


def _has_work_to_lose(claim: Claim, error: CredentialsError) -> bool:
    """A scheduled job that could not even begin fails at once, which alerts the operator. The next one replaces it."""
    return error.worked_before or claim.run > 1 or not claim.record.schedule_id


async def _wait_for_credentials(session: Session, claim: Claim, error: CredentialsError) -> None:
    """Leave a job for a later run. A scheduled job is never paused, because that would hold up its schedule."""
    services = session.services
    message = f"job {claim.id} waits for valid credentials: {error.message}"
    services.statements.log(message)
    session.notice("WARNING", error.code, message, error.hint)

    def pause(txn: Txn, record: JobRecord) -> None:
        revoke_claim(txn, record, Status.PAUSED, services.wall_us())
        record.running_status = f"paused after: {JobError.of(error).message}"

    if claim.run < PAUSING_RUN or claim.record.schedule_id:
        services.host.spawn(claim.release(error), f"release of job {claim.id}")
    else:
        with best_effort(ClaimLostError):  # Otherwise the claim expires, and the next run tries again.
            await claim.update(pause)


async def _record_end(session: Session, claim: Claim, write: Callable[[], Awaitable[None]]) -> None:
    """Record that a job has failed or is canceled. If that takes long, warn the client and go on in the background."""

    async def persist() -> bool:
        while True:
            try:
                await write()
            except ClaimLostError:
                return False
            except TxndbError as error:
                log_if_internal(error)
                await asyncio.sleep(RECORDING_S)
            else:
                return True

    task = session.services.host.spawn(persist(), f"end of job {claim.id}")
    await asyncio.wait([task], timeout=RECORDING_S)
    if not task.done() or task.cancelled():
        message = f"the end of job {claim.id} is not recorded yet, so another node may still finish the job"
        session.notice("WARNING", SqlState.WARNING, message, f"SHOW JOB {claim.id} shows its status.")
    elif not task.result():
        raise ClaimLostError


async def wait_for_job(services: SqlServices, job_id: int) -> JobRecord | None:
    """Wait until a job has ended, and return its record."""
    while True:
        record = await read_job(services.kv.snapshot(), job_id)
        if record is None or record.is_finished:
            return record
        await asyncio.sleep(_POLL_S)


async def run_or_follow(session: Session, claim: Claim, work: Callable[[], Awaitable[object]]) -> bool:
    """Run a statement's job in this session. If it is interrupted and left for another run, wait until it ends.

    Return True if this session finished it, and False if another run did. Raise the job's error if it failed.
    """
    if await run_claimed(session, claim, work):
        return True
    if session.services.jobs.is_suspended(claim.record):
        raise during_recovery(f"job {claim.id}", "The job goes on after a promotion, unless it is canceled.")
    try:
        record = await wait_for_job(session.services, claim.id)
    except TxndbError as error:
        raise OutcomeUnknownError(
            f"the outcome of job {claim.id} is unknown: {error.message}",
            hint=f"The job goes on. SHOW JOB {claim.id} shows its status.",
        ) from None
    if record is None:
        raise OutcomeUnknownError(f"the outcome of job {claim.id} is unknown: its record no longer exists")
    if record.error is not None:
        raise record.error.to_error()
    return False


async def submit(
    session: Session,
    record: JobRecord,
    create: Callable[[Txn], Awaitable[None]],
    work: Callable[[Claim], Awaitable[object]],
    *,
    detached: bool,
) -> bool:
    """Create a job by running the transaction `create`. Unless it is `detached` (run in the background), run it to its
    end.

    Return whether this session finished the job itself.
    """
    services = session.services
    claim = Claim(services.jobs, record) if detached else services.jobs.claim(record)
    async with attending(session, claim):
        try:
            await run(services.kv, create)
        except OutcomeUnknownError as error:
            error.hint = f"If SHOW JOB {record.id} finds the job, it goes on."
            raise
        if not detached:
            return await run_or_follow(session, claim, partial(work, claim))
    services.jobs.alarm.ring()
    return False
