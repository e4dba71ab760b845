"""Garbage collection of the index data that DROP, TRUNCATE and table rewrites leave behind.

The DDL only writes a garbage row, a system row that names the dropped index. The collector then deletes a small index
key by key. It *retires* a large one instead: it records in the garbage row a timestamp after the DDL's commit, and
leaves the data for historical reads. Once a range's GC threshold may pass that timestamp, its leader removes the data
with one range deletion (`txndb.cluster.housekeeping.garbage`). The garbage row is deleted when the index's key spans
are empty. Index ids are never reused.

An index with few rows is retired too if its old versions take much space, so that a superuser can give them up
(`txndb.cluster.housekeeping.purge`), or if a full disk refuses the deletions.

Before cluster version 7, a large index is deleted key by key too, in chunks.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final, NamedTuple

from txndb.encoding.locations import IndexLocation
from txndb.errors import DiskFullError, LockTimeoutError, RetryError
from txndb.primitives.ids import Timestamp, make_timestamp
from txndb.releases.versions import Since
from txndb.sql.catalog.store import garbage_span, parse_garbage_key
from txndb.txn.api import KV, Lock, ReadView, Txn
from txndb.txn.run import run

GARBAGE_CHUNK_KEYS = 2000
RETIRED_BYTES_MIN: Final = 256 * 1024
"""An index that takes this much space with its old versions is retired, however few rows it has."""
WAIT_US = 1_000_000
_RETIRED: Final = b"\x02"
"""The first byte of a garbage row's value if the index awaits a range deletion. A timestamp follows it.

Other garbage rows begin with the byte 01 (`catalog.replacements`), or hold the key at which the next chunk of
deletions begins.
"""


class RetiredSpan(NamedTuple):
    """The key span of a dropped index that awaits a range deletion. Reads at or after the timestamp `at` do
    not use it.
    """

    start: bytes
    end: bytes
    at: Timestamp


async def read_retired(kv: KV, before: Timestamp) -> list[RetiredSpan]:
    """Return the key spans of the dropped indexes that were marked for range deletion before the timestamp `before`."""
    return [
        RetiredSpan(start, end, at)
        async for page in kv.snapshot().scan(*garbage_span())
        for key, row in page
        if (at := _retired_at(row)) is not None and at < before
        for start, end in parse_garbage_key(key).spans
    ]


def _retired_at(row: bytes) -> Timestamp | None:
    return Timestamp(int.from_bytes(row[1:], "big")) if row.startswith(_RETIRED) else None


async def collect_garbage(
    kv: KV,
    chunks_max: int = 0,
    on_emptied: Callable[[IndexLocation], Awaitable[None]] | None = None,
    takes_much_space: Callable[[IndexLocation], Awaitable[bool]] | None = None,
) -> int:
    """Delete the data of dropped indexes, one chunk per transaction, and return the number of keys deleted.

    A large index is only marked for a later range deletion. `chunks_max` limits the work (0: no limit). `on_emptied` is
    called with each index that was emptied or marked. `takes_much_space` tells whether an index has
    `RETIRED_BYTES_MIN`.
    """
    deleted = chunks = 0
    start, end = garbage_span()
    while not chunks_max or chunks < chunks_max:
        key = await _next_due(kv, start, end)
        if key is None:
            return deleted
        start = key
        try:
            is_large = takes_much_space is not None and await takes_much_space(parse_garbage_key(key))
            count = await _collect_chunk(kv, key, is_large=is_large)
            deleted += count or 0
            if count is not None and count < GARBAGE_CHUNK_KEYS:
                start = key + b"\0"
                if on_emptied is not None:
                    await on_emptied(parse_garbage_key(key))
        except LockTimeoutError:  # a backfill holds the lock, and its transaction may stay open for long
            start = key + b"\0"
        chunks += 1
    return deleted


async def _next_due(kv: KV, start: bytes, end: bytes) -> bytes | None:
    """Return the key of the first garbage row from `start` on that the collector can act on, or None.

    An index that is marked for range deletion is skipped until its old versions have expired and its data is gone.
    """
    snapshot = kv.snapshot()
    limit = 1
    while rows := [pair async for page in snapshot.scan(start, end, limit=limit) for pair in page]:
        for key, row in rows:
            at = _retired_at(row)
            if at is None:
                return key
            if at < snapshot.fix() - make_timestamp(kv.limits.versions_us):
                if not await _first_keys(snapshot, parse_garbage_key(key), b"", 1):
                    return key
        start = rows[-1][0] + b"\0"
        limit = 2 * limit
    return None


async def _first_keys(view: ReadView, index: IndexLocation, lowest: bytes, count_max: int) -> list[bytes]:
    """Return up to `count_max` keys of an index, from `lowest` on."""
    keys: list[bytes] = []
    for start, end in index.spans:
        if lowest < end and len(keys) < count_max:
            async for batch in view.scan(max(start, lowest), end, limit=count_max - len(keys)):
                keys += [key for key, _ in batch]
    return keys


async def _collect_chunk(kv: KV, row_key: bytes, *, is_large: bool) -> int | None:
    """Delete one chunk of the dropped index that the garbage row `row_key` names, and return the number of keys
    deleted.

    After the last chunk, the garbage row is deleted too. An index that is large or fills a whole chunk is marked for
    range deletion instead, if the cluster version allows. Otherwise the row records where the next chunk begins, so
    that the next scan skips the tombstones.

    Return None if the row is gone or the transaction lost a conflict.
    """

    async def delete(txn: Txn) -> int | None:
        txn.waits.timeout_us = WAIT_US
        (row,) = await txn.get([row_key], Lock.EXCLUSIVE)  # a running backfill holds this lock
        if row is None:
            return None
        index = parse_garbage_key(row_key)
        keys: list[bytes] = []
        can_retire = kv.version_in_use >= Since.RANGE_DELETIONS
        retires = can_retire and is_large and _retired_at(row) is None
        if not retires:
            keys = await _first_keys(
                txn, index, row if row.startswith(index.prefixes) else b"", GARBAGE_CHUNK_KEYS
            )
        if not retires and len(keys) < GARBAGE_CHUNK_KEYS:
            txn.delete(row_key)
        elif can_retire:
            # The DDL has finished its commit wait, because its lock is gone. So a new timestamp is above its own.
            txn.put(row_key, _RETIRED + kv.snapshot().fix().to_bytes(8, "big"))
            keys = []
        else:
            txn.put(row_key, keys[-1])
        for key in keys:
            txn.delete(key)
        await txn.commit()
        return len(keys)

    try:
        return await run(kv, delete, attempts_max=1)
    except RetryError:
        return None  # no retry with the old priority, so competing transactions go first
    except DiskFullError:
        if is_large:
            raise
        return await _collect_chunk(kv, row_key, is_large=True)
