"""The scan of a partitioned table or an inheritance hierarchy, one child after the other."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterable, Mapping

from txndb.sql.executor.codegen import Row
from txndb.sql.executor.context import ExecContext
from txndb.sql.executor.operators.base import Operator, Rows, with_batch
from txndb.sql.large_values import paced_call
from txndb.sql.plan.physical import PartitionPruning


class Append(Operator):
    """Emits the rows of the children that are not pruned. `values` computes the values that `pruning` depends on."""

    children: Mapping[int, Operator]
    pruning: PartitionPruning | None
    values: Callable[..., Row]

    async def _chosen(self, x: ExecContext) -> Iterable[Operator]:
        if self.pruning is None:
            return self.children.values()
        values = await x.call(self.values, ())
        await paced_call(self.pruning.refuse_moved, values)
        return [self.children[one] for one in await paced_call(self.pruning.partitions, values)]

    async def collect(self, x: ExecContext) -> Rows:
        rows: Rows = []
        for child in await self._chosen(x):
            more = await child.collect(x)
            rows = with_batch(x, rows, more) if rows else more
        return rows

    async def batches(self, x: ExecContext) -> AsyncIterator[Rows]:
        for child in await self._chosen(x):
            async for batch in child.batches(x):
                yield batch
