"""A sort that never blocks the event loop for long, and spills to sorted runs beyond the budget.

In memory, a sample of the keys gives pivots that divide the rows into buckets ("shares") of a few thousand. Each is
sorted by one call of a few milliseconds, unless OFFSET skips it. Beyond the budget, the rows in memory are written to a
scratch file as a sorted run.

To merge runs, all rows below a common pivot are taken from every run and sorted together. Python's sort finds the runs
among them, and so needs little more than one comparison a row. Rows that equal the pivot are emitted run by run, which
keeps the sort stable. One block of each run is in memory, so many runs are merged in several passes.
"""

from __future__ import annotations

import asyncio
from bisect import bisect_left, bisect_right
from collections.abc import AsyncIterator, Callable, Sequence
from heapq import nlargest, nsmallest
from itertools import pairwise
from typing import Any, Final

from txndb.memory.blocks import BlockRef
from txndb.primitives.datum import Datum
from txndb.sql.executor.codegen import Batch, BoundedBatch, Row
from txndb.sql.executor.context import ExecContext
from txndb.sql.executor.operators.base import Operator, Rows, over_given
from txndb.sql.executor.runs import Runs, at_least, mapped
from txndb.sql.executor.spill.accounts import PART_ROWS, MemoryAccount
from txndb.sql.executor.spill.sizes import BATCH_BYTES, rows_bytes
from txndb.sql.types import EvalContext
from txndb.sql.types.ordering import Reversed

SHARE_ROWS: Final = 4096
"""The usual size of a bucket. One call sorts up to twice as many rows, in about ten milliseconds with two text keys."""
SAMPLES: Final = 16
"""The number of keys sampled for each bucket."""
SAMPLE_STRIDE: Final = 0x9E3779B1
"""A large prime that is the step between sampled rows, so that a periodic pattern in the input cannot bias
the sample.
"""
MERGED_AT_ONCE: Final = 4096
MERGED_RUNS_MAX: Final = 48
MERGED_BYTES_MAX: Final = 8 * 1024 * 1024
"""The size of the blocks that a merge holds, unless two blocks are larger."""
FREED_AT_ONCE: Final = 32_768
KEY_BYTES: Final = 100
"""The memory of a row's sort key, without the values that were computed for it."""
Keys = list[list[Any]]
"""The sort keys of some rows, column by column: one list of values for each ORDER BY item."""


class Order:
    """A sort order, with one (descending, NULLs first) pair for each ORDER BY item.

    Rows are ordered by one stable sort, called a pass, for each item, from the last item to the first. Each pass then
    compares plain values (None for NULL), which Python does several times as fast as tuples.
    """

    def __init__(self, passes: Sequence[tuple[bool, bool]]) -> None:
        self.passes = tuple(passes)

    def arrange(self, keys: Keys, count: int) -> list[int]:
        """Return the indexes of `count` rows in sorted order."""
        order = list(range(count))
        for values, (descending, nulls_first) in zip(reversed(keys), reversed(self.passes), strict=True):
            if None in values:
                null = (0 if nulls_first != descending else 2, 0)
                values = [null if value is None else (1, value) for value in values]
            order.sort(key=values.__getitem__, reverse=descending)
        return order

    def first(self, keys: Keys, rows: int, count: int) -> list[int]:
        """Return the indexes of the first `count` rows in sorted order."""
        if len(keys) == 1 and count * 8 < rows and None not in keys[0]:
            choose = nlargest if self.passes[0][0] else nsmallest
            return choose(count, range(rows), key=keys[0].__getitem__)
        return self.arrange(keys, rows)[:count]

    def whole(self, keys: Keys, at: int) -> Any:
        """Return a single comparable key that combines all ORDER BY values of the row at index `at`."""
        parts: list[Any] = []
        for values, (descending, nulls_first) in zip(keys, self.passes, strict=True):
            value = values[at]
            if value is None:
                parts += (0 if nulls_first else 2, 0)
            else:
                parts += (1, Reversed(value) if descending else value)
        return parts

    def before(self, keys: Keys, pivot: Any, low: int, high: int) -> int:
        """Return the index of the first row that is not less than the pivot."""
        return bisect_left(range(high), pivot, low, high, key=lambda at: self.whole(keys, at))

    def upto(self, keys: Keys, pivot: Any, low: int, high: int) -> int:
        """Return the index of the first row that is greater than the pivot."""
        return bisect_right(range(high), pivot, low, high, key=lambda at: self.whole(keys, at))


INPUT_ORDER: Final = Order([(False, False)])
"""The order by one number, which is a row's position in the input."""


async def in_order(
    order: Order, keys: Keys, places: Sequence[int], skip: int = 0
) -> AsyncIterator[Sequence[int]]:
    """Sort the row indexes `places` by their `keys`, and yield them in chunks, omitting the first `skip`.

    Each chunk takes only a few milliseconds to sort, so the event loop is not blocked.
    """
    if not keys:  # no sort keys remain, so all rows tie
        for at in range(skip, len(places), SHARE_ROWS):
            yield places[at : at + SHARE_ROWS]
            await asyncio.sleep(0)
        return
    if len(places) <= 2 * SHARE_ROWS:
        found = order.arrange([[values[i] for i in places] for values in keys], len(places))
        yield [places[i] for i in found[skip:]]
        return
    rest = Order(order.passes[1:])
    for share, equal in await _shares(order.passes[0], keys[0], places):
        if len(share) <= skip:
            skip -= len(share)
            continue
        sorting = in_order(rest, keys[1:], share, skip) if equal else in_order(order, keys, share, skip)
        async for piece in sorting:
            yield piece
        await asyncio.sleep(0)
        skip = 0


async def _shares(
    way: tuple[bool, bool], values: list[Any], places: Sequence[int]
) -> list[tuple[list[int], bool]]:
    """Divide row indexes into buckets around sampled pivots, as in a sample sort.

    Return the buckets in sort order, each with a flag for whether all its values are equal. Values that equal a pivot
    get a bucket of their own, which ensures that every other bucket is smaller than the input.
    """
    count = len(places)
    looked_at = [values[places[i * SAMPLE_STRIDE % count]] for i in range(SAMPLES * (count // SHARE_ROWS))]
    sample = sorted([value for value in looked_at if value is not None])[SAMPLES // 2 :: SAMPLES]
    pivots = sample[:1] + [value for before, value in pairwise(sample) if before < value]
    shares: list[list[int]] = [[] for _ in range(2 * len(pivots) + 1)]
    nulls: list[int] = []
    pivot = [*pivots, None].__getitem__
    for at in range(0, count, SHARE_ROWS):
        for place in places[at : at + SHARE_ROWS]:
            value = values[place]
            if value is None:
                nulls.append(place)
            else:
                number = bisect_left(pivots, value)
                shares[2 * number + (pivot(number) == value)].append(place)
        await asyncio.sleep(0)
    divided = [(share, number % 2 == 1) for number, share in enumerate(shares)]
    descending, nulls_first = way
    if descending:
        divided.reverse()
    divided.insert(0 if nulls_first else len(divided), (nulls, True))
    return divided


class Run:
    """A sorted run. One block of it is in memory, and any others are in the scratch file."""

    __slots__ = ("at", "block_bytes", "hold", "keys", "refs", "rows")

    def __init__(
        self, keys: Keys, rows: Rows, hold: MemoryAccount | None = None, refs: list[BlockRef] | None = None
    ) -> None:
        self.keys = keys
        self.rows = rows
        self.hold = hold
        self.refs = refs or []
        """The blocks that follow, in reverse order."""
        self.at = 0
        self.block_bytes = 0
        """The memory of the largest block."""

    async def fill(self) -> bool:
        """Load the next block if this one is used up; return whether there is another row."""
        if self.at < len(self.rows):
            return True
        if not self.refs:
            self.keys = []
            self.rows = []
            return False
        assert self.hold is not None
        self.keys, self.rows = await self.hold.read(self.refs.pop())
        self.at = 0
        return True


async def merged(runs: list[Run], order: Order) -> AsyncIterator[tuple[Keys, Rows]]:
    """Merge sorted runs, and yield their keys and rows in order, in chunks that each take a few milliseconds."""
    while len(groups := _merge_groups(runs)) > 1:
        hold = next(run.hold for run in runs if run.hold is not None)
        runs = [await written(_merged_at_once(group, order), hold) for group in groups]
    async for piece in _merged_at_once(runs, order):
        yield piece


def _merge_groups(runs: list[Run]) -> list[list[Run]]:
    """Divide runs into groups of neighbors, whose blocks fit in memory together."""
    groups: list[list[Run]] = [[]]
    size = 0
    for run in runs:
        if run.refs and len(groups[-1]) >= (2 if size > MERGED_BYTES_MAX else MERGED_RUNS_MAX):
            groups.append([])
            size = 0
        groups[-1].append(run)
        size += run.block_bytes
    return groups


async def _merged_at_once(runs: list[Run], order: Order) -> AsyncIterator[tuple[Keys, Rows]]:
    while runs := [run for run in runs if await run.fill()]:
        if len(runs) == 1:
            run = runs[0]
            end = min(run.at + MERGED_AT_ONCE, len(run.rows))
            yield [keys[run.at : end] for keys in run.keys], run.rows[run.at : end]
            run.at = end
            await asyncio.sleep(0)
            continue
        window = max(64, MERGED_AT_ONCE // len(runs))
        pivot = min([order.whole(run.keys, min(run.at + window, len(run.rows)) - 1) for run in runs])
        keys: Keys = [[] for _ in order.passes]
        rows: Rows = []
        for run in runs:
            end = order.before(run.keys, pivot, run.at, len(run.rows))
            for taken, given in zip(keys, run.keys, strict=True):
                taken += given[run.at : end]
            rows += run.rows[run.at : end]
            run.at = end
        if rows:
            places = order.arrange(keys, len(rows))
            yield [[values[i] for i in places] for values in keys], [rows[i] for i in places]
            await asyncio.sleep(0)
        async for piece in _equal(runs, pivot, order):
            yield piece


async def _equal(runs: list[Run], pivot: Any, order: Order) -> AsyncIterator[tuple[Keys, Rows]]:
    """Yield the rows that equal the pivot, run by run."""
    for run in runs:
        while await run.fill():
            end = order.upto(run.keys, pivot, run.at, len(run.rows))
            end = min(end, run.at + MERGED_AT_ONCE)
            if end == run.at:
                break
            yield [keys[run.at : end] for keys in run.keys], run.rows[run.at : end]
            run.at = end
            await asyncio.sleep(0)


async def written(pieces: AsyncIterator[tuple[Keys, Rows]], hold: MemoryAccount) -> Run:
    """Write already sorted chunks of keys and rows to the scratch file, and return them as a `Run`."""
    run = Run([], [], hold)
    block_keys: Keys = []
    block: Rows = []
    size = 0
    async for keys, rows in pieces:
        row_bytes = _size(keys, rows) // len(rows) if rows else 0
        first = 0
        while first < len(rows):
            room = min(PART_ROWS - len(block), (hold.block_bytes - size) // row_bytes + 1)
            end = min(first + room, len(rows))
            block_keys = block_keys or [[] for _ in keys]
            for taken, given in zip(block_keys, keys, strict=True):
                taken += given[first:end]
            block += rows[first:end]
            size += (end - first) * row_bytes
            run.block_bytes = max(run.block_bytes, size)
            first = end
            if len(block) >= PART_ROWS or size >= hold.block_bytes:
                run.refs.append(await hold.write((block_keys, block)))
                block_keys = []
                block = []
                size = 0
    if block:
        run.refs.append(await hold.write((block_keys, block)))
    run.refs.reverse()
    return run


def _size(keys: Keys, rows: Rows) -> int:
    """The memory of rows and their keys. A key that is a field of its row takes none of its own."""
    if not rows:
        return 0
    fields = rows[-1] if isinstance(rows[-1], tuple) else ()
    computed = [
        values for values in keys if values[-1] is None or all(values[-1] is not field for field in fields)
    ]
    return rows_bytes(rows) + KEY_BYTES * len(rows) + sum(map(rows_bytes, computed))


class SortBuffer:
    """Rows in memory with their sort keys."""

    __slots__ = ("keys", "order", "rows")

    def __init__(self, order: Order) -> None:
        self.order = order
        self.keys: Keys = [[] for _ in order.passes]
        self.rows: Rows = []

    def add(self, keys: Keys, rows: Rows) -> None:
        for mine, more in zip(self.keys, keys, strict=True):
            mine += more
        self.rows += rows

    def cut(self, count: int) -> None:
        """Keep only the first `count` rows in sorted order."""
        rows = self.rows
        places = self.order.first(self.keys, len(rows), count)
        self.keys = [[values[i] for i in places] for values in self.keys]
        self.rows = [rows[i] for i in places]

    async def pieces(self) -> AsyncIterator[tuple[Keys, Rows]]:
        """Yield all keys and rows in sorted order."""
        rows = self.rows
        async for places in in_order(self.order, self.keys, range(len(rows))):
            yield [[values[i] for i in places] for values in self.keys], [rows[i] for i in places]

    async def written(self, hold: MemoryAccount) -> Run:
        """Move all rows to a sorted run in the scratch file."""
        run = await written(self.pieces(), hold)
        await self.free_rows()
        hold.clear()
        return run

    async def free_rows(self) -> None:
        """Free the rows in steps, because freeing a million at once would block the event loop."""
        while len(self.rows) > FREED_AT_ONCE:
            for values in (self.rows, *self.keys):
                del values[-FREED_AT_ONCE:]
            await asyncio.sleep(0)
        self.rows = []
        self.keys = [[] for _ in self.keys]


class Sort(Operator):
    """A stable sort. If `wanted` is set, it computes LIMIT and OFFSET, and only the first LIMIT + OFFSET rows are
    emitted.
    """

    input: Operator
    keys: list[Batch]
    order: Order
    wanted: Callable[[Row, Sequence[Datum], EvalContext], Row] | None
    wide_keys: BoundedBatch | None = None
    """Computes all keys instead of `keys`, a few rows at a time, if they may be very large."""

    def batches(self, x: ExecContext) -> AsyncIterator[Rows]:
        return self.after(x, 0)

    def after(self, x: ExecContext, skip: int) -> AsyncIterator[Rows]:
        return self._sort(x, self.input.batches(x), self._count(x), skip)

    async def collect_each(self, runs: Runs, enough: int | None) -> list[Rows]:
        inputs = await self.input.collect_each(
            runs, at_least(enough) if isinstance(self, IncrementalSort) else None
        )
        if self.wide_keys is not None:
            return await over_given(self, runs, input=inputs)
        results = await mapped(runs, inputs, self._arranged)
        if self.wanted is None:
            return results
        return [rows[: self._count(run)] for run, rows in zip(runs, results, strict=True)]

    def _arranged(self, rows: Sequence[Row], params: Sequence[Datum], env: EvalContext) -> Rows:
        keys = [make(rows, params, env) for make in self.keys]
        return [rows[at] for at in self.order.arrange(keys, len(rows))]

    def _count(self, x: ExecContext) -> int | None:
        bounds = (None,) if self.wanted is None else self.wanted((), x.params, x.env)
        return None if None in bounds else max(0, sum(bounds))

    async def _sort(
        self, x: ExecContext, batches: AsyncIterator[Rows], count: int | None, skip: int
    ) -> AsyncIterator[Rows]:
        with x.holding() as hold:
            held = SortBuffer(self.order)
            try:
                files = await self._read(x, batches, held, hold, count)
                rows = held.rows
                if not files and len(rows) <= 2 * SHARE_ROWS:  # the usual case
                    places = self.order.first(held.keys, len(rows), len(rows) if count is None else count)
                    if skip < len(places):
                        yield [rows[i] for i in places[skip:]]
                    return
                left = None if count is None else max(0, count - skip)
                async for rows in self._sorted(held, files, skip):
                    if left is not None:
                        rows = rows[:left]
                        left -= len(rows)
                    if rows:
                        yield rows
                    if left == 0:
                        return
            finally:
                if len(held.rows) > FREED_AT_ONCE:
                    await held.free_rows()

    async def _read(
        self,
        x: ExecContext,
        batches: AsyncIterator[Rows],
        held: SortBuffer,
        hold: MemoryAccount,
        count: int | None,
    ) -> list[Run]:
        """Read the input into memory, or into runs in the scratch file; return those runs."""
        few = count if count is not None and count <= SHARE_ROWS else None
        files: list[Run] = []
        measured = 0
        async for batch in batches:
            while batch:
                is_first = not held.rows and not files
                rows = batch[:SHARE_ROWS]
                if self.wide_keys is None:
                    keys = [await x.call(make, rows) for make in self.keys]
                else:
                    tuples, taken = self.wide_keys(rows, x.params, x.env)
                    keys = list(map(list, zip(*tuples, strict=True)))
                    rows = rows[:taken]
                held.add(keys, rows)
                if batch := batch[len(rows) :]:
                    await asyncio.sleep(0)
                # The first rows are usually the only ones, and are measured only if the share is very small.
                if is_first and hold.budget.statement_bytes > BATCH_BYTES:
                    continue
                if few is not None and len(held.rows) >= 2 * SHARE_ROWS:
                    held.cut(few)
                    hold.clear()
                    measured = 0
                if hold.add(_size([values[measured:] for values in held.keys], held.rows[measured:])):
                    files.append(await held.written(hold))
                measured = len(held.rows)
        if files and held.rows:
            files.append(await held.written(hold))
        return files

    async def _sorted(self, held: SortBuffer, files: list[Run], skip: int) -> AsyncIterator[Rows]:
        rows = held.rows
        if not files:
            async for places in in_order(self.order, held.keys, range(len(rows)), skip):
                yield [rows[i] for i in places]
            return
        async for _, rows in merged(files, self.order):
            if skip < len(rows):
                yield rows[skip:]
            skip = max(0, skip - len(rows))


class IncrementalSort(Sort, kw_only=True):
    """Sorts input that is already in the order of the leading keys, which `presorted` computes. Rows are emitted as
    soon as a later row has other leading keys."""

    presorted: Batch

    def after(self, x: ExecContext, skip: int) -> AsyncIterator[Rows]:
        return Operator.after(self, x, skip)

    async def batches(self, x: ExecContext) -> AsyncIterator[Rows]:
        count = self._count(x)
        batches = self.input.batches(x)
        rest: list[Rows] = [[]]
        while rest and count != 0:
            async for rows in self._sort(x, self._whole_groups(x, batches, rest), count, 0):
                count = None if count is None else count - len(rows)
                yield rows

    async def _whole_groups(
        self, x: ExecContext, batches: AsyncIterator[Rows], rest: list[Rows]
    ) -> AsyncIterator[Rows]:
        """Yield the next input rows to sort together, ending at a boundary between groups of equal leading keys.

        `rest` carries rows from one call to the next. This yields those rows first, and then input batches until a new
        group begins in one. The last group of that batch may be incomplete, so it is left in `rest`.
        """
        first = rest.pop()
        last = await x.call(self.presorted, first[-1:])
        yield first
        async for batch in batches:
            keys = await x.call(self.presorted, batch)
            last = last or keys[:1]
            if keys and keys[-1:] != last:
                start = keys.index(keys[-1])
                rest.append(batch[start:])
                yield batch[:start]
                return
            yield batch
