"""RESTORE before cluster version 9, which has no jobs."""

from __future__ import annotations

from typing import Protocol

from txndb.sql.backup.restore import Restore, assign_ids, moved_indexes
from txndb.sql.backup.selection import Selection
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.index_data.backfill import IndexWriter
from txndb.sql.session.blocks.block import Block
from txndb.sql.session.ddl_context import ddl_context
from txndb.sql.session.session import Session
from txndb.txn.gather import gather


class RestoreSteps(Protocol):
    """The parts of a restore that are the same with and without a job. `restore_job` implements them."""

    restore: Restore

    def select(self, here: Catalog) -> Selection: ...
    async def publish(
        self, block: Block, c: DdlContext, selection: Selection, ids: dict[int, int]
    ) -> None: ...


async def restore_without_job(session: Session, steps: RestoreSteps, block: Block) -> None:
    """Run a whole restore in the transaction of `block`."""
    context = await ddl_context(session, block, "RESTORE")
    selection = steps.select(context.catalog)
    ids = await assign_ids(selection, {}, context.new_storage_ids)
    if moved := moved_indexes(selection, ids):
        async with IndexWriter(context.kv, context.txn, context.pool, list(moved.values())) as writer:
            await writer.flush()
            await steps.restore.copy(moved, lambda pages: gather(list(map(context.txn.ingest, pages))))
    await steps.publish(block, context, selection, ids)
