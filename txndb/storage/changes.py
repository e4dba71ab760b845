"""Reads the row changes between two timestamps: each new version together with the one that it replaced (rule X9)."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from txndb.encoding.keys import data_key, data_span, decode_data_key
from txndb.primitives.ids import TIMESTAMP_MAX
from txndb.resources.limits import SCAN_PAGE_BYTES_MAX
from txndb.storage import history
from txndb.storage.mvcc import decode_value
from txndb.storage.versioned import VersionedEngine, stamp_of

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
        has_scanned = False
        for start, end in spans:
            resume = None
            versions: Iterable[history.Version] = ()
            listed = self._engine.recent_changes.written_after(start, self._since)
            if listed:
                versions = self._listed_versions(listed, data_key(start, first_at), data_span(start, end)[1])
            elif listed is None:
                if has_scanned:
                    return Resume(start)
                has_scanned = True
                versions, resume = self._scan(start, end, first_at)
            if resume := self._add(versions, end) or resume:
                return resume
            first_at = TIMESTAMP_MAX
        return None

    def _scan(self, start: bytes, end: bytes, first_at: int) -> tuple[list[history.Version], Resume | None]:
        period = history.Period(self._since, whole=False, first_at=first_at)
        versions, key, at = history.page(self._engine, start, end, self._at, period, history.PAIRS_MAX)
        return versions, Resume(key, at) if key else None

    def _listed_versions(self, listed: list[bytes], low: bytes, high: bytes) -> Iterable[history.Version]:
        newest = stamp_of(self._at)
        too_old = stamp_of(self._since)
        keys = sorted([key for key in listed if low <= key < high and newest <= key[-8:] < too_old])
        previous_key = b""
        for key in keys:
            # A Raft snapshot writes versions a second time.
            if key != previous_key and (stored := self._engine.get(key)) is not None:
                yield (*decode_data_key(key), decode_value(stored) if stored else None)
            previous_key = key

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
