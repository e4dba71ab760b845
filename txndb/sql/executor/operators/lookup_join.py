"""The lookup join, which finds the inner rows for many left rows at once through an index.

For each group of left rows, every distinct key or span is read once. If a span's result was truncated, by the request's
limit or for lack of memory, the left rows that need more of it are then joined one by one, each with its own scan.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from itertools import chain, compress
from typing import Any

from txndb.encoding.rows import join_rows
from txndb.sql.executor.codegen import Row
from txndb.sql.executor.context import ExecContext
from txndb.sql.executor.operators.base import Operator, Rows
from txndb.sql.executor.operators.locking_scan import ViewChoice
from txndb.sql.executor.operators.pairing import Pairing
from txndb.sql.executor.operators.scan import (
    FIRST_ROWS,
    GET_BYTES,
    GET_KEYS_MAX,
    GROWTH,
    SpanScan,
    filter_tagged,
)
from txndb.sql.executor.spill.sizes import rows_bytes
from txndb.txn.api import Span

Found = list[Sequence[Row] | None]
"""The candidates of each left row, or None if it needs a scan of its own."""


class LookupJoin(Operator):
    """Joins each left row with the rows that `inner` finds for it."""

    left: Operator
    inner: SpanScan
    pairing: Pairing
    locking: ViewChoice | None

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
            while rows := batch[at : at + min(size, self._keys_at_once())]:
                at += len(rows)
                x.env.scans[inner.bounds.target] += len(rows)
                size = min(size * GROWTH, GET_KEYS_MAX)
                if wanted == 0:
                    found: Found = [()] * len(rows)
                elif inner.point and inner.bounds.is_single:
                    found = await self._by_keys(reading, rows)
                else:
                    found = await self._by_spans(reading, rows, wanted, limit)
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

    def _keys_at_once(self) -> int:
        inner = self.inner
        return (
            (inner.table or inner.entries).keys_at_once
            if inner.point
            else GET_KEYS_MAX // inner.bounds.fan_out
        )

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

    async def _by_keys(self, x: ExecContext, rows: Rows) -> Found:
        key_of = self.inner.bounds.key
        p = x.params
        env = x.env
        keys = [key_of(row, p, env) for row in rows]
        distinct = list(filter(None, dict.fromkeys(keys)))
        entries = self.inner.entries
        fetched: dict[bytes | None, Sequence[Row]] = {}
        if self.inner.table is not None:
            async for tags, found in self._rows(x, entries.tagged(x, distinct, distinct)):
                fetched.update(zip(tags, zip(found), strict=True))
        elif distinct:
            values, found = await entries.get(x, distinct)
            tags, found = filter_tagged(x, entries.keep, list(compress(distinct, values)), found)
            fetched.update(zip(tags, zip(found), strict=True))
        return [fetched.get(key, ()) for key in keys]

    async def _by_spans(self, x: ExecContext, rows: Rows, wanted: int | None, limit: int) -> Found:
        if self.inner.bounds.is_single:
            listed = [self.inner.bounds.listed(row, x) for row in rows]
        else:
            listed = await self._listed(x, rows)
        spans = sorted(set(chain.from_iterable(filter(None, listed))))
        number_of = dict(zip(spans, range(len(spans)), strict=True)).__getitem__
        asked = [None if own is None else list(map(number_of, own)) for own in listed]
        fetched, cut = await self._read(x, spans, limit)
        found: Found = []
        for row, own in zip(rows, asked, strict=True):
            if own is None:
                found.append(None)
                continue
            if self.inner.reverse:
                own.reverse()
            end = next((at for at, number in enumerate(own) if number in cut), None) if cut else None
            parts = [fetched[number] for number in (own if end is None else own[: end + 1])]
            others = parts[0] if len(parts) == 1 else list(chain.from_iterable(parts))
            if wanted and len(others) >= wanted:
                found.append(others[:wanted])
            elif end is None or (self.pairing.filters_left and self.pairing.has_match(x, row, others)):
                found.append(others)
            else:
                found.append(None)
        return found

    async def _listed(self, x: ExecContext, rows: Rows) -> list[list[Span] | None]:
        """Return the index spans to read for each left row. An entry is None if its spans cannot be listed in
        advance, or once the total number of spans has reached the limit.
        """
        listed: list[list[Span] | None] = []
        count = 0
        for row in rows:
            listed.append(spans := self.inner.bounds.listed(row, x) if count < 2 * GET_KEYS_MAX else None)
            count += len(spans or ())
            await x.yield_to_loop(len(spans or ()) + 1)
        return listed

    async def _read(self, x: ExecContext, spans: list[Span], limit: int) -> tuple[list[Rows], set[int]]:
        """Read the spans, and return the rows of each, and the indexes of the spans whose results may be incomplete."""
        fetched: list[Rows] = [[] for _ in spans]
        cut: set[int] = set()
        size = 0
        async for numbers, rows in self._rows(x, self._entries(x, spans, limit, cut)):
            for number, row in zip(numbers, rows, strict=True):
                fetched[number].append(row)
            size += rows_bytes(rows)
            if size >= GET_BYTES:
                cut.update(range(numbers[-1], len(spans)))
                break
        return fetched, cut

    async def _entries(
        self, x: ExecContext, spans: list[Span], limit: int, cut: set[int]
    ) -> AsyncIterator[tuple[list[int], Rows]]:
        entries = self.inner.entries
        counts = [0] * len(spans)
        async for numbers, pairs in self.inner.pairs(x, spans, limit):
            for number in numbers if limit else ():
                counts[number] += 1
                if counts[number] == limit:
                    cut.add(number)
            rows = entries.decode_page(join_rows([value for _, value in pairs]))
            yield filter_tagged(x, entries.keep, numbers, rows)

    async def _rows(
        self, x: ExecContext, found: AsyncIterator[tuple[list[Any], Rows]]
    ) -> AsyncIterator[tuple[list[Any], Rows]]:
        """Replace index entries by their table rows, unless the index covers the scan.

        Each entry comes with a tag, the key or span that it was read for, which stays with its row.
        """
        table = self.inner.table
        async for tags, entries in found:
            if table is None:
                yield tags, entries
                continue
            async for piece in table.tagged(x, tags, self.inner.primary_keys(entries)):
                yield piece
