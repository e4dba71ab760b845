"""The common parts of the operators that spill by hash partitions and still emit their rows in input order.

Each row is spilled as an entry with its position in the input and its key. The partitions are processed one at a time,
and their results are merged by position. A partition that is too large is divided again.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable
from itertools import count
from operator import itemgetter
from typing import Any

from txndb.memory.blocks import BlockRef
from txndb.sql.executor.codegen import Batch, Rows
from txndb.sql.executor.context import ExecContext
from txndb.sql.executor.operators.sort import INPUT_ORDER, Keys, merged, written
from txndb.sql.executor.spill.accounts import MemoryAccount, Partitions

Entries = list[tuple[int, Any, Any]]
"""The position, key and row of some input rows."""
Positioned = AsyncIterator[tuple[Keys, Rows]]
"""Batches of output rows in ascending order of their positions, which are the only sort key."""


async def entries_of(x: ExecContext, batches: AsyncIterator[Rows], key: Batch) -> AsyncIterator[Entries]:
    """Number the rows, and compute their keys."""
    position = 0
    async for batch in batches:
        yield list(zip(count(position), await x.call(key, batch), batch))
        position += len(batch)


async def divide(
    x: ExecContext, hold: MemoryAccount, batches: AsyncIterator[Entries], level: int
) -> list[list[BlockRef]]:
    """Spill entries, and return the blocks of each partition. Each `level` uses another hash function."""
    partitions = Partitions(hold, level)
    async for entries in batches:
        await partitions.extend(map(itemgetter(1), entries), entries)
        await x.yield_to_loop(len(entries))
    await partitions.finish()
    return partitions.refs


def positioned(entries: Entries) -> tuple[Keys, Rows]:
    """Return the positions and the rows of entries."""
    return [[position for position, _, _ in entries]], [row for _, _, row in entries]


async def in_input_order(hold: MemoryAccount, results: Iterable[Positioned]) -> Positioned:
    """Compute the result of each partition in turn, and merge them."""
    runs = [await written(result, hold) for result in results]
    async for piece in merged(runs, INPUT_ORDER):
        yield piece
