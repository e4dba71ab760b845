"""WITH RECURSIVE: each iteration runs over the rows that the previous one added."""

from __future__ import annotations

from collections.abc import AsyncIterator

from txndb.sql.executor.codegen import Batch
from txndb.sql.executor.context import PAUSE_ROWS, ExecContext
from txndb.sql.executor.operators.base import Operator, Rows
from txndb.sql.executor.spill.accounts import MemoryAccount
from txndb.sql.executor.spill.stores import RowStore, ValueSet, pieces_of


class Recursive(Operator):
    """Evaluates a recursive CTE: it runs `base` once, then `step` until that yields no new rows.

    `key` removes duplicates for UNION, and is None for UNION ALL. Rows are computed on demand, so a LIMIT ends an
    endless recursion, and also an endless iteration.
    """

    base: Operator
    step: Operator
    number: int
    key: Batch | None

    async def batches(self, x: ExecContext) -> AsyncIterator[Rows]:
        with x.holding() as hold:
            seen = ValueSet(hold)
            source = self.base.batches(x)
            previous: Rows | RowStore = []
            while True:
                added: Rows | RowStore = []
                while (batch := await self._next_batch(x, source, previous)) is not None:
                    new = batch if self.key is None else seen.keep_new(await x.call(self.key, batch), batch)
                    added = _extended(added, new, hold)
                    for piece in pieces_of(new, PAUSE_ROWS):
                        yield piece
                        # An iteration costs more than its few rows.
                        await x.yield_to_loop(max(len(piece), PAUSE_ROWS // 16))
                if not added:
                    return
                previous = added
                source = self.step.batches(x)

    async def _next_batch(
        self, x: ExecContext, source: AsyncIterator[Rows], working: Rows | RowStore
    ) -> Rows | None:
        """Read from an iteration. The working table is set only meanwhile, because the CTE may have other readers."""
        outer = x.working.get(self.number)
        x.working[self.number] = working
        try:
            return await anext(source, None)
        finally:
            x.working[self.number] = outer or []


def _extended(rows: Rows | RowStore, batch: Rows, hold: MemoryAccount) -> Rows | RowStore:
    """Return the rows of an iteration with one more batch. A single batch needs no store."""
    if not rows:
        return batch.copy()
    if not isinstance(rows, RowStore):
        first = rows
        rows = RowStore(hold)
        rows.extend(first)
    rows.extend(batch)
    return rows


class WorkingTable(Operator):
    """Emits the rows of the previous iteration."""

    number: int

    async def batches(self, x: ExecContext) -> AsyncIterator[Rows]:
        for batch in pieces_of(x.working[self.number], PAUSE_ROWS):
            yield batch
            await x.yield_to_loop(len(batch))
