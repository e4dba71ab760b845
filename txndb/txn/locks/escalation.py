"""Lock escalation at the gateway, which keeps the number of a transaction's locks bounded (rule W2).

When a transaction has too many locks, those in the indexes with the most are replaced by covering spans. Its locks in
other indexes stay as they are, so that a large load does not lock a whole table in which it has changed two rows. In an
escalated index, later requests for many keys ask for a span from the start.

Invariant: the gateway forgets a lock only for a span that a leaseholder has granted under the same token.
"""

from __future__ import annotations

import asyncio
from bisect import bisect_left
from collections.abc import Iterable, Sequence
from functools import partial
from typing import Final, NamedTuple

from txndb.encoding.keys import index_span_of
from txndb.memory.budget import MemoryBudget, MemoryKind
from txndb.ranges import api
from txndb.ranges.descriptor import RangeDescriptor
from txndb.ranges.lockitems import EXCLUSIVE, SHARED
from txndb.txn.api import Span
from txndb.txn.attempt import Attempt
from txndb.txn.dispatch import split_and_send, split_locks
from txndb.txn.footprint import NO_TOKEN, LockedSpan, LockFootprint
from txndb.txn.gateway import Gateway
from txndb.txn.locks.held_locks import recheck_loss
from txndb.txn.routing import Sender

LOCK_MEMORY_BYTES: Final = 256
"""The memory of one record in a footprint, with its part of the lock at the leaseholder."""
RECORDS_MAX = 32_768
"""Locks escalate above this many records, whatever the budget. Most locks have two: for their token and their mode."""
HOPELESS_RECORDS: Final = 300_000
"""If escalation has left this many records, it is not tried again, because it would block the event loop too long."""
UNCOUNTED_RECORDS_MAX: Final = 1024
INDEXES_PER_TURN: Final = 100


class _Group(NamedTuple):
    """The locks of one mode in one index."""

    lock_count: int
    index_span: Span
    mode: int


def records_max(budget: MemoryBudget) -> int:
    """Return the size of a footprint above which its locks escalate."""
    return min(RECORDS_MAX, budget.write_buffer_bytes // LOCK_MEMORY_BYTES)


def uncounted_records(budget: MemoryBudget) -> int:
    """Return by how many records a footprint may grow between two calls of `limit_locks`."""
    return min(UNCOUNTED_RECORDS_MAX, records_max(budget))


async def limit_locks(gateway: Gateway, attempt: Attempt) -> None:
    """Escalate an attempt's locks if it has too many, and count the remaining ones in the node's memory budget."""
    footprint = attempt.footprint
    budget = gateway.memory
    # If locks cannot escalate, the next try waits until they have doubled, which keeps the total cost linear.
    if max(records_max(budget), 2 * footprint.unescalated_count) < footprint.record_count < HOPELESS_RECORDS:
        footprint.drop_repeats()
        if 2 * footprint.record_count > records_max(budget):
            await _escalate(gateway.sender, attempt)
        footprint.unescalated_count = footprint.record_count
    footprint.check_above_count = footprint.record_count + uncounted_records(budget)
    if attempt.lock_memory is None:
        attempt.lock_memory = budget.open(MemoryKind.LOCKS, attempt.meta.attempt)
    attempt.lock_memory.pin(footprint.record_count * LOCK_MEMORY_BYTES)


async def _escalate(sender: Sender, attempt: Attempt) -> None:
    footprint = attempt.footprint
    groups = _largest_groups(footprint)
    for mode in (EXCLUSIVE, SHARED):
        indexes = [group.index_span for group in groups if group.mode == mode]
        granted: list[LockedSpan] = []
        send = partial(_escalate_in_range, sender, attempt, mode, granted)
        spans: list[LockedSpan] = [(start, end, NO_TOKEN) for start, end in indexes]
        report_count = sender.reported.count
        await split_and_send(sender, spans, split_locks, send)
        if any(sender.reported.overlap(report_count, *index) for index in indexes):
            return  # A new leader has got the locks as they were before (Y3).
        if granted:
            footprint.replace_by_spans(granted, mode)
            footprint.escalated_indexes.update((index, mode) for index in indexes)
        await asyncio.sleep(0)


async def _escalate_in_range(
    sender: Sender,
    attempt: Attempt,
    mode: int,
    granted: list[LockedSpan],
    descriptor: RangeDescriptor,
    spans: Sequence[LockedSpan],
) -> None:
    token = attempt.footprint.token_for(descriptor)
    for count, (start, end, _) in enumerate(spans if token else (), 1):
        if count % INDEXES_PER_TURN == 0:
            await asyncio.sleep(0)
        assert end is not None
        response = await sender.send(
            start, api.Escalate(attempt.meta, token, start, end, mode), sender.deadline_us()
        )
        if type(response) is api.Wounded:
            response = await recheck_loss(sender, attempt, start, token, response)
        if attempt.yielding.read_ts:
            return  # The attempt has yielded meanwhile, and needs its locks no longer (K10).
        granted += [(low, high, token) for low, high in attempt.expect(response, api.Escalated).spans]
    await asyncio.sleep(0)


def _largest_groups(footprint: LockFootprint) -> list[_Group]:
    """Return the largest groups of locks, which together have at least three quarters of all."""
    exclusive = footprint.exclusive
    shared_starts = [
        start
        for start, end, _ in footprint.spans
        if (start if end is None else (start, end)) not in exclusive
    ]
    groups = _group_by_index(map(_start_of, exclusive), EXCLUSIVE)
    groups += _group_by_index([*shared_starts, *map(_start_of, footprint.shared)], SHARED)
    groups.sort(reverse=True)
    missing_count = 3 * sum(group.lock_count for group in groups) / 4
    largest = []
    for group in groups:
        if missing_count > 0 and group.lock_count > 1:
            largest.append(group)
            missing_count -= group.lock_count
    return largest


def _start_of(lock: bytes | Span) -> bytes:
    return lock if isinstance(lock, bytes) else lock[0]


def _group_by_index(starts: Iterable[bytes], mode: int) -> list[_Group]:
    """Count locks by the index of their first key. System keys belong to no index, and never escalate."""
    keys = sorted(dict.fromkeys(starts))
    groups = []
    position = 0
    while position < len(keys):
        index = index_span_of(keys[position])
        end = position + 1 if index is None else bisect_left(keys, index[1], position)
        if index is not None:
            groups.append(_Group(end - position, index, mode))
        position = end
    return groups
