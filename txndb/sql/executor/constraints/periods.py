"""The time that the rows of a temporal key cover, against which a foreign key with a PERIOD is checked."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import AsyncIterator, Sequence
from typing import Final

from txndb.encoding.keys import prefix_end
from txndb.primitives.datum import Datum
from txndb.sql.executor.context import ExecContext
from txndb.sql.executor.table import IndexCodec
from txndb.sql.types.nested import multiranges, ranges
from txndb.txn.api import Lock, ReadView

PERIOD_WORK: Final = 16
"""The cost of handling one period, counted in rows of an ordinary operator."""


class Periods:
    """The union of some ranges or multiranges."""

    def __init__(self, values: Sequence[str]) -> None:
        self._ranges = multiranges.members(multiranges.make(values))

    def _candidates(self, period: str) -> list[str]:
        """Return the ranges just before and after a range in the order. If any overlaps it, one of them does."""
        at = bisect_right(self._ranges, ranges.order_key(period), key=ranges.order_key)
        return self._ranges[max(at - 1, 0) : at + 1]

    def contains(self, value: str) -> bool:
        """Whether a range or multirange lies within these periods. As in PostgreSQL's check, an empty one does not."""
        parts = multiranges.members(value)
        return bool(parts) and all(
            any(ranges.contains(own, part) for own in self._candidates(part)) for part in parts
        )

    def overlaps(self, value: str) -> bool:
        return any(
            ranges.overlaps(own, part)
            for part in multiranges.members(value)
            for own in self._candidates(part)
        )


async def stored_periods(
    index: IndexCodec, values: Sequence[Datum], view: ReadView, x: ExecContext
) -> AsyncIterator[list[str]]:
    """Yield the periods of the rows that have these values in the other columns of a temporal key."""
    prefix = index.encoder(len(values))(values)
    async for page in view.scan(prefix, prefix_end(prefix), lock=Lock.SHARED):
        yield [period for _, value in page if (period := index.decode(value)[len(values)])]
        await x.yield_to_loop(PERIOD_WORK * len(page))
