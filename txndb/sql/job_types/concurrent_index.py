"""The session's side of CREATE INDEX CONCURRENTLY: it runs each step of the build (`ddl.index_data.concurrent_index`)
in a transaction of its own.
"""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Final

import msgspec

from txndb.exceptions import LockTimeoutError, RetryError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.ids import make_timestamp
from txndb.sql.catalog.activity import IndexProgress
from txndb.sql.catalog.descriptors import TableDesc
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.index_data.concurrent_index import IndexBackfill
from txndb.sql.executor.routine_runtime import routines_of
from txndb.sql.jobs.claims import Claim
from txndb.sql.session.blocks.block import Block
from txndb.sql.session.configuration.timeouts import RetryDeadline
from txndb.sql.session.ddl_attempts import DdlAttempt, run_in_turn
from txndb.sql.session.ddl_context import ddl_context
from txndb.sql.session.session import Session

STEP_ROWS: Final = 1024
STEP_WAIT_US: Final = 50_000
ROW_WAIT_US: Final = 800_000
"""This is below the second after which a survey could take a writer for the victim of a deadlock with the build."""
YOUNGER_US: Final = 3_600_000_000


class IndexBuildDetails(msgspec.Struct, frozen=True):
    """The details of a job that builds indexes. Each index stores its own checkpoint."""

    indexes: list[tuple[int, int]]
    """The table id and index id of each index to build."""


async def build_indexes(
    session: Session, claim: Claim, details: IndexBuildDetails, lock_wait_us: int
) -> None:
    """Build the indexes one after the other. The transaction that makes the last one valid also ends the job."""
    for index in details.indexes:
        build = ConcurrentIndexBuild(session, *index, claim, ends_job=index == details.indexes[-1])
        await build.run(lock_wait_us)


async def resume_builds(session: Session, claim: Claim) -> None:
    details = await session.services.jobs.read_details(claim.id, IndexBuildDetails)
    await build_indexes(session, claim, details, session.services.kv.limits.internal_lock_wait_us)


class _AlreadyBuiltError(Exception):
    """Another session has finished the index."""


class ConcurrentIndexBuild:
    """The backfill and validation of one new index, which concurrent writers already keep up to date."""

    def __init__(
        self, session: Session, table_id: int, index_id: int, claim: Claim, *, ends_job: bool
    ) -> None:
        self._session = session
        self._claim = claim
        self._ends_job = ends_job
        self._transactions = session.transactions
        self._progress = IndexProgress(table_id, index_id)
        self._backfill: IndexBackfill | None = None
        self._rows = STEP_ROWS

    async def run(self, lock_wait_us: int) -> None:
        """Build the index until it is valid. After an error, the index stays partly built."""
        info = self._session.context.info
        progress = info.progress = self._progress
        self._claim.progress = lambda: (None, f"{progress.phase}, {progress.rows_done} rows done")
        try:
            while not await self._run_pass(lock_wait_us):
                self._progress.rows_done = 0
        except _AlreadyBuiltError:
            return
        finally:
            info.progress = None

    async def _run_pass(self, lock_wait_us: int) -> bool:
        """Backfill all rows and validate the index. Return whether it is complete."""
        self._progress.phase = "building index"
        done = False
        while not done:
            self._claim.check()
            done = await self._backfill_batch(lock_wait_us)
            await asyncio.sleep(0)
        self._progress.phase = "index validation: scanning table"
        filled = self._backfill
        assert filled is not None
        counted = await filled.is_complete(self._session.services.kv.snapshot())

        async def end(block: Block, attempt: DdlAttempt) -> bool:
            c, backfill = await self._open(block, attempt)
            complete = counted and backfill.table.primary.id == filled.table.primary.id
            backfill.end(c, complete=complete)
            await attempt.settle(c.catalog)
            if complete:
                block.catalog_use.set_catalog(c.catalog)
                await (self._claim.succeed_in if self._ends_job else self._claim.fence)(c.txn)
            return complete

        self._progress.phase = "waiting for old snapshots"
        return await self._transactions.autocommit(
            lambda block: run_in_turn(self._transactions, block, partial(end, block)),
            lock_wait_us=lock_wait_us,
        )

    async def _backfill_batch(self, lock_wait_us: int) -> bool:
        """Backfill one batch of rows, and return whether it was the last.

        The transaction pretends to be younger than every writer, so that it loses all lock conflicts and never aborts
        one. After a conflict the batch shrinks. A batch of one row runs with a normal priority, so that the build makes
        progress.
        """
        if self._rows == 1:
            done = await self._backfill_one_row(lock_wait_us)
        else:
            young = make_timestamp(self._session.services.kv.clock.time.now_us() + YOUNGER_US)
            block = self._transactions.new_block(age=(young, self._session.process_id.to_bytes(8, "big")))
            block.limit_waits(STEP_WAIT_US)
            try:
                done = await self._transactions.run_once(block, self._step)
            except (RetryError, LockTimeoutError):
                self._rows = max(1, self._rows // 4)
                return False
        self._rows = min(2 * self._rows, STEP_ROWS)
        return done

    async def _backfill_one_row(self, lock_wait_us: int) -> bool:
        """Wait for a row, and give up the step's locks at intervals instead of wounding a writer (rule Y6)."""
        deadline = RetryDeadline(lock_wait_us)
        age = None
        while True:
            block = self._transactions.new_block(age=age)
            age = block.write_txn("CREATE INDEX").age
            block.limit_waits(ROW_WAIT_US, ROW_WAIT_US // 2)
            try:
                return await self._transactions.run_once(block, partial(self._step, no_wound=True))
            except (RetryError, LockTimeoutError) as error:
                deadline.check_deadline(error)

    async def _step(self, block: Block, *, no_wound: bool = False) -> bool:
        c, backfill = await self._open(block)
        c.txn.waits.no_wound = no_wound
        with c.maintaining(backfill.table):
            self._progress.rows_done, done = await routines_of(c.env).entered(
                c.x, partial(backfill.step, c, self._rows), None
            )
        return bool(done)

    async def _open(
        self, block: Block, attempt: DdlAttempt | None = None
    ) -> tuple[DdlContext, IndexBackfill]:
        c = await ddl_context(self._session, block, "CREATE INDEX", attempt)
        table = c.catalog.by_id(self._progress.table_id)
        indexes = table.indexes if isinstance(table, TableDesc) else ()
        index = next((one for one in indexes if one.id == self._progress.index_id), None)
        if index is None or not isinstance(table, TableDesc):
            raise sql_error(
                SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE,
                "the index was dropped, or its table rewritten, while it was being built",
            )
        if index.valid:
            raise _AlreadyBuiltError
        if self._backfill is None or self._backfill.table is not table:
            self._backfill = IndexBackfill(c, table, index)
        return c, self._backfill
