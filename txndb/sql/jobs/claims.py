"""Claims on jobs. A claim is a node's lease on a job, through which it saves checkpoints and finishes the job.

Each claim has a number, which is stored as the job's `run`, and an expiry time that its node keeps extending. The
expiry only decides when another node may adopt (take over) the job. Safety rests on the number, which is a fencing
token: every change that a run makes reads the job's record in the same transaction, and fails if the job has been
claimed again, paused or ended (rule J1).
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Mapping
from contextlib import asynccontextmanager, suppress
from typing import Any, Final, Protocol, TypeVar

import msgspec

from txndb.exceptions import RetryError, TxndbError, best_effort
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.ids import Timestamp
from txndb.resources.duties import Alarm
from txndb.sql.jobs.records import (
    CLOCKS_APART_US,
    DETAILS_SLOT,
    FIRST_CHECKPOINT_SLOT,
    JobError,
    JobRecord,
    JobType,
    Status,
    end_job,
    id_key,
    put_job,
    read_active,
    read_job,
    revoke_claim,
    state_key,
    state_span,
)
from txndb.sql.jobs.rules import JobRules
from txndb.sql.jobs.schedule_health import ScheduleMonitor
from txndb.txn.api import KV, Txn
from txndb.txn.run import run

T = TypeVar("T")
RENEWALS_PER_CLAIM: Final = 5
RETRY_DELAY_MAX_US: Final = 60_000_000
RUNS_MAX: Final = 100
"""A job fails after this many runs, because it may itself be crashing the nodes that run it."""
INSTALLATIONS_CHANNEL: Final = "pg_cron"
"""The channel, in `NO_DATABASE`, that announces the installation of an extension that runs jobs."""
_ADOPTION_WAIT_US: Final = 1_000_000
_HAND_OVER_S: Final = 1.0
_OLDEST: Final = Timestamp(1)


class ClaimLostError(Exception):
    """This node may no longer work on the job, because it was taken over by another node, paused or ended."""


class JobHost(Protocol):
    """The node that runs jobs."""

    @property
    def node(self) -> int: ...
    @property
    def incarnation(self) -> int: ...
    def spawn(self, work: Coroutine[Any, Any, Any], name: str) -> asyncio.Task[Any]: ...


class JobRegistry:
    """A node's access to jobs: it acquires claims (leases on jobs) and tracks those that the node holds."""

    def __init__(self, kv: KV, host: JobHost, wall_us: Callable[[], int]) -> None:
        self.kv = kv
        self.host = host
        self.wall_us = wall_us
        self.claims: dict[int, Claim] = {}
        """The claims that are being renewed, by job id."""
        self.failed_count = 0
        self.failed_cron_run_count = 0
        self.cron_due_us: dict[int, int] = {}
        """When the earliest job of each installation of pg_cron is due, by the extension's id."""
        self.is_stopping = False
        """Whether the node is about to stop."""
        self._is_standby = False
        self.last_backup_us = math.nan
        """When the last good backup began. It is minus infinity if there is none, and NaN until that is known."""
        self.schedules = ScheduleMonitor()
        self.alarm = Alarm()
        """Makes the node look for jobs to take over and schedules that are due."""
        self.rules: Mapping[JobType, JobRules] = {}
        """The record of each type of job. The node's poller sets this."""

    def metrics(self) -> dict[str, float]:
        age_us = self.wall_us() - max([self.last_backup_us, *self.schedules.backed_up_times_us()])
        overdue_us = max([0, *(self.wall_us() - due_us for due_us in self.cron_due_us.values())])
        return {
            "txndb_jobs_running": len(self.claims),
            "txndb_jobs_failed_total": self.failed_count,
            "txndb_cron_runs_failed_total": self.failed_cron_run_count,
            "txndb_cron_overdue_seconds": overdue_us / 1e6,
            "txndb_backup_age_seconds": math.inf if age_us < -CLOCKS_APART_US else age_us / 1e6,
            **self.schedules.metrics(self.wall_us()),
        }

    def is_adoptable(self, record: JobRecord) -> bool:
        """Whether this node may take over a running job: the lease on it has expired, or is left from before this node
        restarted.
        """
        if self.is_stopping and self.rules[record.type].is_handed_over:
            return False
        is_stale = record.node == self.host.node and record.incarnation < self.host.incarnation
        is_free = is_stale or record.expires_us <= self.wall_us()
        return record.status is Status.RUNNING and is_free and not self.is_suspended(record)

    def is_suspended(self, record: JobRecord) -> bool:
        """Whether a job waits for the promotion of the cluster."""
        return self._is_standby and self.rules[record.type].waits_for_promotion

    def on_site_role(self, is_standby: bool) -> None:
        """Stop the runs that a demotion has made futile, or look for jobs that can go on after a promotion."""
        self._is_standby = is_standby
        for claim in self.claims.values():
            if self.is_suspended(claim.record):
                claim.interrupt()
        self.alarm.ring()

    def claim(self, record: JobRecord) -> Claim:
        """Assign the job to this node for a new run, and return the `Claim` (the lease on the job).

        This changes `record` in memory only. The claim is valid once the caller has stored the record.
        """
        record.run += 1
        record.node = self.host.node
        record.incarnation = self.host.incarnation
        record.modified_us = self.wall_us()
        record.expires_us = record.modified_us + self.kv.limits.job_claim_us
        return Claim(self, record)

    async def adopt(self, job_id: int) -> Claim | None:
        """Take over a job whose lease has expired, and return the new `Claim`.

        Return None if the job is not available after all, or if it has used up `RUNS_MAX` runs and is marked as failed.
        """

        async def take(txn: Txn) -> Claim | None:
            txn.waits.timeout_us = _ADOPTION_WAIT_US
            record = await read_active(txn, job_id)
            if record is None or not self.is_adoptable(record):
                return None
            claim: Claim | None = None
            if record.run < RUNS_MAX or not self.rules[record.type].has_run_limit:
                claim = self.claim(record)
                put_job(txn, record)
            else:
                error = JobError(
                    SqlState.PROGRAM_LIMIT_EXCEEDED,
                    f"the job was interrupted {RUNS_MAX} times",
                    record.running_status,
                )
                await self.end(txn, record, Status.FAILED, error)
            await txn.commit()
            self.failed_count += claim is None
            return claim

        return await run(self.kv, take)

    async def seize(self, job_id: int) -> Claim:
        """Take over a job, even if it is paused or another node runs it. Raise `ClaimLostError` if it has ended.

        The transaction has the highest lock priority, as in `set_status`.
        """

        async def take(txn: Txn) -> Claim:
            record = await read_active(txn, job_id)
            if record is None:
                raise ClaimLostError
            record.status = Status.RUNNING
            claim = self.claim(record)
            put_job(txn, record)
            await txn.commit()
            return claim

        claim = await run(self.kv, take, age=(_OLDEST, id_key(b"", job_id)))
        if (earlier := self.claims.get(job_id)) is not None:
            earlier.interrupt()
        return claim

    async def end(self, txn: Txn, record: JobRecord, status: Status, error: JobError | None = None) -> None:
        """End a job whose record the transaction has locked."""
        await end_job(txn, record, self.rules[record.type], status, self.wall_us(), error)

    async def set_status(self, job_id: int, status: Status, reason: str) -> JobRecord | None:
        """Cancel, pause or resume a job, whichever node runs it, and return its record. A finished job stays as it is.

        The transaction has the highest lock priority. So if the job's final transaction has locked the record and is
        waiting for something, it is aborted and cannot block this call.
        """

        async def change(txn: Txn) -> JobRecord | None:
            record = await read_active(txn, job_id)
            if record is None or record.status is status:
                return record
            if status is Status.CANCELED:
                await self.end(txn, record, status, JobError(SqlState.QUERY_CANCELED, reason))
            else:
                revoke_claim(txn, record, status, self.wall_us())
            await txn.commit()
            return record

        changed = await run(self.kv, change, age=(_OLDEST, id_key(b"", job_id)))
        return changed or await read_job(self.kv.snapshot(), job_id)

    def restart(self, job_id: int) -> None:
        """Stop this node's run of a job whose claim was revoked, and look for jobs to take over."""
        if (claim := self.claims.get(job_id)) is not None:
            claim.interrupt()
        self.alarm.ring()

    async def hand_over(self) -> None:
        """Release the claims that another node should take before this one stops. Best effort, with a timeout."""
        for claim in list(self.claims.values()):
            if self.rules[claim.record.type].is_handed_over:
                claim.interrupt()
                with suppress(TimeoutError):  # The claim also expires.
                    async with asyncio.timeout(_HAND_OVER_S):
                        await claim.release()

    async def read_details(self, job_id: int, kind: type[T]) -> T:
        """Read a job's parameters. Raise `ClaimLostError` if the job has ended."""
        (row,) = await self.kv.snapshot().get([state_key(job_id, DETAILS_SLOT)])
        if row is None:
            raise ClaimLostError
        return msgspec.msgpack.decode(row, type=kind)


class Claim:
    """This node's lease on a job, for one run. The job's work saves checkpoints and ends the job through it."""

    def __init__(self, registry: JobRegistry, record: JobRecord) -> None:
        self._registry = registry
        self._kv = registry.kv
        self.record = record
        """The record as it was when the job was claimed."""
        self.id = record.id
        self.run = record.run
        self.progress: Callable[[], tuple[float | None, str]] = lambda: (record.fraction, "")
        """A callback that returns the fraction done and a status text. Both are stored with each renewal of
        the claim.
        """
        self.annotate: Callable[[JobRecord], None] = lambda _record: None
        """A callback that makes further changes to the record with each renewal."""
        self._skips_renewal_until_us = 0
        self._is_lost = False
        self._scope: asyncio.Timeout | None = None
        self._committed_at = self._fenced_at = Timestamp(0)

    # --- fencing

    def _must_hold(self, record: JobRecord | None) -> JobRecord:
        if record is None or record.run != self.run or record.node != self._registry.host.node:
            raise ClaimLostError
        return record

    async def fence(self, txn: Txn) -> JobRecord:
        """Lock the job's record, so that the transaction commits only while this claim holds."""
        if self._fenced_at:
            txn.follow(self._fenced_at)
        return self._must_hold(await read_active(txn, self.id))

    async def fenced_timestamp(self) -> Timestamp:
        """Return a timestamp at which this claim was still valid, for writing a job's data outside of transactions.

        It is above the timestamps of earlier checkpoints and below those of all later runs. So a later run's data
        supersedes whatever is written at it, however late that write arrives (rule J4).
        """
        snapshot = self._kv.snapshot()
        if snapshot.fix() < self._committed_at:
            raise RetryError("the node's clock is behind the job's last checkpoint")
        self._must_hold(await read_active(snapshot, self.id))
        self._fenced_at = snapshot.fix()
        return self._fenced_at

    def check(self) -> None:
        """Raise if the claim is known to be lost. This ends useless work early, and is not needed for safety."""
        if self._is_lost:
            raise ClaimLostError

    async def update(self, change: Callable[[Txn, JobRecord], Awaitable[None] | None]) -> Timestamp:
        """Apply `change` in a transaction that commits only while this claim holds. It also renews the claim and stores
        the job's progress. Return the timestamp of the commit.
        """

        async def write(txn: Txn) -> Timestamp:
            record = await self.fence(txn)
            record.modified_us = self._registry.wall_us()
            record.expires_us = record.modified_us + self._kv.limits.job_claim_us
            record.fraction, record.running_status = self.progress()
            self.annotate(record)
            if (pending := change(txn, record)) is not None:
                await pending
            if not record.is_finished:
                put_job(txn, record)
            commit_ts = await txn.commit()
            self._committed_at = max(commit_ts, self._committed_at)
            return commit_ts

        return await run(self._kv, write)

    # --- checkpoints

    async def save_checkpoint(self, checkpoint: msgspec.Struct, number: int = 0) -> None:
        """Store a checkpoint in place of the one with the same number."""
        key = state_key(self.id, FIRST_CHECKPOINT_SLOT + number)
        row = msgspec.msgpack.encode(checkpoint)
        await self.update(lambda txn, _: txn.put(key, row))

    async def read_checkpoints(self, kind: type[T]) -> list[T]:
        """Read the checkpoints in the order of their numbers."""
        snapshot = self._kv.snapshot()
        self._must_hold(await read_active(snapshot, self.id))
        pages = snapshot.scan(*state_span(self.id, FIRST_CHECKPOINT_SLOT))
        return [msgspec.msgpack.decode(row, type=kind) async for page in pages for _, row in page]

    # --- the end of a run

    async def succeed_in(self, txn: Txn) -> None:
        """Mark the job as succeeded in `txn`, the transaction that makes its result visible, so that both happen
        atomically (rule J2).
        """
        await self._registry.end(txn, await self.fence(txn), Status.SUCCEEDED)

    async def end(self, error: TxndbError | None = None) -> None:
        """End the job as failed with the error, or as succeeded."""
        status, stored = (Status.FAILED, JobError.of(error)) if error else (Status.SUCCEEDED, None)
        await self.update(lambda txn, record: self._registry.end(txn, record, status, stored))
        self._registry.failed_count += error is not None

    async def release(self, error: TxndbError | None = None) -> None:
        """Give up the claim, so that any node can resume the job. After an error, that is delayed by a backoff that
        grows with the number of runs.
        """

        def clear(_txn: Txn, record: JobRecord) -> None:
            record.node = 0
            record.expires_us = 0
            record.running_status = f"retrying after: {JobError.of(error).message}" if error else ""
            if error:
                record.expires_us = record.modified_us + min(RETRY_DELAY_MAX_US, 250_000 << self.run)

        with best_effort(ClaimLostError):  # the claim also expires
            await self.update(clear)
        self._registry.alarm.ring()

    # --- renewal

    @asynccontextmanager
    async def renewing(self) -> AsyncIterator[None]:
        """Renew the claim while the body runs, and interrupt the body with `ClaimLostError` once it is lost."""
        claims = self._registry.claims
        claims[self.id] = self
        renewal = self._registry.host.spawn(self._renew(), f"claim of job {self.id}")
        try:
            async with asyncio.timeout(None) as self._scope:
                yield
        except TimeoutError:
            self.check()
            raise
        finally:
            self._scope = None
            renewal.cancel()
            if claims.get(self.id) is self:
                del claims[self.id]

    def interrupt(self) -> None:
        """Stop the work, because the claim is lost."""
        if not self._is_lost:
            self._is_lost = True
            if self._scope is not None:
                self._scope.reschedule(asyncio.get_running_loop().time())

    def skip_renewal(self) -> None:
        """Leave out the next renewal, because an update has just done its work, and another is likely to follow."""
        self._skips_renewal_until_us = self._registry.wall_us() + self._renewal_us * 3 // 2

    @property
    def _renewal_us(self) -> int:
        return self._kv.limits.job_claim_us // RENEWALS_PER_CLAIM

    async def _renew(self) -> None:
        while self._scope is not None:
            await asyncio.sleep(self._renewal_us / 1e6)
            if 0 < self._skips_renewal_until_us - self._registry.wall_us() <= 2 * self._renewal_us:
                continue
            with best_effort():  # the next renewal tries again
                try:
                    await self.update(lambda _txn, _record: None)
                except ClaimLostError:
                    record = await read_job(self._kv.snapshot(), self.id)
                    if record is None or (record.status, record.run) != (Status.SUCCEEDED, self.run):
                        self.interrupt()
                    return
