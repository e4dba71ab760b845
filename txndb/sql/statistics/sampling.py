"""Draws a uniform sample of rows in one scan, which takes no locks. Only the rows of the sample are decoded.

Every row is taken with the same probability, which starts at 1. Whenever the sample has grown too large, the
probability is halved, and so is the sample. The pseudo-random numbers have a fixed seed, so that the same data gives
the same statistics and the same plans.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from math import log
from typing import Any, Final

from txndb.encoding.rows import rows_apart
from txndb.sql.executor.codegen import Codegen
from txndb.sql.executor.scans.pushdown import Rows
from txndb.sql.executor.scans.scan_spec import make_program
from txndb.sql.executor.table import Row, TableCodec
from txndb.sql.executor.writes.writer import in_turns, read_index_values
from txndb.txn.api import Lock, ReadView

SAMPLE_BYTES_MAX: Final = 32 * 1024 * 1024


class Sample:
    """A sample of up to `rows_max` encoded rows, in scan order, from one or several tables."""

    def __init__(self, rows_max: int) -> None:
        self.rows_seen = 0
        self._rows_max = rows_max
        self._taken: list[tuple[TableCodec, bytes]] = []
        self._bytes = 0
        self._share = 1.0
        self._skip = 0
        """The number of rows to pass over before the next one is taken."""
        self._state = 0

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

    async def scan(self, view: ReadView, codec: TableCodec) -> None:
        """Scan a table, and add randomly chosen rows of it to the sample."""
        async for page in _pages(view, codec):
            self.rows_seen += len(page)
            at = self._skip
            while at < len(page):
                row = bytes(page[at])
                self._taken.append((codec, row))
                self._bytes += len(row)
                at += 1 + self._gap()
            self._skip = at - len(page)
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
                    self._bytes -= len(old[at][1])

    async def decoded(self, view: ReadView) -> list[tuple[TableCodec, list[Row]]]:
        """Return the sampled rows of each table, with the values that its indexes store for their expressions."""
        if len(self._taken) > self._rows_max:
            await self._shrink(self._rows_max)
        by_table: dict[TableCodec, list[Row]] = {}
        async for piece in in_turns(len(self._taken)):
            for codec, row in self._taken[piece.start : piece.stop]:
                by_table.setdefault(codec, []).append(codec.decode(row))
        return [
            (codec, await read_index_values(codec, view, rows, Lock.NONE)) for codec, rows in by_table.items()
        ]


async def _pages(view: ReadView, codec: TableCodec) -> AsyncIterator[Sequence[Any]]:
    """Yield a table's encoded rows, a page at a time."""
    program = make_program(codec, codec.primary, {}, (), Codegen({}, 0), Rows())
    for start, end in codec.primary.spans:
        joined = program((), None) if program is not None and view.can_push_down(start, end) else b""
        async for batch in view.scan(start, end, program=joined):
            values = [value for _, value in batch]
            for page in map(rows_apart, values) if joined else [values]:
                yield page
            await asyncio.sleep(0)
