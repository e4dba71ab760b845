"""A cache of *dead spans*, in which every row is deleted, so that scans can skip the tombstones.

Old versions are retained for hours. In a table that is used as a queue, a scan for the first row would therefore step
over every row that was deleted in that time. So a scan records where a run of deleted rows began and ended, and later
scans of current data skip it. A write into a dead span removes its key from the span.

Invariants:

1. No key in a span has a visible row at or after the span's `newest`, the highest timestamp of its versions.
2. Spans are sorted, and do not overlap.

The cache is in memory only, per replica. Historical reads do not use it.
"""

from __future__ import annotations

from bisect import bisect_right
from typing import Final

import msgspec

from txndb.ids import Timestamp

SPANS_MAX: Final = 64


class DeadSpan(msgspec.Struct):
    """A span [start, end) in which every row is deleted.

    `newest` is the highest timestamp of a version in it, and `saves` estimates how many stored versions a scan avoids
    reading by skipping it.
    """

    start: bytes
    end: bytes
    newest: Timestamp
    saves: int


class DeadSpans:
    """The spans of one range that are known to contain only deleted rows."""

    def __init__(self) -> None:
        self.spans: list[DeadSpan] = []

    def _before(self, key: bytes) -> int:
        """How many spans begin at or before a key."""
        return bisect_right(self.spans, key, key=lambda span: span.start)

    def at(self, key: bytes, timestamp: int) -> DeadSpan | None:
        """Return the span that a scan from `key`, as of this timestamp, may skip."""
        place = self._before(key)
        if not place:
            return None
        span = self.spans[place - 1]
        return span if key < span.end and timestamp >= span.newest else None

    def add(self, start: bytes, end: bytes, newest: Timestamp, saves: int) -> None:
        """Record that a scan found no row in [start, end). Beyond `SPANS_MAX`, the span that saves least is evicted."""
        first = self._before(start)
        if first and self.spans[first - 1].end >= start:
            first -= 1
        last = first
        while last < len(self.spans) and self.spans[last].start <= end:
            other = self.spans[last]
            start = min(start, other.start)
            end = max(end, other.end)
            newest = max(newest, other.newest)
            saves = saves + other.saves
            last += 1
        self.spans[first:last] = [DeadSpan(start, end, newest, saves)]
        if len(self.spans) > SPANS_MAX:
            self.spans.remove(min(self.spans, key=lambda span: span.saves))

    def on_writes(self, lowest: bytes, highest: bytes) -> None:
        """Invalidate all keys from `lowest` to `highest`, after a write of many keys between them."""
        first = self._before(lowest)
        if first and self.spans[first - 1].end > lowest:
            first -= 1
        last = self._before(highest)
        if first < last:
            left = self.spans[first]
            right = self.spans[last - 1]
            parts = (
                (left.start, min(left.end, lowest), left),
                (max(right.start, highest + b"\0"), right.end, right),
            )
            self.spans[first:last] = [
                DeadSpan(start, end, span.newest, span.saves // 2)
                for start, end, span in parts
                if start < end
            ]

    def on_write(self, key: bytes) -> None:
        """Invalidate a key that was written."""
        if not self.spans:
            return
        place = self._before(key) - 1
        if place < 0 or key >= self.spans[place].end:
            return
        span = self.spans[place]
        rest = DeadSpan(key + b"\0", span.end, span.newest, span.saves // 2)
        span.end = key
        span.saves = span.saves // 2
        self.spans[place : place + 1] = [part for part in (span, rest) if part.start < part.end]
        if len(self.spans) > SPANS_MAX:
            self.spans.remove(min(self.spans, key=lambda span: span.saves))
