"""COPY into a table that its own transaction has made or emptied.

Nobody else knows the ids under which such a table keeps its rows. So they need no locks and no look for their keys,
and are stored while the data arrives, as the entries of a new index are: the commit writes the descriptor alone.
"""

from __future__ import annotations

from txndb.encoding.keys import index_prefix, prefix_end
from txndb.sql.catalog.descriptors import TableDesc
from txndb.sql.ddl.backfill import IndexWriter, NewEntries
from txndb.sql.executor.context import ExecContext
from txndb.sql.executor.dml import Insert
from txndb.sql.executor.operators.base import Rows
from txndb.sql.executor.writer import has_after_checks, unique_violation
from txndb.sql.session.block import Block
from txndb.txn.api import KV, Txn
from txndb.versions import Since


class FreshTable:
    """Takes the place of the INSERT in one COPY."""

    def __init__(self, kv: KV, txn: Txn, insert: Insert) -> None:
        codec, self._constraints = insert.codec, insert.constraints
        indexes = (codec.primary, *codec.secondary)
        self._entries = NewEntries(codec, indexes, unique_violation)
        self.writer = IndexWriter(kv, txn, codec.table.index_ids)

    async def insert(self, rows: Rows, x: ExecContext) -> None:
        """More rows; the error is that of the first one that fails."""
        if self._constraints.generate is not None:
            rows = await x.map(self._constraints.generate, rows)
        bad = await self._constraints.first_violation(rows, x)
        writes = self._entries.of(rows if bad is None else rows[: bad[0]])
        if bad is not None:
            bad[1].row = bad[0]
            raise bad[1]
        await self.writer.write(writes)


async def fresh_table(block: Block, insert: Insert) -> FreshTable | None:
    """The short way in, where there is one. A savepoint could not take the rows back, and whatever follows from a new
    row could not see those that are on their way."""
    kv, txn, table = block.services.kv, block.txn, insert.codec.table
    if txn is None or block.base is None or block.savepoints or kv.version_in_use < Since.UNLOCKED_INGEST:
        return None
    if table.strategy or has_after_checks(table):  # a partitioned table's rows go to others
        return None
    known = block.base.by_id(table.id)
    if isinstance(known, TableDesc) and not set(known.index_ids).isdisjoint(table.index_ids):
        return None
    for index in table.index_ids:
        start = index_prefix(*index)
        end = prefix_end(start)
        if not txn.can_push_down(start, end):  # it has written there
            return None
        if [batch async for batch in txn.glance().scan(start, end, limit=1)]:
            return None
    return FreshTable(kv, txn, insert)
