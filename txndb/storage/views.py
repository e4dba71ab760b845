"""Shows only those row versions of an engine that may matter to some work, so that it need not step over the others."""

from __future__ import annotations

from collections.abc import Iterator

from txndb.encoding.keys import LIVE
from txndb.storage.engine import Pair
from txndb.storage.versioned import VersionedEngine


class ChangedVersions:
    """Shows at least the versions above a timestamp. It skips the extents that have not changed since (rule Z4)."""

    def __init__(self, engine: VersionedEngine, since: int) -> None:
        self._engine = engine
        self._since = since

    def iterate(self, start: bytes, end: bytes) -> Iterator[Pair]:
        """The iterator is valid until the engine's next write."""
        engine = self._engine
        for extent in engine.extents.overlapping(start, end):
            if extent.changes.newest_ts <= self._since:
                continue
            low = max(start, extent.start)
            high = min(end, extent.end)
            listed = extent.changes.written_after(self._since)
            if listed is None:
                yield from engine.iterate(low, high)
                continue
            # A version may have been written twice, or been removed again.
            for key in sorted({key for key in listed if low <= key < high}):
                if (stored := engine.get(key)) is not None:
                    yield key, stored


class KeysWithHistory:
    """Shows all versions of the keys that have any in the history. Only transient rows can be garbage otherwise."""

    def __init__(self, engine: VersionedEngine) -> None:
        self._physical = engine.physical

    def iterate(self, start: bytes, end: bytes) -> Iterator[Pair]:
        """The iterator is valid until the engine's next write."""
        row = b""
        for key, stored in self._physical.iterate(start, end):
            if row != (row := key[:-8]):
                entry = self._physical.get(LIVE + row[1:])
                if entry and start <= (newest_key := row + entry[:8]):
                    yield newest_key, entry[8:]
            yield key, stored
