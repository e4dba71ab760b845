"""Long answers: rows that go to the client as they are read, at its pace, instead of all at once from memory.

The first rows are gathered up to `GATHERED_BYTES`. A query that ends before has a short answer, which costs nothing
more. Of a longer one the rest is read while the client takes it.

Invariants:
1. While rows are gathered nothing was sent, so that the query may yet be begun again in the server (rule K6); an error
   after that is the client's, 40001 too.
2. Inside a read-write transaction all its locks stood when the rows of a piece had been read (rule K4).
3. A snapshot of the answer's own is given back when the answer ends, and with the session at the latest.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from typing import Final

from txndb.errors import TxndbError
from txndb.sql.executor.operators.base import Rows
from txndb.sql.executor.sizes import rows_bytes
from txndb.sql.session.block import Block
from txndb.sql.session.guard import Guard
from txndb.sql.session.transactions import Transactions

GATHERED_BYTES: Final = 4 * 1024 * 1024
"""Roughly what the rows read before the first one is sent take in memory."""


class StreamingResult:
    """What is left of a query's rows after the first ones."""

    def __init__(
        self, block: Block, stream: AsyncIterator[Rows], guard: Guard, transactions: Transactions
    ) -> None:
        self.block = block
        self.first: Rows = []
        self.tag = ""
        """The command tag; right after the last row."""
        self.then: Callable[[], Awaitable[None]] | None = None
        """What its end does last: commit the transaction that it is the last statement of."""
        self._since_s = asyncio.get_running_loop().time()
        self._stream = stream
        self._guard = guard
        self._transactions = transactions
        self._own = False
        self._count = 0

    async def gather(self) -> bool:
        """Read the first rows; whether there may be more."""
        size = 0
        last: Rows = []
        async for batch in self._stream:
            if not last:  # mostly the only one
                self.first = last = batch
                continue
            if not size:
                self.first = list(last)
                size = rows_bytes(last)
            self.first += batch
            size += rows_bytes(batch)
            if size >= GATHERED_BYTES:
                self._count = len(self.first)
                await self._check()
                return True
        return False

    async def _check(self) -> None:
        self.block.check_lease()
        if self.block.txn is not None:
            await self.block.txn.check()

    def own_block(self) -> None:
        """The snapshot is this answer's alone."""
        self._own = True
        self._transactions.lend(self.block)

    async def _next(self) -> Rows | None:
        batch = await anext(self._stream, None)
        await self._check()
        return batch

    async def __aiter__(self) -> AsyncIterator[Rows]:
        transactions, run = self._transactions, self._guard.run
        try:
            while (batch := await run(self._next(), self._since_s)) is not None:
                self._count += len(batch)
                yield batch
        except TxndbError as error:
            raise await transactions.failed(await self.block.true_error(error)) from None
        if self.then is not None:
            await run(self.then(), self._since_s)
        elif self._own:
            self.block.grant_wishes()
        self.tag = f"SELECT {self._count}"

    async def close(self) -> None:
        """Nothing more is asked of it."""
        if isinstance(self._stream, AsyncGenerator):
            await self._stream.aclose()
        if self._own:
            self._own = False
            self.block.release()
            await self.block.released()
