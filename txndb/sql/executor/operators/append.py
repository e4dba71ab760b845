"""The scan of a partitioned table or an inheritance hierarchy, one child after the other."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterable, Mapping

from txndb.sql.executor.codegen import Row
from txndb.sql.executor.context import ExecContext
from txndb.sql.executor.operators.base import Operator, Rows
from txndb.sql.optimizer.partition_pruning import Pruning


class Append(Operator):
    """Emits the rows of the children that are not pruned. `values` computes the values that `pruning` depends on."""

    __slots__ = ("members", "pruning", "values")

    def __init__(
        self, members: Mapping[int, Operator], pruning: Pruning | None, values: Callable[..., Row]
    ) -> None:
        self.members = members
        self.pruning = pruning
        self.values = values

    async def _chosen(self, x: ExecContext) -> Iterable[Operator]:
        if self.pruning is None:
            return self.members.values()
        return [self.members[one] for one in self.pruning.members(await x.call(self.values, ()))]

    async def collect(self, x: ExecContext) -> Rows:
        return [row for member in await self._chosen(x) for row in await member.collect(x)]

    async def batches(self, x: ExecContext) -> AsyncIterator[Rows]:
        for member in await self._chosen(x):
            async for batch in member.batches(x):
                yield batch
