"""The join on an OR of equalities, such as `l.sender = m.id OR l.receiver = m.id`.

The right rows are hashed once for each arm of the OR. A left row's candidates are those that any table has under
its keys, and the whole condition is then tested on them. The output is that of a nested loop, in the same order.

If the right rows do not fit in memory, each batch of left rows reads them once, and hashes only its own candidates. If
even those do not fit, it loops over them.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import AsyncIterator
from itertools import chain, compress
from typing import Any, NamedTuple

from txndb.sql.executor.codegen import Batch
from txndb.sql.executor.context import PAUSE_ROWS, ExecContext
from txndb.sql.executor.operators.base import Rows, over_given
from txndb.sql.executor.operators.join import Join, gathered, streamed
from txndb.sql.executor.runs import Runs, at_least
from txndb.sql.executor.spill.accounts import MemoryAccount
from txndb.sql.executor.spill.sizes import HASH_ENTRY_BYTES
from txndb.sql.executor.spill.stores import RowStore

Positions = dict[Any, list[int]]
"""The positions of the right rows that have each key."""


class Arm(NamedTuple):
    """The functions that compute the hash keys of one arm of the OR."""

    left_key: Batch
    right_key: Batch


class OrJoin(Join):
    """An INNER, LEFT, SEMI or ANTI join with a hash table for each arm."""

    arms: list[Arm]
    batch_params: dict[int, Batch]
    """The array parameters that the right input filters by, each with the function that computes its elements."""

    async def collect_each(self, runs: Runs, enough: int | None) -> list[Rows]:
        if self.batch_params:
            return await over_given(self, runs, left=await self.left.collect_each(runs, at_least(enough)))
        return await super().collect_each(runs, enough)

    async def batches(self, x: ExecContext) -> AsyncIterator[Rows]:
        if not self.batch_params:
            async for rows in self._join(x, self.left.batches(x), self.right.batches(x)):
                yield rows
            return
        async for batch in gathered(self.left.batches(x)):
            arrays = [
                [value for value in dict.fromkeys(await x.call(values, batch)) if value is not None]
                for values in self.batch_params.values()
            ]
            inner = x.with_outer(tuple(self.batch_params), tuple(arrays))
            rights = self.right.batches(inner) if any(arrays) else streamed([])
            async for rows in self._join(x, streamed(batch), rights, is_narrowed=True):
                yield rows

    async def _join(
        self,
        x: ExecContext,
        lefts: AsyncIterator[Rows],
        rights: AsyncIterator[Rows],
        *,
        is_narrowed: bool = False,
    ) -> AsyncIterator[Rows]:
        """Join two inputs. `is_narrowed` means that `rights` has only the candidates of `lefts`."""
        with x.holding() as row_memory, x.holding() as table_memory:
            right = RowStore(row_memory)
            await right.fill(rights)
            tables = None if right.refs else await self._hash(x, right, table_memory)
            async for batch in lefts if tables else gathered(lefts):
                if tables:
                    output = self._probe(x, batch, right.rows, tables)
                elif is_narrowed:
                    output = self._loop(x, batch, right)
                else:
                    output = self._join(x, streamed(batch), self._narrow(x, batch, right), is_narrowed=True)
                async for rows in output:
                    yield rows

    async def _hash(self, x: ExecContext, right: RowStore, memory: MemoryAccount) -> list[Positions] | None:
        """Return a table for each arm, or None if they do not fit in memory."""
        tables: list[Positions] = [defaultdict(list) for _ in self.arms]
        for first in range(0, len(right), PAUSE_ROWS):
            piece = right.rows[first : first + PAUSE_ROWS]
            for arm, table in zip(self.arms, tables, strict=True):
                if memory.add(2 * HASH_ENTRY_BYTES * len(piece)):  # Each entry also has a list.
                    memory.clear()
                    return None
                for position, key in enumerate(await x.call(arm.right_key, piece), first):
                    if key is not None:
                        table[key].append(position)
                await x.yield_to_loop(len(piece))
        return tables

    async def _probe(
        self, x: ExecContext, lefts: Rows, rights: Rows, tables: list[Positions]
    ) -> AsyncIterator[Rows]:
        found = [
            [table.get(key, ()) for key in await x.call(arm.left_key, lefts)]
            for arm, table in zip(self.arms, tables, strict=True)
        ]
        candidates: list[Rows] = []
        pair_count = 0
        for end, positions in enumerate(zip(*found, strict=True), 1):
            if sum(map(len, positions)) >= len(rights):  # Merging would save nothing.
                candidates.append(rights)
            else:
                candidates.append([rights[position] for position in sorted(set(chain(*positions)))])
            pair_count += len(candidates[-1])
            if pair_count >= PAUSE_ROWS or end == len(lefts):
                async for rows in self.pairing.join(x, lefts[end - len(candidates) : end], candidates):
                    yield rows
                candidates = []
                pair_count = 0

    async def _narrow(self, x: ExecContext, lefts: Rows, right: RowStore) -> AsyncIterator[Rows]:
        """Yield the right rows that are candidates of any of `lefts`."""
        wanted = [set(await x.call(arm.left_key, lefts)) - {None} for arm in self.arms]
        for piece in right.pieces(PAUSE_ROWS):
            matches = [
                map(keys.__contains__, await x.call(arm.right_key, piece))
                for arm, keys in zip(self.arms, wanted, strict=True)
            ]
            yield list(compress(piece, map(any, zip(*matches, strict=True))))
            await x.yield_to_loop(len(piece))

    async def _loop(self, x: ExecContext, lefts: Rows, right: RowStore) -> AsyncIterator[Rows]:
        for left in lefts:
            async for rows in self.pairing.join_one(x, left, right.batches(PAUSE_ROWS)):
                yield rows
