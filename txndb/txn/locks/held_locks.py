"""Validates, transfers and releases the locks that an attempt (one try of a transaction) already holds."""

from __future__ import annotations

import asyncio
from bisect import bisect_left
from collections.abc import Sequence
from contextlib import suppress
from itertools import islice

from txndb.exceptions import UnavailableError, reasons
from txndb.primitives.ids import Timestamp
from txndb.ranges import api
from txndb.ranges.descriptor import RangeDescriptor
from txndb.resources.limits import CHECKED_LOCKS_MAX
from txndb.txn.attempt import Attempt
from txndb.txn.dispatch import always, split_and_send, split_locks, unless_moved
from txndb.txn.footprint import NO_TOKEN, LockedSpan
from txndb.txn.gateway import Gateway
from txndb.txn.gather import gather
from txndb.txn.routing import Sender


async def confirm(sender: Sender, attempt: Attempt) -> None:
    """Ask each range whether the transaction still holds its locks there, and raise `RetryError` if not (rule K4)."""
    deadline_us = sender.deadline_us()

    async def send(descriptor: RangeDescriptor, spans: Sequence[LockedSpan]) -> None:
        await _validate_in_range(sender, attempt, spans, Timestamp(0), deadline_us)

    await split_and_send(sender, list(attempt.footprint.spans), split_locks, send, deadline_us=deadline_us)


async def recheck_loss(
    sender: Sender, attempt: Attempt, key: bytes, token: bytes, loss: api.Wounded
) -> api.Response:
    """Return `Moved` in place of a loss if the token was chosen before a split, and belongs only to the other half."""
    if not token or loss.reason not in (reasons.LOCKS_LOST, reasons.NEW_LEADER) or attempt.yielding.read_ts:
        return loss
    descriptor = (await sender.describe(key, sender.deadline_us(), measure=False)).descriptor
    return loss if attempt.footprint.token_for(descriptor) == token else api.Moved([descriptor])


async def list_reads(attempt: Attempt) -> list[LockedSpan]:
    """Return all locks that no prepare record will hold: those on spans, and those on keys that are not written.

    They include the exclusive locks that were taken without a read, such as those on existence keys (rule M4).
    """
    locks = attempt.footprint.all_locks()
    unwritten: dict[LockedSpan, None] = {}
    while page := list(islice(locks, CHECKED_LOCKS_MAX)):
        writes = attempt.buffer.values_at(None, [start for start, end, _ in page if end is None])
        for start, end, token in page:
            if end is not None or start not in writes:
                unwritten[start, end, token] = None
        if len(page) == CHECKED_LOCKS_MAX:
            await asyncio.sleep(0)  # Locks that cannot escalate may be very many.
    return list(unwritten)


async def validate_reads(
    sender: Sender, attempt: Attempt, read_spans: list[LockedSpan], commit_ts: Timestamp
) -> None:
    """Check at commit that the transaction still holds the locks that `list_reads` has returned (rule M4).

    Each range also promises that no other transaction will commit a write to those keys at or below `commit_ts`.
    """

    async def send(descriptor: RangeDescriptor, spans: Sequence[LockedSpan]) -> None:
        await _validate_in_range(sender, attempt, spans, commit_ts, sender.deadline_us())

    await split_and_send(sender, read_spans, split_locks, send, concurrent_if=always)


async def _validate_in_range(
    sender: Sender, attempt: Attempt, spans: Sequence[LockedSpan], read_ts: Timestamp, deadline_us: int
) -> None:
    for first in range(0, len(spans), CHECKED_LOCKS_MAX):
        if first:
            await asyncio.sleep(0)
        key, _, token = spans[first]
        page = [(start, end) for start, end, _ in spans[first : first + CHECKED_LOCKS_MAX]]
        request = api.Validate(attempt.meta, token, page, read_ts)
        response = await sender.send(key, request, deadline_us)
        if attempt.yielding.read_ts and not read_ts:
            return  # The attempt has yielded meanwhile, and may have released the locks itself (K10).
        attempt.expect(response, api.Ok)


async def transfer(sender: Sender, attempt: Attempt, successor: api.TxnMeta) -> None:
    """Tell every range to hand this transaction attempt's locks over to `successor` when the attempt ends.

    `successor` is the next try of the same transaction. It also inherits the token that identifies the locks.
    """
    deadline_us = sender.deadline_us()

    async def send(descriptor: RangeDescriptor, spans: Sequence[LockedSpan]) -> None:
        _, _, token = spans[0]
        request = api.TransferLocks(
            attempt=attempt.meta.attempt,
            token=token,
            start=min(start for start, _, _ in spans),
            end=max(end or start + b"\0" for start, end, _ in spans),
            successor=successor,
        )
        if isinstance(unless_moved(await sender.send(request.start, request, deadline_us)), api.Wounded):
            attempt.reclaims_locks = False

    await split_and_send(
        sender,
        list(attempt.footprint.all_locks()),
        split_locks,
        send,
        deadline_us=deadline_us,
        concurrent_if=always,
    )


async def release(sender: Sender, attempt: Attempt, written_keys: Sequence[bytes] = ()) -> None:
    """Release a transaction's locks, except in ranges that contain one of `written_keys`, which must be sorted.

    Those ranges release the locks when they resolve the prepared writes. If a range does not answer, `UnavailableError`
    is raised after the others have answered.
    """
    deadline_us = sender.deadline_us()
    requests = []
    for descriptor, spans in await split_locks(sender, attempt.footprint.spans, deadline_us):
        position = bisect_left(written_keys, descriptor.start)
        if position == len(written_keys) or written_keys[position] >= descriptor.end:
            key, _, token = spans[0]
            requests.append(api.Release(attempt.meta, token, key))
    requests += [api.Release(attempt.meta, NO_TOKEN, key) for key in attempt.footprint.stray_keys]
    await gather([sender.send(request.key, request, deadline_us) for request in requests])


async def release_strays(sender: Sender, attempt: Attempt) -> None:
    """Remove the transaction's leftover lock table entries, such as those of abandoned lock requests.

    No lock is recorded for them, so the commit itself would not release them (see `LockFootprint.stray_keys`).
    """
    deadline_us = sender.deadline_us()
    for key in attempt.footprint.stray_keys:
        await sender.send(key, api.Release(attempt.meta, NO_TOKEN, key), deadline_us)


def release_in_background(gateway: Gateway, attempt: Attempt) -> None:
    """Start a task that releases the locks of a transaction attempt, and then unregisters it from the gateway.

    This is for an attempt that has ended without preparing any write.
    """
    if attempt.footprint.spans or attempt.footprint.stray_keys:
        attempt.cleanup = gateway.spawn(release_and_unregister(gateway, attempt), "release")
    else:
        gateway.unregister(attempt)


async def release_and_unregister(gateway: Gateway, attempt: Attempt) -> None:
    """Release the locks of an attempt that has prepared no write, and unregister it from the gateway."""
    try:
        # A leaseholder that misses the release asks the gateway about the attempt later (K5).
        with suppress(UnavailableError):
            await release(gateway.sender, attempt)
    finally:
        gateway.unregister(attempt)
