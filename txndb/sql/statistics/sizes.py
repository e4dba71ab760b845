"""Estimates the size of an index without reading all of it.

A range's size on disk does not give the number of entries, because it is compressed and includes old versions, and the
index's first and last ranges may also hold other tables. So the entries in those two ranges are counted. Of the ranges
between them only the largest is counted, and the others are assumed to have as many entries per byte.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Final, NamedTuple

from txndb.sql.catalog.descriptors import IndexDesc, TableDesc
from txndb.sql.executor.codegen import Codegen
from txndb.sql.executor.scans.pushdown import Groups, read_groups
from txndb.sql.executor.scans.scan_spec import make_program
from txndb.sql.executor.table import TableCodec
from txndb.sql.functions import resolve_aggregate
from txndb.sql.plan.expr import Aggregate
from txndb.sql.types.core import INT8
from txndb.txn.api import KeyValue, ReadView

FIRST_ENTRIES: Final = 256
"""The number of entries that are read to estimate the average entry size."""


class RangeSize(NamedTuple):
    start: bytes
    end: bytes
    bytes: int


class IndexSize(NamedTuple):
    """The number of an index's entries, the average sizes of their keys and values, and the number of its ranges."""

    entries: int
    key_bytes: float
    value_bytes: float
    ranges: int


RangeSizes = Callable[[bytes, bytes], Awaitable[Sequence[RangeSize]]]
"""Returns the ranges that overlap [start, end), in key order."""


async def measure(
    view: ReadView, range_sizes: RangeSizes, table: TableDesc, index: IndexDesc, entries: int | None = None
) -> IndexSize:
    """Return the size of an index. If `entries` is not given, the entries are counted: exactly for a span of up to 3
    ranges, and by extrapolation for a larger one.
    """
    spans = table.location_of(index).spans
    first: list[KeyValue] = []
    for start, end in spans:
        if wanted := FIRST_ENTRIES - len(first):
            first += [pair async for batch in view.scan(start, end, limit=wanted) for pair in batch]
    if not first:
        return IndexSize(0, 0.0, 0.0, 1)
    key_bytes = sum(len(key) for key, _ in first) / len(first)
    value_bytes = sum(len(value) for _, value in first) / len(first)
    if len(first) < FIRST_ENTRIES:
        return IndexSize(len(first), key_bytes, value_bytes, 1)
    if entries is not None:
        return IndexSize(entries, key_bytes, value_bytes, 1)
    codec = TableCodec(table)
    entries = range_count = 0
    for start, end in spans:
        ranges = await range_sizes(start, end)
        entries += await _estimate(view, codec, start, end, ranges)
        range_count += len(ranges)
    return IndexSize(entries, key_bytes, value_bytes, max(1, range_count))


async def _estimate(
    view: ReadView, codec: TableCodec, start: bytes, end: bytes, ranges: Sequence[RangeSize]
) -> int:
    """Estimate the number of entries in one span of an index, which overlaps these ranges."""
    if len(ranges) <= 3:
        return await _count(view, codec, start, end)
    inner = ranges[1:-1]
    largest = max(inner, key=lambda one: one.bytes)
    scale = sum(one.bytes for one in inner) / largest.bytes if largest.bytes else len(inner)
    entries = round(scale * await _count(view, codec, largest.start, largest.end))
    entries += await _count(view, codec, start, inner[0].start)
    return entries + await _count(view, codec, inner[-1].end, end)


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
