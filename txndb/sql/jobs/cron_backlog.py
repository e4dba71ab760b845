"""What the scheduler of pg_cron has yet to write to its tables, because a user's transaction had locked them.

    BACKLOG + extension id + 1 + cron job id             a `DeferredStart`, for cron.job_schedule
    BACKLOG + extension id + 2 + cron job id + run id    a `DeferredRun`, for cron.job_run_details

No statement can lock these keys. An entry is deleted by the transaction that writes it to its table (rule J24).
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Final

import msgspec
from msgspec.msgpack import decode, encode

from txndb.encoding.keys import prefix_end
from txndb.sql.catalog.store import JOBS
from txndb.sql.jobs.records import id_key
from txndb.txn.api import Lock, ReadView, Txn

_BACKLOG: Final = JOBS + b"\x07"
_ID_BYTES: Final = 8


class DeferredStart(msgspec.Struct, frozen=True, kw_only=True):
    """The latest start of a job, which its row of cron.job_schedule does not reflect."""

    due_us: int
    started_us: int
    count: int
    """The number of starts that `run_count` lacks."""


class RunStart(msgspec.Struct, frozen=True, kw_only=True):
    """The columns of cron.job_run_details that are set when a run starts."""

    process_id: int
    database: str
    username: str
    command: str
    started_us: int


class RunEnd(msgspec.Struct, frozen=True, kw_only=True):
    """The columns of cron.job_run_details that are set when a run ends."""

    status: str
    message: str
    ended_us: int


class DeferredRun(msgspec.Struct, frozen=True, kw_only=True):
    """What the history lacks of one run."""

    run_id: int
    start: RunStart | None = None
    end: RunEnd | None = None


def _id_bytes(number: int) -> bytes:
    return number.to_bytes(_ID_BYTES, "big", signed=True)


def _job_id_after(prefix: bytes, key: bytes) -> int:
    return int.from_bytes(key.removeprefix(prefix)[:_ID_BYTES], "big", signed=True)


class Backlog:
    """The entries of one installation of pg_cron."""

    def __init__(self, extension_id: int) -> None:
        self._prefix = id_key(_BACKLOG, extension_id)
        self._starts = self._prefix + b"\x01"
        self._runs = self._prefix + b"\x02"

    async def is_empty(self, view: ReadView) -> bool:
        return not await _first_keys(view, self._prefix, prefix_end(self._prefix), 1)

    async def clear(self, txn: Txn, count: int) -> bool:
        """Delete at most `count` entries, and return whether that were all."""
        keys = await _first_keys(txn, self._prefix, prefix_end(self._prefix), count)
        for key in keys:
            txn.delete(key)
        return len(keys) < count

    # --- starts

    async def read_starts(self, view: ReadView) -> dict[int, DeferredStart]:
        """Return the deferred starts by the ids of their jobs."""
        return {
            _job_id_after(self._starts, key): decode(row, type=DeferredStart)
            async for page in view.scan(self._starts, prefix_end(self._starts))
            for key, row in page
        }

    async def read_start(self, view: ReadView, job_id: int) -> DeferredStart | None:
        (row,) = await view.get([self._starts + _id_bytes(job_id)], Lock.EXCLUSIVE)
        return None if row is None else decode(row, type=DeferredStart)

    def put_start(self, txn: Txn, job_id: int, start: DeferredStart) -> None:
        txn.put(self._starts + _id_bytes(job_id), encode(start))

    def delete_start(self, txn: Txn, job_id: int) -> None:
        txn.delete(self._starts + _id_bytes(job_id))

    # --- runs

    def _run_key(self, job_id: int, run_id: int) -> bytes:
        return self._runs + _id_bytes(job_id) + _id_bytes(run_id)

    async def jobs_with_runs(self, view: ReadView) -> AsyncIterator[int]:
        start = self._runs
        while keys := await _first_keys(view, start, prefix_end(self._runs), 1):
            job_id = _job_id_after(self._runs, keys[0])
            yield job_id
            start = prefix_end(self._runs + _id_bytes(job_id))

    async def read_runs(self, view: ReadView, job_id: int, count: int) -> list[DeferredRun]:
        """Return a job's oldest deferred runs."""
        prefix = self._runs + _id_bytes(job_id)
        pages = view.scan(prefix, prefix_end(prefix), limit=count)
        return [decode(row, type=DeferredRun) async for page in pages for _, row in page]

    async def read_run(self, view: ReadView, job_id: int, run_id: int) -> DeferredRun | None:
        (row,) = await view.get([self._run_key(job_id, run_id)], Lock.EXCLUSIVE)
        return None if row is None else decode(row, type=DeferredRun)

    def put_run(self, txn: Txn, job_id: int, run: DeferredRun) -> None:
        txn.put(self._run_key(job_id, run.run_id), encode(run))

    def delete_run(self, txn: Txn, job_id: int, run_id: int) -> None:
        txn.delete(self._run_key(job_id, run_id))

    async def prune_runs(self, txn: Txn, job_id: int, kept_count: int) -> None:
        """Keep a job's last `kept_count` deferred runs, and the end of one that the history shows as running."""
        for run in (await self.read_runs(txn, job_id, 2 * kept_count))[:-kept_count]:
            if run.start is not None:
                self.delete_run(txn, job_id, run.run_id)


async def _first_keys(view: ReadView, start: bytes, end: bytes, count: int) -> list[bytes]:
    return [key async for page in view.scan(start, end, limit=count) for key, _ in page]
