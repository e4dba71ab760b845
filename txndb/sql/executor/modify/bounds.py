"""Bounds the rows that a DML statement holds in memory before it writes them.

A statement reads all of its input first, so `transaction_bytes`, which counts writes, would refuse a far too large one
only after it has exhausted the node's memory.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Final

from txndb.errors import LimitError
from txndb.sql.executor.codegen import Batch
from txndb.sql.executor.context import ExecContext
from txndb.sql.executor.memory import Budget
from txndb.sql.executor.operators.base import Operator, Rows
from txndb.sql.executor.sizes import rows_bytes

PIECE_ROWS: Final = 256
"""An UPDATE computes this many new rows between two checks of their size."""


def _check(size: int, x: ExecContext) -> None:
    bytes_max = (x.budget or Budget()).modified_bytes
    if size > bytes_max:
        raise LimitError(
            f"the rows that a statement changes may take at most {bytes_max} bytes of memory",
            hint="Change fewer rows at once.",
        )


class BoundedInput(Operator):
    """The input of a DML statement. Collecting more rows than the bound allows raises 54000."""

    input: Operator

    async def collect(self, x: ExecContext) -> Rows:
        rows: Rows = []
        size = 0
        async for batch in self.input.batches(x):
            if rows:  # The first batch is small, and most statements have no other.
                size += rows_bytes(batch)
                _check(size, x)
            rows += batch
        return rows

    def batches(self, x: ExecContext) -> AsyncIterator[Rows]:
        return self.input.batches(x)


def bounded(operator: Operator) -> Operator:
    """Return an operator with the bound, unless it makes all of its rows at once."""
    return BoundedInput(operator) if operator.streams else operator


async def assign_bounded(assign: Batch, rows: Rows, x: ExecContext) -> Rows:
    """Compute the new rows of a large UPDATE, which may be much wider than the old ones."""
    new: Rows = []
    size = 0
    for first in range(0, len(rows), PIECE_ROWS):
        piece = await x.call(assign, rows[first : first + PIECE_ROWS])
        size += rows_bytes(piece)
        _check(size, x)
        new += piece
        await x.yield_to_loop(0)
    return new
