"""Locks keys without waiting, skipping those on which a running transaction has a conflicting lock.

This serves SKIP LOCKED, and statements of several sessions that are batched into one transaction.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from functools import partial
from itertools import filterfalse, repeat
from typing import Final

from txndb.exceptions import LockTimeoutError
from txndb.primitives.ids import Timestamp
from txndb.ranges import api
from txndb.ranges.descriptor import RangeDescriptor
from txndb.ranges.lockitems import existence_key_of, group_with_existence_keys, without_existence_keys
from txndb.txn.api import Claim, Lock
from txndb.txn.dispatch import split_and_send, split_keys
from txndb.txn.locks.locking import Locker, StoredValues, lock_mode, with_existence_keys
from txndb.txn.reads.snapshots import UnlockedRead

CLEANUP_WAIT_S: Final = 0.2
"""The longest that SKIP LOCKED waits for ended transactions to release their locks."""


async def get_free(locker: Locker, keys: Sequence[bytes], lock: Lock) -> StoredValues:
    """Lock those `keys` that no other transaction has a conflicting lock on, and return their stored values by key."""
    values: StoredValues = {}

    async def send(descriptor: RangeDescriptor, part: Sequence[bytes]) -> None:
        response = await _lock_free_keys(locker, descriptor, part, lock)
        values.update(zip(part, response.values or [None] * len(part), strict=True))
        for key in response.skipped:
            del values[key]

    await split_and_send(locker.gateway.sender, keys, split_keys, send)
    return values


async def claim(locker: Locker, keys: Sequence[bytes], lock: Lock, since: Timestamp) -> list[Claim]:
    """Try to lock rows for SKIP LOCKED, which were read without locks at `since`, and return the result for each key.

    The result is `TAKEN` if another transaction holds the lock, `CHANGED` if the row was modified after `since`, and
    otherwise `OWN`.

    This first waits briefly for transactions that have ended on this node to release their locks. Their clients know
    that they have ended, so their rows must not be skipped.
    """
    gateway = locker.gateway
    if cleanups := gateway.cleanups():
        await asyncio.wait(cleanups, timeout=CLEANUP_WAIT_S)
    if lock is Lock.KEY_SHARE and locker.attempt.waits.no_wound:
        return await _claim_existence_keys(locker, keys, since)
    keys_to_lock = dict.fromkeys(with_existence_keys(keys) if lock is Lock.UPDATE else keys)
    claims = dict.fromkeys(locker.attempt.buffer.values_at(None, list(keys_to_lock)), Claim.OWN)
    send = partial(_claim_in_range, locker, lock, since, claims)
    await split_and_send(gateway.sender, [key for key in keys_to_lock if key not in claims], split_keys, send)
    await locker.limit_locks()
    return [min(claims[key], claims.get(existence_key_of(key), Claim.OWN)) for key in keys]


async def _claim_in_range(
    locker: Locker,
    lock: Lock,
    since: Timestamp,
    claims: dict[bytes, Claim],
    descriptor: RangeDescriptor,
    keys: Sequence[bytes],
) -> None:
    """Lock the available keys of one range, and record in `claims` whether each key was locked, skipped or found
    changed.
    """
    response = await _lock_free_keys(locker, descriptor, keys, lock)
    claims.update(dict.fromkeys(response.skipped, Claim.TAKEN))
    has_changed = response.newest > since
    if response.values and not has_changed:  # The statement is about to read or update these rows.
        locked = ((key, value) for key, value in zip(keys, response.values, strict=True) if key not in claims)
        locker.attempt.footprint.cache.add(locked, response.newest)
    locked_rows = group_with_existence_keys(key for key in keys if key not in claims)
    for row_keys in locked_rows:
        if has_changed and len(locked_rows) > 1:  # The response does not say which row has changed.
            send = partial(_claim_in_range, locker, lock, since, claims)
            await split_and_send(locker.gateway.sender, row_keys, split_keys, send)
        else:
            claims.update(dict.fromkeys(row_keys, Claim.CHANGED if has_changed else Claim.OWN))


async def _claim_existence_keys(locker: Locker, keys: Sequence[bytes], since: Timestamp) -> list[Claim]:
    """Try to lock rows FOR KEY SHARE, which locks only their existence, and return the result for each as `claim` does.

    The rows' values stay unlocked, so changes are detected by comparing the values at `since` with the current ones.
    """
    claims = await claim(locker, [existence_key_of(key) for key in keys], Lock.SHARED, since)
    old_values = await UnlockedRead(locker.gateway, locker.attempt, since).get(keys)
    current_view = UnlockedRead(locker.gateway, locker.attempt)
    current_view.order_before_commit()
    new_values = await current_view.get(keys)
    return [
        min(existence_claim, Claim.OWN if old_value == new_value else Claim.CHANGED)
        for existence_claim, old_value, new_value in zip(claims, old_values, new_values, strict=True)
    ]


async def _lock_free_keys(
    locker: Locker, descriptor: RangeDescriptor, keys: Sequence[bytes], lock: Lock
) -> api.Values:
    """Ask one range to lock `keys`, skipping any that are locked by others, and record the locks that it granted."""
    attempt = locker.attempt
    attempt.check_not_wounded()
    request = api.Get(
        txn=attempt.meta,
        token=attempt.footprint.token_for(descriptor),
        keys=list(keys),
        mode=lock_mode(lock),
        wait_us=attempt.waits.timeout_us,
        no_wound=attempt.waits.no_wound,
        wait_policy=api.WaitPolicy.SKIP_LOCKED,
        grace_us=attempt.waits.grace_us,
        statement_id=attempt.waits.statement_id,
    )
    deadline_us = locker.gateway.sender.deadline_us()
    try:
        response = attempt.expect(await locker.send(keys[0], request, deadline_us), api.Values)
    except LockTimeoutError:
        return api.Values(token=b"", values=[], newest=Timestamp(0), skipped=tuple(keys))
    skipped = response.skipped
    locked_keys = list(filterfalse(set(skipped).__contains__, keys)) if skipped else keys
    locker.record_spans(descriptor, response.token, zip(without_existence_keys(locked_keys), repeat(None)))
    if not locked_keys:
        attempt.footprint.add_stray(keys[0])
    elif response.waited:
        attempt.footprint.contended_key = locked_keys[0]
    locker.record_mode(response.token, locked_keys, request.mode)
    locker.record_version(response.newest)
    return response
