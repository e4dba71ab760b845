"""Garbage collection of the index data that DROP, TRUNCATE and table rewrites leave behind.

The DDL only writes a garbage row, a system row that names the dropped index. The collector then deletes a small index
key by key. It *retires* a large one instead: it records in the garbage row a timestamp after the DDL's commit, and
leaves the data for historical reads. Once a range's GC threshold may pass that timestamp, its leader removes the data
with one range deletion (`txndb.cluster.housekeeping.garbage`). The garbage row is deleted when the index's key spans
are empty. Index ids are never reused.

An index with few rows is retired too if its old versions take much space, so that a superuser can give them up
(`txndb.cluster.housekeeping.purge`), or if a full disk refuses the deletions.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import nullcontext
from typing import Final, NamedTuple

from txndb.encoding.locations import IndexLocation
from txndb.exceptions import DiskFullError, LockTimeoutError, RetryError
from txndb.primitives.ids import Timestamp, make_timestamp
from txndb.sql.catalog.store import garbage_span, parse_garbage_key
from txndb.txn.api import KV, Lock, ReadView, Txn
from txndb.txn.run import run

GARBAGE_CHUNK_KEYS = 2000
BATCH_INDEXES: Final = 100
"""This many small indexes may share a transaction."""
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


class _DueRow(NamedTuple):
    key: bytes
    is_large: bool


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
    """Delete the data of dropped indexes, and return the number of keys deleted.

    A large index is only marked for a later range deletion. `chunks_max` limits the transactions (0: no limit).
    `on_emptied` is called with each index that was emptied or marked. `takes_much_space` tells whether an index has
    `RETIRED_BYTES_MIN`.
    """
    deleted = chunks = 0
    batch_size = BATCH_INDEXES
    due: list[_DueRow] = []
    start, end = garbage_span()
    while not chunks_max or chunks < chunks_max:
        due = due or await _next_due(kv, start, end, takes_much_space)
        if not due:
            return deleted
        chunks += 1
        batch = due[:batch_size]
        try:
            counts = await _collect_batch(kv, batch)
        except (LockTimeoutError, RetryError) as error:
            # A backfill holds a lock, and may stay open for long, or a competing transaction goes first.
            batch_size = max(1, len(batch) // 2)
            if len(batch) == 1 and isinstance(error, LockTimeoutError):
                start = due.pop(0).key + b"\0"
            continue
        batch_size = min(2 * batch_size, BATCH_INDEXES)
        for count in counts:
            deleted += count or 0
            if (count or 0) < GARBAGE_CHUNK_KEYS:
                key = due.pop(0).key
                start = key + b"\0"
                if count is not None and on_emptied is not None:
                    await on_emptied(parse_garbage_key(key))
    return deleted


async def count_garbage(kv: KV) -> int:
    """Return the number of dropped indexes that have not been removed yet."""
    return sum([len(page) async for page in kv.snapshot().scan(*garbage_span())])


async def _next_due(
    kv: KV, start: bytes, end: bytes, takes_much_space: Callable[[IndexLocation], Awaitable[bool]] | None
) -> list[_DueRow]:
    """Return the first garbage rows from `start` on that the collector can act on.

    An index that is marked for range deletion is skipped until its old versions have expired and its data is gone.
    """
    due: list[_DueRow] = []
    while not due:
        rows = [pair async for page in kv.snapshot().scan(start, end, limit=BATCH_INDEXES) for pair in page]
        if not rows:
            break
        for key, row in rows:
            index = parse_garbage_key(key)
            at = _retired_at(row)
            if at is None:
                due.append(_DueRow(key, takes_much_space is not None and await takes_much_space(index)))
            elif await _has_been_cleared(kv, index, at):
                due.append(_DueRow(key, is_large=False))
        start = rows[-1][0] + b"\0"
    return due


async def _has_been_cleared(kv: KV, index: IndexLocation, retired_at: Timestamp) -> bool:
    snapshot = kv.snapshot()
    has_expired = retired_at < snapshot.fix() - make_timestamp(kv.limits.versions_us)
    return has_expired and not await _first_keys(snapshot, index, b"", 1)


async def _first_keys(view: ReadView, index: IndexLocation, lowest: bytes, count_max: int) -> list[bytes]:
    """Return up to `count_max` keys of an index, from `lowest` on."""
    keys: list[bytes] = []
    for start, end in index.spans:
        if lowest < end and len(keys) < count_max:
            async for batch in view.scan(max(start, lowest), end, limit=count_max - len(keys)):
                keys += [key for key, _ in batch]
    return keys


async def _collect_batch(kv: KV, batch: list[_DueRow]) -> list[int | None]:
    """Delete a chunk of each index in one transaction, until `GARBAGE_CHUNK_KEYS` keys are reached.

    Return the number of keys for each index that was reached, or None for one whose garbage row is gone.
    """

    async def delete(txn: Txn) -> list[int | None]:
        txn.waits.timeout_us = WAIT_US
        with txn.nowait_scope() if len(batch) > 1 else nullcontext():
            rows = await txn.get(
                [due.key for due in batch], Lock.EXCLUSIVE
            )  # A running backfill holds this lock.
        counts: list[int | None] = []
        for due, row in zip(batch, rows, strict=True):
            counts.append(
                None if row is None else await _collect_chunk(kv, txn, due.key, row, is_large=due.is_large)
            )
            if sum(filter(None, counts)) >= GARBAGE_CHUNK_KEYS:
                break
        await txn.commit()
        return counts

    try:
        return await run(kv, delete, attempts_max=1)
    except DiskFullError:
        if all(due.is_large for due in batch):
            raise
        return await _collect_batch(kv, [due._replace(is_large=True) for due in batch])


async def _collect_chunk(kv: KV, txn: Txn, row_key: bytes, row: bytes, *, is_large: bool) -> int:
    """Delete the dropped index that the garbage row `row_key` names, and that row. Return the number of keys deleted.

    An index that is large or fills a whole chunk is marked for range deletion instead.
    """
    index = parse_garbage_key(row_key)
    keys: list[bytes] = []
    retires = is_large and _retired_at(row) is None
    if not retires:
        # Before cluster version 7, the row recorded how far the deletion had come.
        lowest = row if row.startswith(index.prefixes) else b""
        keys = await _first_keys(txn, index, lowest, GARBAGE_CHUNK_KEYS)
    if retires or len(keys) >= GARBAGE_CHUNK_KEYS:
        # The DDL has finished its commit wait, because its lock is gone. So a new timestamp is above its own.
        txn.put(row_key, _RETIRED + kv.snapshot().fix().to_bytes(8, "big"))
        return 0
    txn.delete(row_key)
    for key in keys:
        txn.delete(key)
    return len(keys)
