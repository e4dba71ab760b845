"""Turns a transaction that has only read into a snapshot, so that it can give up its locks without failing (rule K10).

To *yield*, the gateway chooses a timestamp and validates all reads at it, as a read-only commit does. It then releases
the locks, and sends each further read as a snapshot read at that timestamp. The translation happens for each request,
so a scan or a cursor continues where it was.

Yielding runs beside the transaction's statement, if it has one.

Invariants:
1. Everything that the transaction reads was either recorded in its footprint before its timestamp was chosen, or
   is read at that timestamp after the validation has succeeded.
2. No lock is released before the validation has ended.
3. A transaction that has yielded commits no write.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress

from txndb.exceptions import SnapshotTooOldError, TxndbError, UnavailableError, reasons
from txndb.primitives.ids import Timestamp
from txndb.ranges import api
from txndb.txn.attempt import Attempt
from txndb.txn.footprint import NO_TOKEN
from txndb.txn.gateway import Gateway
from txndb.txn.locks import held_locks
from txndb.txn.state import CommitProtocol, Phase
from txndb.txn.yield_state import YieldPhase


def on_obstruction(gateway: Gateway, attempt: Attempt, key: bytes = b"") -> None:
    """Note that the attempt is in another transaction's way at `key`. The first call starts its delay, if any."""
    has_delay = attempt.waits.yield_policy == api.YieldPolicy.AFTER_DELAY
    if has_delay and attempt.yielding.timer is None and not attempt.state.has_ended:
        attempt.yielding.timer = asyncio.get_running_loop().call_later(
            attempt.yielding.after_us / 1e6, try_yield, gateway, attempt, key
        )


def try_yield(gateway: Gateway, attempt: Attempt, key: bytes = b"") -> bool:
    """Make the attempt yield, if it can. Return whether it is about to release its locks without being wounded.

    If so, its last use of the catalog lease is already recorded, so DDL need not wait for it (rule D4). A reader
    that has already lost a lock fails, but releases its other locks.
    """
    if attempt.yielding.phase is YieldPhase.YIELDED:
        return True
    if attempt.yielding.phase is YieldPhase.FORBIDDEN or attempt.buffer.has_writes:
        return False
    lease = attempt.yielding.lease
    assert lease is not None
    if attempt.state.phase is not Phase.ACTIVE:
        return attempt.state.protocol is CommitProtocol.READ_ONLY
    clock = gateway.clock
    read_ts = max(clock.latest(), clock.now(), Timestamp(attempt.bounds.newest_seen + 1), lease.not_before)
    if not clock.within_bound():
        attempt.on_wound(reasons.YIELD_WITHOUT_CLOCK, key)
    elif read_ts > lease.not_after:
        attempt.on_wound(lease.end_reason(), key)
    else:
        clock.observe(read_ts)
        lease.pin(read_ts)
    if attempt.waits.pending_request:  # The release also ends the wait of this request.
        attempt.footprint.add_stray(attempt.waits.pending_key)
    validation = gateway.spawn(_validate_and_release(gateway, attempt), "yield")
    attempt.yielding.become_snapshot(read_ts, key, validation)
    return True


async def _validate_and_release(gateway: Gateway, attempt: Attempt) -> None:
    try:
        attempt.check_not_wounded()
        await validate(gateway, attempt)
    except TxndbError as error:
        attempt.fail(f"{reasons.YIELD_NOT_VALIDATED}: {error.message}", attempt.yielding.key)
    attempt.reclaims_locks = False
    gateway.spawn(held_locks.release_and_unregister(gateway, attempt), "release")


async def validate(gateway: Gateway, attempt: Attempt) -> None:
    """Ensure that everything the attempt has read is still true at its snapshot's timestamp (rule M4)."""
    read_spans = await held_locks.list_reads(attempt)
    await held_locks.validate_reads(gateway.sender, attempt, read_spans, attempt.yielding.read_ts)


async def wait_until_valid(attempt: Attempt) -> None:
    """Wait until the reads of an attempt that yields are validated. Raise `RetryError` if they are not valid."""
    validation = attempt.yielding.validation
    assert validation is not None
    if not validation.done():
        await asyncio.wait([validation])  # A canceled statement must not cancel the validation.
    if validation.cancelled():
        raise attempt.fail(reasons.STOP_DURING_YIELD)
    attempt.check_not_wounded()


async def read_again(
    gateway: Gateway, attempt: Attempt, key: bytes, request: api.LockingRequest
) -> api.Response:
    """Replace the answer to a lock request that was in flight when the attempt yielded."""
    gateway.spawn(_release_late_grant(gateway, attempt, key), "release")
    return await read(gateway, attempt, key, request)


async def _release_late_grant(gateway: Gateway, attempt: Attempt, key: bytes) -> None:
    """Release the lock of a request that may have reached its range after the attempt's other locks were released."""
    assert attempt.yielding.validation is not None
    await asyncio.wait([attempt.yielding.validation])
    with suppress(UnavailableError):
        await gateway.sender.send(key, api.Release(attempt.meta, NO_TOKEN, key), gateway.sender.deadline_us())


async def read(gateway: Gateway, attempt: Attempt, key: bytes, request: api.LockingRequest) -> api.Response:
    """Answer a locking read of an attempt that has yielded from its snapshot. The response has no lock token."""
    await wait_until_valid(attempt)
    try:
        return await gateway.sender.send(
            key, as_snapshot_read(attempt, request), gateway.sender.deadline_us()
        )
    except SnapshotTooOldError:
        raise attempt.fail(reasons.SNAPSHOT_COLLECTED) from None


def as_snapshot_read(attempt: Attempt, request: api.LockingRequest) -> api.SnapshotGet | api.SnapshotScan:
    """Translate a locking read. Its mode does not matter, since plain reads may lock exclusively too (`upgrades`)."""
    if isinstance(request, api.Get) and request.want_values:
        return api.SnapshotGet(attempt.yielding.read_ts, request.keys)
    if not isinstance(request, api.Scan):
        raise attempt.fail_after_yield()
    return api.SnapshotScan(
        at=attempt.yielding.read_ts,
        start=request.start,
        end=request.end,
        limit=request.limit,
        reverse=request.reverse,
        program=request.program,
        more=request.more,
    )


async def commit(attempt: Attempt) -> Timestamp:
    """End an attempt that has yielded. Return 0, as every commit without writes does."""
    await wait_until_valid(attempt)
    if attempt.buffer.has_writes or attempt.buffer.expected_absent:
        raise attempt.fail_after_yield()
    attempt.check_catalog_lease(attempt.yielding.read_ts)
    attempt.state.enter(Phase.COMMITTED, CommitProtocol.READ_ONLY)
    return Timestamp(0)
