"""UPDATE and DELETE that search a table in which an older transaction writes other rows.

A shared lock on the span (rule K2) would wait for that writer. Such a page is *passed* instead: only chosen rows are
locked. What the lock on the span would have promised is checked at the final commit timestamp c (rule M4): a snapshot
at c must find no further row that the filter chooses, and like any snapshot it keeps later writes above c (rule S1).

A transaction that fails this check is replayed, and a replay passes nothing: it cannot fail in this way twice.
"""

from __future__ import annotations

import asyncio
from typing import Final, NamedTuple

from txndb.errors import SqlError
from txndb.ids import Timestamp
from txndb.ranges import api
from txndb.txn.routing import Sender

PAGES_MAX: Final = 64
"""Of one transaction: readers of its rows wait while these are read again."""
LOOK_S: Final = 2.0
"""Two prepared transactions may each wait to see what the other one writes; after so long, they give up."""


class PassedPage(NamedTuple):
    """[start, end), the filter, and the keys that it chose."""

    start: bytes
    end: bytes
    program: bytes
    chosen: frozenset[bytes]


async def is_unchanged(sender: Sender, attempt: bytes, page: PassedPage, at: Timestamp) -> bool:
    """Whether the filter certainly chooses no other row at this time."""
    try:
        async with asyncio.timeout(LOOK_S):
            return await _finds_no_other(sender, attempt, page, at)
    except (TimeoutError, SqlError):  # the filter may fail for a new row
        return False


async def _finds_no_other(sender: Sender, attempt: bytes, page: PassedPage, at: Timestamp) -> bool:
    start, deadline_us = page.start, sender.deadline_us()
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
