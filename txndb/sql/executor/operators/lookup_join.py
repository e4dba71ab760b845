"""The lookup join, which finds the inner rows for many left rows at once through an index.

For each group of left rows, every distinct key or span is read once. If a span's result was truncated, by the request's
limit or for lack of memory, the left rows that need more of it are then joined one by one, each with its own scan.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Sequence
from itertools import islice, repeat
from typing import Any

from txndb.sql.executor.codegen import Row
from txndb.sql.executor.context import ExecContext
from txndb.sql.executor.operators.base import Operator, Rows, over_given
from txndb.sql.executor.operators.locking_scan import ViewChoice, in_view
from txndb.sql.executor.operators.pairing import Pairing
from txndb.sql.executor.operators.probes import SharedLookup, find, probes_at_once
from txndb.sql.executor.operators.scan import (
    FIRST_ROWS,
    GET_KEYS_MAX,
    GROWTH,
    SpanScan,
)
from txndb.sql.executor.runs import Runs, at_least, give_up, one_by_one

Found = list[Sequence[Row] | None]
"""The candidates of each left row, or None if it needs a scan of its own."""


class LookupJoin(Operator):
    """Joins each left row with the rows that `inner` finds for it."""

    left: Operator
    inner: SpanScan
    pairing: Pairing
    locking: ViewChoice | None
    lookup: Callable[[], SharedLookup] | None = None
    """In a correlated subquery, this builds the inner scan that many runs share."""

    async def batches(self, x: ExecContext) -> AsyncIterator[Rows]:
        inner = self.inner
        pairing = self.pairing
        reading = x if self.locking is None else self.locking.context(x)
        wanted = inner.wanted(x)
        if pairing.filters_left and pairing.condition is None:
            wanted = 1 if wanted is None else min(wanted, 1)
        limit = wanted or FIRST_ROWS * pairing.filters_left
        if wanted and inner.filters_here:
            limit = max(2 * wanted, FIRST_ROWS // GROWTH)
        size = FIRST_ROWS if inner.stops_early else GET_KEYS_MAX
        async for batch in self.left.batches(x):
            at = 0
            while rows := batch[at : at + min(size, probes_at_once(inner))]:
                at += len(rows)
                x.env.scans[inner.bounds.target] += len(rows)
                size = min(size * GROWTH, GET_KEYS_MAX)
                found = await self._candidates(reading, rows, wanted, limit)
                alone = found.count(None)
                if alone * GROWTH > len(rows):
                    limit = limit * GROWTH
                    size = max(1, len(rows) // 2)
                candidates: list[Any] = found
                output = (
                    self._joined(x, reading, rows, found, wanted)
                    if alone
                    else pairing.join(x, rows, candidates)
                )
                async for joined in output:
                    yield joined

    async def _joined(
        self, x: ExecContext, reading: ExecContext, rows: Rows, found: Found, wanted: int | None
    ) -> AsyncIterator[Rows]:
        first = 0
        candidates: list[Any] = found
        for end in [*(at for at, one in enumerate(found) if one is None), len(rows)]:
            async for joined in self.pairing.join(x, rows[first:end], candidates[first:end]):
                yield joined
            if end < len(rows):
                pieces = self.inner.read(reading, rows[end], wanted, self.pairing.filters_left)
                async for joined in self.pairing.join_one(x, rows[end], pieces):
                    yield joined
            first = end + 1

    async def _candidates(self, x: ExecContext, rows: Rows, wanted: int | None, limit: int) -> Found:
        if wanted == 0:
            return [()] * len(rows)
        results, incomplete = await find(self.inner, x, zip(rows, repeat(x)), limit)
        found: Found = [others[:wanted] for others in results] if wanted else list(results)
        for at in incomplete:
            if not ((wanted and len(results[at]) >= wanted) or self._is_settled(x, rows[at], results[at])):
                found[at] = None
        return found

    def _is_settled(self, x: ExecContext, left: Row, others: Rows) -> bool:
        return self.pairing.filters_left and self.pairing.has_match(x, left, others)

    async def collect_each(self, runs: Runs, enough: int | None) -> list[Rows]:
        pairing = self.pairing
        lefts = await self.left.collect_each(runs, at_least(enough))
        if self.lookup is None:
            return await over_given(self, runs, left=lefts)
        reading = in_view(self.locking, runs)
        probes = [(row, run) for run, rows in zip(reading, lefts, strict=True) for row in rows]
        needs_one = pairing.filters_left and pairing.condition is None
        found, incomplete = await self.lookup().find(
            probes, needs_one=needs_one, stops_early=pairing.filters_left
        )
        for at in incomplete:
            row, run = probes[at]
            if not self._is_settled(run, row, found[at]):
                found[at] = give_up(run)
        remaining = iter(found)
        candidates = [list(islice(remaining, len(rows))) for rows in lefts]
        return await one_by_one(runs, map(pairing.join, runs, lefts, candidates), None)
