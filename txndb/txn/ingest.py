"""Writes directly to keys that no other transaction can see yet, such as the entries of a new index."""

from __future__ import annotations

from collections.abc import Sequence

from txndb.encoding.keys import index_span_of
from txndb.primitives.ids import Timestamp
from txndb.ranges import api
from txndb.ranges.descriptor import RangeDescriptor
from txndb.txn import compat
from txndb.txn.attempt import Attempt
from txndb.txn.dispatch import split_and_send, split_writes
from txndb.txn.gateway import Gateway, must_be_bounded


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
    if writes:
        _note_span(attempt, [key for key, _ in writes])
    sender = gateway.sender
    write_ts = at or attempt.bounds.snapshot_ts or compat.ingest_timestamp(gateway)
    deadline_us = sender.deadline_us()

    async def send(descriptor: RangeDescriptor, part: Sequence[api.Write]) -> None:
        token = compat.ingest_token(attempt.footprint, descriptor, write_ts)
        first_key, _ = part[0]
        response = await sender.send(
            first_key, api.Ingest(attempt.meta, token, list(part), write_ts), deadline_us
        )
        attempt.bounds.observe(attempt.expect(response, api.Prepared).bound)

    await split_and_send(sender, list(writes), split_writes, send, deadline_us=deadline_us)


def _note_span(attempt: Attempt, keys: list[bytes]) -> None:
    """Record the keys as ingested. Whole indexes stand for them, so that a large load records few spans."""
    first, last = (index_span_of(key) or (key, key + b"\0") for key in (min(keys), max(keys)))
    attempt.ingested_spans.add((first[0], last[1]))
