"""Divides a store's row versions into *extents* of a few megabytes, and records what has changed in each (rule Z4).

Extents cover all data keys, whichever ranges they belong to. An extent may begin among the versions of one key. The
map is local to a store, so applying a Raft command may update it, but must never depend on it.

Invariants, of which the first two also hold for the stored records after a crash:
1. No version in an extent is above its `stored_ts`. The record that raises this is in the version's own batch.
2. No GC threshold below an extent's `due_ts` makes any version that has been written to it removable.
3. Sizes and numbers of rows are estimates. No result depends on them.

A new store has no map yet, and neither has one that was written below cluster version 22. Until `begin_storing`, each
start begins with one extent, about which nothing is known.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Sequence
from typing import Final
from zlib import crc32

import msgspec

from txndb.encoding.keys import DATA, may_have_transient_version, prefix_end, store_key
from txndb.exceptions import CorruptionError
from txndb.primitives.ids import TIMESTAMP_MAX, make_timestamp
from txndb.storage.engine import Reader, WriteBatch
from txndb.storage.recent_changes import RecentChanges

EXTENT_BYTES = 2 * 1024 * 1024
"""The usual size of an extent. One that has grown to twice as much is scanned and divided."""
ROUNDING_TS = make_timestamp(60_000_000)
"""How far a stored time is set ahead, so that a busy extent's record is seldom written."""
LISTED_BYTES_MAX = 8 * 1024 * 1024
"""The memory for the recent changes of all extents."""
UNSAVED_SHARE: Final = 8
"""An extent's record is also written when its size has grown by one part in this many."""
BULK_SHARE: Final = 64
"""Adjacent new keys that take one part in this many of an extent are a sign of a load."""

_DATA_END: Final = prefix_end(DATA)
_PREFIX: Final = store_key(b"extent")
_STAMP_BYTES: Final = 8
_VERSION_SUFFIX_BYTES: Final = 10


class Summary(msgspec.Struct, array_like=True, gc=False):
    """The stored record of an extent."""

    stored_ts: int = 0
    due_ts: int = TIMESTAMP_MAX
    transient_ts: int = 0
    """No image of a transient row (rule X11) is above this. It is 0 if there is none."""
    size_bytes: int = 0
    old_bytes: int = 0
    """The part of the size that tombstones and superseded versions take."""
    is_measured: bool = True
    """Whether the sizes go back to a scan, or to a time when the extent was empty."""
    largest_bytes: int = 0
    """The largest version that the last scan found."""
    removed_bytes: int = 0
    """How much garbage collection has removed since that scan."""
    row_count: int = 0
    """The number of keys whose newest version is not a tombstone."""


_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(Summary).decode


class Extent:
    """The engine keys from `start` to below `end`."""

    __slots__ = ("changes", "due_since_walk_ts", "end", "probe_at_bytes", "save_at_bytes", "start", "summary")

    def __init__(
        self, start: bytes, end: bytes, summary: Summary, changes: RecentChanges | None = None
    ) -> None:
        self.start = start
        self.end = end
        self.summary = summary
        self.changes = changes or RecentChanges(summary.stored_ts)
        self.due_since_walk_ts: int = TIMESTAMP_MAX
        """Like `due_ts`, but only for the writes since garbage collection last began to walk the extent."""
        self.save_at_bytes = 0
        self.probe_at_bytes = jittered(EXTENT_BYTES, start)
        """From this size on, a write checks whether it can begin a new extent."""


class ExtentMap:
    """The extents of one engine. Its changes reach the disk with the engine's next batch."""

    def __init__(self, versions: Reader, physical: Reader) -> None:
        """`versions` shows all versions under their data keys, and `physical` is the engine that has the records."""
        self._versions = versions
        self._extents = _load(physical)
        self.is_stored = bool(self._extents)
        if not self.is_stored:
            is_empty = next(versions.iterate(DATA, _DATA_END), None) is None
            unknown = Summary(TIMESTAMP_MAX, due_ts=0, transient_ts=TIMESTAMP_MAX, is_measured=False)
            self._extents = [Extent(DATA, _DATA_END, Summary() if is_empty else unknown)]
        self._starts = [extent.start for extent in self._extents]
        self.unsaved: dict[bytes, Extent | None] = {}
        """The extents whose records are out of date, by their starts. None stands for one that no longer exists."""
        self.listed_bytes = 0
        self.listed_bytes_max = LISTED_BYTES_MAX
        self._listing: dict[Extent, None] = {}
        """Contains at least the extents that list recent changes."""

    # ---- finding extents

    def at(self, key: bytes) -> Extent:
        return self._extents[bisect_right(self._starts, key) - 1]

    def before(self, extent: Extent) -> Extent:
        return self._extents[bisect_left(self._starts, extent.start) - 1]

    def overlapping(self, low: bytes, high: bytes) -> list[Extent]:
        """Return the extents that have keys of a span of data keys."""
        return self._extents[bisect_right(self._starts, low) - 1 : bisect_left(self._starts, high)]

    def within(self, low: bytes, high: bytes) -> list[Extent]:
        """Return extents that cover exactly this span. Those that reached beyond it are divided."""
        self.divide(low)
        self.divide(high)
        return self.overlapping(low, high)

    def measured_bytes(self, low: bytes, high: bytes) -> int | None:
        """Return the size of a span, or None unless it consists of whole extents whose sizes are known."""
        extents = self.overlapping(low, high)
        if (extents[0].start, extents[-1].end) != (low, high):
            return None
        if not all(extent.summary.is_measured for extent in extents):
            return None
        return sum(extent.summary.size_bytes for extent in extents)

    # ---- following the engine's writes

    def on_written(self, keys: list[bytes], sizes: list[int], old_sizes: list[int] | None) -> None:
        """Account for versions that are about to be written.

        The keys are sorted. `old_sizes` has the bytes that each version turns into history, if that is known. They are
        0 for a new row.
        """
        stamps = {key[-_STAMP_BYTES:] for key in keys}
        newest_ts = TIMESTAMP_MAX - int.from_bytes(min(stamps), "big")
        oldest_ts = TIMESTAMP_MAX - int.from_bytes(max(stamps), "big")
        is_transient = may_have_transient_version(keys)
        batch_bytes = sum(sizes)
        key_count = len(keys)
        first = 0
        while first < key_count:
            extent = self._extents[bisect_right(self._starts, keys[first]) - 1]
            if extent.summary.size_bytes + batch_bytes > extent.probe_at_bytes:
                self._divide_if_appending(extent, keys, sizes, first)
                extent = self.at(keys[first])
            end = bisect_left(keys, extent.end, first)
            summary = extent.summary
            summary.size_bytes += sum(sizes[first:end])
            old_bytes = sum(old_sizes[first:end]) if old_sizes else 0
            summary.old_bytes += old_bytes
            if not old_bytes:
                summary.row_count += end - first
            elif old_sizes and end - first > 1:
                summary.row_count += old_sizes[first:end].count(0)
            is_outdated = summary.size_bytes > extent.save_at_bytes
            if old_sizes is None:
                summary.is_measured = False
            if newest_ts > summary.stored_ts:
                summary.stored_ts = min(newest_ts + ROUNDING_TS, TIMESTAMP_MAX)
                is_outdated = True
            if is_transient and newest_ts > summary.transient_ts:
                summary.transient_ts = summary.stored_ts
                is_outdated = True
            if (old_bytes or is_transient or old_sizes is None) and oldest_ts < extent.due_since_walk_ts:
                extent.due_since_walk_ts = oldest_ts
                summary.due_ts = min(summary.due_ts, oldest_ts)
                is_outdated = True
            if is_outdated:
                self.unsaved[extent.start] = extent
            self._listing[extent] = None
            self.listed_bytes += extent.changes.add(keys[first:end], newest_ts)
            first = end
        if self.listed_bytes > self.listed_bytes_max:
            self._shorten_lists()

    def on_deleted(self, keys: list[bytes]) -> None:
        """Account for the rows that these tombstones delete."""
        for extent in map(self.at, keys):
            extent.summary.row_count -= 1
            self.unsaved[extent.start] = extent

    def _divide_if_appending(self, extent: Extent, keys: list[bytes], sizes: list[int], first: int) -> None:
        """Begin a new extent at the key that finds this one full, if the batch appends from there on.

        The keys from `first` on are about to be written. A load in key order therefore needs no scans.
        """
        size_bytes = extent.summary.size_bytes
        end = bisect_left(keys, extent.end, first)
        for position in range(first, end):
            if size_bytes >= extent.probe_at_bytes:
                extent.probe_at_bytes = size_bytes + EXTENT_BYTES // UNSAVED_SHARE
                self._divide_at_gap(extent, keys[position:end], sum(sizes[position:end]))
                return
            size_bytes += sizes[position]

    def _divide_at_gap(self, extent: Extent, keys: list[bytes], size_bytes: int) -> None:
        """Give new keys an extent of their own, unless versions are stored among them."""
        cut = start_of_versions(keys[0])
        if cut <= extent.start:
            return
        if following := next(self._versions.iterate(cut, extent.end), None):
            gap_end = start_of_versions(following[0])
            if gap_end <= keys[-1] or size_bytes < EXTENT_BYTES // BULK_SHARE:
                return
            self.divide(gap_end)  # These are the rows of the next table.
        self._insert_after(extent, Extent(cut, extent.end, Summary()))

    def _shorten_lists(self) -> None:
        """Halve the longer lists of recent changes, so that a bulk load does not cause scans of other tables."""
        while self.listed_bytes > self.listed_bytes_max * 3 // 4:
            mean_bytes = self.listed_bytes // len(self._listing)
            for extent in list(self._listing):
                changes = extent.changes
                if changes.size_bytes >= mean_bytes:
                    self.listed_bytes -= changes.forget_oldest((len(changes.keys) + 1) // 2)
                if not changes.keys:
                    del self._listing[extent]

    def on_cleared(self, low: bytes, high: bytes) -> None:
        """Account for the deletion of all versions in a span."""
        if low >= high:
            return
        cleared = self.within(low, high)
        for extent in cleared:
            self.listed_bytes -= extent.changes.size_bytes
            self._listing.pop(extent, None)
            self.unsaved[extent.start] = None
        first = bisect_left(self._starts, low)
        self._extents[first : first + len(cleared)] = [Extent(low, high, Summary())]
        self._starts[first : first + len(cleared)] = [low]
        self.unsaved[low] = self._extents[first]

    def on_ingested(self, low: bytes, high: bytes, summary: Summary) -> None:
        """Let one extent cover a span that is about to get its first versions, which have this summary."""
        extent, *others = self.within(low, high)
        for _ in others:
            self.merge_with_next(extent)
        summary.stored_ts = max(summary.stored_ts, extent.summary.stored_ts)
        extent.summary = summary
        extent.due_since_walk_ts = summary.due_ts
        self.listed_bytes -= extent.changes.size_bytes
        extent.changes = RecentChanges(summary.stored_ts)
        self.unsaved[low] = extent

    def on_removed(self, keys: Sequence[bytes], size_bytes: int) -> None:
        """Account for garbage collection of these versions, which together have this size."""
        counts: dict[Extent, int] = {}
        for extent in map(self.at, keys):
            counts[extent] = counts.get(extent, 0) + 1
        for extent, count in counts.items():
            summary = extent.summary
            removed_bytes = size_bytes * count // len(keys)
            summary.size_bytes = max(0, summary.size_bytes - removed_bytes)
            summary.old_bytes = max(0, summary.old_bytes - removed_bytes)
            summary.removed_bytes += removed_bytes
            self.unsaved[extent.start] = extent

    def on_walked(self, extent: Extent, end: bytes, threshold: int, due_ts: int) -> None:
        """Note that all garbage below `threshold` is gone from an extent, unless its bounds have changed meanwhile.

        The walk began by resetting `due_since_walk_ts`, when the extent ended at `end`. It found nothing that would
        be removable below `due_ts`.
        """
        if self.at(extent.start) is extent and extent.end == end:
            summary = extent.summary
            summary.due_ts = min(due_ts, extent.due_since_walk_ts)
            if summary.transient_ts <= threshold < extent.due_since_walk_ts:
                summary.transient_ts = 0
            self.unsaved[extent.start] = extent

    # ---- changing the bounds

    def divide(self, cut: bytes) -> None:
        """Let an extent begin at `cut`. The sizes of both halves are then unknown, unless they were empty."""
        left = self.at(cut)
        if cut in (left.start, _DATA_END):
            return
        summary = left.summary
        summary.is_measured &= not summary.size_bytes
        summary.size_bytes //= 2
        summary.old_bytes //= 2
        summary.row_count //= 2
        right = Extent(cut, left.end, msgspec.structs.replace(summary), left.changes.split(cut))
        right.due_since_walk_ts = left.due_since_walk_ts
        if right.changes.keys:
            self._listing[right] = None
        self._insert_after(left, right)

    def _insert_after(self, left: Extent, right: Extent) -> None:
        left.end = right.start
        position = bisect_right(self._starts, left.start)
        self._extents.insert(position, right)
        self._starts.insert(position, right.start)
        self.unsaved[left.start] = left
        self.unsaved[right.start] = right

    def merge_with_next(self, left: Extent) -> None:
        position = bisect_right(self._starts, left.start)
        right = self._extents.pop(position)
        del self._starts[position]
        ours, theirs = left.summary, right.summary
        left.end = right.end
        left.summary = Summary(
            stored_ts=max(ours.stored_ts, theirs.stored_ts),
            due_ts=min(ours.due_ts, theirs.due_ts),
            transient_ts=max(ours.transient_ts, theirs.transient_ts),
            size_bytes=ours.size_bytes + theirs.size_bytes,
            old_bytes=ours.old_bytes + theirs.old_bytes,
            is_measured=ours.is_measured and theirs.is_measured,
            largest_bytes=max(ours.largest_bytes, theirs.largest_bytes),
            removed_bytes=ours.removed_bytes + theirs.removed_bytes,
            row_count=ours.row_count + theirs.row_count,
        )
        left.due_since_walk_ts = min(left.due_since_walk_ts, right.due_since_walk_ts)
        left.changes.merge(right.changes)
        self._listing.pop(right, None)
        if left.changes.keys:
            self._listing[left] = None
        self.unsaved[right.start] = None
        self.unsaved[left.start] = left

    # ---- storing

    def assume_written_before(self, ts: int) -> None:
        """Give a bound on all versions in the store to the extents about which nothing is known."""
        for extent in self._extents:
            if extent.summary.stored_ts == TIMESTAMP_MAX:
                self.listed_bytes -= extent.changes.size_bytes
                extent.summary.stored_ts = extent.summary.transient_ts = ts
                extent.changes = RecentChanges(ts)
                self.unsaved[extent.start] = extent

    def assume_no_garbage(self) -> None:
        """Note that every key has one version and no tombstone, as in a new cluster's first batch."""
        for extent in self._extents:
            extent.summary.due_ts = extent.due_since_walk_ts = TIMESTAMP_MAX

    def begin_storing(self) -> None:
        """Store the map from the next batch on."""
        self.is_stored = True
        self.unsaved = {extent.start: extent for extent in self._extents}

    def save(self, batch: WriteBatch) -> None:
        """Add the records that are out of date to a batch."""
        for start, extent in self.unsaved.items() if self.is_stored else ():
            if extent is None:
                batch.delete(_PREFIX + start)
            else:
                batch.put(_PREFIX + start, _encode(extent.summary))
                extent.save_at_bytes = extent.summary.size_bytes * (UNSAVED_SHARE + 1) // UNSAVED_SHARE
        self.unsaved = {}

    def __iter__(self) -> Iterator[Extent]:
        return iter(self._extents)


def jittered(limit: int, start: bytes) -> int:
    """Raise the limit of the extent at `start` by up to a quarter.

    ANALYZE reads the first rows of extents. At equal distances, they could all meet the same phase of periodic data.
    """
    return limit + crc32(start) % (limit // 4 + 1)


def start_of_versions(version_key: bytes) -> bytes:
    """Return the engine key at which the span of a version's user key begins, as `data_span` gives it."""
    return version_key[:-_VERSION_SUFFIX_BYTES]


def _load(physical: Reader) -> list[Extent]:
    extents: list[Extent] = []
    for key, record in physical.iterate(_PREFIX, prefix_end(_PREFIX)):
        start = key[len(_PREFIX) :]
        try:
            summary = _decode(record)
        except msgspec.DecodeError as error:
            raise CorruptionError(f"the record of the extent at {start.hex()} is damaged: {error}") from error
        if extents:
            extents[-1].end = start
        extents.append(Extent(start, _DATA_END, summary))
    return extents
