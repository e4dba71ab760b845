"""Copies one table at the snapshot of a temporary slot (rule X22).

The rows are written in bounded transactions under *staged* index ids, which no descriptor names. The last transaction
gives the table those ids, and stores the snapshot's position. Each transaction is fenced, so no row can arrive after
an interrupted copy was discarded.

A table whose triggers fire is copied in one transaction instead, because their effects could not be discarded.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from functools import partial
from typing import Final

from txndb.exceptions import UnavailableError
from txndb.sql.catalog.descriptors import TableDesc, column_type
from txndb.sql.catalog.inheritance import table_of
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.copy.layout import Layout
from txndb.sql.copy.rows import RowBuffer, RowReader
from txndb.sql.ddl.context import DdlContext
from txndb.sql.executor.codegen import Rows
from txndb.sql.executor.context import ExecContext
from txndb.sql.executor.modify.modify_table import WRITTEN_ROWS_MAX
from txndb.sql.job_types.subscriptions.ownership import as_owner, run_deferred_as_owners
from txndb.sql.job_types.subscriptions.tables import (
    check_empty,
    fires_row_triggers,
    install_new_storage,
    schema_name_of,
    with_partitions,
)
from txndb.sql.job_types.subscriptions.target import Target
from txndb.sql.job_types.subscriptions.writing import TableWriter, run_as_statement
from txndb.sql.session.blocks.block import Block
from txndb.sql.session.ddl_context import ddl_context
from txndb.sql.session.session import Session
from txndb.sql.subscriptions.pgoutput import Relation
from txndb.sql.subscriptions.publisher import Publisher
from txndb.sql.subscriptions.state import Checkpoint, Member, Report, Skips
from txndb.sql.types.encodings import UTF8

TRANSACTION_ROWS: Final = 4096
TRANSACTION_BYTES: Final = 1024 * 1024
_TEXT_FORMAT: Final = Layout(
    csv=False, delimiter="\t", null="\\N", quote='"', escape='"', header=False, encoding=UTF8
)


class TableCopy:
    def __init__(
        self, session: Session, checkpoint: Checkpoint, report: Report, catalog: Catalog, table: TableDesc
    ) -> None:
        self._session = session
        self._transactions = session.transactions
        self._checkpoint = checkpoint
        self._report = report
        self._table = table
        self._schema_name = schema_name_of(catalog, table)
        self._originals = with_partitions(catalog, table)
        self._staged: list[TableDesc] = []
        self._compiled: tuple[object, Catalog, Target] | None = None
        """The stamp of a catalog, that catalog with the staged tables, and the target in it."""

    async def run(self, publisher: Publisher) -> None:
        transactions = self._transactions
        await transactions.autocommit(self._stage)
        slot_name = f"txndb_copy_{self._session.services.random_bytes(8).hex()}"
        snapshot_lsn = await publisher.begin_snapshot(slot_name)
        generated = [column.name for column in self._table.columns if column.generated is not None]
        relation = await publisher.start_table_copy(self._schema_name, self._table.name, generated)
        _, target = await transactions.autocommit(partial(self._compile, relation))
        batches = self._read(publisher, target)

        async def write_fenced(rows: Rows, block: Block) -> None:
            block.deferred.of_all = False  # The commit would look for the rows under the table's old ids.
            await self._write(relation, rows, block)
            await self._checkpoint.fence(block.write_txn("COPY"))

        async def copy_at_once(block: Block) -> Member:
            await self._lock_empty(block)
            async for rows in batches:
                await self._write(relation, rows, block)
            await run_deferred_as_owners(self._session, block)
            return await self._record(snapshot_lsn, block)

        if self._staged:
            async for rows in batches:
                await transactions.autocommit(partial(write_fenced, rows))
            member = await transactions.autocommit(partial(self._install, snapshot_lsn))
        else:
            member = await transactions.run_once(transactions.new_block(), copy_at_once)
        self._checkpoint.members[member.table_id] = member
        await publisher.end_snapshot(slot_name)

    def _check_unaltered(self, catalog: Catalog) -> None:
        if any(catalog.by_id(table.id) != table for table in self._originals):
            raise UnavailableError(f'table "{self._table.name}" was altered while it was being copied')

    async def _lock_empty(self, block: Block) -> DdlContext:
        c = await ddl_context(self._session, block, "COPY")
        self._check_unaltered(c.catalog)
        await check_empty(c.txn, c.catalog, self._table)
        return c

    async def _stage(self, block: Block) -> None:
        c = await self._lock_empty(block)
        if not fires_row_triggers(self._originals):
            self._staged = [await c.with_new_index_ids(table) for table in self._originals]
            await self._checkpoint.fence(c.txn)
            self._checkpoint.state.set_staged(
                c.txn, [index for table in self._staged for index in table.locations]
            )

    async def _compile(self, relation: Relation, block: Block) -> tuple[ExecContext, Target]:
        block.write_txn("COPY")
        catalog = await block.catalog_use.tracking_catalog()
        self._check_unaltered(catalog)
        if self._compiled is None or self._compiled[0] is not catalog.stamp:
            staging = catalog.tracking(None).with_changes(self._staged, ())
            with as_owner(self._session, block, self._table):
                target = Target(self._session, staging, table_of(staging, self._table.id), relation)
            self._compiled = catalog.stamp, staging, target
        _, staging, target = self._compiled
        return self._session.context.exec_context(block, staging, ()), target

    async def _read(self, publisher: Publisher, target: Target) -> AsyncIterator[Rows]:
        """Yield the rows in batches, and count each batch when the caller has written it."""
        column_types = list(map(column_type, target.columns))
        reader = RowReader(_TEXT_FORMAT, target.relation.columns, column_types, self._session.env)
        batch = RowBuffer(self._table.name)
        size_bytes = 0
        async for chunk in publisher.connection.copied_data():
            reader.feed(chunk, batch)
            size_bytes += len(chunk)
            if batch.rows and (len(batch.rows) >= TRANSACTION_ROWS or size_bytes >= TRANSACTION_BYTES):
                yield batch.rows
                self._report.copying_rows += len(batch.rows)
                batch.clear(len(batch.rows))
                size_bytes = 0
        reader.feed(b"", batch, last=True)
        if batch.rows:
            yield batch.rows
            self._report.copying_rows += len(batch.rows)

    async def _write(self, relation: Relation, rows: Rows, block: Block) -> None:
        x, target = await self._compile(relation, block)
        writer = TableWriter(target, x, Skips())
        for first in range(0, len(rows), WRITTEN_ROWS_MAX):
            insert = partial(writer.insert, rows[first : first + WRITTEN_ROWS_MAX])
            await run_as_statement(self._session, block, target, x, insert)
            await asyncio.sleep(0)

    async def _install(self, snapshot_lsn: int, block: Block) -> Member:
        c = await self._lock_empty(block)
        for table in self._originals:
            c.discard(table, *table.all_indexes)
        c.apply(self._staged)
        install_new_storage(block, c)
        return await self._record(snapshot_lsn, block)

    async def _record(self, snapshot_lsn: int, block: Block) -> Member:
        txn = block.write_txn("COPY")
        member = Member(
            self._table.id, needs_copy=False, snapshot_lsn=snapshot_lsn, copied_rows=self._report.copying_rows
        )
        await self._checkpoint.fence(txn)
        self._checkpoint.state.set_staged(txn, [])
        self._checkpoint.state.put(txn, member)
        return member
