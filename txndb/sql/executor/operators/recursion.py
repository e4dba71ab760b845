"""WITH RECURSIVE: each iteration runs over the rows that the previous one added."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Any

from txndb.sql.executor.codegen import Batch
from txndb.sql.executor.context import PAUSE_ROWS, ExecContext
from txndb.sql.executor.operators.base import Operator, Rows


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
        seen: dict[Any, None] = {}
        rows = await self._new(x, await self.base.collect(x), seen)
        while rows:
            for at in range(0, len(rows), PAUSE_ROWS):
                yield rows[at : at + PAUSE_ROWS]
            await x.yield_to_loop(PAUSE_ROWS // 16)  # an iteration costs more than its few rows
            outer = x.working.get(self.number)
            x.working[self.number] = rows
            try:
                made = await self.step.collect(x)
            finally:
                x.working[self.number] = outer or []
            rows = await self._new(x, made, seen)

    async def _new(self, x: ExecContext, rows: Rows, seen: dict[Any, None]) -> Rows:
        """Return the rows that no iteration has produced yet."""
        if self.key is None:
            return rows
        new: Rows = []
        for key, row in zip(await x.map(self.key, rows), rows, strict=True):
            if key not in seen:
                seen[key] = None
                new.append(row)
        x.hold(len(new))
        return new


class WorkingTable(Operator):
    """Emits the rows of the previous iteration."""

    number: int

    async def collect(self, x: ExecContext) -> Rows:
        return x.working[self.number]
