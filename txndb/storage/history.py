"""Reads all versions of a span between two timestamps, including deletions, for backups and replication slots."""

from __future__ import annotations

from typing import Final, NamedTuple

import msgspec

from txndb.encoding.keys import data_key, data_span
from txndb.primitives.ids import TIMESTAMP_MAX
from txndb.resources.limits import SCAN_PAGE_BYTES_MAX
from txndb.storage.mvcc import WALK_MAX, decode_value, user_key
from txndb.storage.versioned import VersionedEngine
from txndb.storage.views import ChangedVersions

PAIRS_MAX: Final = 2048
"""The most engine key-value pairs (row versions) that one call of `page` examines, which takes a few milliseconds."""

Version = tuple[bytes, int, bytes | None]
"""A key, timestamp and value (None for a deletion). Versions are sorted by key, and then newest first."""


class Period(msgspec.Struct, frozen=True, array_like=True):
    """Selects the row versions that a backup reads: those with a timestamp above `since`.

    With `whole`, it also selects the version of each row that was current at `since`. `first_at` resumes a scan in the
    middle of one key's history: versions of the first key above it are skipped, because the previous page returned
    them.
    """

    since: int
    whole: bool
    first_at: int = TIMESTAMP_MAX


class HistoryPage(NamedTuple):
    """A page of versions as a gateway receives it, and where the next one begins."""

    versions: bytes
    """A msgpack-encoded list of `Version`, or nothing if the page has none."""
    resume: bytes
    """The next page's start key. After the last page, it is the end of the span."""
    first_at: int
    """The next page's `Period.first_at`."""


class Page(NamedTuple):
    """A page of versions as the engine yields it."""

    versions: list[Version]
    resume: bytes
    """The next page's start key, or b"" after the last page."""
    first_at: int
    """The next page's `Period.first_at`."""
    examined: int


def page(engine: VersionedEngine, start: bytes, end: bytes, at: int, period: Period, pairs_max: int) -> Page:
    """Read one page of the versions in [start, end) that `period` selects, with timestamps up to `at`."""
    reader = engine if period.whole else ChangedVersions(engine, period.since)
    found: list[Version] = []
    high = data_span(start, end)[1]
    pairs = reader.iterate(data_key(start, min(at, period.first_at)), high)
    done = b""
    seen = size = passed = 0
    while (pair := next(pairs, None)) is not None:
        raw = pair[0][:-8]
        stored = pair[1]
        if raw == done:
            passed += 1
            if passed == WALK_MAX:
                pairs = reader.iterate(raw + b"\xff" * 9, high)
            continue
        ts = TIMESTAMP_MAX - int.from_bytes(pair[0][-8:], "big")
        if seen >= pairs_max or size >= SCAN_PAGE_BYTES_MAX:
            return Page(found, user_key(raw), ts, seen)
        seen += 1
        if ts <= period.since:
            done = raw
            passed = 0
        if period.since < ts <= at or (raw == done and period.whole and stored):
            found.append((user_key(raw), ts, decode_value(stored) if stored else None))
            size += len(raw) + len(stored)
    return Page(found, b"", at, seen)
