"""DISTINCT: keeps the first row of each key, in input order, and spills to disk if the keys do not fit in memory."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Any

from txndb.sql.executor.codegen import Batch
from txndb.sql.executor.context import ExecContext
from txndb.sql.executor.memory import MemoryAccount, Partitions, Ref
from txndb.sql.executor.operators.base import Operator, Rows
from txndb.sql.executor.operators.sort import INPUT_ORDER, merged, written
from txndb.sql.executor.sizes import rows_bytes


class Distinct(Operator):
    """Emits the first row of each key. Once the budget is used up, the rows of new keys are spilled, partitioned by
    key. Each partition is deduplicated separately, and the results are merged back into input order."""

    input: Operator
    key: Batch

    async def batches(self, x: ExecContext) -> AsyncIterator[Rows]:
        with x.holding() as hold:
            seen: set[Any] = set()
            aside: Partitions | None = None
            turn = 0
            async for batch in self.input.batches(x):
                keys = await x.call(self.key, batch)
                if aside is not None:
                    for row, key in zip(batch, keys, strict=True):
                        turn += 1
                        if key not in seen:
                            await aside.add(key, (turn, key, row))
                    await x.yield_to_loop(len(batch))
                    continue
                kept: Rows = []
                for row, key in zip(batch, keys, strict=True):
                    if key not in seen:
                        seen.add(key)
                        kept.append(row)
                if hold.add(rows_bytes(kept)):
                    aside = Partitions(hold)
                if kept:
                    yield kept
            if aside is None:
                return
            seen.clear()
            hold.clear()
            await aside.finish()
            runs = [await written(_first(x, hold, refs), hold) for refs in aside.refs if refs]
            async for _, rows in merged(runs, INPUT_ORDER):
                yield rows


async def _first(
    x: ExecContext, hold: MemoryAccount, refs: list[Ref]
) -> AsyncIterator[tuple[list[list[Any]], Rows]]:
    """Yield the first row of each key of one partition, with its position in the input."""
    seen: set[Any] = set()
    for ref in refs:
        turns: list[Any] = []
        rows: Rows = []
        for turn, key, row in await hold.read(ref):
            if key not in seen:
                seen.add(key)
                turns.append(turn)
                rows.append(row)
        await x.yield_to_loop(len(rows))
        if rows:
            yield [turns], rows
