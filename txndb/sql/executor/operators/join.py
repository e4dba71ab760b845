"""Hash joins and nested loop joins."""

from __future__ import annotations

from collections.abc import AsyncIterator
from itertools import repeat
from typing import Any, Final

from txndb.memory.blocks import BlockRef
from txndb.primitives.datum import Datum
from txndb.sql.executor.codegen import Batch
from txndb.sql.executor.context import PAUSE_ROWS, ExecContext
from txndb.sql.executor.operators.base import Operator, Rows, collect_some, over_given
from txndb.sql.executor.operators.pairing import Candidates, Marks, Pairing
from txndb.sql.executor.operators.partitioned import (
    Entries,
    Positioned,
    divide,
    entries_of,
    in_input_order,
    positioned,
)
from txndb.sql.executor.operators.scan import FIRST_ROWS, GROWTH
from txndb.sql.executor.runs import Runs, at_least, one_by_one
from txndb.sql.executor.spill.accounts import MemoryAccount
from txndb.sql.executor.spill.sizes import BATCH_BYTES, HASH_ENTRY_BYTES, rows_bytes
from txndb.sql.executor.spill.stores import RowStore, pieces_of
from txndb.sql.plan.logical import JoinKind

AFTER_LEFT_ROWS: Final = 1 << 60


class Join(Operator):
    """The base of joins of two inputs."""

    left: Operator
    right: Operator
    pairing: Pairing

    async def collect_each(self, runs: Runs, enough: int | None) -> list[Rows]:
        right = await self.right.collect_each(runs, None)
        wanted = [rows or self.pairing.keeps_unmatched_left for rows in right]
        left = await collect_some(self.left, runs, wanted, at_least(enough))
        return await over_given(self, runs, left=left, right=right)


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
                if hold.add(rows_bytes(batch) + HASH_ENTRY_BYTES * len(batch)):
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

        async def all_rights() -> AsyncIterator[Rows]:
            for piece in pieces_of(right, PAUSE_ROWS):
                yield piece
            right.clear()
            hold.clear()
            async for piece in stream:
                yield piece

        lefts = entries_of(x, batches, self.left_key)
        rights = entries_of(x, all_rights(), self.right_key)
        async for _, rows in _SpilledJoin(x, hold, self.pairing).join(lefts, rights, 0):
            yield rows


class _SpilledJoin:
    """A Grace hash join. A partition that cannot be divided, because its rows share a key, is joined by a loop."""

    def __init__(self, x: ExecContext, hold: MemoryAccount, pairing: Pairing) -> None:
        self._x = x
        self._hold = hold
        self._pairing = pairing

    async def join(
        self, lefts: AsyncIterator[Entries], rights: AsyncIterator[Entries], level: int
    ) -> Positioned:
        pairing = self._pairing
        right_parts = await self._divide(rights, level, keeps_nulls=pairing.keeps_unmatched_right)
        left_parts = await self._divide(lefts, level, keeps_nulls=pairing.keeps_unmatched_left)
        is_divisible = sum(map(bool, right_parts)) > 1
        results = (
            self._partition(mine, others, level, is_divisible=is_divisible)
            for mine, others in zip(left_parts, right_parts, strict=True)
            if mine or (others and pairing.keeps_unmatched_right)
        )
        async for piece in in_input_order(self._hold, results):
            yield piece

    async def _divide(
        self, batches: AsyncIterator[Entries], level: int, *, keeps_nulls: bool
    ) -> list[list[BlockRef]]:
        wanted = (
            [entry for entry in entries if keeps_nulls or entry[1] is not None] async for entries in batches
        )
        return await divide(self._x, self._hold, wanted, level)

    async def _partition(
        self, lefts: list[BlockRef], rights: list[BlockRef], level: int, *, is_divisible: bool
    ) -> Positioned:
        hold = self._hold
        if (blocks := await self._load(rights)) is not None:
            result = self._by_hash(lefts, blocks)
        elif is_divisible:
            result = self.join(hold.read_all(lefts), hold.read_all(rights), level + 1)
        else:
            result = self._by_loop(lefts, rights)
        async for piece in result:
            yield piece
        hold.clear()

    async def _load(self, refs: list[BlockRef]) -> list[Entries] | None:
        """Read a partition, or return None if it does not fit in memory."""
        blocks = []
        for ref in refs:
            blocks.append(block := await self._hold.read(ref))
            if self._hold.add(rows_bytes(block) + HASH_ENTRY_BYTES * len(block)) and len(blocks) < len(refs):
                self._hold.clear()
                return None
        return blocks

    async def _by_hash(self, lefts: list[BlockRef], blocks: list[Entries]) -> Positioned:
        table = HashTable()
        marks = self._pairing.new_marks()
        for block in blocks:
            table.add([row for _, _, row in block], [key for _, key, _ in block])
            await self._x.yield_to_loop(len(block))
        async for entries in self._hold.read_all(lefts):
            positions: list[int] = []
            joined: Rows = []
            for position, key, row in entries:
                async for rows in self._pairing.join(self._x, [row], table.find([key]), marks):
                    positions += [position] * len(rows)
                    joined += rows
                    if len(joined) >= PAUSE_ROWS:
                        yield [positions], joined
                        positions = []
                        joined = []
            yield [positions], joined
        if marks is not None:
            for block in blocks:
                yield positioned(await self._rest(block, marks))

    async def _by_loop(self, lefts: list[BlockRef], rights: list[BlockRef]) -> Positioned:
        hold = self._hold
        marks = self._pairing.new_marks()
        matched = _MatchedRows()
        keys = {key async for block in hold.read_all(rights) for _, key, _ in block} - {None}

        async def candidates(wanted: Any) -> AsyncIterator[Rows]:
            for number, ref in enumerate(rights if wanted in keys else ()):
                block = await hold.read(ref)
                yield [row for _, key, row in block if key == wanted]
                if marks:
                    matched.take(number, [row for _, _, row in block], marks)

        async for entries in hold.read_all(lefts):
            for position, key, row in entries:
                async for rows in self._pairing.join_one(self._x, row, candidates(key), marks):
                    yield [[position] * len(rows)], rows
        for number, ref in enumerate(rights if marks is not None else ()):
            block = await hold.read(ref)
            yield positioned(await self._rest(block, matched.marks(number, [row for _, _, row in block])))

    async def _rest(self, block: Entries, marks: Marks) -> Entries:
        """Return the output that remains of some right rows, with positions that come after all left rows."""
        await self._x.yield_to_loop(len(block))
        return [
            (AFTER_LEFT_ROWS + position, key, output)
            for position, key, row in block
            for output in self._pairing.rest([row], marks)
        ]


class _MatchedRows:
    """Records which spilled right rows have matched, with a bit for each row of each block.

    `Marks` cannot do that across passes, because each pass creates new row objects.
    """

    def __init__(self) -> None:
        self._bits: dict[int, int] = {}

    def take(self, number: int, block: Rows, marks: Marks) -> None:
        """Record the marks of a block's rows, and clear them."""
        bits = sum(1 << index for index, row in enumerate(block) if id(row) in marks)
        self._bits[number] = self._bits.get(number, 0) | bits
        marks.clear()

    def marks(self, number: int, block: Rows) -> Marks:
        """Return the marks for a new copy of a block."""
        bits = self._bits.get(number, 0)
        return {id(row) for index, row in enumerate(block) if bits >> index & 1}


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
        async for batch in self.left.batches(x) if size else gathered(self.left.batches(x)):
            while batch:
                rows = batch[: size or None]
                batch = batch[size or len(batch) :]
                size = min(size * GROWTH, PAUSE_ROWS)
                wanted = self._wanted(x, rows)
                inner = x.with_outer((self.slot,), (wanted,))
                rights = self.right.batches(inner) if wanted else streamed([])
                async for joined in self._join(x, streamed(rows), rights):
                    yield joined

    def _wanted(self, x: ExecContext, rows: Rows) -> list[Datum]:
        x.work.rows += 2 * len(rows)
        keys = self.value_keys(rows, x.params, x.env)
        values = dict(zip(keys, self.values(rows, x.params, x.env), strict=True))
        return [value for value in values.values() if value is not None]

    async def collect_each(self, runs: Runs, enough: int | None) -> list[Rows]:
        lefts = await self.left.collect_each(runs, at_least(enough))
        wanted = list(map(self._wanted, runs, lefts))
        inner = [run.with_outer((self.slot,), (values,)) for run, values in zip(runs, wanted, strict=True)]
        rights = await collect_some(self.right, inner, wanted, None)
        return await one_by_one(
            runs, map(self._join, runs, map(streamed, lefts), map(streamed, rights)), None
        )


async def streamed(rows: Rows) -> AsyncIterator[Rows]:
    """Yield the rows as one batch."""
    yield rows


async def gathered(batches: AsyncIterator[Rows]) -> AsyncIterator[Rows]:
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
            await right.fill(self.right.batches(x))
            marks = pairing.new_marks()
            matched = _MatchedRows()
            async for batch in self.left.batches(x):
                if not right.refs:
                    async for rows in pairing.join(x, batch, [right.rows] * len(batch), marks):
                        yield rows
                    continue
                for row in batch:
                    async for rows in pairing.join_one(x, row, _marking(right, marks, matched), marks):
                        yield rows
            if marks is not None:
                for number, others in enumerate(right.pieces(PAUSE_ROWS)):
                    if right.refs:
                        marks = matched.marks(number, others)
                    if rest := pairing.rest(others, marks):
                        yield rest
                    await x.yield_to_loop(len(others))


async def _marking(right: RowStore, marks: Marks | None, matched: _MatchedRows) -> AsyncIterator[Rows]:
    """Yield batches of spilled right rows, and move their marks to `matched`."""
    for number, others in enumerate(right.pieces(PAUSE_ROWS)):
        yield others
        if marks:
            matched.take(number, others, marks)
