"""Job records in the key space, and the changes of status that any node may make.

    ACTIVE_JOBS + id            the record of a job that is running or paused
    FINISHED_JOBS + id          the record of a job that has ended
    JOB_STATE + id + slot       the state from which an active job resumes

The slot is a number that tells the rows of one job's state apart: the indexes to delete if it fails, its details
(parameters) and its checkpoints.

Invariants:
1. A job ends in one transaction, which moves its record, deletes its state and releases its protected timestamp. If the
   job did not succeed, that transaction also marks the rows that it has written as garbage (rule J5).
2. Encryption keys are stored only in a job's details, which no system table shows and no backup copies.
"""

from __future__ import annotations

import enum
from collections.abc import Awaitable, Callable, Sequence
from typing import Final, TypeVar

import msgspec

from txndb.encoding.keys import prefix_end
from txndb.encoding.locations import IndexLocation
from txndb.exceptions import SqlError, TxndbError, sql_error
from txndb.sql.backup.protected_timestamps import job_protected_timestamp_key
from txndb.sql.catalog.store import JOBS, garbage_key, take_block
from txndb.sql.jobs.rules import JobRules
from txndb.txn.api import KV, Lock, ReadView, Txn
from txndb.txn.run import run

T = TypeVar("T")

ACTIVE_JOBS: Final = JOBS + b"\x01"
FINISHED_JOBS: Final = JOBS + b"\x03"  # 02 is `store.SCHEDULES`, which backups read too.
_JOB_STATE: Final = JOBS + b"\x04"
_NEXT_ID: Final = JOBS + b"\x05"

GARBAGE_SLOT: Final = 0
"""The number of the job state row that lists the indexes, as (table id, index id), whose data must be deleted unless
the job succeeds.
"""
DETAILS_SLOT: Final = 1
FIRST_CHECKPOINT_SLOT: Final = 2

CLOCKS_APART_US: Final = 60_000_000
"""A stored wall time that is further ahead than this was written under a wrong clock."""
FINISHED_KEPT_US: Final = 14 * 24 * 3600 * 1_000_000
TEXT_CHARS_MAX: Final = 2000
"""The most characters of a statement or an error that a record keeps. It is limited because SHOW JOBS reads all
records.
"""
_PRUNED_MAX: Final = 100


class JobType(enum.StrEnum):
    """The name under which a type of job is stored and shown."""

    BACKUP = "BACKUP"
    CONTINUOUS_BACKUP = "CONTINUOUS BACKUP"
    CRON = "CRON"
    RESTORE = "RESTORE"
    SCHEMA_CHANGE = "SCHEMA CHANGE"
    STANDBY = "STANDBY"
    SUBSCRIPTION = "SUBSCRIPTION"
    UPGRADE = "UPGRADE"


class Status(enum.StrEnum):
    RUNNING = "running"
    PAUSED = "paused"
    SUCCEEDED = "succeeded"
    FAILED = "failed"
    CANCELED = "canceled"


class JobError(msgspec.Struct, frozen=True):
    """The error that ended a job."""

    code: str
    message: str
    detail: str = ""
    hint: str = ""

    @classmethod
    def of(cls, error: TxndbError) -> JobError:
        return cls(error.code, *(text[:TEXT_CHARS_MAX] for text in (error.message, error.detail, error.hint)))

    def to_error(self) -> SqlError:
        return sql_error(self.code, self.message, detail=self.detail, hint=self.hint)


class JobOwner(msgspec.Struct, frozen=True):
    """The user, database and search path of the session that created a job or a schedule. A node that takes the job
    over opens a session with the same values.
    """

    role_id: int
    user: str
    database_id: int
    search_path: str
    node: int


class JobRecord(msgspec.Struct, kw_only=True):
    """One job. Times are microseconds since the Unix epoch."""

    id: int
    type: JobType
    description: str
    owner: JobOwner
    created_us: int
    modified_us: int
    finished_us: int = 0
    status: Status = Status.RUNNING
    schedule_id: int = 0
    run: int = 0
    """How many times a node has claimed (taken a lease on) this job. It is the fencing token of the latest claim (rule
    J1).
    """
    node: int = 0
    """The node that holds the lease on the job, or 0 if none does."""
    incarnation: int = 0
    expires_us: int = 0
    """The time at which the lease on the job expires, so that any node may take the job over."""
    fraction: float | None = None
    running_status: str = ""
    error: JobError | None = None
    """The error that ended the job, or the one that hinders a continuous backup at present."""
    backed_up_us: int = 0
    """For a continuous backup, the latest time that is known to be restorable."""

    @property
    def is_finished(self) -> bool:
        return self.status not in (Status.RUNNING, Status.PAUSED)


decode_job: Final = msgspec.msgpack.Decoder(JobRecord).decode


def id_key(prefix: bytes, number: int) -> bytes:
    return prefix + number.to_bytes(8, "big")


def state_key(job_id: int, slot: int) -> bytes:
    return id_key(id_key(_JOB_STATE, job_id), slot)


def state_span(job_id: int, first_slot: int) -> tuple[bytes, bytes]:
    return state_key(job_id, first_slot), id_key(_JOB_STATE, job_id + 1)


async def allocate_id(kv: KV) -> int:
    """Return an id for a new job or schedule."""
    return await take_block(kv, _NEXT_ID, 1, 1)


def put_job(txn: Txn, record: JobRecord) -> None:
    prefix = FINISHED_JOBS if record.is_finished else ACTIVE_JOBS
    txn.put(id_key(prefix, record.id), msgspec.msgpack.encode(record))


async def read_active(view: ReadView, job_id: int) -> JobRecord | None:
    """Return the record of a running or paused job, or None. If `view` is a transaction, this locks the record."""
    (row,) = await view.get([id_key(ACTIVE_JOBS, job_id)], Lock.EXCLUSIVE)
    return None if row is None else decode_job(row)


async def read_job(view: ReadView, job_id: int) -> JobRecord | None:
    rows = await view.get([id_key(ACTIVE_JOBS, job_id), id_key(FINISHED_JOBS, job_id)])
    return next((decode_job(row) for row in rows if row is not None), None)


async def read_jobs(view: ReadView, now_us: int) -> list[JobRecord]:
    """Read the active jobs and then the finished ones that are still kept, each with the newest first."""
    found: list[JobRecord] = []
    for prefix in (ACTIVE_JOBS, FINISHED_JOBS):
        async for page in view.scan(prefix, prefix_end(prefix), reverse=True):
            found += [decode_job(row) for _, row in page]
    return [record for record in found if not _is_expired(record, now_us)]


async def read_active_details(view: ReadView, kind: type[T]) -> list[T]:
    """Read the details of all jobs that are running or paused."""
    found: list[T] = []
    async for page in view.scan(ACTIVE_JOBS, prefix_end(ACTIVE_JOBS)):
        rows = await view.get([state_key(decode_job(row).id, DETAILS_SLOT) for _, row in page])
        found += [msgspec.msgpack.decode(row, type=kind) for row in rows if row is not None]
    return found


async def read_last_backup(view: ReadView) -> JobRecord | None:
    """Return the record of the newest backup that succeeded, however old it is."""
    async for page in view.scan(FINISHED_JOBS, prefix_end(FINISHED_JOBS), reverse=True):
        for _, row in page:
            record = decode_job(row)
            if record.type is JobType.BACKUP and record.status is Status.SUCCEEDED:
                return record
    return None


def _is_expired(record: JobRecord, now_us: int) -> bool:
    return record.is_finished and record.finished_us < now_us - FINISHED_KEPT_US


async def prune_finished(kv: KV, now_us: int, read_needed_ids: Callable[[], Awaitable[set[int]]]) -> None:
    """Delete the records of finished jobs that are older than `FINISHED_KEPT_US`, a limited number per call.

    The record of the last good backup stays, so that its age remains known. So do those that `read_needed_ids` names.
    """
    keys: list[bytes] = []
    needed_ids = None
    async for page in kv.snapshot().scan(FINISHED_JOBS, prefix_end(FINISHED_JOBS)):
        expired_ids = [job.id for _, row in page if _is_expired(job := decode_job(row), now_us)]
        if not expired_ids:
            break
        if needed_ids is None:
            needed_ids = await read_needed_ids()
            if (backup := await read_last_backup(kv.snapshot())) is not None:
                needed_ids.add(backup.id)
        keys += [id_key(FINISHED_JOBS, job_id) for job_id in expired_ids if job_id not in needed_ids]
        if len(keys) >= _PRUNED_MAX:
            del keys[_PRUNED_MAX:]
            break

    async def delete(txn: Txn) -> None:
        for key in keys:
            txn.delete(key)
        await txn.commit()

    if keys:
        await run(kv, delete)


def mark_garbage(txn: Txn, indexes: Sequence[IndexLocation]) -> None:
    for index in indexes:
        txn.put(garbage_key(index), b"\x01")


async def end_job(
    txn: Txn, record: JobRecord, rules: JobRules, status: Status, now_us: int, error: JobError | None
) -> None:
    """End a job whose record the transaction has locked."""
    async for page in txn.scan(*state_span(record.id, GARBAGE_SLOT)):
        for key, row in page:
            if key == state_key(record.id, GARBAGE_SLOT) and status is not Status.SUCCEEDED:
                mark_garbage(txn, msgspec.msgpack.decode(row, type=list[IndexLocation]))
            txn.delete(key)
    if rules.protects_timestamp:
        txn.delete(job_protected_timestamp_key(record.id))
    txn.delete(id_key(ACTIVE_JOBS, record.id))
    record.status = status
    record.error = error
    record.running_status = ""
    record.modified_us = record.finished_us = now_us
    if status is Status.SUCCEEDED:
        record.fraction = 1.0
    if rules.keeps_record:
        put_job(txn, record)


def revoke_claim(txn: Txn, record: JobRecord, status: Status, now_us: int) -> None:
    """End the current run of a job whose record the transaction has locked, and leave it paused or free to adopt."""
    record.status = status
    record.modified_us = now_us
    record.running_status = ""
    record.node = record.expires_us = 0
    put_job(txn, record)
