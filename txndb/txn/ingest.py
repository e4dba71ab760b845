"""Writes directly to keys that no other transaction can see yet, such as the entries of a new index."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Sequence
from typing import Final

import msgspec

from txndb.encoding.keys import index_span_of
from txndb.primitives.ids import Timestamp
from txndb.ranges import api
from txndb.ranges.descriptor import RangeDescriptor
from txndb.resources.limits import ENTRY_WRITES_MAX
from txndb.txn.api import Span
from txndb.txn.attempt import Attempt
from txndb.txn.commit.write_set import split_into_entries
from txndb.txn.dispatch import always, expect, split_and_send, split_locks, split_writes
from txndb.txn.footprint import NO_TOKEN, LockedSpan
from txndb.txn.gateway import Gateway, must_be_bounded

DECLINED_PAUSE_S: Final = 0.02

_pack: Final = msgspec.msgpack.Encoder().encode


async def ingest(
    gateway: Gateway, attempt: Attempt, writes: Sequence[api.Write], at: Timestamp | None
) -> None:
    """Store `writes` directly, without buffering them until the commit, at the timestamp `at` or at a new one.

    Under snapshot isolation, the default is the snapshot's timestamp (rule I1). The transaction's own commit timestamp
    will be above that of these writes (rule T5).
    """
    attempt.check_not_wounded()
    must_be_bounded(gateway)
    attempt.footprint.cache.clear()
    write_ts = at or attempt.bounds.snapshot_ts or gateway.clock.now()

    async def send(descriptor: RangeDescriptor, part: Sequence[api.Write]) -> None:
        lowest, _ = part[0]
        highest, _ = part[-1]
        request = api.PackedIngest(write_ts, lowest, highest, _pack(part))
        response = await _send_until_accepted(gateway, attempt, lowest, request)
        attempt.bounds.observe(attempt.expect(response, api.Prepared).bound)

    for chunk in split_into_entries([sorted(writes, key=api.key_of)], ENTRY_WRITES_MAX, by_index=True):
        _note_span(attempt, chunk[0][0], chunk[-1][0])
        await split_and_send(gateway.sender, chunk, split_writes, send)


async def finish_ingest(gateway: Gateway, attempt: Attempt, spans: Iterable[Span]) -> None:
    """Make the earlier ingests of any transaction in some spans readable (rule Z8)."""

    async def send(descriptor: RangeDescriptor, part: Sequence[LockedSpan]) -> None:
        start = min(start for start, _, _ in part)
        request = api.FinishIngest(start, max(end or start for _, end, _ in part))
        expect(await _send_until_accepted(gateway, attempt, start, request), api.Ok)

    unlocked: list[LockedSpan] = [(start, end, NO_TOKEN) for start, end in spans]
    await split_and_send(gateway.sender, unlocked, split_locks, send, concurrent_if=always)
    attempt.footprint.cache.clear()


async def _send_until_accepted(
    gateway: Gateway, attempt: Attempt, key: bytes, request: api.Request
) -> api.Response:
    """Send a request, and again while its range is busy storing earlier ingests."""
    sender = gateway.sender
    while isinstance(response := await sender.send(key, request, sender.deadline_us()), api.Declined):
        await asyncio.sleep(DECLINED_PAUSE_S)
        attempt.check_not_wounded()
    return response


def _note_span(attempt: Attempt, lowest: bytes, highest: bytes) -> None:
    """Record keys as ingested. Whole indexes stand for them, so that a large load records few spans."""
    first, last = (index_span_of(key) or (key, key + b"\0") for key in (lowest, highest))
    attempt.ingested_spans.add((first[0], last[1]))
