"""Data-modifying CTEs: several DML statements in one, none of which sees what the others write.

Each reads the tables as they were before the statement. Their writes are buffered until all have run; only the checks
for existing keys read the buffer.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence

from txndb.sql.executor.context import ExecContext
from txndb.sql.executor.modify.modify_table import ModifyTable
from txndb.sql.executor.operators.base import Rows
from txndb.sql.executor.transactions import CteWriteBuffer, full_txn
from txndb.sql.executor.writer import txn_of


async def run_with_ctes(
    x: ExecContext,
    changes: Sequence[tuple[int, ModifyTable]],
    run: Callable[[ExecContext], Awaitable[tuple[int, Rows]]],
) -> tuple[int, Rows]:
    """Run the CTEs in order, storing their RETURNING rows by number, and then `run`, the main statement."""
    txn = full_txn(txn_of(x))
    waiting = CteWriteBuffer(txn)
    x.txn = waiting
    try:
        for number, cte in changes:
            _, x.working[number] = await cte.run(x)
        outcome = await run(x)
    finally:
        x.txn = txn
    waiting.write()
    return outcome
