"""A projection of wide rows that draws from sequences."""

from __future__ import annotations

from collections.abc import AsyncIterator

from txndb.sql.executor.context import PAUSE_ROWS, ExecContext
from txndb.sql.executor.operators.base import Rows, WideProject
from txndb.sql.executor.sequences.demand import CallSite, announced, demand_for


class DrawingWideProject(WideProject):
    """Keeps one demand for all parts of an input batch, so that splitting the batch leaves no gaps."""

    draws: list[CallSite]

    async def batches(self, x: ExecContext) -> AsyncIterator[Rows]:
        async for batch in self.input.batches(x):
            demand = demand_for(x.env, [(self.draws, x.params)], len(batch))
            while batch:
                with announced(x.env, demand):
                    rows, count = await x.call(self.make, batch)
                yield rows
                if batch := batch[count:]:
                    await x.yield_to_loop(PAUSE_ROWS)
