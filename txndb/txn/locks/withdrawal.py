"""Withdraws the lock requests that an attempt has abandoned, such as that of a canceled statement (rule K14).

A withdrawal only ends waits, and a leaseholder's answer makes the gateway repeat a request that it still wants. So it
is harmless if a withdrawal is late or lost. What the request has got meanwhile is released by the next rollback to a
savepoint (`unlocking`), or at the end of the transaction.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from txndb.exceptions import UnavailableError
from txndb.primitives.ids import Token
from txndb.ranges import api
from txndb.ranges.descriptor import RangeDescriptor
from txndb.txn.api import Span
from txndb.txn.attempt import Attempt
from txndb.txn.dispatch import expect, split_and_send, split_locks
from txndb.txn.footprint import NO_TOKEN, LockedSpan
from txndb.txn.gateway import Gateway
from txndb.txn.routing import Sender

TIMEOUT_US: Final = 1_000_000
"""How long a withdrawal waits for a range. The statement may have been canceled because that range is unavailable."""


def span_around(keys: Sequence[bytes]) -> Span:
    return min(keys), max(keys) + b"\0"


def span_of(request: api.LockingRequest) -> Span:
    """Return a span that contains all locks that a request may get."""
    if isinstance(request, api.Get):
        return span_around(request.keys)
    if isinstance(request, api.Scan):
        return api.bounding_span(request)
    return request.start, request.end


def abandon(gateway: Gateway, attempt: Attempt, key: bytes, span: Span) -> None:
    """Note that a request for locks in `span`, which was sent to the range of `key`, has got no answer.

    Without a savepoint the transaction is about to end, which withdraws the request too.
    """
    footprint = attempt.footprint
    footprint.add_stray(key)
    if not attempt.yielding.read_ts:
        footprint.abandoned += (span,)
        if footprint.has_savepoints:
            gateway.spawn(withdraw(gateway.sender, attempt, [span]), "withdrawal")


async def withdraw(sender: Sender, attempt: Attempt, spans: Sequence[Span]) -> list[LockedSpan]:
    """End the attempt's waits in the ranges of `spans`. Return the parts of the spans in which it may hold locks."""
    deadline_us = sender.deadline_us(TIMEOUT_US)
    held: list[LockedSpan] = []
    send = partial(_withdraw_in_range, sender, attempt, deadline_us, held)
    with suppress(UnavailableError):
        parts: list[LockedSpan] = [(start, end, NO_TOKEN) for start, end in spans]
        await split_and_send(sender, parts, split_locks, send, deadline_us=deadline_us)
    return held


async def _withdraw_in_range(
    sender: Sender,
    attempt: Attempt,
    deadline_us: int,
    held: list[LockedSpan],
    descriptor: RangeDescriptor,
    spans: Sequence[LockedSpan],
) -> None:
    for start, end, _ in spans:
        assert end is not None
        request = api.Withdraw(attempt.meta.attempt, start, end)
        if token := expect(await sender.send(start, request, deadline_us), api.Values).token:
            held.append((start, end, Token(token)))
