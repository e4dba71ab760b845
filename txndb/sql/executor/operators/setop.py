"""INTERSECT and EXCEPT, also where the inputs do not fit into memory."""

from __future__ import annotations

from collections import Counter
from collections.abc import AsyncIterator
from typing import Any

from txndb.sql.executor.codegen import Batch
from txndb.sql.executor.context import PAUSE_ROWS, ExecContext
from txndb.sql.executor.memory import MemoryAccount, Partitions, Ref, RowStore
from txndb.sql.executor.operators.base import Operator, Rows
from txndb.sql.executor.operators.sort import INPUT_ORDER, merged, written


class SetOperation(Operator):
    """Emits the left rows that INTERSECT or EXCEPT keeps, in their input order.

    Inputs that exceed the memory budget are partitioned by key on disk, and compared one partition at a time.
    """

    op: str
    all: bool
    left: Operator
    right: Operator
    key: Batch

    async def batches(self, x: ExecContext) -> AsyncIterator[Rows]:
        with x.holding() as hold:
            left = RowStore(hold)
            right = RowStore(hold)
            await left.fill(self.left.batches(x), x.hold)
            await right.fill(self.right.batches(x), x.hold)
            if left.refs or right.refs:
                lefts = await self._divide(x, hold, left)
                rights = await self._divide(x, hold, right)
                hold.clear()
                parts = zip(lefts, rights, strict=True)
                runs = [
                    await written(self._part(x, hold, mine, others), hold) for mine, others in parts if mine
                ]
                async for _, rows in merged(runs, INPUT_ORDER):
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

    async def _divide(self, x: ExecContext, hold: MemoryAccount, store: RowStore) -> list[list[Ref]]:
        """Spill the rows into hash partitions, each with its input position and key. Return each partition's blocks."""
        parts = Partitions(hold)
        turn = 0
        async for batch in store.batches(PAUSE_ROWS):
            for row, key in zip(batch, await x.call(self.key, batch), strict=True):
                await parts.add(key, (turn, key, row))
                turn += 1
            await x.yield_to_loop(len(batch))
        await parts.finish()
        store.rows = []
        return parts.refs

    async def _part(
        self, x: ExecContext, hold: MemoryAccount, lefts: list[Ref], rights: list[Ref]
    ) -> AsyncIterator[tuple[list[list[Any]], Rows]]:
        """Yield the result rows of one hash partition, with their positions in the left input."""
        counts = Counter[Any]()
        for ref in rights:
            counts.update(key for _, key, _ in await hold.read(ref))
            await x.yield_to_loop(PAUSE_ROWS)
        for ref in lefts:
            if kept := [(turn, row) for turn, key, row in await hold.read(ref) if self._remains(key, counts)]:
                yield [[turn for turn, _ in kept]], [row for _, row in kept]
            await x.yield_to_loop(PAUSE_ROWS)
