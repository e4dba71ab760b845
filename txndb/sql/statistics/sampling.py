"""Draws a sample of rows without taking locks. Only the rows of the sample are decoded.

Every row is taken with the same probability. Whenever the sample has grown too large, the probability is halved, and so
is the sample. The pseudo-random numbers have a fixed seed, so that the same store gives the same plans.

A small table is scanned. In a large one, the sample consists of *windows*: the first rows of extents that lie at equal
distances. No seek could find a row at random, because keys are not evenly spread. The rows of a window are alike if a
column follows the primary key, so the estimators are told which rows share one.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from math import log
from typing import Any, Final, NamedTuple

from txndb.encoding.rows import rows_apart
from txndb.sql.catalog.descriptors import TableDesc
from txndb.sql.executor.codegen import Codegen
from txndb.sql.executor.scans.pushdown import Rows
from txndb.sql.executor.scans.scan_spec import make_program
from txndb.sql.executor.table import Row, TableCodec
from txndb.sql.executor.writes.writer import in_turns, read_index_values
from txndb.sql.statistics.sizes import Layout
from txndb.storage.extents.sizes import CountedSpan
from txndb.txn.api import Lock, ReadView

SAMPLE_BYTES_MAX: Final = 32 * 1024 * 1024
WINDOWS: Final = 1_000
"""A sample has about this many windows, unless the table has fewer extents."""
EXTENTS_MIN: Final = 100
WINDOW_ROWS_MAX: Final = 300
"""A table is scanned if it has fewer extents, or if a window would be longer than a bucket of a histogram."""


class _Taken(NamedTuple):
    codec: TableCodec
    row: bytes
    window: int


class SampledRows(NamedTuple):
    """The sampled rows of one table, and the number of each one's window. A row from a scan has a window of its own."""

    table: TableDesc
    rows: list[Row]
    windows: list[int]


class Sample:
    """A sample of up to `rows_max` encoded rows, in scan order, from one or several tables."""

    def __init__(self, rows_max: int) -> None:
        self.row_count = 0
        """The number of rows that the sample stands for."""
        self._rows_max = rows_max
        self._taken: list[_Taken] = []
        self._bytes = 0
        self._share = 1.0
        self._skip = 0
        """The number of rows to pass over before the next one is taken."""
        self._state = 0
        self._window_count = 0
        self._window_rows = 1.0
        self._owed_rows = 0.0
        """The number of rows that the extents since the last window are due in the sample."""

    @property
    def row_bytes(self) -> float:
        """The average size of a row."""
        return self._bytes / max(1, len(self._taken))

    def _uniform(self) -> float:
        """Return a number in (0, 1], from Knuth's linear congruential generator for 64 bits."""
        self._state = (self._state * 6364136223846793005 + 1442695040888963407) & 0xFFFFFFFFFFFFFFFF
        return ((self._state >> 11) + 1) / (1 << 53)

    def _gap(self) -> int:
        return 0 if self._share == 1 else int(log(self._uniform()) / log(1 - self._share))

    async def draw(self, view: ReadView, tables: Sequence[tuple[TableDesc, Layout]]) -> None:
        """Sample the tables, each of which comes with the layout of its rows."""
        has_windows = self._plan_windows([span for _, layout in tables for span in layout.counted])
        for table, layout in tables:
            codec = TableCodec(table)
            program = make_program(codec, codec.primary, {}, (), Codegen({}, 0), Rows())
            encoded_program = b"" if program is None else program((), None)
            for part in layout.parts if has_windows else codec.primary.spans:
                if isinstance(part, CountedSpan):
                    await self._take_window_if_due(view, codec, part)
                else:
                    await self._scan(codec, _pages(view, *part, encoded_program))

    def _plan_windows(self, counted: Sequence[CountedSpan]) -> bool:
        """Choose the probability and the length of the windows. Return False if a scan is better."""
        row_count = sum(span.row_count for span in counted)
        live_bytes = sum(span.live_bytes for span in counted)
        share = min(1.0, self._rows_max / max(1, row_count), SAMPLE_BYTES_MAX / 2 / max(1, live_bytes))
        extent_count = sum(1 for span in counted if span.row_count)
        if extent_count < max(EXTENTS_MIN, share * row_count / WINDOW_ROWS_MAX):
            return False
        self._share = share
        self._skip = self._gap()
        self._window_rows = max(1.0, share * row_count / WINDOWS)
        self._owed_rows = self._window_rows / 2
        return True

    async def _take_window_if_due(self, view: ReadView, codec: TableCodec, extent: CountedSpan) -> None:
        self.row_count += extent.row_count
        self._owed_rows += self._share * extent.row_count
        wanted = min(int(self._owed_rows), extent.row_count)
        if wanted == 0 or self._owed_rows < self._window_rows:
            return
        self._owed_rows -= wanted
        self._window_count += 1
        async for batch in view.scan(extent.start, extent.end, limit=wanted):
            for _, row in batch:
                self._take(codec, row)
        await self._keep_within_limits()
        await asyncio.sleep(0)

    async def _scan(self, codec: TableCodec, pages: AsyncIterator[Sequence[Any]]) -> None:
        """Add randomly chosen rows of the pages to the sample."""
        async for page in pages:
            self.row_count += len(page)
            at = self._skip
            while at < len(page):
                self._window_count += 1
                self._take(codec, bytes(page[at]))
                at += 1 + self._gap()
            self._skip = at - len(page)
            await self._keep_within_limits()

    def _take(self, codec: TableCodec, row: bytes) -> None:
        self._taken.append(_Taken(codec, row, self._window_count))
        self._bytes += len(row)

    async def _keep_within_limits(self) -> None:
        while len(self._taken) > 2 * self._rows_max or self._bytes > SAMPLE_BYTES_MAX:
            self._share /= 2
            self._skip = self._gap()
            await self._shrink(len(self._taken) // 2)

    async def _shrink(self, wanted: int) -> None:
        """Reduce the sample to a random subset, by Knuth's Algorithm S."""
        old = self._taken
        self._taken = []
        async for piece in in_turns(len(old), 4096):
            for at in piece:
                if self._uniform() * (len(old) - at) <= wanted - len(self._taken):
                    self._taken.append(old[at])
                else:
                    self._bytes -= len(old[at].row)

    async def decoded(self, view: ReadView) -> list[SampledRows]:
        """Return the sampled rows of each table, with the values that its indexes store for their expressions."""
        if len(self._taken) > self._rows_max:
            await self._shrink(self._rows_max)
        by_table: dict[TableCodec, SampledRows] = {}
        async for piece in in_turns(len(self._taken)):
            for codec, row, window in self._taken[piece.start : piece.stop]:
                if codec not in by_table:
                    by_table[codec] = SampledRows(codec.table, [], [])
                by_table[codec].rows.append(codec.decode(row))
                by_table[codec].windows.append(window)
        return [
            sampled._replace(rows=await read_index_values(codec, view, sampled.rows, Lock.NONE))
            for codec, sampled in by_table.items()
        ]


async def _pages(view: ReadView, start: bytes, end: bytes, program: bytes) -> AsyncIterator[Sequence[Any]]:
    """Yield the encoded rows of a span, a page at a time. The program, if there is one, joins rows into pages."""
    joined = program if view.can_push_down(start, end) else b""
    async for batch in view.scan(start, end, program=joined):
        values = [value for _, value in batch]
        for page in map(rows_apart, values) if joined else [values]:
            yield page
        await asyncio.sleep(0)
