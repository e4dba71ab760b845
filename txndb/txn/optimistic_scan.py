"""Optimistic scans, for UPDATE and DELETE that search a table in which an older transaction writes other rows.

A shared lock on the span (rule K2) would wait for that writer, so only the matching rows of such a page are locked.
What the span lock would have guaranteed is checked at the final commit timestamp c (rule M4): a snapshot at c must find
no further matching row, and like any snapshot it forces later writes above c (rule S1).

A transaction that fails this check is replayed, and a replay never scans optimistically, so it cannot fail this way
twice.
"""

from __future__ import annotations

import asyncio
from typing import Final, NamedTuple

from txndb.errors import SqlError
from txndb.ids import Timestamp
from txndb.ranges import api
from txndb.txn.routing import Sender

PAGES_MAX: Final = 64
"""The most such pages per transaction: readers of its rows wait while the pages are read again."""
LOOK_S: Final = 2.0
"""The timeout of the check. Two prepared transactions may each wait to see what the other one writes."""


class OptimisticPage(NamedTuple):
    """A page that was scanned optimistically: [start, end), the filter, and the keys that matched."""

    start: bytes
    end: bytes
    program: bytes
    chosen: frozenset[bytes]


async def is_unchanged(sender: Sender, attempt: bytes, page: OptimisticPage, at: Timestamp) -> bool:
    """Whether the filter certainly matches no other row at this timestamp."""
    try:
        async with asyncio.timeout(LOOK_S):
            return await _has_no_new_match(sender, attempt, page, at)
    except (TimeoutError, SqlError):  # the filter may fail for a new row
        return False


async def _has_no_new_match(sender: Sender, attempt: bytes, page: OptimisticPage, at: Timestamp) -> bool:
    start = page.start
    deadline_us = sender.deadline_us()
    while start < page.end:
        end = min(page.end, (await sender.route(start, deadline_us)).end)
        request = api.SnapshotScan(at, start, end, 0, False, page.program, attempt)
        response = await sender.send(start, request, deadline_us)
        if isinstance(response, api.Moved):
            continue
        if not isinstance(response, api.Rows) or not page.chosen.issuperset(key for key, _ in response.rows):
            return False
        start = response.resume or end
        await asyncio.sleep(0)
    return True
