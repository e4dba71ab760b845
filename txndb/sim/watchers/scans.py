"""Checks scans, which read the live rows, against a plain reading of all stored versions.

A workload notices a missing row only if a deletion falls between its snapshot and its scan, which is rare. So each
checked scan is also repeated just below the newest deletion in its span. The changes in the span are read too, as
an incremental backup or a stream would, which skips what the store believes to be unchanged (rule Z4).
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from itertools import islice
from typing import Final

from txndb.encoding.keys import data_span, decode_data_key
from txndb.primitives.ids import TIMESTAMP_MAX
from txndb.ranges import api
from txndb.ranges.state import RangeState
from txndb.storage import history, mvcc

VERSIONS_MAX: Final = 200
"""Spans with more versions are not checked, because that would slow down the simulation."""


def judge_scan(state: RangeState, request: api.Scan | api.SnapshotScan) -> Iterator[str]:
    """Yield a finding for each timestamp at which a scan of the request's span differs from the stored versions."""
    pairs = list(islice(state.engine.iterate(*data_span(request.start, request.end)), VERSIONS_MAX + 1))
    if not 0 < len(pairs) <= VERSIONS_MAX:
        return
    versions = [(*decode_data_key(key), stored) for key, stored in pairs]
    timestamps: list[int] = [request.at if isinstance(request, api.SnapshotScan) else TIMESTAMP_MAX]
    if deleted_ts := max((ts for _, ts, stored in versions if not stored), default=0):
        timestamps.append(deleted_ts - 1)
    for at in timestamps:
        visible = {key: stored for key, ts, stored in reversed(versions) if ts <= at}
        expected = [(key, mvcc.decode_value(stored)) for key, stored in visible.items() if stored]
        scanner = mvcc.Scanner(state.engine, request.start, request.end, at, state.max_applied_ts)
        page = scanner.scan(request.start, request.end, bytes_max=sys.maxsize, reverse=request.reverse)
        if page.rows != sorted(expected, reverse=request.reverse):
            yield f"a scan at {at} returns {len(page.rows)} rows that differ from the {len(expected)} stored ones"
        if any(page.max_version_ts < ts <= at for _, ts, _ in versions):
            yield f"a scan at {at} reports {page.max_version_ts} as its newest timestamp, below a visible version"
    yield from _judge_changes(state, request, versions)


def _judge_changes(
    state: RangeState, request: api.Scan | api.SnapshotScan, versions: list[tuple[bytes, int, bytes]]
) -> Iterator[str]:
    timestamps = sorted(ts for _, ts, _ in versions)
    for since in (timestamps[-1] - 1, timestamps[len(timestamps) // 2]):
        period = history.Period(since, whole=False)
        page = history.page(state.engine, request.start, request.end, TIMESTAMP_MAX, period, sys.maxsize)
        found = [(key, ts) for key, ts, _ in page.versions]
        expected = [(key, ts) for key, ts, _ in versions if ts > since]
        if found != expected[: len(found) if page.resume else None]:
            yield f"a read of the changes since {since} finds {len(found)} of the {len(expected)} stored versions"
