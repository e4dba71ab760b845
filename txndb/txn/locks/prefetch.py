"""Locks and reads, in one round of requests, the keys that a statement is about to need (rule K12).

The values go to the attempt's `LockedValues`, where the statement's ordinary reads find them. A prefetch never waits,
so it can ask several ranges at once without hiding a deadlock. If any lock is not free, it gives the others back, and
the statement takes its locks in the usual order.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import filterfalse, repeat
from typing import Final

from txndb.ranges import api
from txndb.ranges.descriptor import RangeDescriptor
from txndb.ranges.lockitems import EXCLUSIVE, SHARED, existence_key_of, without_existence_keys
from txndb.txn.dispatch import split_and_send, split_keys
from txndb.txn.locks import withdrawal
from txndb.txn.locks.held_locks import recheck_loss
from txndb.txn.locks.locking import Locker
from txndb.txn.locks.unlocking import release_unused_since

KEYS_MAX: Final = 768
"""More keys than this are not prefetched, because they might not fit in `LockedValues`."""


async def prefetch(locker: Locker, keys: Sequence[bytes], parents: Sequence[bytes]) -> bool:
    """Implement `Txn.prefetch`."""
    gateway = locker.gateway
    attempt = locker.attempt
    footprint = attempt.footprint
    attempt.check_not_wounded()
    if len(keys) + len(parents) > KEYS_MAX:
        return False
    footprint.cache.make_room()
    attempt.upgrades.note_writes(keys)
    modes = dict.fromkeys(
        map(existence_key_of, filterfalse(footprint.cache.parents.__contains__, parents)), SHARED
    )
    modes.update(dict.fromkeys(footprint.not_exclusive(keys), EXCLUSIVE))
    if not modes:
        return True
    sender = gateway.sender
    before = footprint.position()
    asked_parts: list[Sequence[bytes]] = []

    async def send(descriptor: RangeDescriptor, part: Sequence[bytes]) -> bool:
        request = api.Prefetch(
            txn=attempt.meta,
            token=footprint.token_for(descriptor),
            keys=[key for key in part if modes[key] == EXCLUSIVE],
            existence_keys=[key for key in part if modes[key] == SHARED],
            no_wound=attempt.waits.no_wound,
            statement_id=attempt.waits.statement_id,
        )
        asked_parts.append(part)
        response = await sender.send(part[0], request, sender.deadline_us())
        if type(response) is api.Wounded:
            response = await recheck_loss(sender, attempt, part[0], request.token, response)
        if isinstance(response, api.Declined):
            return False
        _record(locker, descriptor, request, attempt.expect(response, api.Values))
        return True

    try:
        answers = await split_and_send(sender, list(modes), split_keys, send, concurrent_if=sender.is_remote)
    except BaseException:
        for part in asked_parts:
            withdrawal.abandon(gateway, attempt, part[0], withdrawal.span_around(part))
        raise
    is_granted = all(answers)
    if not is_granted and any(answers):
        await release_unused_since(gateway, attempt, before)
    await locker.limit_locks()
    return is_granted


def _record(locker: Locker, descriptor: RangeDescriptor, request: api.Prefetch, response: api.Values) -> None:
    read_keys = without_existence_keys(request.keys) + request.existence_keys
    locker.record_spans(descriptor, response.token, zip(read_keys, repeat(None)))
    locker.record_mode(response.token, request.keys, EXCLUSIVE)
    locker.record_mode(response.token, request.existence_keys, SHARED)
    locker.record_version(response.newest)
    cache = locker.attempt.footprint.cache
    cache.add(zip(request.keys, response.values, strict=True), response.newest)
    cache.add_parents(response.present)
