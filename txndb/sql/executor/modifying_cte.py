"""Data-modifying CTEs: several DML statements in one, none of which sees what the others write.

Each reads the tables as they were before the statement. Their writes are buffered until all have run; only the checks
for existing keys read the buffer.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence

from txndb.sql.executor.context import ExecContext
from txndb.sql.executor.modify.modify_table import ModifyTable
from txndb.sql.executor.operators.base import Rows
from txndb.txn.api import Lock, Txn


class CteWriteBuffer:
    """The part of a transaction's interface that DML needs. Writes are buffered until `write`."""

    def __init__(self, txn: Txn) -> None:
        self._txn = txn
        self.unlocked_view = txn.unlocked_view
        self.claim = txn.claim
        self.lock = txn.lock
        self.no_wound = txn.no_wound
        self.nowait_scope = txn.nowait_scope
        self.try_lock = txn.try_lock
        self.lock_mark = txn.lock_mark
        self.downgrade_locks = txn.downgrade_locks
        self._written: dict[bytes, bytes | None] = {}

    async def get(self, keys: Sequence[bytes], lock: Lock = Lock.SHARED) -> list[bytes | None]:
        """Read keys, with the buffered writes applied."""
        values = await self._txn.get(keys, lock)
        written = self._written
        return [written.get(key, value) for key, value in zip(keys, values, strict=True)]

    def put(self, key: bytes, value: bytes) -> None:
        self._written[key] = value

    def delete(self, key: bytes) -> None:
        self._written[key] = None

    def write(self) -> None:
        """Pass the buffered writes to the transaction."""
        for key, value in self._written.items():
            if value is None:
                self._txn.delete(key)
            else:
                self._txn.put(key, value)


async def run_with_ctes(
    x: ExecContext,
    changes: Sequence[tuple[int, ModifyTable]],
    run: Callable[[ExecContext], Awaitable[tuple[int, Rows]]],
) -> tuple[int, Rows]:
    """Run the CTEs in order, storing their RETURNING rows by number, and then `run`, the main statement."""
    txn = x.txn
    assert txn is not None  # DML always has a transaction
    waiting = CteWriteBuffer(txn)
    x.txn = waiting  # type: ignore[assignment]
    try:
        for number, cte in changes:
            _, x.working[number] = await cte.run(x)
        outcome = await run(x)
    finally:
        x.txn = txn
    waiting.write()
    return outcome
