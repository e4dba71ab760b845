"""The scan of a partitioned table or an inheritance hierarchy, one child after the other."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from functools import partial
from itertools import repeat

from txndb.sql.bridge import bridged, interruptible
from txndb.sql.executor.codegen import Row
from txndb.sql.executor.context import ExecContext
from txndb.sql.executor.operators.base import Operator, Rows, with_batch
from txndb.sql.executor.runs import SOME, Runs, give_up, held
from txndb.sql.large_values import paced_call
from txndb.sql.plan.expr import Expr
from txndb.sql.plan.physical import PartitionPruning


class Append(Operator):
    """Emits the rows of the tables that are not pruned. `values` computes the values that `pruning` depends on."""

    table_ids: Sequence[int]
    child: Callable[[int, ExecContext], Awaitable[Operator]]
    pruning: PartitionPruning | None
    values: Callable[..., Row]
    reverse: bool
    batch: tuple[Expr, int] | None
    """The keys of a batched join with their slot among the parameters, if they are divided among the tables."""

    async def _scans(self, x: ExecContext) -> Iterable[tuple[int, ExecContext]]:
        """Return the id of each table to read, with the context for its scan."""
        table_ids = self.table_ids
        parts = None
        if self.pruning is not None:
            values = await x.call(self.values, ())
            await paced_call(self.pruning.refuse_moved, values)
            table_ids = await paced_call(self.pruning.partitions, values)
            if self.batch is not None and len(table_ids) > 1:
                parts = await interruptible(partial(self.pruning.divide, values, self.batch[0]))
        in_order = reversed(table_ids) if self.reverse else table_ids
        if parts is None or self.batch is None:
            return zip(in_order, repeat(x))
        slots = self.batch[1:]
        return ((one, x.with_outer(slots, (parts[one],))) for one in in_order if one in parts)

    async def collect(self, x: ExecContext) -> Rows:
        rows: Rows = []
        for table_id, inner in await self._scans(x):
            more = await (await self.child(table_id, inner)).collect(inner)
            rows = with_batch(x, rows, more) if rows else more
        return rows

    async def batches(self, x: ExecContext) -> AsyncIterator[Rows]:
        for table_id, inner in await self._scans(x):
            async for batch in (await self.child(table_id, inner)).batches(inner):
                yield batch

    async def collect_each(self, runs: Runs, enough: int | None) -> list[Rows]:
        """Read the next table of each run in one step. Runs whose scan is the same operator share its requests."""
        results: list[Rows] = [[] for _ in runs]
        remaining = {at: iter(await self._scans(run)) for at, run in enumerate(runs)}
        while remaining:
            steps: dict[Operator, dict[int, ExecContext]] = {}
            for at, scans in list(remaining.items()):
                has_enough = enough and len(results[at]) >= enough
                if has_enough or runs[at].origin.is_given_up or (scan := next(scans, None)) is None:
                    del remaining[at]
                elif enough == SOME and results[at]:  # The consumer may not need another table.
                    results[at] = give_up(runs[at])
                else:
                    steps.setdefault(await self.child(*scan), {})[at] = scan[1]
                await runs[at].yield_to_loop(2)
            for child, inner in steps.items():
                for at, rows in zip(
                    inner, await child.collect_each(list(inner.values()), enough), strict=True
                ):
                    results[at] += rows
        return held(runs, results)


class Bridged(Operator):
    """Runs a child's scan on a greenlet, because its code has yield points that its statement did not know of."""

    input: Operator

    async def collect(self, x: ExecContext) -> Rows:
        return await bridged(self.input.collect(x))

    async def collect_each(self, runs: Runs, enough: int | None) -> list[Rows]:
        return await bridged(self.input.collect_each(runs, enough))

    async def batches(self, x: ExecContext) -> AsyncIterator[Rows]:
        batches = self.input.batches(x)

        async def more() -> Rows | None:
            return await anext(batches, None)

        while (batch := await bridged(more())) is not None:
            yield batch
