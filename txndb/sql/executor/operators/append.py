"""The scan of a partitioned table or an inheritance hierarchy, one child after the other."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence

from txndb.sql.bridge import bridged
from txndb.sql.executor.codegen import Row
from txndb.sql.executor.context import ExecContext
from txndb.sql.executor.operators.base import Operator, Rows, with_batch
from txndb.sql.large_values import paced_call
from txndb.sql.plan.physical import PartitionPruning


class Append(Operator):
    """Emits the rows of the tables that are not pruned. `values` computes the values that `pruning` depends on."""

    table_ids: Sequence[int]
    child: Callable[[int, ExecContext], Awaitable[Operator]]
    pruning: PartitionPruning | None
    values: Callable[..., Row]
    reverse: bool

    async def _chosen_ids(self, x: ExecContext) -> Iterable[int]:
        table_ids = self.table_ids
        if self.pruning is not None:
            values = await x.call(self.values, ())
            await paced_call(self.pruning.refuse_moved, values)
            table_ids = await paced_call(self.pruning.partitions, values)
        return reversed(table_ids) if self.reverse else table_ids

    async def collect(self, x: ExecContext) -> Rows:
        rows: Rows = []
        for table_id in await self._chosen_ids(x):
            more = await (await self.child(table_id, x)).collect(x)
            rows = with_batch(x, rows, more) if rows else more
        return rows

    async def batches(self, x: ExecContext) -> AsyncIterator[Rows]:
        for table_id in await self._chosen_ids(x):
            async for batch in (await self.child(table_id, x)).batches(x):
                yield batch


class Bridged(Operator):
    """Runs a child's scan on a greenlet, because its code has yield points that its statement did not know of."""

    input: Operator

    async def collect(self, x: ExecContext) -> Rows:
        return await bridged(self.input.collect(x))

    async def batches(self, x: ExecContext) -> AsyncIterator[Rows]:
        batches = self.input.batches(x)

        async def more() -> Rows | None:
            return await anext(batches, None)

        while (batch := await bridged(more())) is not None:
            yield batch
