"""Multi-version reads and writes.

Each version of a user key is written as one pair, under `txndb.encoding.keys.data_key`. Reads use the live rows and the
history, as `txndb.storage.versioned` stores them. A deletion is stored as an empty value, called a tombstone. A
real value that is empty or begins with a zero byte is prefixed with a zero byte. All other values, including all
rows, are stored unchanged, which avoids copying them.

`get` and `scan` return each key's newest version at or below the read timestamp, and omit the key if that version is
a tombstone. They also return the highest timestamp among those versions, including tombstones and rows that the
predicate rejected. A transaction needs it to commit above every version that it saw (rule T5). For `get` and
`get_all` it is exact. A scan and `get_newest` do not visit deleted keys, so they return an upper bound, which includes
the store's newest deletion.

Garbage collection removes only versions that no read at or above the GC threshold can see. It removes a tombstone
only together with all older versions of the key. The image of a transient row (rule X11) expires like a tombstone.

A scan reads only the live rows, and looks up in the history those that were changed or deleted after its timestamp. If
the store no longer knows which keys were deleted since then, the scan visits every key in the history too. No function
here awaits, so a call on the event loop sees a consistent state.

This module does not handle conflicts, locks or intents (prepared writes are in the lock table). Callers choose the
timestamps.
"""

from __future__ import annotations

import sys
import zlib
from bisect import bisect_left
from collections.abc import Callable, Iterator, Sequence
from typing import Final

import msgspec

from txndb.encoding.columns import DecodedColumns
from txndb.encoding.keys import DATA, LIVE, data_key, data_span, is_transient_version
from txndb.encoding.rows import join_rows
from txndb.exceptions import CorruptionError
from txndb.primitives.ids import TIMESTAMP_MAX
from txndb.resources.limits import SCAN_PAGE_BYTES_MAX, SCAN_PAGE_ROWS_MAX
from txndb.storage.engine import PUT, Cursor, ForwardReader, Op, Pair, WriteBatch
from txndb.storage.versioned import (
    IN_HISTORY,
    LIVE_VALUE_BYTES_MAX,
    VersionedEngine,
    stamp_of,
    timestamp_of,
    versions_end,
)

WALK_MAX: Final = 8
"""How many unneeded versions of one key a walk of the history steps over before it seeks past them."""
SCAN_EXAMINED_MAX: Final = 65_536
"""The most keys that a scan examines per page, so that a filter that rejects most rows cannot block the event
loop.
"""
LOOK_EVERY: Final = 16
"""A scan without a filter checks its deadline once per this many keys.

A check costs a fifth of reading one key, so it is not made every time. It cannot be rare either, because filtering
a single row may take a millisecond.
"""

FEW_KEYS: Final = 256
"""More keys than this are read with one cursor, which passes over many absent keys with a single seek."""

SUPERSEDED_BYTES_MIN: Final = 64 * 1024
SAMPLE_EVERY: Final = 61
"""`superseded_bytes` reads one in this many keys. The number is prime, because sizes often alternate."""

TOMBSTONE: Final = b""
_ESCAPE: Final = b"\x00"
_NO_VERSION: Final = stamp_of(0)
"""The entry of a key without a visible version, which reads as a tombstone at timestamp 0."""

PAGE_ROWS_MAX: Final = 256
"""The default number of keys that one call of `Scanner.page` examines, which takes a fraction of a millisecond."""

Predicate = Callable[[bytes, bytes], bool]

Take = Callable[[bytes, DecodedColumns], int]
"""The callback that feeds one page of a scan to a `ScanReducer`, and returns an upper bound on the result's size so
far.

Its arguments are the page's rows in scan order, packed into one byte string by `txndb.encoding.rows.join_rows`, and a
cache of the columns already decoded from them.
"""


class ScanReducer(msgspec.Struct, frozen=True):
    """Computes one result, such as an aggregate, from the rows of a scan, so that the rows need not be returned.

    `start()` returns two functions. The first is called with each page of at most `rows_max` rows, and the second then
    returns the encoded result.
    """

    start: Callable[[], tuple[Take, Callable[[], bytes]]]
    rows_max: int = PAGE_ROWS_MAX
    has_fixed_spans: bool = False
    """Whether later scans will have the same bounds, as the lists of a vector index do."""


class ScanPage(msgspec.Struct, gc=False):
    """A page of (key, value) `rows` in scan order. `resume_key` is None at the end of the span, and otherwise the next
    page's `start`, or with `reverse` its `end`. A short or empty page may still have a resume key."""

    rows: list[tuple[bytes, bytes]]
    max_version_ts: int
    resume_key: bytes | None
    examined: int


class GcPage(msgspec.Struct, gc=False):
    """The result of one `gc` call: the number of versions removed, and the key to resume at (None when done)."""

    removed: int
    resume_key: bytes | None
    due_ts: int
    """No threshold below this would remove more of the versions that were passed."""
    removed_bytes: int
    examined: int
    read_bytes: int


# ---- writing -------------------------------------------------------------------------------------------------------


def decode_value(stored: bytes) -> bytes:
    """Remove the escape that `put` may have added. `stored` is not a tombstone."""
    return stored if stored[0] else stored[1:]


def put(batch: WriteBatch, key: bytes, ts: int, value: bytes) -> None:
    """Write a version."""
    batch.put(data_key(key, ts), value if value and value[0] else _ESCAPE + value)


def delete(batch: WriteBatch, key: bytes, ts: int) -> None:
    """Write a tombstone."""
    batch.put(data_key(key, ts), TOMBSTONE)


def versions(writes: Sequence[tuple[bytes, bytes | None]], ts: int) -> list[Op]:
    """Return the operations that write versions at one timestamp. A value of None writes a tombstone."""
    suffix = b"\x00\x01" + (TIMESTAMP_MAX - ts).to_bytes(8, "big")
    return [
        (
            PUT,
            DATA + key.replace(b"\x00", b"\x00\xff") + suffix,
            TOMBSTONE if value is None else value if value and value[0] else _ESCAPE + value,
        )
        for key, value in writes
    ]


def write_all(batch: WriteBatch, writes: Sequence[tuple[bytes, bytes | None]], ts: int) -> None:
    """Add a version at `ts` to `batch` for each (key, value) in `writes`. A value of None writes a tombstone."""
    ops = versions(writes, ts)
    batch.add(ops, sum([len(key) + len(value) for _, key, value in ops]))


def superseded_bytes(engine: VersionedEngine, writes: Sequence[tuple[bytes, bytes | None]]) -> int:
    """Estimate the disk space for the live rows that these writes would move to the history. Return 0 if it is below
    `SUPERSEDED_BYTES_MIN`.
    """
    if len(writes) * LIVE_VALUE_BYTES_MAX < SUPERSEDED_BYTES_MIN:
        return 0
    live_keys = [LIVE + key.replace(b"\x00", b"\x00\xff") + b"\x00\x01" for key, _ in writes[::SAMPLE_EVERY]]
    sample = b"".join(engine.physical.get(live_key) or b"" for live_key in live_keys)
    size_bytes = len(sample) * len(writes) // len(live_keys)
    if size_bytes >= SUPERSEDED_BYTES_MIN:
        # With fixed codes and a window of one block, zlib resembles RocksDB's LZ4. Its result is doubled as a margin.
        compressor = zlib.compressobj(level=1, wbits=12, strategy=zlib.Z_FIXED)
        compressed = compressor.compress(sample) + compressor.flush()
        size_bytes = min(size_bytes, size_bytes * 2 * len(compressed) // len(sample))
    return size_bytes if size_bytes >= SUPERSEDED_BYTES_MIN else 0


# ---- points --------------------------------------------------------------------------------------------------------


def get(engine: VersionedEngine, key: bytes, ts: int = TIMESTAMP_MAX) -> tuple[bytes | None, int]:
    """Return (value, timestamp) of the newest version at or below `ts`. The value is None for a tombstone, and the
    result is (None, 0) if there is no version.
    """
    live_key = LIVE + key.replace(b"\x00", b"\x00\xff") + b"\x00\x01"
    stamp = stamp_of(ts)
    entry = engine.physical.get(live_key)
    if entry is None or entry < stamp:
        entry = _look_up(engine.physical.cursor(versions_end(live_key)), live_key, stamp)
    stored = entry[8:]
    return (decode_value(stored) if stored else None), timestamp_of(entry)


def get_all(
    engine: VersionedEngine, keys: Sequence[bytes], ts: int, bytes_max: int
) -> tuple[list[bytes | None], int] | None:
    """Read several keys at `ts`. Return their values (None if absent) and the highest timestamp among the versions
    read.

    That timestamp includes tombstones. Return None instead if the values together exceed `bytes_max`.
    """
    stamp = stamp_of(ts)
    live_keys = [LIVE + key.replace(b"\x00", b"\x00\xff") + b"\x00\x01" for key in keys]
    values: list[bytes | None] = [None] * len(keys)
    missing: list[int] = []
    newest = _NO_VERSION
    for place, entry in enumerate(engine.physical.get_all(live_keys)):
        if entry is None or entry < stamp:
            missing.append(place)
            continue
        if entry < newest:
            newest = entry
        values[place] = value = entry[8:] if entry[8] else entry[9:]
        if (bytes_max := bytes_max - len(value)) < 0:
            return None
    for place, entry in _look_up_all(engine, live_keys, missing, stamp) if missing else ():
        if entry < newest:
            newest = entry
        if stored := entry[8:]:
            values[place] = value = decode_value(stored)
            if (bytes_max := bytes_max - len(value)) < 0:
                return None
    return values, timestamp_of(newest)


def get_newest(
    engine: VersionedEngine, keys: Sequence[bytes], bytes_max: int, written_ts: int
) -> tuple[list[bytes | None], int] | None:
    """Like `get_all` for the newest versions, but the timestamp of an absent key is only an upper bound.

    That saves a seek in the history for its tombstone. No version of the keys may lie above `written_ts`.
    """
    if len(keys) > FEW_KEYS or not engine.is_migrated:
        return get_all(engine, keys, TIMESTAMP_MAX, bytes_max)
    values: list[bytes | None] = []
    newest_ts = 0
    for key in keys:
        live_key = LIVE + key.replace(b"\x00", b"\x00\xff") + b"\x00\x01"
        entry = engine.physical.get(live_key)
        if entry is None:
            value = None
            version_ts = min(engine.deletions.newest_ts, written_ts)
        elif entry == IN_HISTORY:
            entry = _look_up(
                engine.physical.cursor(versions_end(live_key)), live_key, stamp_of(TIMESTAMP_MAX)
            )
            value = decode_value(entry[8:]) if entry[8:] else None
            version_ts = timestamp_of(entry)
        else:
            value = entry[8:] if entry[8] else entry[9:]
            version_ts = timestamp_of(entry)
        if value and (bytes_max := bytes_max - len(value)) < 0:
            return None
        if version_ts > newest_ts:
            newest_ts = version_ts
        values.append(value)
    return values, newest_ts


def _look_up(history: Cursor, live_key: bytes, stamp: bytes) -> bytes:
    """Return, as an entry, the newest version of a key in the history that is not newer than `stamp`."""
    prefix = DATA + live_key[1:]
    key = history.seek(prefix + stamp)
    return key[-8:] + history.value() if key.startswith(prefix) else _NO_VERSION


def _look_up_all(
    engine: VersionedEngine, live_keys: list[bytes], places: list[int], stamp: bytes
) -> Iterator[tuple[int, bytes]]:
    """Like `_look_up`, for the keys at `places`. Yield the place and the entry of each key that has such a version."""
    places = sorted(places, key=live_keys.__getitem__)
    history = engine.physical.cursor(versions_end(live_keys[places[-1]]))
    next_in_history = b""
    for place in places:
        live_key = live_keys[place]
        if live_key < next_in_history:
            continue
        prefix = DATA + live_key[1:]
        key = history.seek(prefix + stamp)
        if key.startswith(prefix):
            yield place, key[-8:] + history.value()
        else:
            next_in_history = LIVE + key[1:].partition(b"\x00\x01")[0]


# ---- scans ---------------------------------------------------------------------------------------------------------


class JoinedPage(msgspec.Struct, gc=False):
    """The values of one page of visible rows, packed into one byte string by `txndb.encoding.rows.join_rows`.

    The page covers the keys in [start, end). `newest` is an upper bound on the timestamps of the visible versions,
    including tombstones.
    """

    rows: bytes
    start: bytes
    end: bytes
    newest: int
    is_current: bool
    """If true, none of the page's keys has changed since the scan's timestamp."""


class Scanner:
    """Scans spans within [start, end) as of `ts`. It is valid until the engine's next write.

    `written_ts` is an upper bound on the timestamps of the versions in [start, end), if the caller knows one.
    """

    def __init__(
        self, engine: VersionedEngine, start: bytes, end: bytes, ts: int, written_ts: int = TIMESTAMP_MAX
    ) -> None:
        low, high = _live_span(start, end)
        self._physical = engine.physical
        self._stamp = stamp_of(ts)
        self._is_current = ts >= written_ts
        self._live = engine.physical.cursor(high)
        self._history_end = DATA + high[1:]
        self._history: Cursor | None = None
        self._deleted: list[bytes] | None = None
        """The keys that may be visible although they are not live, or None if any key in the history may be."""
        self._deleted_ts = 0
        """An upper bound on the timestamps of the visible tombstones that scans do not visit."""
        if self._history_end <= engine.migrated_end:
            self._deleted = [] if self._is_current else engine.deletions.since(ts, low, high)
        if self._deleted is not None:
            self._deleted_ts = min(engine.deletions.newest_ts, ts, written_ts)

    def scan(
        self,
        start: bytes,
        end: bytes,
        *,
        limit: int = SCAN_PAGE_ROWS_MAX,
        bytes_max: int = SCAN_PAGE_BYTES_MAX,
        reverse: bool = False,
        predicate: Predicate | None = None,
        examined_max: int = SCAN_EXAMINED_MAX,
        is_over: Callable[[], bool] = lambda: False,
    ) -> ScanPage:
        """Return a page of the visible rows with start <= key < end, in key order or descending with `reverse`.

        The page ends after `limit` rows, after `bytes_max` bytes of keys and values, after examining `examined_max`
        keys, or when the deadline check `is_over()` returns True. A row larger than `bytes_max` is still returned. Rows
        that `predicate(key, value)` rejects are left out, but count as examined.
        """
        stamp = self._stamp
        rows: list[tuple[bytes, bytes]] = []
        newest = _NO_VERSION
        examined = size = 0
        look_every = LOOK_EVERY if predicate is None else 1  # A filter may be slow.
        look_at = min(look_every, examined_max)
        entries = self._entries(start, end, reverse=reverse)
        for live_key, candidate in entries:
            examined += 1
            entry = self._look_up(live_key) if candidate < stamp else candidate
            if entry < newest:
                newest = entry
            key = live_key[1:-2].replace(b"\x00\xff", b"\x00")
            if stored := entry[8:]:
                value = stored if stored[0] else stored[1:]
                if predicate is None or predicate(key, value):
                    rows.append((key, value))
                    size += len(key) + len(value)
                    if len(rows) >= limit or size >= bytes_max:
                        break
            if examined >= look_at:
                look_at = min(examined + look_every, examined_max)
                if examined >= examined_max or is_over():
                    break
        else:
            return ScanPage(rows, max(timestamp_of(newest), self._deleted_ts), None, examined)
        if reverse:
            resume = key if next(entries, None) else None
        else:
            resume = key + b"\x00" if key + b"\x00" < end else None
        return ScanPage(rows, max(timestamp_of(newest), self._deleted_ts), resume, examined)

    def page(
        self, start: bytes, end: bytes, keys_max: int = PAGE_ROWS_MAX, *, reverse: bool = False
    ) -> JoinedPage:
        """Return the values of the first visible rows of [start, end), packed into one byte string.

        The page ends after examining `keys_max` keys, or at about `SCAN_PAGE_BYTES_MAX` bytes. With `reverse`, it has
        the last rows of the span, but still in ascending order.
        """
        if reverse or self._deleted is None or self._deleted:
            return self._join(
                self._entries(start, end, reverse=reverse), start, end, keys_max, reverse=reverse
            )
        live_keys, entries = self._live.read(*_live_span(start, end), keys_max)
        newest = min(entries, default=_NO_VERSION)
        if newest >= self._stamp:  # Every live row is visible, so none needs the history.
            rows = join_rows([entry[8:] if entry[8] else entry[9:] for entry in entries])
            if len(rows) < SCAN_PAGE_BYTES_MAX:
                page_end = user_key(live_keys[-1]) + b"\x00" if len(entries) == keys_max else end
                return JoinedPage(
                    rows, start, page_end, max(timestamp_of(newest), self._deleted_ts), is_current=True
                )
        return self._join(zip(live_keys, entries, strict=True), start, end, keys_max, reverse=False)

    def _join(
        self, entries: Iterator[Pair], start: bytes, end: bytes, keys_max: int, *, reverse: bool
    ) -> JoinedPage:
        """Make a page row by row, because any version from the history may be wide enough to fill it."""
        stamp = self._stamp
        values: list[bytes] = []
        newest = _NO_VERSION
        size = 0
        used_history = self._deleted is None
        for examined, (live_key, candidate) in enumerate(entries, 1):
            entry = candidate
            if entry < stamp:
                entry = self._look_up(live_key)
                used_history = True
            if entry < newest:
                newest = entry
            if stored := entry[8:]:
                values.append(stored if stored[0] else stored[1:])
                size += len(stored)
            if examined >= keys_max or size >= SCAN_PAGE_BYTES_MAX:
                if reverse:
                    start = user_key(live_key)
                else:
                    end = user_key(live_key) + b"\x00"
                break
        return JoinedPage(
            join_rows(values[::-1] if reverse else values),
            start,
            end,
            max(timestamp_of(newest), self._deleted_ts),
            is_current=self._is_current or not used_history,
        )

    def _entries(self, start: bytes, end: bytes, *, reverse: bool) -> Iterator[Pair]:
        """Iterate over the keys that may be visible, with their entries.

        If an entry sorts before the scan's stamp, the caller must look the key up in the history.
        """
        low, high = _live_span(start, end)
        live = self._live.iterate(low, high, reverse=reverse)
        if self._deleted is None:
            walk = _walk_history_backward if reverse else _walk_history
            others = walk(
                self._physical.cursor(DATA + high[1:]), DATA + low[1:], DATA + high[1:], self._stamp
            )
        elif self._deleted:
            deleted = self._deleted[bisect_left(self._deleted, low) : bisect_left(self._deleted, high)]
            others = ((live_key, IN_HISTORY) for live_key in (reversed(deleted) if reverse else deleted))
        else:
            return live
        return _merge_entries(live, others, self._stamp, reverse=reverse)

    def _look_up(self, live_key: bytes) -> bytes:
        if self._history is None:
            self._history = self._physical.cursor(self._history_end)
        return _look_up(self._history, live_key, self._stamp)


def scan(
    engine: VersionedEngine,
    start: bytes,
    end: bytes,
    ts: int = TIMESTAMP_MAX,
    *,
    limit: int = SCAN_PAGE_ROWS_MAX,
    bytes_max: int = SCAN_PAGE_BYTES_MAX,
    reverse: bool = False,
    predicate: Predicate | None = None,
    examined_max: int = SCAN_EXAMINED_MAX,
) -> ScanPage:
    """Return a single page of the rows that are visible at `ts`, as `Scanner.scan` does."""
    return Scanner(engine, start, end, ts).scan(
        start,
        end,
        limit=limit,
        bytes_max=bytes_max,
        reverse=reverse,
        predicate=predicate,
        examined_max=examined_max,
    )


def _live_span(start: bytes, end: bytes) -> tuple[bytes, bytes]:
    return LIVE + start.replace(b"\x00", b"\x00\xff"), LIVE + end.replace(b"\x00", b"\x00\xff")


def _merge_entries(
    live: Iterator[Pair], others: Iterator[Pair], stamp: bytes, *, reverse: bool
) -> Iterator[Pair]:
    """Merge the live rows with entries from the history. If both have a key, the live row wins if it is visible."""
    other = next(others, None)
    for pair in live:
        live_key = pair[0]
        while other is not None and (other[0] > live_key if reverse else other[0] < live_key):
            yield other
            other = next(others, None)
        if other is not None and other[0] == live_key:
            yield other if pair[1] < stamp else pair
            other = next(others, None)
        else:
            yield pair
    if other is not None:
        yield other
        yield from others


def _walk_history(history: Cursor, low: bytes, high: bytes, stamp: bytes) -> Iterator[Pair]:
    """Yield each key that has versions in a span of the history, with the result of `_look_up` for it."""
    key = history.seek(low)
    while key < high:
        prefix = key[:-8]
        live_key = LIVE + prefix[1:]
        if key[-8:] < stamp:
            key = history.seek(prefix + stamp)
        if key.startswith(prefix):
            yield live_key, key[-8:] + history.value()
            key = history.seek(versions_end(live_key))
        else:
            yield live_key, _NO_VERSION


def _walk_history_backward(history: Cursor, low: bytes, high: bytes, stamp: bytes) -> Iterator[Pair]:
    """Like `_walk_history`, in descending order, in which the versions of a key come oldest first."""
    pairs = history.iterate(low, high, reverse=True)
    pair = next(pairs, None)
    while pair is not None:
        prefix = pair[0][:-8]
        live_key = LIVE + prefix[1:]
        entry = _NO_VERSION
        walked = 0
        while pair is not None and pair[0].startswith(prefix):
            walked += 1
            if walked > WALK_MAX:
                entry = _look_up(history, live_key, stamp)
                pairs = history.iterate(low, prefix, reverse=True)
            elif pair[0][-8:] >= stamp:
                entry = pair[0][-8:] + pair[1]
            pair = next(pairs, None)
        yield live_key, entry


# ---- garbage collection --------------------------------------------------------------------------------------------


def gc(
    reader: ForwardReader,
    batch: WriteBatch,
    start: bytes,
    end: bytes,
    threshold_ts: int,
    *,
    rows_max: int,
    examined_max: int = SCAN_EXAMINED_MAX,
    bytes_max: int = sys.maxsize,
) -> GcPage:
    """Add deletions to `batch` for the versions in [start, end) that no read at or above `threshold_ts` can see.

    One call removes about `rows_max` versions and examines about `examined_max`, or `bytes_max` of values, at most.
    Apply the batch before the next call. The result depends only on the pairs that `reader` shows.
    """
    if rows_max < 2:
        raise ValueError("rows_max must be at least 2")
    low, high = data_span(start, end)
    stamp = (TIMESTAMP_MAX - threshold_ts).to_bytes(8, "big")
    removed = removed_bytes = examined = read_bytes = walked = stepped = tombstone_bytes = 0
    decided = b""
    tombstone = (
        b""  # the engine key of the current key's tombstone, while its older versions are being removed
    )
    skipped_to = b""
    first_raw = b""
    due_stamp = stamp_of(TIMESTAMP_MAX)
    iterator = reader.iterate(low, high)
    while (pair := next(iterator, None)) is not None:
        engine_key, stored = pair
        read_bytes += len(stored)
        if engine_key < skipped_to:
            due_stamp = max(due_stamp, engine_key[-8:])
            stepped += 1
            if stepped >= WALK_MAX:
                due_stamp = stamp  # The age of the skipped versions is unknown.
                iterator = reader.iterate(skipped_to, high)
            continue
        raw = engine_key[:-8]
        first_raw = first_raw or raw
        # The next call starts again at the current key, so this one must not stop before it has made progress.
        has_read_enough = read_bytes > bytes_max and (removed > 0 or raw != first_raw)
        examined += 1
        if raw != decided:
            if tombstone:
                batch.delete(tombstone)
                removed += 1
                removed_bytes += tombstone_bytes
                tombstone = b""
            if removed >= rows_max or examined > examined_max or has_read_enough:
                return GcPage(
                    removed, user_key(raw), timestamp_of(due_stamp), removed_bytes, examined, read_bytes
                )
            if engine_key[-8:] < stamp:  # newer than the threshold: kept
                due_stamp = max(due_stamp, engine_key[-8:])
                walked += 1
                if walked >= WALK_MAX:
                    walked = stepped = 0
                    skipped_to = raw + stamp  # usually there is nothing to skip
                continue
            decided = raw
            walked = 0
            tombstone = b"" if stored and not is_transient_version(engine_key) else engine_key
            tombstone_bytes = len(engine_key) + len(stored)
            continue
        if removed >= rows_max or has_read_enough:  # the tombstone stays: it still hides older versions
            return GcPage(
                removed, user_key(raw), timestamp_of(due_stamp), removed_bytes, examined, read_bytes
            )
        batch.delete(engine_key)
        removed += 1
        removed_bytes += len(engine_key) + len(stored)
    if tombstone:
        batch.delete(tombstone)
        removed += 1
        removed_bytes += tombstone_bytes
    return GcPage(removed, None, timestamp_of(due_stamp), removed_bytes, examined, read_bytes)


def user_key(raw: bytes) -> bytes:
    """Return the user key of an engine key whose timestamp was removed."""
    if len(raw) < 3 or raw[-2:] != b"\x00\x01":
        raise CorruptionError(
            f"malformed MVCC key {raw.hex()} in the storage engine: it does not end with the terminator bytes 0001"
        )
    return raw[1:-2].replace(b"\x00\xff", b"\x00")
