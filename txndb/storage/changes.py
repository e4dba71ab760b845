"""Reads the row changes between two timestamps: each new version together with the one that it replaced (rule X9)."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from txndb.encoding.keys import data_key, data_span
from txndb.primitives.ids import TIMESTAMP_MAX
from txndb.resources.limits import SCAN_PAGE_BYTES_MAX
from txndb.storage import history
from txndb.storage.mvcc import decode_value
from txndb.storage.versioned import VersionedEngine

PAGE_CHANGES_MAX = 512

Change = tuple[bytes, int, bytes | None, bytes | None]
"""A key, a commit timestamp, and the key's values before and after the commit."""


class Resume(NamedTuple):
    """The key and timestamp of the version with which the next page begins."""

    key: bytes
    at: int = TIMESTAMP_MAX


class ChangePage:
    """Collects one page of the changes above `since` and up to `at`, by key and then newest first."""

    def __init__(self, engine: VersionedEngine, since: int, at: int) -> None:
        self._engine = engine
        self._since = since
        self._at = at
        self._size_bytes = 0
        self.changes: list[Change] = []

    def read(self, spans: Sequence[tuple[bytes, bytes]], first_at: int) -> Resume | None:
        """Read sorted spans, each within one index. Return where to continue, or None if all were read."""
        pairs_left = history.PAIRS_MAX
        for start, end in spans:
            if pairs_left <= 0:
                return Resume(start)
            period = history.Period(self._since, whole=False, first_at=first_at)
            page = history.page(self._engine, start, end, self._at, period, pairs_left)
            if resume := self._add(page.versions, end):
                return resume
            if page.resume:
                return Resume(page.resume, page.first_at)
            pairs_left -= page.examined
            first_at = TIMESTAMP_MAX
        return None

    def _add(self, versions: Iterable[history.Version], end: bytes) -> Resume | None:
        cursor = None
        for key, ts, value in versions:
            if len(self.changes) >= PAGE_CHANGES_MAX or self._size_bytes >= SCAN_PAGE_BYTES_MAX:
                return Resume(key, ts)
            # A version that has been replaced is never among the live rows.
            cursor = cursor or self._engine.physical.cursor(data_span(end, end)[1])
            earlier = data_key(key, ts - 1)
            stored = cursor.value() if cursor.seek(earlier)[:-8] == earlier[:-8] else b""
            self.changes.append((key, ts, decode_value(stored) if stored else None, value))
            self._size_bytes += len(key) + len(stored) + len(value or b"")
        return None
