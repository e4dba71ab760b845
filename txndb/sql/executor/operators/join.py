"""Hash joins and nested loop joins."""

from __future__ import annotations

from collections.abc import AsyncIterator
from itertools import repeat
from typing import Any

from txndb.sql.executor.codegen import Batch
from txndb.sql.executor.context import PAUSE_ROWS, ExecContext
from txndb.sql.executor.memory import MemoryAccount, Partitions, Ref, RowStore
from txndb.sql.executor.operators.base import Operator, Rows
from txndb.sql.executor.operators.pairing import Candidates, Marks, Pairing
from txndb.sql.executor.operators.scan import FIRST_ROWS, GROWTH
from txndb.sql.executor.operators.sort import INPUT_ORDER, merged, written
from txndb.sql.executor.sizes import BATCH_BYTES, rows_bytes
from txndb.sql.plan.logical import JoinKind


class Join(Operator):
    """The base of joins of two inputs."""

    left: Operator
    right: Operator
    pairing: Pairing


class HashJoin(Join):
    """Hashes the right input and probes it with the left. A key is one value or a tuple; NULL matches nothing."""

    left_key: Batch
    right_key: Batch
    unread: bool = False
    """Whether the consumer only counts the rows, so that they may be empty tuples."""

    def batches(self, x: ExecContext) -> AsyncIterator[Rows]:
        return self._join(x, self.left.batches(x), self.right.batches(x))

    async def _join(
        self, x: ExecContext, lefts: AsyncIterator[Rows], rights: AsyncIterator[Rows]
    ) -> AsyncIterator[Rows]:
        pairing = self.pairing
        with x.holding() as hold:
            right: Rows = []
            async for batch in rights:
                right += batch
                if hold.add(rows_bytes(batch)):
                    async for rows in self._in_parts(x, hold, lefts, right, rights):
                        yield rows
                    return
            if not right and not pairing.keeps_unmatched_left:
                return
            table = HashTable()
            marks = pairing.new_marks()
            for at in range(0, len(right), PAUSE_ROWS):
                piece = right[at : at + PAUSE_ROWS]
                table.add(piece, await x.call(self.right_key, piece))
                await x.yield_to_loop(0)
            counts = (
                self.unread
                and table.is_unique
                and pairing.kind == JoinKind.INNER
                and pairing.condition is None
            )
            async for batch in lefts:
                keys = await x.call(self.left_key, batch)
                if counts:
                    yield [()] * sum(map(table.rows.__contains__, keys))
                    await x.yield_to_loop(0)
                    continue
                async for rows in pairing.join(x, batch, table.find(keys), marks):
                    yield rows
            if marks is not None:
                for at in range(0, len(right), PAUSE_ROWS):
                    if rest := pairing.rest(right[at : at + PAUSE_ROWS], marks):
                        yield rest
                    await x.yield_to_loop(PAUSE_ROWS)

    async def _in_parts(
        self,
        x: ExecContext,
        hold: MemoryAccount,
        batches: AsyncIterator[Rows],
        right: Rows,
        stream: AsyncIterator[Rows],
    ) -> AsyncIterator[Rows]:
        """Join a right input that exceeds the budget: partition both inputs by key, join each pair of partitions, and
        merge the results back into the order of the left input."""
        rights = Partitions(hold)
        lefts = Partitions(hold)
        pairing = self.pairing
        count = 0
        more: Rows | None = right
        while more is not None:
            for first in range(0, len(more), PAUSE_ROWS):
                piece = more[first : first + PAUSE_ROWS]
                for row, key in zip(piece, await x.call(self.right_key, piece), strict=True):
                    if key is not None or pairing.keeps_unmatched_right:
                        await rights.add(key, (count, key, row))
                    count += 1
                await x.yield_to_loop(len(piece))
            right.clear()
            hold.clear()
            more = await anext(stream, None)
        count = 0
        async for batch in batches:
            for row, key in zip(batch, await x.call(self.left_key, batch), strict=True):
                if key is not None or pairing.keeps_unmatched_left:
                    await lefts.add(key, (count, key, row))
                count += 1
            await x.yield_to_loop(len(batch))
        await rights.finish()
        await lefts.finish()
        runs = []
        for mine, others in zip(lefts.refs, rights.refs, strict=True):
            if mine or (others and pairing.keeps_unmatched_right):
                runs.append(await written(self._part(x, hold, mine, others, count), hold))
        async for _, rows in merged(runs, INPUT_ORDER):
            yield rows

    async def _part(
        self, x: ExecContext, hold: MemoryAccount, lefts: list[Ref], rights: list[Ref], count: int
    ) -> AsyncIterator[tuple[list[list[Any]], Rows]]:
        """Join one pair of spilled partitions. Yield the output rows with their left rows' input positions, as merge
        keys.

        Unmatched right rows get higher positions, so they come last.
        """
        table = HashTable()
        marks = self.pairing.new_marks()
        blocks = []
        for ref in rights:
            blocks.append(block := await hold.read(ref))
            table.add([row for _, _, row in block], [key for _, key, _ in block])
            await x.yield_to_loop(len(block))
        for ref in lefts:
            numbers: list[int] = []
            out: Rows = []
            for number, key, row in await hold.read(ref):
                async for rows in self.pairing.join(x, [row], table.find([key]), marks):
                    numbers += [number] * len(rows)
                    out += rows
                    if len(out) >= PAUSE_ROWS:
                        yield [numbers], out
                        numbers = []
                        out = []
            yield [numbers], out
        if marks is not None:
            for block in blocks:
                rest = [(count + n, one) for n, _, row in block for one in self.pairing.rest([row], marks)]
                yield [[number for number, _ in rest]], [row for _, row in rest]
                await x.yield_to_loop(len(block))


class HashTable:
    """Maps each key other than NULL to its right rows."""

    __slots__ = ("is_unique", "rows")

    def __init__(self) -> None:
        self.rows: dict[Any, Any] = {}
        """The right rows of each key: a one-item tuple if there is only one, which is cheaper to create, or else a
        list.
        """
        self.is_unique = True

    def add(self, rows: Rows, keys: list[Any]) -> None:
        """Add rows under their keys."""
        table = self.rows
        if self.is_unique:
            more = dict(zip(keys, zip(rows), strict=True))
            self.is_unique = len(more) == len(rows) and table.keys().isdisjoint(more.keys())
        if self.is_unique:
            table.update(more)
        else:
            for key, row in zip(keys, rows, strict=True):
                known = table.get(key)
                if known is None:
                    table[key] = (row,)
                elif type(known) is list:
                    known.append(row)
                else:
                    table[key] = [*known, row]
        table.pop(None, None)

    def find(self, keys: list[Any]) -> Candidates:
        """Return the rows of each key."""
        return list(map(self.rows.get, keys, repeat(())))


class BatchedJoin(HashJoin, kw_only=True):
    """A hash join that reruns its right input for each batch of left rows.

    The batch's join keys are passed as an array parameter, so that the right input can read only the matching rows.
    """

    slot: int
    values: Batch
    """Computes the first join key of left rows."""
    value_keys: Batch
    """Computes the hashable form of `values`."""
    stops_early: bool

    async def batches(self, x: ExecContext) -> AsyncIterator[Rows]:
        size = FIRST_ROWS if self.stops_early else 0
        async for batch in self.left.batches(x) if size else _gathered(self.left.batches(x)):
            while batch:
                rows = batch[: size or None]
                batch = batch[size or len(batch) :]
                size = min(size * GROWTH, PAUSE_ROWS)
                keys = await x.call(self.value_keys, rows)
                values = await x.call(self.values, rows)
                wanted = [
                    value for value in dict(zip(keys, values, strict=True)).values() if value is not None
                ]
                inner = x.with_outer((self.slot,), (wanted,))
                rights = self.right.batches(inner) if wanted else _streamed([])
                async for joined in self._join(x, _streamed(rows), rights):
                    yield joined


async def _streamed(rows: Rows) -> AsyncIterator[Rows]:
    yield rows


async def _gathered(batches: AsyncIterator[Rows]) -> AsyncIterator[Rows]:
    """Join small batches, so that the right input runs less often."""
    rows: Rows = []
    size = 0
    async for batch in batches:
        rows += batch
        size += rows_bytes(batch)
        if len(rows) >= PAUSE_ROWS // 4 or size >= BATCH_BYTES:
            yield rows
            rows = []
            size = 0
    yield rows


class LoopJoin(Join):
    """A nested loop join, which compares every left row with every right row."""

    async def batches(self, x: ExecContext) -> AsyncIterator[Rows]:
        pairing = self.pairing
        with x.holding() as hold:
            right = RowStore(hold)
            await right.fill(self.right.batches(x), x.hold)
            marks = pairing.new_marks()
            matched: list[set[int]] = []
            async for batch in self.left.batches(x):
                if not right.refs:
                    async for rows in pairing.join(x, batch, [right.rows] * len(batch), marks):
                        yield rows
                    continue
                for row in batch:
                    async for rows in pairing.join_one(x, row, _marking(right, marks, matched), marks):
                        yield rows
            if marks is not None:
                number = 0
                async for others in right.batches(PAUSE_ROWS):
                    if matched:
                        marks = {id(others[at]) for at in matched[number]}
                    number += 1
                    if rest := pairing.rest(others, marks):
                        yield rest
                    await x.yield_to_loop(len(others))


async def _marking(right: RowStore, marks: Marks | None, matched: list[set[int]]) -> AsyncIterator[Rows]:
    """Yield batches of spilled right rows, and record the positions of the matched rows in `matched`. Object ids
    cannot track matches across passes, because each pass creates new row objects.
    """
    number = 0
    async for others in right.batches(PAUSE_ROWS):
        yield others
        if marks is not None:
            if number == len(matched):
                matched.append(set())
            matched[number].update([at for at, row in enumerate(others) if id(row) in marks])
            marks.clear()
        number += 1
