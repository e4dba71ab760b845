"""The base of operators, and the simple ones. An operator pulls batches of rows from its inputs.

`collect` returns all rows at once, which saves awaits in short plans; `batches` streams them. An operator implements
one and inherits the other. `collect_each` serves many runs of a correlated subquery. A batch is a list of
tuples, and its consumer never changes it. An operator that makes new values limits the bytes of its batches
(`sizes.BATCH_BYTES`).
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Sequence
from itertools import compress

from msgspec import Struct
from msgspec.structs import replace

from txndb.primitives.datum import Datum
from txndb.sql.executor.codegen import Batch, BoundedBatch, Row
from txndb.sql.executor.codegen import Rows as Rows
from txndb.sql.executor.context import PAUSE_ROWS, ExecContext
from txndb.sql.executor.runs import (
    SOME,
    Runs,
    at_least,
    give_up,
    held,
    hold_bytes,
    mapped,
    one_by_one,
    scattered,
)
from txndb.sql.executor.spill.accounts import PinnedRows
from txndb.sql.executor.spill.sizes import BATCH_BYTES, in_batches, rows_bytes, value_bytes
from txndb.sql.executor.spill.stores import RowStore
from txndb.sql.plan.logical import check_bound
from txndb.sql.types import EvalContext


class Operator(Struct, eq=False):
    """An operator. A subclass overrides `collect`, `batches` or both."""

    @property
    def streams(self) -> bool:
        """Whether the operator produces rows batch by batch, so that `collect` would hold more of them than
        necessary.
        """
        return type(self).batches is not Operator.batches

    async def collect(self, x: ExecContext) -> Rows:
        """Return all rows. Raises 53200 if they do not fit in memory."""
        rows: Rows = []
        try:
            async for batch in self.batches(x):
                rows = with_batch(x, rows, batch) if rows else list(batch)
        except BaseException:
            if type(rows) is PinnedRows:
                rows.discard()  # The traceback keeps the list.
            raise
        return rows

    async def batches(self, x: ExecContext) -> AsyncIterator[Rows]:
        """Yield the rows in batches."""
        rows = await self.collect(x)
        for at in range(0, len(rows), PAUSE_ROWS):
            yield rows[at : at + PAUSE_ROWS]
            await x.yield_to_loop(0)

    def after(self, x: ExecContext, skip: int) -> AsyncIterator[Rows]:
        """Yield the rows in batches, without the first `skip`."""
        return skipping(self.batches(x), skip)

    async def collect_each(self, runs: Runs, enough: int | None) -> list[Rows]:
        """Return the rows of each run. Rows beyond `enough` may be left out. See `txndb.sql.executor.runs`."""
        return await one_by_one(runs, map(self.batches, runs), enough)


class Given(Operator):
    """Emits rows that have been computed already."""

    rows: Rows

    async def batches(self, x: ExecContext) -> AsyncIterator[Rows]:
        if self.rows:
            yield self.rows


async def over_given(operator: Operator, runs: Runs, **inputs: list[Rows]) -> list[Rows]:
    """Run an operator for each run in the ordinary way, but on the given rows of each of its inputs."""
    sources = (
        replace(operator, **dict(zip(inputs, map(Given, rows), strict=True))).batches(run)
        for run, *rows in zip(runs, *inputs.values(), strict=True)
    )
    return await one_by_one(runs, sources, None)


async def collect_some(
    operator: Operator, runs: Runs, wanted: Iterable[object], enough: int | None
) -> list[Rows]:
    """Like `collect_each`, but skip the runs for which `wanted` is false."""
    places = list(compress(range(len(runs)), wanted))
    results = await operator.collect_each([runs[at] for at in places], enough) if places else []
    return scattered(len(runs), places, results)


def skipping(batches: AsyncIterator[Rows], skip: int) -> AsyncIterator[Rows]:
    """Return the batches without their first `skip` rows."""
    return _without_first(batches, skip) if skip else batches


async def _without_first(batches: AsyncIterator[Rows], skip: int) -> AsyncIterator[Rows]:
    async for batch in batches:
        if skip < len(batch):
            yield batch[skip:] if skip else batch
        skip = max(0, skip - len(batch))


async def rebatched(batches: AsyncIterator[Rows]) -> AsyncIterator[Rows]:
    """Join small batches into ones of the usual size."""
    rows: Rows = []
    size = 0
    async for batch in batches:
        rows += batch
        size += rows_bytes(batch)
        if len(rows) >= PAUSE_ROWS or size >= BATCH_BYTES:
            yield rows
            rows = []
            size = 0
    if rows:
        yield rows


def with_batch(x: ExecContext, rows: Rows, batch: Rows) -> PinnedRows:
    """Append a further batch to collected rows, which then count as memory that cannot spill, and return the list."""
    if type(rows) is not PinnedRows:
        first = rows
        rows = PinnedRows(x.lasting_account())
        rows.add(first)
    rows.add(batch)
    return rows


class StoredRows(Operator):
    """Emits the rows of a store."""

    store: RowStore

    async def batches(self, x: ExecContext) -> AsyncIterator[Rows]:
        for batch in self.store.pieces(PAUSE_ROWS):
            yield batch
            await x.yield_to_loop(len(batch))


class Constant(Operator):
    """Emits rows that are computed from expressions without columns."""

    make: Callable[[Row, Sequence[Datum], EvalContext], Rows]

    async def collect(self, x: ExecContext) -> Rows:
        rows: Rows = await x.call(self.make, ())
        return rows

    async def collect_each(self, runs: Runs, enough: int | None) -> list[Rows]:
        results = []
        for run in runs:
            results.append(rows := self.make((), run.params, run.env))
            hold_bytes(run, rows_bytes(rows))
        return results


class Generated(Operator):
    """Emits the rows that a function generates on demand."""

    make: Callable[[Row, Sequence[Datum], EvalContext], Iterator[Row]]
    is_wide: bool = False
    """Whether the rows may be far larger than the function's arguments."""

    async def batches(self, x: ExecContext) -> AsyncIterator[Rows]:
        rows: Iterator[Row] = await x.call(self.make, ())
        for batch in in_batches(rows, PAUSE_ROWS, are_wide=self.is_wide):
            await x.yield_to_loop(len(batch))
            yield batch


class Filter(Operator):
    """Emits the rows that satisfy a condition."""

    input: Operator
    keep: Batch

    @property
    def streams(self) -> bool:
        return self.input.streams

    async def collect(self, x: ExecContext) -> Rows:
        if self.streams:
            return await super().collect(x)
        return await x.map(self.keep, await self.input.collect(x))

    async def batches(self, x: ExecContext) -> AsyncIterator[Rows]:
        async for batch in self.input.batches(x):
            kept = await x.call(self.keep, batch)
            if kept:
                yield kept

    async def collect_each(self, runs: Runs, enough: int | None) -> list[Rows]:
        return await mapped(runs, await self.input.collect_each(runs, at_least(enough)), self.keep)


class OneTimeFilter(Operator):
    """Emits all rows or none, by a condition that does not depend on the row."""

    input: Operator
    open: Callable[[Row, Sequence[Datum], EvalContext], Datum]

    async def batches(self, x: ExecContext) -> AsyncIterator[Rows]:
        if self.open((), x.params, x.env):
            async for batch in self.input.batches(x):
                yield batch

    async def collect_each(self, runs: Runs, enough: int | None) -> list[Rows]:
        return await collect_some(self.input, runs, [self.open((), x.params, x.env) for x in runs], enough)


class Project(Operator):
    """Computes a new row from each input row."""

    input: Operator
    make: Batch
    filters: bool = False
    """Whether `make` also applies a filter."""

    @property
    def streams(self) -> bool:
        return self.input.streams

    async def collect(self, x: ExecContext) -> Rows:
        if self.input.streams:
            return await super().collect(x)
        rows = await self.input.collect(x)
        if len(rows) > PAUSE_ROWS:
            return await x.map(self.make, rows)
        x.work.rows += len(rows)
        return self.make(rows, x.params, x.env)

    async def batches(self, x: ExecContext) -> AsyncIterator[Rows]:
        async for batch in self.input.batches(x):
            yield await x.call(self.make, batch)

    async def collect_each(self, runs: Runs, enough: int | None) -> list[Rows]:
        inputs = await self.input.collect_each(runs, at_least(enough) if self.filters else enough)
        return await mapped(runs, inputs, self.make)


class WideProject(Operator):
    """A projection that may compute very large values. It splits an input batch so that output batches stay small."""

    input: Operator
    make: BoundedBatch
    filters: bool

    async def batches(self, x: ExecContext) -> AsyncIterator[Rows]:
        async for batch in self.input.batches(x):
            while batch:
                rows, count = await x.call(self.make, batch)
                yield rows
                if batch := batch[count:]:
                    await x.yield_to_loop(PAUSE_ROWS)

    async def collect_each(self, runs: Runs, enough: int | None) -> list[Rows]:
        results = []
        inputs = await self.input.collect_each(runs, at_least(enough) if self.filters else enough)
        for run, batch in zip(runs, inputs, strict=True):
            rows, count = self.make(batch, run.params, run.env) if batch else (batch, 0)
            results.append(give_up(run) if count < len(batch) else rows)
            if rows:
                hold_bytes(run, value_bytes(rows[-1]) * count)
                await run.yield_to_loop(count)
        return results


class Limit(Operator):
    """Applies OFFSET and LIMIT. `bounds` is `(r, p, ctx) -> (limit, offset)`."""

    input: Operator
    bounds: Callable[[Row, Sequence[Datum], EvalContext], Row]
    is_pushed: bool = False
    """Whether the limit was pushed into the input scan, which then stops by itself.

    The scan is read to its end, which is cheaper than abandoning it.
    """

    def _skip_and_count(self, x: ExecContext) -> tuple[int, int | None]:
        limit, skip = self.bounds((), x.params, x.env)
        return check_bound(skip, "OFFSET") or 0, check_bound(limit, "LIMIT")

    async def collect_each(self, runs: Runs, enough: int | None) -> list[Rows]:
        bounds = list(map(self._skip_and_count, runs))
        parts = [slice(skip, None if count is None else skip + count) for skip, count in bounds]
        ends = [part.stop for part in parts]
        most = at_least(enough) if None in ends else max(ends, default=SOME)
        results = await collect_some(self.input, runs, [count != 0 for _, count in bounds], most)
        return [rows[part] for rows, part in zip(results, parts, strict=True)]

    async def batches(self, x: ExecContext) -> AsyncIterator[Rows]:
        skip, left = self._skip_and_count(x)
        if left == 0:
            return
        async for batch in self.input.after(x, skip) if skip else self.input.batches(x):
            if left is None:
                yield batch
                continue
            yield batch[:left]
            left = max(0, left - len(batch))
            if not left and not self.is_pushed:
                return


class LimitWithTies(Operator):
    """Emits the first rows of a sorted input, and those after them that have the same `keys` as the last."""

    input: Operator
    bounds: Callable[[Row, Sequence[Datum], EvalContext], Row]
    keys: Batch

    async def batches(self, x: ExecContext) -> AsyncIterator[Rows]:
        left, _ = await x.call(self.bounds, ())
        if not left:
            return
        last_key = None
        async for batch in self.input.batches(x):
            end = min(left, len(batch))
            left -= end
            if not left:
                keys = await x.call(self.keys, batch[max(end - 1, 0) :])
                last_key = keys.pop(0) if end else last_key
                end += next((count for count, key in enumerate(keys) if key != last_key), len(keys))
            yield batch[:end]
            if end < len(batch):
                return

    async def collect_each(self, runs: Runs, enough: int | None) -> list[Rows]:
        return await over_given(self, runs, input=await self.input.collect_each(runs, SOME))


class UnionAll(Operator):
    """Emits the rows of each input in turn."""

    inputs: Sequence[Operator]

    async def batches(self, x: ExecContext) -> AsyncIterator[Rows]:
        for operator in self.inputs:
            async for batch in operator.batches(x):
                yield batch
            await x.yield_to_loop(16)

    async def collect_each(self, runs: Runs, enough: int | None) -> list[Rows]:
        results: list[Rows] = [[] for _ in runs]
        for operator in self.inputs:
            wanted = [not enough or len(rows) < enough for rows in results]
            for rows, more in zip(results, await collect_some(operator, runs, wanted, enough), strict=True):
                rows += more
        return held(runs, results)


class Shared(Operator):
    """A CTE, which is materialized at its first use in a statement."""

    input: Operator
    number: int

    async def batches(self, x: ExecContext) -> AsyncIterator[Rows]:
        store = x.shared.get(self.number)
        if store is None:
            store = RowStore(x.lasting_account())
            try:
                await store.fill(self.input.batches(x))
            except BaseException:
                store.close()
                raise
            x.shared[self.number] = store
        async for batch in store.batches(PAUSE_ROWS):
            yield batch
            await x.yield_to_loop(len(batch))


class OneRowPerBatch(Operator):
    """Emits one row per batch, so that a volatile function runs only for rows that are consumed."""

    inputs: Sequence[Operator]

    async def batches(self, x: ExecContext) -> AsyncIterator[Rows]:
        for operator in self.inputs:
            async for batch in operator.batches(x):
                for row in batch:
                    yield [row]
