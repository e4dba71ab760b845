"""The ordered scan of an index with buckets, which merges the spans of its buckets. Keys compare without their bucket.

Each round reads more entries for the spans that have few buffered, with one request for each range. It then emits all
entries up to the *horizon*: the lowest last-read key among the spans that have more to read. No unread entry can sort
before that key.

A transaction locks the part of each span that it reads. That part extends at least to the horizon, so no new row can
appear among the emitted ones (rule K2).
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from operator import itemgetter
from typing import Final

from txndb.sql.executor.context import PAUSE_ROWS, REQUEST_ROWS, ExecContext
from txndb.sql.executor.spill.sizes import BATCH_BYTES
from txndb.sql.executor.table import IndexCodec
from txndb.txn.api import KeyValue, ScanOptions, Span

SPANS_AT_ONCE: Final = 64
"""For a condition such as `a IN (…)`, the spans of the listed values are merged in groups of about this many."""
FIRST_ENTRIES_MAX: Final = 32
"""The most entries that the first round asks of a span, before their width is known."""
SPARE_ENTRIES: Final = 3
"""The extra entries to request from each span, on top of twice its share of the LIMIT, so that one round mostly
suffices.
"""
ROUND_BYTES: Final = 4 * BATCH_BYTES
GROWTH: Final = 4


class _Cursor:
    """The unread part of one span, and its entries that were read and not emitted."""

    __slots__ = ("entries", "offset", "rest")

    def __init__(self, span: Span, offset: int) -> None:
        self.rest: Span | None = span
        self.entries: list[KeyValue] = []
        self.offset = offset
        """Where the indexed columns begin in its keys."""


class BucketMerge:
    """Merges spans from the buckets of an index into index order. Each span must lie within one bucket."""

    def __init__(self, spans: list[Span], index: IndexCodec, options: ScanOptions) -> None:
        self._cursors = [_Cursor(span, index.columns_offset(span[0])) for span in spans]
        self._options = options

    async def values(self, x: ExecContext, expected: int) -> AsyncIterator[list[bytes]]:
        """Yield the entries' values in index order. `expected` is how many the consumer will probably read, or 0 if
        unknown.
        """
        count = len(self._cursors)
        size = min(expected, 2 * expected // count + SPARE_ENTRIES) or FIRST_ENTRIES_MAX
        size = min(size, FIRST_ENTRIES_MAX)
        while any(cursor.rest for cursor in self._cursors):
            widest = await self._top_up(x, size)
            if ready := self._take_ready():
                await x.yield_to_loop(len(ready))
                yield ready
            size = max(1, min(size * GROWTH, PAUSE_ROWS // count, ROUND_BYTES // (widest * count)))

    async def _top_up(self, x: ExecContext, size: int) -> int:
        """Read up to `size` more entries for each span that has fewer than `size` buffered.

        Return the bytes of an average entry in the span with the widest entries, which the caller uses to size the next
        round.
        """
        asked = [(one, one.rest) for one in self._cursors if one.rest and len(one.entries) < size]
        found: list[list[KeyValue]] = [[] for _ in asked]
        await x.yield_to_loop(REQUEST_ROWS + 8 * len(asked))
        spans = [span for _, span in asked]
        async for numbers, pairs in x.view.scan_spans(spans, self._options._replace(limit=size)):
            for number, pair in zip(numbers, pairs, strict=True):
                found[number].append(pair)
        widest = 1
        for (cursor, (start, end)), pairs in zip(asked, found, strict=True):
            cursor.rest = None
            if len(pairs) == size:
                last = pairs[-1][0]
                start, end = (start, last) if self._options.reverse else (last + b"\0", end)
                cursor.rest = (start, end) if start < end else None
            cursor.entries += [(key[cursor.offset :], value) for key, value in pairs]
            widest = max(widest, sum([len(value) for _, value in pairs]) // (len(pairs) or 1))
        return widest

    def _horizon(self) -> bytes | None:
        """Return the last key that may be emitted, or None if all spans were read to their end."""
        lasts = [cursor.entries[-1][0] for cursor in self._cursors if cursor.rest]
        return (max if self._options.reverse else min)(lasts, default=None)

    def _take_ready(self) -> list[bytes]:
        horizon = self._horizon()
        reverse = self._options.reverse
        ready: list[KeyValue] = []
        for cursor in self._cursors:
            own = cursor.entries
            if horizon is not None:
                own = [one for one in own if (one[0] >= horizon if reverse else one[0] <= horizon)]
            ready += own
            del cursor.entries[: len(own)]
        ready.sort(key=itemgetter(0), reverse=reverse)
        return [value for _, value in ready]
