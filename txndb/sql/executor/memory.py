"""The memory budget for the rows that statements hold, and the temporary files that they spill to.

Sorts, joins, aggregates and DISTINCT count their rows, roughly, in a `MemoryAccount`. If a statement or the whole node
exceeds its budget, they continue in a scratch file, which is deleted when they end.

Values are pickled, because only this process ever reads the file.
"""

from __future__ import annotations

import pickle
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from sys import getsizeof
from typing import Any, Final

from txndb.datum import Datum
from txndb.errors import sql_error
from txndb.memory import MemoryBudget, Reservation, Scratch
from txndb.sql.executor.sizes import BATCH_BYTES, rows_bytes, value_bytes
from txndb.sqlstate import SqlState

SPILL_BYTES_MIN: Final = 1024 * 1024
"""An operator that holds less than this does not spill, unless the statement's share is itself that small."""
PARTITIONS: Final = 32
PART_ROWS: Final = 1024
"""This many rows are written or read at once, which takes a millisecond or two."""
RESIDENT_BUDGETS: Final = 4
"""Rows that cannot be written out may take this many times the statement's budget."""
WIDE_BYTES: Final = 128

Ref = tuple[int, int]
"""The offset and length of a block in a scratch file."""


class MemoryAccount:
    """The memory and the scratch file of one operator, from its first row to its end."""

    __slots__ = ("_scratch", "_usage", "bytes")

    def __init__(self, usage: Reservation) -> None:
        self._usage = usage
        self._scratch: Scratch | None = None
        self.bytes = 0

    @property
    def budget(self) -> MemoryBudget:
        """The node's budget."""
        return self._usage.budget

    def add(self, size: int) -> bool:
        """Count `size` more bytes, and return whether the operator should spill."""
        usage = self._usage
        self.bytes += size
        return usage.resize(usage.spillable_bytes + size) and self.bytes >= min(
            SPILL_BYTES_MIN, usage.budget.statement_bytes // 4
        )

    def clear(self) -> None:
        """Release the counted bytes, after the rows were spilled or dropped."""
        if self.bytes:
            self._usage.resize(self._usage.spillable_bytes - self.bytes)
            self.bytes = 0

    async def write(self, rows: Any) -> Ref:
        """Append rows to the operator's scratch file."""
        if self._scratch is None:
            self._scratch = self._usage.budget.open_scratch()
        data = pickle.dumps(rows, 5)
        return await self._scratch.write(data), len(data)

    async def read(self, ref: Ref) -> Any:
        """Read rows that `write` stored."""
        assert self._scratch is not None
        return pickle.loads(await self._scratch.read(*ref))

    def __enter__(self) -> MemoryAccount:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Release the counted bytes and the scratch file. The account may be used again."""
        self.clear()
        if self._scratch is not None:
            self._scratch.close()
            self._scratch = None


class RowStore:
    """Rows that are read any number of times, in order, like PostgreSQL's tuplestore. Those beyond the budget are in
    the scratch file."""

    __slots__ = ("_hold", "refs", "rows")

    def __init__(self, hold: MemoryAccount) -> None:
        self._hold = hold
        self.rows: list[Any] = []
        """The first rows, which stay in memory."""
        self.refs: list[Ref] = []

    async def fill(self, batches: AsyncIterator[list[Any]], count: Callable[[int], None]) -> None:
        """Store all rows, and call `count` with the length of each batch."""
        full = False
        unwritten: list[Any] = []
        size = 0
        async for batch in batches:
            count(len(batch))
            if not full:
                self.rows += batch
                full = self._hold.add(rows_bytes(batch))
                continue
            unwritten += batch
            size += rows_bytes(batch)
            if size >= BATCH_BYTES or len(unwritten) >= PART_ROWS:
                self.refs.append(await self._hold.write(unwritten))
                unwritten = []
                size = 0
        if unwritten:
            self.refs.append(await self._hold.write(unwritten))

    async def batches(self, most: int) -> AsyncIterator[list[Any]]:
        """Yield all rows. Those in memory come `most` at a time."""
        for at in range(0, len(self.rows), most):
            yield self.rows[at : at + most]
        for ref in self.refs:
            yield await self._hold.read(ref)


class StatementRowStore(RowStore):
    """A `RowStore` that belongs to the whole statement, as for a CTE. It is released when the context drops it."""

    __slots__ = ()

    def release(self) -> None:
        """Give the memory and the file back."""
        self.rows = []
        self._hold.close()

    __del__ = release


class ResidentRows:
    """Enforces a memory limit on rows that an operator cannot spill to disk.

    The cheap size estimate counts a value once for each row that shares it, so it may be far too high to justify an
    error. Once it exceeds the limit, the large values are therefore measured exactly, each object once. Small values
    are ignored, because the limit on the number of rows already bounds them.
    """

    __slots__ = ("_bytes", "_estimate", "_limit", "_pending", "_seen", "_what")

    def __init__(self, budget: MemoryBudget, what: str) -> None:
        self._limit = RESIDENT_BUDGETS * budget.statement_bytes
        self._what = what
        self._estimate = self._bytes = 0
        self._pending: list[list[Any]] = []
        self._seen: set[int] = set()

    async def add(self, rows: list[Any], give_way: Callable[[int], Awaitable[None]]) -> None:
        """Count more rows, and raise 53200 if they are too large."""
        self._estimate += rows_bytes(rows)
        self._pending.append(rows)
        while self._estimate > self._limit and self._pending:
            self._count(batch := self._pending.pop())
            if self._bytes > self._limit:
                raise sql_error(
                    SqlState.OUT_OF_MEMORY,
                    f"out of memory: {self._what} takes more than {self._limit} bytes",
                    hint="Use fewer or narrower rows, or start the node with a higher --limit statement_memory_bytes.",
                )
            await give_way(len(batch))

    def _count(self, values: Iterable[Datum]) -> None:
        for value in values:
            if (size := getsizeof(value)) >= WIDE_BYTES:
                if id(value) in self._seen:
                    continue
                self._seen.add(id(value))
                self._bytes += size
            if isinstance(value, tuple | list | dict):
                self._count(value.values() if isinstance(value, dict) else value)


class Partitions:
    """Spilled rows, divided by the hashes of their keys into partitions that are processed one at a time."""

    def __init__(self, hold: MemoryAccount, level: int = 0) -> None:
        self._hold = hold
        self._level = level
        self._open: list[list[Any]] = [[] for _ in range(PARTITIONS)]
        self._bytes = [0] * PARTITIONS
        self.refs: list[list[Ref]] = [[] for _ in range(PARTITIONS)]

    async def add(self, key: Any, row: Any) -> None:
        """Add a row to the partition of its key."""
        number = hash((self._level, key)) % PARTITIONS
        part = self._open[number]
        part.append(row)
        self._bytes[number] += value_bytes(row)
        if len(part) >= PART_ROWS or self._bytes[number] >= BATCH_BYTES:
            self.refs[number].append(await self._hold.write(part))
            self._open[number] = []
            self._bytes[number] = 0

    async def finish(self) -> None:
        """Write the buffered rows, after the last `add`."""
        for number, part in enumerate(self._open):
            if part:
                self.refs[number].append(await self._hold.write(part))
        self._open = []
