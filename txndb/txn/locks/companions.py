"""The locks of a *companion*: an attempt that only holds locks for another transaction, and never commits (rule K17).

Its locks can thus be released one by one, and they stay when the other transaction yields or is a snapshot. A companion
never waits, and no request wounds it. The other transaction's commit validates its locks (`Attempt.companion`).
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import repeat, takewhile

from txndb.ranges import api
from txndb.ranges.lockitems import existence_key_of
from txndb.txn.api import Lock
from txndb.txn.dispatch import RangeMoved
from txndb.txn.locks.locking import Locker, lock_mode


async def lock_vacant(locker: Locker, keys: Sequence[bytes], lock: Lock) -> int:
    """Implement `Txn.lock_vacant`."""
    attempt = locker.attempt
    gateway = locker.gateway
    attempt.check_not_wounded()
    deadline_us = gateway.sender.deadline_us()
    existence_keys = list(map(existence_key_of, keys))
    while True:
        descriptor = await gateway.sender.route(existence_keys[0], deadline_us)
        request = api.LockVacant(
            txn=attempt.meta,
            token=attempt.footprint.token_for(descriptor),
            keys=list(takewhile(descriptor.contains, existence_keys)),
            mode=lock_mode(lock),
            number=attempt.waits.request_count + 1,
        )
        try:
            response = attempt.expect(await locker.send(request.keys[0], request, deadline_us), api.Values)
        except RangeMoved:
            continue
        locked_keys = request.keys[: len(request.keys) - len(response.skipped)]
        locker.record_spans(descriptor, response.token, zip(locked_keys, repeat(None)))
        locker.record_mode(response.token, locked_keys, request.mode)
        if not locked_keys:
            attempt.footprint.add_stray(request.keys[0])
        gateway.clock.observe(response.newest)  # Later snapshots then show the commits of the former holders.
        return len(locked_keys)
