"""Reports the sizes of extents, and scans those whose sizes are unknown or too large to give them a useful size.

Each step reads and records a whole extent at once, so writes between the steps do no harm.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator
from itertools import accumulate
from typing import Final, NamedTuple

import msgspec

from txndb.encoding.keys import data_span, user_key_of_bound
from txndb.storage.extent_map import Extent, ExtentMap, jittered, start_of_versions
from txndb.storage.versioned import VersionedEngine

STEP_PAIRS: Final = 4_096
STEP_BYTES: Final = 1024 * 1024
RESCAN_TURNOVER: Final = 4
"""An extent is scanned again when this many times its usual size has been removed, because the errors add up."""


class CountedSpan(NamedTuple):
    """The user keys from `start` to below `end`, with estimates of their current rows."""

    start: bytes
    end: bytes
    row_count: int
    live_bytes: int


def counted_spans(extents: ExtentMap, start: bytes, end: bytes) -> list[CountedSpan]:
    """Return the measured extents that lie wholly in a span of user keys. This reads nothing."""
    low, high = data_span(start, end)
    spans = []
    for extent in extents.overlapping(low, high):
        summary = extent.summary
        first_key = user_key_of_bound(extent.start)
        end_key = user_key_of_bound(extent.end)
        if summary.is_measured and low <= extent.start and extent.end <= high and first_key < end_key:
            live_bytes = max(0, summary.size_bytes - summary.old_bytes)
            spans.append(CountedSpan(first_key, end_key, max(0, summary.row_count), live_bytes))
    return spans


def even_cuts(extents: ExtentMap, start: bytes, end: bytes, piece_bytes: int) -> list[bytes]:
    """Return ascending user keys that divide a span into similar pieces, with about `piece_bytes` of rows at most.

    This reads nothing.
    """
    parts = extents.overlapping(*data_span(start, end))
    totals = list(accumulate(max(0, part.summary.size_bytes - part.summary.old_bytes) for part in parts))
    count = -(-totals[-1] // piece_bytes)
    positions = (bisect_left(totals, totals[-1] * number // count) + 1 for number in range(1, count))
    cuts = {user_key_of_bound(parts[position].start) for position in positions if position < len(parts)}
    return sorted(cut for cut in cuts if start < cut < end)


def measure(engine: VersionedEngine, low: bytes, high: bytes, usual_bytes: int) -> Iterator[None]:
    """Cover a span with measured extents of up to about `usual_bytes`. Yield after each step of a few milliseconds."""
    extents = engine.extents
    pair_count = size_bytes = 0
    position = low
    while position < high:
        extents.divide(position)
        extents.divide(high)
        extent = extents.at(position)
        if _needs_scan(extent, usual_bytes):
            pair_count += _measure_beginning(engine, extent, usual_bytes)
            size_bytes += extent.summary.size_bytes
        position = extent.end
        if extent.start > low and (left := extents.before(extent)).start >= low:
            if left.summary.size_bytes + extent.summary.size_bytes <= usual_bytes:
                extents.merge_with_next(left)
        if pair_count >= STEP_PAIRS or size_bytes >= STEP_BYTES:
            pair_count = size_bytes = 0
            yield


def _needs_scan(extent: Extent, usual_bytes: int) -> bool:
    summary = extent.summary
    usual_bytes = max(usual_bytes, summary.largest_bytes)
    return (
        not summary.is_measured
        or summary.size_bytes > 2 * usual_bytes
        or summary.removed_bytes > RESCAN_TURNOVER * usual_bytes
    )


def _measure_beginning(engine: VersionedEngine, extent: Extent, usual_bytes: int) -> int:
    """Scan the first versions of an extent, and divide it after them. Return their number."""
    pairs_max = jittered(STEP_PAIRS, extent.start)
    bytes_max = jittered(usual_bytes, extent.start)
    pair_count = row_count = size_bytes = old_bytes = largest_bytes = 0
    row = b"".join(extent.start.partition(b"\x00\x01")[:2])
    for key, value in engine.iterate(extent.start, extent.end):
        is_old = row == (row := key[:-8])
        if pair_count >= pairs_max or size_bytes >= bytes_max:
            cut = key if is_old else start_of_versions(key)
            remaining_bytes = max(0, extent.summary.size_bytes - size_bytes)
            extent.summary.is_measured = False
            engine.extents.divide(cut)
            engine.extents.at(cut).summary.size_bytes = remaining_bytes
            break
        pair_bytes = len(key) + len(value)
        pair_count += 1
        size_bytes += pair_bytes
        if is_old or not value:
            old_bytes += pair_bytes
        else:
            row_count += 1
        if pair_bytes > largest_bytes:
            largest_bytes = pair_bytes
    extent.summary = msgspec.structs.replace(
        extent.summary,
        size_bytes=size_bytes,
        old_bytes=old_bytes,
        is_measured=True,
        largest_bytes=largest_bytes,
        removed_bytes=0,
        row_count=row_count,
    )
    engine.extents.unsaved[extent.start] = extent
    return pair_count
