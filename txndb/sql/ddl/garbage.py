"""Garbage collection of index data that DROP, TRUNCATE and rewrites leave without a descriptor.

The DDL only writes a garbage row under the system prefix. A small index is then deleted key by key. A large one is
retired: its garbage row records a timestamp after the DDL's, and its data stays for reads of the past. Once a range's
GC threshold may pass that timestamp, its leader removes the span with one range deletion
(`txndb.cluster.housekeeping.garbage`). The garbage row goes when the span is empty. Index ids are never used again.

Before cluster version 7, a large index is deleted key by key too, in chunks.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final, NamedTuple

from txndb.encoding.keys import index_prefix, prefix_end
from txndb.errors import LockTimeoutError, RetryError
from txndb.ids import Timestamp, make_timestamp
from txndb.sql.catalog.store import garbage_span, parse_garbage_key
from txndb.txn.api import KV, Lock, Txn
from txndb.txn.run import run
from txndb.versions import Since

GARBAGE_CHUNK_KEYS = 2000
WAIT_US = 1_000_000
_RETIRED: Final = b"\x02"
"""Begins the garbage row of a retired index. Other rows hold 01, or the key at which the next chunk begins."""


class RetiredSpan(NamedTuple):
    """The keys of an index that no descriptor names from the timestamp `at` on."""

    start: bytes
    end: bytes
    at: Timestamp


async def read_retired(kv: KV, before: Timestamp) -> list[RetiredSpan]:
    """Return the spans that were retired before a timestamp."""
    return [
        RetiredSpan(*_span_of(key), at)
        async for page in kv.snapshot().scan(*garbage_span())
        for key, row in page
        if (at := _retired_at(row)) is not None and at < before
    ]


def _span_of(row_key: bytes) -> tuple[bytes, bytes]:
    prefix = index_prefix(*parse_garbage_key(row_key))
    return prefix, prefix_end(prefix)


def _retired_at(row: bytes) -> Timestamp | None:
    return Timestamp(int.from_bytes(row[1:], "big")) if row.startswith(_RETIRED) else None


async def collect_garbage(
    kv: KV, chunks_max: int = 0, on_emptied: Callable[[int, int], Awaitable[None]] | None = None
) -> int:
    """Delete or retire data that no descriptor names, one chunk per transaction, and return the number of keys deleted.

    `chunks_max` limits the work (0: no limit). `on_emptied` is called with the table and index id of each span that was
    emptied or retired.
    """
    deleted = chunks = 0
    start, end = garbage_span()
    while not chunks_max or chunks < chunks_max:
        key = await _next_due(kv, start, end)
        if key is None:
            return deleted
        start = key
        try:
            count = await _collect_chunk(kv, key)
            deleted += count or 0
            if count is not None and count < GARBAGE_CHUNK_KEYS:
                start = key + b"\0"
                if on_emptied is not None:
                    await on_emptied(*parse_garbage_key(key))
        except LockTimeoutError:  # a backfill holds the lock, and its transaction may stay open for long
            start = key + b"\0"
        chunks += 1
    return deleted


async def _next_due(kv: KV, start: bytes, end: bytes) -> bytes | None:
    """Return the first garbage row from `start` on, except those of retired spans that are not cleared yet."""
    snapshot = kv.snapshot()
    limit = 1
    while rows := [pair async for page in snapshot.scan(start, end, limit=limit) for pair in page]:
        for key, row in rows:
            at = _retired_at(row)
            if at is None:
                return key
            if at < snapshot.fix() - make_timestamp(kv.limits.versions_us):
                if not any([page async for page in snapshot.scan(*_span_of(key), limit=1)]):
                    return key
        start = rows[-1][0] + b"\0"
        limit = 2 * limit
    return None


async def _collect_chunk(kv: KV, row_key: bytes) -> int | None:
    """Delete a chunk of the index that `row_key` names, and the garbage row after the last. Return the key count. The
    row records where the next chunk begins, so that a scan does not read the tombstones left so far."""

    async def delete(txn: Txn) -> int | None:
        txn.waits.timeout_us = WAIT_US
        (row,) = await txn.get([row_key], Lock.EXCLUSIVE)  # a running backfill holds this lock
        if row is None:
            return None
        prefix, end = _span_of(row_key)
        keys: list[bytes] = []
        async for batch in txn.scan(row if row.startswith(prefix) else prefix, end, limit=GARBAGE_CHUNK_KEYS):
            keys += [key for key, _ in batch]
        if len(keys) < GARBAGE_CHUNK_KEYS:
            txn.delete(row_key)
        elif kv.version_in_use >= Since.RANGE_DELETIONS:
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
