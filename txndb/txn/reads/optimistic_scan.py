"""Optimistic scans, which let UPDATE and DELETE search a table without waiting for writers of unrelated rows.

A scan normally takes a shared lock on the span that it reads (rule K2). If an older transaction is writing in a page's
span, that lock would wait, so an optimistic scan locks only the page's matching rows. At commit, the page is read again
in a snapshot at the final commit timestamp (rule M4). That snapshot must find no further matching row, and like any
snapshot it forces later writes above its timestamp (rule S1).

A transaction that fails this check is retried. A retry never scans optimistically, so it cannot fail this way again.
"""

from __future__ import annotations

import asyncio
from typing import Final

from txndb.exceptions import SqlError, reasons
from txndb.primitives.ids import Timestamp
from txndb.ranges import api
from txndb.ranges.descriptor import RangeDescriptor
from txndb.txn.attempt import Attempt
from txndb.txn.dispatch import send_to_first_range, unless_moved
from txndb.txn.footprint import OptimisticPage
from txndb.txn.routing import Sender

PAGES_MAX: Final = 64
"""The most pages that one transaction may scan without a span lock.

Its commit must reread each such page, and other transactions that read its writes have to wait meanwhile.
"""
VALIDATION_TIMEOUT_S: Final = 2.0
"""How long a commit may take to reread one optimistically scanned page, before the transaction is retried.

Without a timeout, two prepared transactions could each wait forever to read the other one's writes.
"""


async def validate(sender: Sender, attempt: Attempt, read_ts: Timestamp) -> None:
    """Raise `RetryError` if an optimistically scanned page may have another matching row at `read_ts`."""
    for page in attempt.footprint.optimistic_pages:
        try:
            async with asyncio.timeout(VALIDATION_TIMEOUT_S):
                is_unchanged = await _has_no_new_match(sender, attempt.meta.attempt, page, read_ts)
        except TimeoutError:
            raise attempt.fail(reasons.SCAN_UNCONFIRMED, page.start) from None
        except SqlError:  # The filter may fail for a new row.
            is_unchanged = False
        if not is_unchanged:
            raise attempt.fail(reasons.NEW_MATCHING_ROW, page.start)


async def _has_no_new_match(
    sender: Sender, attempt_id: bytes, page: OptimisticPage, read_ts: Timestamp
) -> bool:
    async def read(descriptor: RangeDescriptor, low: bytes, high: bytes) -> tuple[api.Response, bytes]:
        request = api.SnapshotScan(
            read_ts, low, high, limit=0, reverse=False, program=page.program, committing_attempt=attempt_id
        )
        return unless_moved(await sender.send(low, request, sender.deadline_us())), high

    start = page.start
    while start < page.end:
        response, high = await send_to_first_range(sender, (start, page.end), read)
        if not isinstance(response, api.Rows) or not page.matched_keys.issuperset(
            key for key, _ in response.rows
        ):
            return False
        start = response.resume or high
        await asyncio.sleep(0)
    return True
