"""The fast path of COPY into a table that the same transaction has created or truncated.

No other transaction knows the index ids of such a table. So its rows need no locks and no lookup of their keys, and
they are stored as the data arrives, like the entries of a new index. The commit writes only the descriptor.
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


class BulkLoader:
    """A bulk loader that replaces the INSERT operator for one COPY."""

    def __init__(self, kv: KV, txn: Txn, insert: Insert) -> None:
        codec, self._constraints = insert.codec, insert.constraints
        indexes = (codec.primary, *codec.secondary)
        self._entries = NewEntries(codec, indexes, unique_violation)
        self.writer = IndexWriter(kv, txn, codec.table.index_ids)

    async def insert(self, rows: Rows, x: ExecContext) -> None:
        """Store more rows, or raise the error of the first one that fails."""
        if self._constraints.generate is not None:
            rows = await x.map(self._constraints.generate, rows)
        bad = await self._constraints.first_violation(rows, x)
        writes = self._entries.of(rows if bad is None else rows[: bad[0]])
        if bad is not None:
            bad[1].row = bad[0]
            raise bad[1]
        await self.writer.write(writes)


async def bulk_loader_for(block: Block, insert: Insert) -> BulkLoader | None:
    """Return a bulk loader if the table qualifies. It does not if there is a savepoint, which could not undo the rows,
    or an end-of-statement check, which could not see the rows in flight."""
    kv, txn, table = block.services.kv, block.txn, insert.codec.table
    if txn is None or block.base is None or block.savepoints or kv.version_in_use < Since.UNLOCKED_INGEST:
        return None
    if table.strategy or has_after_checks(table):  # a partitioned table routes its rows to partitions
        return None
    known = block.base.by_id(table.id)
    if isinstance(known, TableDesc) and not set(known.index_ids).isdisjoint(table.index_ids):
        return None
    for index in table.index_ids:
        start = index_prefix(*index)
        end = prefix_end(start)
        if not txn.can_push_down(start, end):  # the transaction has written there
            return None
        if [batch async for batch in txn.glance().scan(start, end, limit=1)]:
            return None
    return BulkLoader(kv, txn, insert)
