"""INTERSECT and EXCEPT, also where the inputs do not fit into memory."""

from __future__ import annotations

from collections import Counter
from collections.abc import AsyncIterator
from typing import Any, Final

from txndb.memory.blocks import BlockRef
from txndb.sql.executor.codegen import Batch
from txndb.sql.executor.context import PAUSE_ROWS, ExecContext
from txndb.sql.executor.operators.base import Operator, Rows, over_given
from txndb.sql.executor.operators.partitioned import (
    Entries,
    Positioned,
    divide,
    entries_of,
    in_input_order,
    positioned,
)
from txndb.sql.executor.runs import Runs
from txndb.sql.executor.spill.accounts import MemoryAccount
from txndb.sql.executor.spill.sizes import HASH_ENTRY_BYTES, rows_bytes
from txndb.sql.executor.spill.stores import RowStore

LEVELS_MAX: Final = 6
"""Keys that still share a partition after this many divisions have equal hashes."""


class SetOperation(Operator):
    """Emits the left rows that INTERSECT or EXCEPT keeps, in their input order.

    Inputs that exceed the memory budget are partitioned by key on disk, and compared one partition at a time.
    """

    op: str
    all: bool
    left: Operator
    right: Operator
    key: Batch

    async def collect_each(self, runs: Runs, enough: int | None) -> list[Rows]:
        left = await self.left.collect_each(runs, None)
        return await over_given(self, runs, left=left, right=await self.right.collect_each(runs, None))

    async def batches(self, x: ExecContext) -> AsyncIterator[Rows]:
        with x.holding() as hold:
            left = RowStore(hold)
            right = RowStore(hold)
            await left.fill(self.left.batches(x))
            await right.fill(self.right.batches(x))
            if left.refs or right.refs:
                lefts = entries_of(x, left.batches(PAUSE_ROWS), self.key)
                rights = entries_of(x, right.batches(PAUSE_ROWS), self.key)
                del left, right  # Their memory is released as soon as they have been partitioned.
                async for _, rows in self._by_partition(x, hold, lefts, rights, 0):
                    yield rows
                return
            counts = Counter[Any]()
            async for batch in right.batches(PAUSE_ROWS):
                counts.update(await x.call(self.key, batch))
                await x.yield_to_loop(0)
            async for batch in left.batches(PAUSE_ROWS):
                pairs = zip(batch, await x.call(self.key, batch), strict=True)
                if rows := [row for row, key in pairs if self._remains(key, counts)]:
                    yield rows
                await x.yield_to_loop(0)

    def _remains(self, key: Any, counts: Counter[Any]) -> bool:
        """Return whether a left row with this key belongs in the result.

        `counts` has the number of right rows for each key, and is updated so that later duplicates get the correct
        answer.
        """
        count = counts.get(key, 0)
        remains = bool(count) == (self.op == "INTERSECT")
        if self.all and count:
            counts[key] = count - 1
        elif remains and not self.all:
            counts[key] = int(not count)  # So that later duplicates are left out.
        return remains

    async def _by_partition(
        self,
        x: ExecContext,
        hold: MemoryAccount,
        lefts: AsyncIterator[Entries],
        rights: AsyncIterator[Entries],
        level: int,
    ) -> Positioned:
        pairs = zip(await divide(x, hold, lefts, level), await divide(x, hold, rights, level), strict=True)
        results = (self._partition(x, hold, mine, others, level) for mine, others in pairs if mine)
        async for piece in in_input_order(hold, results):
            yield piece

    async def _partition(
        self, x: ExecContext, hold: MemoryAccount, lefts: list[BlockRef], rights: list[BlockRef], level: int
    ) -> Positioned:
        """Yield the result rows of one hash partition."""
        counts = await self._counts(x, hold, lefts, rights, may_give_up=level < LEVELS_MAX)
        if counts is None:
            hold.clear()
            async for piece in self._by_partition(
                x, hold, hold.read_all(lefts), hold.read_all(rights), level + 1
            ):
                yield piece
            return
        async for entries in hold.read_all(lefts):
            yield positioned([entry for entry in entries if self._remains(entry[1], counts)])
            await x.yield_to_loop(len(entries))
        hold.clear()

    async def _counts(
        self,
        x: ExecContext,
        hold: MemoryAccount,
        lefts: list[BlockRef],
        rights: list[BlockRef],
        *,
        may_give_up: bool,
    ) -> Counter[Any] | None:
        """Count the right rows of each left key, or return None if the keys do not fit in memory."""
        counts = Counter[Any]()
        async for entries in hold.read_all(lefts):
            new = {key: 0 for _, key, _ in entries if key not in counts}
            counts.update(new)
            if (
                hold.add(rows_bytes(list(new)) + HASH_ENTRY_BYTES * len(new))
                and len(counts) > 1
                and may_give_up
            ):
                return None
            await x.yield_to_loop(len(entries))
        async for entries in hold.read_all(rights):
            counts.update([key for _, key, _ in entries if key in counts])
            await x.yield_to_loop(len(entries))
        return counts
