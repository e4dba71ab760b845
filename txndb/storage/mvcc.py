"""Multi-version reads and writes. Each version of a user key is one key-value pair in the engine, newest first.

`txndb.encoding.keys.data_key` defines the engine key. A deletion is stored as an empty value, called a tombstone. A
real value that is empty or begins with a zero byte is prefixed with a zero byte. All other values, including all
rows, are stored unchanged, which avoids copying them.

`get` and `scan` return each key's newest version at or below the read timestamp, and omit the key if that version is
a tombstone. A page's `max_version_ts` is the highest timestamp among those versions, including tombstones and rows
that the predicate rejected. A transaction needs it to commit above every version that it saw (rule T5).

Garbage collection removes only versions that no read at or above the GC threshold can see. It removes a tombstone
only together with all older versions of the key.

After stepping over `WALK_MAX` versions of one key, a scan seeks ahead with a new iterator, so a long history stays
cheap. No function here awaits, so a call on the event loop sees a consistent state. A reader in a worker must use a
timestamp at which nothing is being written.

This module does not handle conflicts, locks or intents (prepared writes are in the lock table). Callers choose the
timestamps.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

import msgspec

from txndb.encoding.columns import DecodedColumns
from txndb.encoding.keys import DATA, data_key, data_span
from txndb.encoding.rows import join_rows
from txndb.errors import CorruptionError
from txndb.ids import TIMESTAMP_MAX
from txndb.limits import SCAN_PAGE_BYTES_MAX, SCAN_PAGE_ROWS_MAX
from txndb.storage.engine import PUT, Engine, Op, Reader, WriteBatch

WALK_MAX: Final = 8
"""How many unneeded versions of one key a scan steps over before it seeks past them. A seek costs about ten steps."""
SCAN_EXAMINED_MAX: Final = 65_536
"""The most row versions that a scan examines per page, so that a filter that rejects most rows cannot block the event
loop.
"""
LOOK_EVERY: Final = 16
"""A scan checks its deadline once per this many row versions.

A check costs a fifth of reading one version, so it is not made every time. It cannot be rare either, because filtering
a single row may take a millisecond.
"""

TOMBSTONE: Final = b""
_ESCAPE: Final = b"\x00"
_LATEST: Final = b"\x00" * 8
_AFTER_VERSIONS: Final = b"\x02"
"""Turns a key's prefix into a seek target just past its versions.

An encoded user key ends with the bytes 00 01, followed by the timestamp. Replacing 01 with this byte gives a key that
sorts after all of those versions, and before the next user key.
"""

PAGE_ROWS_MAX: Final = 256
"""The default number of row versions that one call of `page` examines, which takes a fraction of a millisecond."""

Predicate = Callable[[bytes, bytes], bool]

Take = Callable[[bytes, DecodedColumns], int]
"""The callback that feeds one page of a scan to a `ScanReducer`, and returns an upper bound on the result's size so
far.

Its arguments are the page's rows in key order, packed into one byte string by `txndb.encoding.rows.join_rows`, and a
cache of the columns already decoded from them.
"""


class ScanReducer(msgspec.Struct, frozen=True):
    """Computes one result, such as an aggregate, from the rows of a scan, so that the rows need not be returned.

    `start()` returns two functions. The first is called with each page of at most `rows_max` rows, and the second then
    returns the encoded result.
    """

    start: Callable[[], tuple[Take, Callable[[], bytes]]]
    rows_max: int = PAGE_ROWS_MAX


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


# ---- writing -------------------------------------------------------------------------------------------------------


def encode_value(value: bytes) -> bytes:
    """Encode a value for storage, escaping it so that it never equals `TOMBSTONE`."""
    if value and value[0]:
        return value
    return _ESCAPE + value


def decode_value(stored: bytes) -> bytes:
    """The inverse of `encode_value`; `stored` is not a tombstone."""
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


# ---- points --------------------------------------------------------------------------------------------------------


def cursor(engine: Engine, end: bytes) -> Reader:
    """Return a reader for many short reads of user keys below `end`."""
    return engine.cursor(data_span(end, end)[1])


def get(reader: Reader, key: bytes, ts: int = TIMESTAMP_MAX) -> tuple[bytes | None, int]:
    """Return (value, timestamp) of the newest version at or below `ts`. The value is None for a tombstone, and the
    result is (None, 0) if there is no version.
    """
    raw = DATA + key.replace(b"\x00", b"\x00\xff") + b"\x00\x01"
    start = raw + (TIMESTAMP_MAX - ts).to_bytes(8, "big")
    for engine_key, stored in reader.iterate(start, raw[:-1] + _AFTER_VERSIONS):
        version_ts = TIMESTAMP_MAX - int.from_bytes(engine_key[-8:], "big")
        if not stored:
            return None, version_ts
        return (stored if stored[0] else stored[1:]), version_ts
    return None, 0


def get_all(
    engine: Engine, keys: Sequence[bytes], ts: int, bytes_max: int
) -> tuple[list[bytes | None], int] | None:
    """Read several keys at `ts`. Return their values (None if absent) and the highest timestamp among the versions
    read.

    That timestamp includes tombstones. Return None instead if the values together exceed `bytes_max`.
    """
    suffix = b"\x01" + (TIMESTAMP_MAX - ts).to_bytes(8, "big")
    spans = [
        ((raw := DATA + key.replace(b"\x00", b"\x00\xff") + b"\x00") + suffix, raw + _AFTER_VERSIONS)
        for key in keys
    ]
    values: list[bytes | None] = []
    newest = b"\xff" * 8
    for pair in engine.first_pairs(spans) if spans else ():
        if pair is None:
            values.append(None)
            continue
        engine_key, stored = pair
        if (version := engine_key[-8:]) < newest:
            newest = version
        value = (stored if stored[0] else stored[1:]) if stored else None
        values.append(value)
        if value and (bytes_max := bytes_max - len(value)) < 0:
            return None
    return values, TIMESTAMP_MAX - int.from_bytes(newest, "big")


# ---- scans ---------------------------------------------------------------------------------------------------------


def scan(
    reader: Reader,
    start: bytes,
    end: bytes,
    ts: int = TIMESTAMP_MAX,
    *,
    limit: int = SCAN_PAGE_ROWS_MAX,
    bytes_max: int = SCAN_PAGE_BYTES_MAX,
    reverse: bool = False,
    predicate: Predicate | None = None,
    examined_max: int = SCAN_EXAMINED_MAX,
    is_over: Callable[[], bool] = lambda: False,
) -> ScanPage:
    """Return a page of the rows visible at `ts` with start <= key < end, in key order or descending with `reverse`.

    The page ends after `limit` rows, after `bytes_max` bytes of keys and values, after examining `examined_max`
    versions, or when the deadline check `is_over()` returns True. A row larger than `bytes_max` is still returned. Rows
    that `predicate(key, value)` rejects are left out, but count as examined.
    """
    scan_page = _scan_reverse if reverse else _scan_forward
    return scan_page(reader, start, end, ts, predicate, (limit, bytes_max, examined_max, is_over))


class JoinedPage(msgspec.Struct, gc=False):
    """The values of one page of visible rows, packed into one byte string by `txndb.encoding.rows.join_rows`.

    The page covers the keys before `end`. `newest` is the highest timestamp among the visible versions, including
    tombstones.
    """

    rows: bytes
    end: bytes
    newest: int


def page(reader: Reader, start: bytes, end: bytes, ts: int, pairs_max: int = PAGE_ROWS_MAX) -> JoinedPage:
    """Return the values of the first rows of [start, end) that are visible at `ts`, packed into one byte string.

    The page ends after examining about `pairs_max` versions, or at about `SCAN_PAGE_BYTES_MAX` bytes.
    """
    low, high = data_span(start, end)
    stamp = _LATEST if ts >= TIMESTAMP_MAX else (TIMESTAMP_MAX - ts).to_bytes(8, "big")
    newest = b"\xff" * 8
    decided = b""
    passed = b""
    seen = walked = held = 0
    values: list[bytes] = []
    reached = end
    at: bytes | None = low
    while at is not None:
        pairs = reader.iterate(at, high)
        at = None
        for engine_key, stored in pairs:
            raw = engine_key[:-8]
            version = engine_key[-8:]
            seen += 1
            if raw == decided or version < stamp:
                if raw != passed:
                    passed = raw
                    walked = 0
                walked += 1
                if walked >= WALK_MAX:  # seek to the next version that may be relevant
                    walked = 0
                    at = raw[:-1] + _AFTER_VERSIONS if raw == decided else raw + stamp
                    break
                if seen >= pairs_max and raw != decided and user_key(raw) > start:
                    reached = user_key(raw)
                    break
                continue
            decided = raw
            walked = 0
            if version < newest:
                newest = version
            if stored:
                values.append(stored if stored[0] else stored[1:])
                held += len(stored)
            if seen >= pairs_max or held >= SCAN_PAGE_BYTES_MAX:
                reached = min(user_key(raw) + b"\x00", end)
                break
    return JoinedPage(join_rows(values), reached, TIMESTAMP_MAX - int.from_bytes(newest, "big"))


PageBounds = tuple[int, int, int, Callable[[], bool]]
"""The limits of one scan page: the most rows, bytes and examined versions, and a function that says when time is up."""


def _scan_forward(
    reader: Reader,
    start: bytes,
    end: bytes,
    ts: int,
    predicate: Predicate | None,
    bounds: PageBounds,
) -> ScanPage:
    limit, bytes_max, examined_max, is_over = bounds
    low, high = data_span(start, end)
    stamp = _LATEST if ts >= TIMESTAMP_MAX else (TIMESTAMP_MAX - ts).to_bytes(8, "big")
    rows: list[tuple[bytes, bytes]] = []
    newest = b"\xff" * 8
    decided = b""
    passed = b""
    examined = walked = size = 0
    look_at = min(LOOK_EVERY, examined_max)
    full = False
    resume: bytes | None = None
    iterator = reader.iterate(low, high)
    while (pair := next(iterator, None)) is not None:
        engine_key, stored = pair
        raw = engine_key[:-8]
        version = engine_key[-8:]
        examined += 1
        if raw == decided:
            walked += 1
            if walked >= WALK_MAX:
                walked = 0
                iterator = reader.iterate(raw[:-1] + _AFTER_VERSIONS, high)
            continue
        if version < stamp:  # newer than the snapshot
            walked = walked + 1 if raw == passed else 1
            passed = raw
            if walked >= WALK_MAX:
                walked = 0
                iterator = reader.iterate(raw + stamp, high)
            if examined >= look_at:
                look_at = min(examined + LOOK_EVERY, examined_max)
                if examined >= examined_max or is_over():
                    resume = raw[1:-2].replace(b"\x00\xff", b"\x00")
                    if resume > start:  # else the page would make no progress
                        break
                    resume = None
            continue
        decided = raw
        walked = 0
        if version < newest:
            newest = version
        if stored:
            key = raw[1:-2].replace(b"\x00\xff", b"\x00")
            value = stored if stored[0] else stored[1:]
            if predicate is None or predicate(key, value):
                rows.append((key, value))
                size += len(key) + len(value)
        if examined >= look_at:
            look_at = min(examined + LOOK_EVERY, examined_max)
            full = examined >= examined_max or is_over()
        if full or len(rows) >= limit or size >= bytes_max:
            resume = raw[1:-2].replace(b"\x00\xff", b"\x00") + b"\x00"
            break
    if resume is not None and resume >= end:
        resume = None
    return ScanPage(rows, TIMESTAMP_MAX - int.from_bytes(newest, "big"), resume, examined)


def _scan_reverse(
    reader: Reader,
    start: bytes,
    end: bytes,
    ts: int,
    predicate: Predicate | None,
    bounds: PageBounds,
) -> ScanPage:
    """Implement `scan` in descending order. A key's versions then come oldest first, so the last one at or below `ts`
    is used.
    """
    limit, bytes_max, examined_max, is_over = bounds
    low, high = data_span(start, end)
    stamp = _LATEST if ts >= TIMESTAMP_MAX else (TIMESTAMP_MAX - ts).to_bytes(8, "big")
    rows: list[tuple[bytes, bytes]] = []
    newest = b"\xff" * 8
    examined = size = 0
    look_at = min(LOOK_EVERY, examined_max)
    full = False
    iterator = reader.iterate(low, high, reverse=True)
    pair = next(iterator, None)
    while pair is not None:
        raw = pair[0][:-8]
        version: bytes | None = None
        stored = TOMBSTONE
        walked = 0
        while pair is not None and pair[0][:-8] == raw:
            examined += 1
            walked += 1
            if walked > WALK_MAX:
                version, stored = _newest_at(reader, raw, stamp)
                iterator = reader.iterate(low, raw, reverse=True)
                pair = next(iterator, None)
                break
            if pair[0][-8:] >= stamp:
                version = pair[0][-8:]
                stored = pair[1]
            pair = next(iterator, None)
        if version is not None:
            newest = min(newest, version)
        key = raw[1:-2].replace(b"\x00\xff", b"\x00")
        if stored:
            value = stored if stored[0] else stored[1:]
            if predicate is None or predicate(key, value):
                rows.append((key, value))
                size += len(key) + len(value)
        if examined >= look_at:
            look_at = min(examined + LOOK_EVERY, examined_max)
            full = examined >= examined_max or is_over()
        if pair is not None and (full or len(rows) >= limit or size >= bytes_max):
            return ScanPage(rows, TIMESTAMP_MAX - int.from_bytes(newest, "big"), key, examined)
    return ScanPage(rows, TIMESTAMP_MAX - int.from_bytes(newest, "big"), None, examined)


def _newest_at(reader: Reader, raw: bytes, stamp: bytes) -> tuple[bytes | None, bytes]:
    """Find the newest version of one key at or below a timestamp, and return its encoded timestamp and stored value.

    `raw` is the engine key without a timestamp, and `stamp` is the read timestamp in its inverted 8-byte encoding.
    Return (None, TOMBSTONE) if there is no such version.
    """
    for engine_key, stored in reader.iterate(raw + stamp, raw[:-1] + _AFTER_VERSIONS):
        return engine_key[-8:], stored
    return None, TOMBSTONE


def newest_version_ts(reader: Reader, start: bytes, end: bytes) -> int:
    """The highest timestamp of any version, tombstones included, of the keys in [start, end); 0 when there is none."""
    low, high = data_span(start, end)
    newest = b"\xff" * 8
    decided = b""
    walked = 0
    iterator = reader.iterate(low, high)
    while (pair := next(iterator, None)) is not None:
        raw = pair[0][:-8]
        if raw != decided:
            decided = raw
            walked = 0
            if pair[0][-8:] < newest:
                newest = pair[0][-8:]
            continue
        walked += 1
        if walked >= WALK_MAX:
            iterator = reader.iterate(raw[:-1] + _AFTER_VERSIONS, high)
    return TIMESTAMP_MAX - int.from_bytes(newest, "big")


# ---- garbage collection --------------------------------------------------------------------------------------------


def gc(
    reader: Reader,
    batch: WriteBatch,
    start: bytes,
    end: bytes,
    threshold_ts: int,
    *,
    rows_max: int,
    examined_max: int = SCAN_EXAMINED_MAX,
) -> GcPage:
    """Add deletions to `batch` for the versions in [start, end) that no read at or above `threshold_ts` can see.

    One call removes about `rows_max` versions and examines about `examined_max` at most. Apply the batch before the
    next call. The result is deterministic, so all replicas remove the same versions at the same log index.
    """
    if rows_max < 2:
        raise ValueError("rows_max must be at least 2")
    low, high = data_span(start, end)
    stamp = (TIMESTAMP_MAX - threshold_ts).to_bytes(8, "big")
    removed = examined = walked = stepped = 0
    decided = b""
    tombstone = (
        b""  # the engine key of the current key's tombstone, while its older versions are being removed
    )
    skipped_to = b""
    iterator = reader.iterate(low, high)
    while (pair := next(iterator, None)) is not None:
        engine_key, stored = pair
        if engine_key < skipped_to:
            stepped += 1
            if stepped >= WALK_MAX:
                iterator = reader.iterate(skipped_to, high)
            continue
        raw = engine_key[:-8]
        examined += 1
        if raw != decided:
            if tombstone:
                batch.delete(tombstone)
                removed += 1
                tombstone = b""
            if removed >= rows_max or examined > examined_max:
                return GcPage(removed, user_key(raw))
            if engine_key[-8:] < stamp:  # newer than the threshold: kept
                walked += 1
                if walked >= WALK_MAX:
                    walked = stepped = 0
                    skipped_to = raw + stamp  # usually there is nothing to skip
                continue
            decided = raw
            walked = 0
            tombstone = b"" if stored else engine_key
            continue
        if removed >= rows_max:  # the tombstone stays: it still hides older versions
            return GcPage(removed, user_key(raw))
        batch.delete(engine_key)
        removed += 1
    if tombstone:
        batch.delete(tombstone)
        removed += 1
    return GcPage(removed, None)


def user_key(raw: bytes) -> bytes:
    """Return the user key of an engine key whose timestamp was removed."""
    if len(raw) < 3 or raw[-2:] != b"\x00\x01":
        raise CorruptionError(
            f"malformed MVCC key {raw.hex()} in the storage engine: it does not end with the terminator bytes 0001"
        )
    return raw[1:-2].replace(b"\x00\xff", b"\x00")
