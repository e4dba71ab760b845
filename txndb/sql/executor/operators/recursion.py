"""WITH RECURSIVE: round after round, each over the rows that the last one has added."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Any

from txndb.sql.executor.codegen import Batch
from txndb.sql.executor.context import PAUSE_ROWS, ExecContext
from txndb.sql.executor.operators.base import Operator, Rows


class Recursive(Operator):
    """`key` tells rows apart; None keeps all. Whoever reads may stop: a LIMIT ends what has no end."""

    __slots__ = ("base", "key", "number", "step")

    def __init__(self, base: Operator, step: Operator, number: int, key: Batch | None) -> None:
        self.base = base
        self.step = step
        self.number = number
        self.key = key

    async def batches(self, x: ExecContext) -> AsyncIterator[Rows]:
        seen: dict[Any, None] = {}
        rows = await self._new(x, await self.base.collect(x), seen)
        while rows:
            for at in range(0, len(rows), PAUSE_ROWS):
                yield rows[at : at + PAUSE_ROWS]
            await x.give_way(PAUSE_ROWS // 16)  # a round of one row costs more than a row
            outer = x.working.get(self.number)
            x.working[self.number] = rows
            try:
                made = await self.step.collect(x)
            finally:
                x.working[self.number] = outer or []
            rows = await self._new(x, made, seen)

    async def _new(self, x: ExecContext, rows: Rows, seen: dict[Any, None]) -> Rows:
        """Those that no round has given yet."""
        if self.key is None:
            return rows
        new: Rows = []
        for key, row in zip(await x.map(self.key, rows), rows, strict=True):
            if key not in seen:
                seen[key] = None
                new.append(row)
        x.hold(len(new))
        return new


class WorkingTable(Operator):
    """The last round's rows."""

    __slots__ = ("number",)

    def __init__(self, number: int) -> None:
        self.number = number

    async def collect(self, x: ExecContext) -> Rows:
        return x.working[self.number]
