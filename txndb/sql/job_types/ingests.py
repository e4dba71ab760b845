"""Writes a job's rows into indexes that no descriptor names yet (rule J4)."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Collection
from contextlib import asynccontextmanager
from functools import partial

from txndb.encoding.locations import IndexLocation
from txndb.sql.backup.restore import Writes
from txndb.sql.catalog.descriptors import indexes_of
from txndb.sql.jobs.claims import Claim
from txndb.sql.jobs.records import mark_garbage, read_job
from txndb.sql.session.shared.services import SqlServices
from txndb.txn.api import KV, Txn
from txndb.txn.gather import gather
from txndb.txn.run import run

Ingest = Callable[[list[Writes]], Awaitable[None]]


@asynccontextmanager
async def ingesting(
    services: SqlServices, claim: Claim, indexes: Collection[IndexLocation]
) -> AsyncIterator[Ingest]:
    """Yield a function that ingests pages of rows into the indexes, and make all rows readable at the end."""
    try:
        yield partial(_ingest, services.kv, claim)
        await _finish(services.kv, indexes)
    except BaseException:
        services.host.spawn(_mark_late_rows(services, claim.id, indexes), f"late rows of job {claim.id}")
        raise


async def _ingest(kv: KV, claim: Claim, pages: list[Writes]) -> None:
    at = await claim.fenced_timestamp()
    txn = kv.begin()
    try:
        await gather([txn.ingest(writes, at) for writes in pages])
    finally:
        await txn.rollback()


async def _finish(kv: KV, indexes: Collection[IndexLocation]) -> None:
    txn = kv.begin()
    try:
        await txn.finish_ingest([span for index in indexes for span in index.spans])
    finally:
        await txn.rollback()


async def _mark_late_rows(services: SqlServices, job_id: int, indexes: Collection[IndexLocation]) -> None:
    """Mark the indexes that a job has ended without publishing as garbage again.

    The job's end has done so, but a slow run may have written more rows after the garbage collector finished.
    """
    snapshot = services.kv.snapshot()
    record = await read_job(snapshot, job_id)
    if record is None or not record.is_finished:
        return
    known = (await services.catalog_at(snapshot.fix())).descriptors

    async def mark(txn: Txn) -> None:
        mark_garbage(txn, [index for index in indexes if index not in indexes_of(known.get(index.table_id))])
        await txn.commit()

    await run(services.kv, mark)
