"""Streamed results: rows go to the client as they are read, at its pace, instead of being buffered in full.

The first rows are buffered, up to `GATHERED_BYTES`. A query that ends sooner is not streamed and has no extra cost.
Otherwise the remaining rows are read while the client consumes them.

Invariants:
1. Nothing is sent while the first rows are buffered, so the server can still retry the query (rule K6). Later errors go
   to the client, including 40001.
2. In a read-write transaction, the query succeeds only if all locks are confirmed after its last row (rule K4). Rows
   that were sent before a 40001 may be inconsistent, like those of a cursor. A confirmation lists every page that was
   locked, so one for each row batch would make the cost quadratic.
3. A snapshot that the result owns is released when the result ends, or at the latest with the session.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable
from typing import Final

from txndb.exceptions import TxndbError
from txndb.sql.executor.operators.base import Rows
from txndb.sql.executor.spill.sizes import rows_bytes
from txndb.sql.executor.spill.stores import RowStore
from txndb.sql.session.guard import Guard
from txndb.sql.session.running.execution import Execution

GATHERED_BYTES: Final = 4 * 1024 * 1024
"""The approximate memory for rows that are buffered before the first one is sent."""


class StreamingResult:
    """A query's result, whose rows after the first buffer are streamed."""

    def __init__(self, execution: Execution, guard: Guard) -> None:
        self.block = execution.block
        self.first: Rows = []
        self.tag = ""
        """The command tag, which is valid after the last row."""
        self.then: Callable[[], Awaitable[None]] | None = None
        """A callback to await after the last row. It is set if the transaction must commit after this statement."""
        self.on_success: Callable[[str], None] = lambda tag: None
        self.on_failure: Callable[[], None] = lambda: None
        self._since_s = asyncio.get_running_loop().time()
        self._execution = execution
        self._stream = execution.batches(to_the_end=True)
        self._guard = guard
        self._transactions = execution.transactions
        self._row_count = 0

    async def gather(self) -> bool:
        """Buffer the first rows, and return whether there may be more."""
        size = 0
        first_rows: Rows = []
        async for rows in self._stream:
            if not first_rows:  # usually the only row batch
                self.first = first_rows = rows
                continue
            if not size:
                self.first = list(first_rows)
                size = rows_bytes(first_rows)
            self.first += rows
            size += rows_bytes(rows)
            if size >= GATHERED_BYTES:
                self._row_count = len(self.first)
                self._execution.keep_open()
                return True
        return False

    async def _next_rows(self) -> Rows | None:
        rows = await anext(self._stream, None)
        if rows is None and self.block.txn is not None:
            await self.block.txn.check()
        return rows

    async def __aiter__(self) -> AsyncGenerator[Rows, None]:
        transactions = self._transactions
        run = self._guard.run
        try:
            while (rows := await run(self._next_rows(), self._since_s)) is not None:
                self._row_count += len(rows)
                yield rows
        except TxndbError as error:
            raise await transactions.failed(await self.block.error_to_report(error)) from None
        if self.then is not None:
            await run(self.then(), self._since_s)
        self.tag = f"SELECT {self._row_count}"
        self.on_success(self.tag)

    async def close(self) -> None:
        """Stop reading and release the stream."""
        self.on_failure()
        await self._stream.aclose()


class StoredResult:
    """The many rows of a statement that has run to its end, such as those of RETURNING. They may be in a file."""

    def __init__(self, tag: str, rows: RowStore, guard: Guard) -> None:
        self.tag = tag
        self.rows = rows
        self.then: Callable[[], Awaitable[None]] | None = None
        """A callback to await after the last row. It is set if the transaction must commit after this statement."""
        self.on_success: Callable[[str], None] = lambda tag: None
        self.on_failure: Callable[[], None] = lambda: None
        self._guard = guard
        self._since_s = asyncio.get_running_loop().time()

    async def __aiter__(self) -> AsyncGenerator[Rows, None]:
        for rows in self.rows.pieces():
            yield rows
            await asyncio.sleep(0)  # The statement may have committed, so nothing may cancel it now.
        if self.then is not None:
            await self._guard.run(self.then(), self._since_s)
        self.on_success(self.tag)

    async def close(self) -> None:
        """Drop the rows."""
        self.on_failure()
        self.rows.close()
