"""DISTINCT: keeps the first row of each key, in input order, and spills to disk if the keys do not fit in memory."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Any

from txndb.memory.blocks import BlockRef
from txndb.sql.executor.codegen import Batch
from txndb.sql.executor.context import ExecContext
from txndb.sql.executor.operators.base import Operator, Rows, over_given
from txndb.sql.executor.operators.partitioned import (
    Entries,
    Positioned,
    divide,
    entries_of,
    in_input_order,
    positioned,
)
from txndb.sql.executor.runs import Runs, at_least
from txndb.sql.executor.spill.accounts import MemoryAccount
from txndb.sql.executor.spill.sizes import HASH_ENTRY_BYTES, rows_bytes


class Distinct(Operator):
    """Emits the first row of each key. Once the budget is used up, the rows of new keys are spilled, partitioned by
    key. Each partition is deduplicated separately, and the results are merged back into input order."""

    input: Operator
    key: Batch

    async def collect_each(self, runs: Runs, enough: int | None) -> list[Rows]:
        return await over_given(self, runs, input=await self.input.collect_each(runs, at_least(enough)))

    async def batches(self, x: ExecContext) -> AsyncIterator[Rows]:
        with x.holding() as hold:
            seen: set[Any] = set()
            batches = self.input.batches(x)
            async for batch in batches:
                kept, size = _unseen(await x.call(self.key, batch), batch, seen)
                is_full = hold.add(size)
                if kept:
                    yield kept
                if is_full:
                    async for _, rows in _by_partition(x, hold, entries_of(x, batches, self.key), seen, 0):
                        yield rows


def _unseen(keys: list[Any], rows: list[Any], seen: set[Any]) -> tuple[list[Any], int]:
    """Add keys to `seen`. Return the first row of each new key, and the memory that the new keys take."""
    kept = []
    new_keys = []
    for key, row in zip(keys, rows, strict=True):
        if key not in seen:
            seen.add(key)
            new_keys.append(key)
            kept.append(row)
    return kept, rows_bytes(new_keys) + HASH_ENTRY_BYTES * len(kept)


async def _by_partition(
    x: ExecContext, hold: MemoryAccount, batches: AsyncIterator[Entries], seen: set[Any], level: int
) -> Positioned:
    """Yield the first row of each key that is not in `seen`, and empty that set."""
    unseen = ([entry for entry in entries if entry[1] not in seen] async for entries in batches)
    partitions = await divide(x, hold, unseen, level)
    seen.clear()
    hold.clear()
    async for piece in in_input_order(hold, (_first(x, hold, refs, level) for refs in partitions if refs)):
        yield piece


async def _first(x: ExecContext, hold: MemoryAccount, refs: list[BlockRef], level: int) -> Positioned:
    """Yield the first row of each key of one partition."""
    seen: set[Any] = set()
    batches = hold.read_all(refs)
    async for entries in batches:
        kept, size = _unseen([key for _, key, _ in entries], entries, seen)
        await x.yield_to_loop(len(entries))
        yield positioned(kept)
        if hold.add(size):
            async for piece in _by_partition(x, hold, batches, seen, level + 1):
                yield piece
    hold.clear()
