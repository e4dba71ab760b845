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

    `key` removes duplicates for UNION, and is None for UNION ALL. Iterations run on demand, so a LIMIT ends an endless
    recursion.
    """

    base: Operator
    step: Operator
    number: int
    key: Batch | None

    async def batches(self, x: ExecContext) -> AsyncIterator[Rows]:
        with x.holding() as hold:
            seen = ValueSet(hold)
            rows = await self._new_rows(x, self.base, hold, seen)
            while rows:
                for batch in pieces_of(rows, PAUSE_ROWS):
                    yield batch
                    # An iteration costs more than its few rows.
                    await x.yield_to_loop(max(len(batch), PAUSE_ROWS // 16))
                outer = x.working.get(self.number)
                x.working[self.number] = rows
                try:
                    rows = await self._new_rows(x, self.step, hold, seen)
                finally:
                    x.working[self.number] = outer or []

    async def _new_rows(
        self, x: ExecContext, source: Operator, hold: MemoryAccount, seen: ValueSet
    ) -> Rows | RowStore:
        """Return the rows of `source` that no iteration has produced yet. A single batch needs no store."""
        first: Rows = []
        store = None
        async for batch in source.batches(x):
            new = batch if self.key is None else seen.keep_new(await x.call(self.key, batch), batch)
            if not first:
                first = new
                continue
            if store is None:
                store = RowStore(hold)
                store.extend(first)
            store.extend(new)
        return store or first


class WorkingTable(Operator):
    """Emits the rows of the previous iteration."""

    number: int

    async def batches(self, x: ExecContext) -> AsyncIterator[Rows]:
        for batch in pieces_of(x.working[self.number], PAUSE_ROWS):
            yield batch
            await x.yield_to_loop(len(batch))
