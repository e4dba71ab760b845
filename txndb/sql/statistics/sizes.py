"""Estimates the size of an index without reading all of it.

The stores count the rows of their extents as they write them. So only the *gaps* are read: the extents that the index
shares with other data, and those that have yet to be measured.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Final, NamedTuple

from txndb.sql.bridge import yield_point
from txndb.sql.catalog.descriptors import IndexDesc, TableDesc
from txndb.sql.executor.codegen import Codegen
from txndb.sql.executor.scans.pushdown import Groups, read_groups
from txndb.sql.executor.scans.scan_spec import make_program
from txndb.sql.executor.table import TableCodec
from txndb.sql.functions import resolve_aggregate
from txndb.sql.plan.expr import Aggregate
from txndb.sql.types.core import INT8
from txndb.storage.extents.sizes import CountedSpan
from txndb.txn.api import KeyValue, ReadView, Span

FIRST_ENTRIES: Final = 256
"""The number of entries that are read to estimate the average entry size."""
SCAN_STEPS: Final = 25


class RangeSize(NamedTuple):
    start: bytes
    end: bytes
    bytes: int
    counted: Sequence[CountedSpan] = ()
    """Those parts of the requested span whose rows are known, in key order."""


class IndexSize(NamedTuple):
    """The number of an index's entries, the average sizes of their keys and values, and the number of its ranges."""

    entries: int
    key_bytes: float
    value_bytes: float
    ranges: int


RangeSizes = Callable[[bytes, bytes], Awaitable[Sequence[RangeSize]]]
"""Returns the ranges that overlap [start, end), in key order."""


class Layout(NamedTuple):
    """The parts of an index in key order. A plain span is a gap."""

    parts: list[CountedSpan | Span]
    ranges: int

    @property
    def counted(self) -> list[CountedSpan]:
        return [part for part in self.parts if isinstance(part, CountedSpan)]


async def first_entries(view: ReadView, spans: Sequence[Span]) -> list[KeyValue]:
    """Return up to `FIRST_ENTRIES` entries. An index that has fewer is not worth a request for its layout."""
    yield_point(SCAN_STEPS)  # On the leaseholder's node, a short scan does not wait.
    first: list[KeyValue] = []
    for start, end in spans:
        if wanted := FIRST_ENTRIES - len(first):
            first += [pair async for batch in view.scan(start, end, limit=wanted) for pair in batch]
    return first


async def layout_of(view: ReadView, range_sizes: RangeSizes, spans: Sequence[Span]) -> Layout:
    """Divide the spans of an index. One in which the view has uncommitted writes is a single gap."""
    parts: list[CountedSpan | Span] = []
    range_count = 0
    for start, end in spans:
        ranges = await range_sizes(start, end)
        range_count += len(ranges)
        position = start
        if view.snapshot_of(start, end) is not None:
            for counted in (counted for size in ranges for counted in size.counted):
                if position < counted.start:
                    parts.append((position, counted.start))
                parts.append(counted)
                position = counted.end
        if position < end:
            parts.append((position, end))
    return Layout(parts, max(1, range_count))


async def measure(
    view: ReadView, range_sizes: RangeSizes, table: TableDesc, index: IndexDesc, entries: int | None = None
) -> IndexSize:
    """Return the size of an index. The number of its entries is estimated, unless it is given."""
    spans = table.location_of(index).spans
    first = await first_entries(view, spans)
    if not first:
        return IndexSize(0, 0.0, 0.0, 1)
    key_bytes = sum(len(key) for key, _ in first) / len(first)
    value_bytes = sum(len(value) for _, value in first) / len(first)
    if len(first) < FIRST_ENTRIES:
        return IndexSize(len(first), key_bytes, value_bytes, 1)
    if entries is not None:
        return IndexSize(entries, key_bytes, value_bytes, 1)
    codec = TableCodec(table)
    layout = await layout_of(view, range_sizes, spans)
    entries = 0
    for part in layout.parts:
        entries += part.row_count if isinstance(part, CountedSpan) else await _count(view, codec, *part)
    return IndexSize(entries, key_bytes, value_bytes, layout.ranges)


async def _count(view: ReadView, codec: TableCodec, start: bytes, end: bytes) -> int:
    """Count the index entries in a key span, by pushing `count(*)` down to the ranges where possible.

    The pushed-down program is built for the primary index, but it decodes no values, so it works for any index.
    """
    count = Aggregate(INT8, "count", (), resolve_aggregate("count", []))
    program = make_program(codec, codec.primary, {}, (), Codegen({}, 0), Groups((), (count,)))
    if program is None or not view.can_push_down(start, end):
        return sum([len(batch) async for batch in view.scan(start, end)])
    pages = view.scan(start, end, program=program((), None))
    return sum([read_groups(page)[0][0] async for batch in pages for _, page in batch])
