"""All versions of a span between two timestamps, deletions included: what a backup copies."""

from __future__ import annotations

from typing import Final

import msgspec

from txndb.encoding.keys import TIMESTAMP_MAX, data_key, data_span
from txndb.limits import SCAN_PAGE_BYTES_MAX
from txndb.storage.engine import Reader
from txndb.storage.mvcc import WALK_MAX, decode_value, user_key

PAIRS_MAX: Final = 2048
"""That one page looks at: some milliseconds."""

Version = tuple[bytes, int, bytes | None]
"""Key, timestamp and value; None for a deletion. They come by ascending key, of one key the newest first."""


class Period(msgspec.Struct, frozen=True, array_like=True):
    """Versions above `since`; with `whole` also the rows as they were then. `first_at`: of the span's first key, those
    above it were in the page before."""

    since: int
    whole: bool
    first_at: int = TIMESTAMP_MAX


def page(
    reader: Reader, start: bytes, end: bytes, at: int, period: Period, pairs_max: int
) -> tuple[list[Version], bytes, int]:
    """The first versions up to `at`; then the key where the next page begins, b"" for none, and its `first_at`."""
    found: list[Version] = []
    high = data_span(start, end)[1]
    pairs = reader.iterate(data_key(start, min(at, period.first_at)), high)
    done = b""
    seen = size = passed = 0
    while (pair := next(pairs, None)) is not None:
        raw, stored = pair[0][:-8], pair[1]
        if raw == done:
            passed += 1
            if passed == WALK_MAX:
                pairs = reader.iterate(raw + b"\xff" * 9, high)
            continue
        ts = TIMESTAMP_MAX - int.from_bytes(pair[0][-8:], "big")
        if seen >= pairs_max or size >= SCAN_PAGE_BYTES_MAX:
            return found, user_key(raw), ts
        seen += 1
        if ts <= period.since:
            done, passed = raw, 0
        if period.since < ts <= at or (raw == done and period.whole and stored):
            found.append((user_key(raw), ts, decode_value(stored) if stored else None))
            size += len(raw) + len(stored)
    return found, b"", at
