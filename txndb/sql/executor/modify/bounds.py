"""Bounds the rows that a DML statement holds in memory before it writes them.

A statement reads all of its input first, so `transaction_bytes`, which counts writes, would refuse a far too large one
only after it has exhausted the node's memory.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from sys import getsizeof
from typing import Final

from txndb.errors import LimitError
from txndb.memory import MemoryBudget
from txndb.sql.executor.codegen import Batch, Row
from txndb.sql.executor.context import ExecContext
from txndb.sql.executor.operators.base import Operator, Rows
from txndb.sql.executor.sizes import rows_bytes, value_bytes

PIECE_ROWS: Final = 256
"""An UPDATE computes this many new rows between two checks of their size."""
SHARED_BYTES_MIN: Final = 1024
"""A value of this size counts once, however many rows contain it."""


class _BoundedRows:
    """A list of rows with a memory limit.

    It tracks a cheap estimate of the size, which may be far too high, and measures the rows exactly before it refuses
    any.
    """

    def __init__(self, x: ExecContext) -> None:
        self.rows: Rows = []
        self._x = x
        budget = x.budget or MemoryBudget()
        self._bytes_max = max(4 * budget.limits.transaction_bytes, budget.statement_bytes)
        self._measured_count = self._measured_bytes = self._estimated_bytes = 0
        self._wide_ids: set[int] = set()
        """The wide values that were measured. A join puts the same object into many rows."""

    async def add(self, batch: Rows) -> None:
        """Append rows, or raise 54000 if all rows then exceed the bound."""
        self.rows += batch
        self._estimated_bytes += rows_bytes(batch)
        if self._measured_bytes + self._estimated_bytes <= self._bytes_max:
            return
        self._estimated_bytes = 0
        while piece := self.rows[self._measured_count : self._measured_count + PIECE_ROWS]:
            self._measured_count += len(piece)
            self._measured_bytes += sum(map(self._measure, piece))
            await self._x.yield_to_loop(len(piece))
        if self._measured_bytes > self._bytes_max:
            raise LimitError(
                f"the rows that a statement changes may take at most {self._bytes_max} bytes of memory",
                hint="Change fewer rows at once.",
            )

    def _measure(self, row: Row) -> int:
        total = getsizeof(row)
        for value in row:
            if id(value) not in self._wide_ids:
                total += (size := value_bytes(value))
                if size >= SHARED_BYTES_MIN:
                    self._wide_ids.add(id(value))
        return total


class BoundedInput(Operator):
    """The input of a DML statement. Collecting more rows than the bound allows raises 54000."""

    input: Operator

    async def collect(self, x: ExecContext) -> Rows:
        collected = _BoundedRows(x)
        async for batch in self.input.batches(x):
            await collected.add(batch)
        return collected.rows

    def batches(self, x: ExecContext) -> AsyncIterator[Rows]:
        return self.input.batches(x)


def bounded(operator: Operator) -> Operator:
    """Wrap a DML statement's input in `BoundedInput` to limit its memory, unless it produces all its rows at once
    anyway.
    """
    return BoundedInput(operator) if operator.streams else operator


async def assign_bounded(assign: Batch, rows: Rows, x: ExecContext) -> Rows:
    """Compute the new rows of a large UPDATE, which may be much wider than the old ones."""
    new = _BoundedRows(x)
    for first in range(0, len(rows), PIECE_ROWS):
        await new.add(await x.call(assign, rows[first : first + PIECE_ROWS]))
        await x.yield_to_loop(0)
    return new.rows
