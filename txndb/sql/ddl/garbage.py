"""Garbage collection of index data that DROP, TRUNCATE and rewrites leave without a descriptor.

The DDL only writes a garbage row under the system prefix. The data is deleted afterwards, in chunks.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from txndb.encoding.keys import index_prefix, prefix_end
from txndb.errors import LockTimeoutError, RetryError
from txndb.sql.catalog.store import garbage_span, parse_garbage_key
from txndb.txn.api import KV, Lock, Txn
from txndb.txn.run import run

GARBAGE_CHUNK_KEYS = 2000
WAIT_US = 1_000_000


async def collect_garbage(
    kv: KV, chunks_max: int = 0, on_emptied: Callable[[int, int], Awaitable[None]] | None = None
) -> int:
    """Delete data that no descriptor names, one chunk per transaction, and return the number of keys deleted.

    `chunks_max` limits the work (0: no limit). `on_emptied` is called with the table and index id of each emptied span.
    """
    deleted = chunks = 0
    start, end = garbage_span()
    while not chunks_max or chunks < chunks_max:
        snapshot = kv.snapshot()
        found: list[bytes] = []
        async for batch in snapshot.scan(start, end, limit=1):
            found += [key for key, _ in batch]
        if not found:
            return deleted
        try:
            count = await _collect_chunk(kv, found[0])
            deleted += count or 0
            if count is not None and count < GARBAGE_CHUNK_KEYS and on_emptied is not None:
                await on_emptied(*parse_garbage_key(found[0]))
        except LockTimeoutError:  # a backfill holds the lock, and its transaction may stay open for long
            start = found[0] + b"\0"
        chunks += 1
    return deleted


async def _collect_chunk(kv: KV, row_key: bytes) -> int | None:
    """Delete a chunk of the index that `row_key` names, and the garbage row after the last. Return the key count. The
    row records where the next chunk begins, so that a scan does not read the tombstones left so far."""

    async def delete(txn: Txn) -> int | None:
        txn.lock_wait_us = WAIT_US
        (row,) = await txn.get([row_key], Lock.EXCLUSIVE)  # a running backfill holds this lock
        if row is None:
            return None
        prefix = index_prefix(*parse_garbage_key(row_key))
        start = row if row.startswith(prefix) else prefix
        keys: list[bytes] = []
        async for batch in txn.scan(start, prefix_end(prefix), limit=GARBAGE_CHUNK_KEYS):
            keys += [key for key, _ in batch]
        for key in keys:
            txn.delete(key)
        if len(keys) < GARBAGE_CHUNK_KEYS:
            txn.delete(row_key)
        else:
            txn.put(row_key, keys[-1])
        await txn.commit()
        return len(keys)

    try:
        return await run(kv, delete, attempts_max=1)
    except RetryError:
        return None  # no retry with the old priority, so competing transactions go first
