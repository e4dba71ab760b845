"""Locks unique keys for ON CONFLICT DO NOTHING below SERIALIZABLE, where a skipped row keeps no lock.

An existing key is still read under a lock, so that the statement waits for a transaction that is freeing it. That lock
is released before the statement waits for another. Its holder may also have only locked the row, for which PostgreSQL
would not wait. So in a deadlock at READ COMMITTED, the statement goes before the holder, and takes the key as existing.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from functools import partial
from itertools import chain

from txndb.txn.api import Lock, Txn

KeysByRow = Sequence[list[bytes]]
"""The unique keys of each new row, beginning with those of the arbiters."""


async def lock_absent_keys(txn: Txn, rows: KeysByRow) -> dict[bytes, bytes]:
    """Lock the keys of each row whose keys are all absent. Of the others, return at least the first existing key, with
    its value."""
    existing: dict[bytes, bytes] = {}
    while keys := list(dict.fromkeys(chain.from_iterable(rows))):
        mark = txn.lock_mark()
        if not await txn.prefetch(keys):
            return existing | await _lock_in_order(txn, rows)
        values = await txn.get(keys, Lock.EXCLUSIVE)
        found = {key: value for key, value in zip(keys, values, strict=True) if value is not None}
        existing |= found
        if (
            not found or txn.buffered(list(found)).keys() == found.keys()
        ):  # Its own writes stay locked anyway.
            break
        await txn.downgrade_locks(mark)
        rows = list(filter(found.keys().isdisjoint, rows))
    return existing


async def _lock_in_order(txn: Txn, rows: KeysByRow) -> dict[bytes, bytes]:
    """Do the same for keys that cannot all be locked at once."""
    if middle := len(rows) // 2:
        await asyncio.sleep(0)
        return await lock_absent_keys(txn, rows[:middle]) | await lock_absent_keys(txn, rows[middle:])
    for lock in (Lock.SHARED, Lock.EXCLUSIVE):  # Skipping a row must not wait for its readers.
        mark = txn.lock_mark()
        for key in rows[0]:
            value = await _read_or_give_way(txn, key, lock)
            if value is not None or lock is Lock.SHARED:
                await txn.downgrade_locks(mark)
            if value is not None:
                return {key: value}
    return {}


async def _read_or_give_way(txn: Txn, key: bytes, lock: Lock) -> bytes | None:
    if txn.snapshot is None and await txn.unlocked_view().get([key]) != [None]:
        try:
            async with asyncio.timeout(None) as wait:
                txn.waits.give_way = partial(wait.reschedule, 0)
                return (await txn.get([key], lock))[0]
        except TimeoutError:
            if not wait.expired():
                raise
        finally:
            txn.waits.give_way = None
        if (committed := (await txn.unlocked_view().get([key]))[0]) is not None:
            return committed
    return (await txn.get([key], lock))[0]
