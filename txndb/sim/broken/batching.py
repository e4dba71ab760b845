"""Batches of statements: deliberately broken variants that tests must detect."""

from __future__ import annotations

import asyncio
from typing import Final

from txndb.sim.broken.variants import Variant
from txndb.sql.executor.by_key.access import Outcome
from txndb.sql.executor.writes.entries import row_writes
from txndb.sql.session.context import SessionContext
from txndb.sql.session.shortcuts.batching import batch
from txndb.sql.session.shortcuts.batching.batch import ReadBatch, StatementBatch, WriteBatch
from txndb.sql.session.shortcuts.batching.statement import BatchedStatement

_read = ReadBatch._execute
_write = WriteBatch._execute
_advance = WriteBatch._advance
_take_effect = WriteBatch._take_effect


async def _read_at_earlier_timestamp(self: ReadBatch) -> None:
    """Break rule B1: a batch of queries reuses the snapshot of an earlier batch that is under 0.1 seconds old.

    The queries can then miss writes that committed before they arrived.
    """
    block = self._block
    now_s = asyncio.get_running_loop().time()
    since_s, snapshot = vars(block.services).get("last_batch", (0.0, None))
    if snapshot is not None and now_s - since_s < 0.1:
        block.view = block.snapshot = snapshot
        block.catalog_use.snapshot = snapshot
    else:
        vars(block.services)["last_batch"] = now_s, block.snapshot
    await _read(self)


async def _answer_before_commit(self: WriteBatch) -> None:
    """Break rule B2: acknowledge the statements of a batch before the batch commits."""
    await _write(self)
    for statement in list(self._statements):
        self._remove(statement)
        statement.on_end(statement, True)


def _hide_earlier_writes(self: WriteBatch, statement: BatchedStatement, result: Outcome) -> None:
    """Break rule B2: the statements of a batch do not see the writes of those that have finished before them."""
    values = dict(self._read.values)
    _take_effect(self, statement, result)
    self._read.values.update(values)


def _keep_failed_writes(self: WriteBatch, statement: BatchedStatement) -> bool:
    """Break rule B3: keep the rows of a failed INSERT in its batch."""
    waits = _advance(self, statement)
    plan = statement.executable.by_key
    if statement.error is not None and plan is not None and plan.writer is not None:
        for row in statement.new_rows or ():
            self._txn.put_all(dict(row_writes(plan.writer.codec, row)))
    return waits


def _cancel_without_abort(self: StatementBatch, statement: BatchedStatement) -> None:
    """Break rule B4: report a batched statement as cancelled at once, but keep its writes."""
    if statement.wanted is None:
        self._send_alone(statement)
    else:
        self.stop()


VARIANTS: Final[dict[str, list[Variant]]] = {
    "B1": [Variant(ReadBatch, "_execute", _read_at_earlier_timestamp)],
    "B2": [Variant(WriteBatch, "_execute", _answer_before_commit)],
    "B2-order": [Variant(WriteBatch, "_take_effect", _hide_earlier_writes)],
    "B3": [Variant(WriteBatch, "_advance", _keep_failed_writes)],
    "B4": [Variant(StatementBatch, "interrupt", _cancel_without_abort)],
    "B4-catalog": [
        Variant(batch, "may_run", lambda found, block: True),
        Variant(SessionContext, "join_batch", lambda self, block: None),
    ],
}
