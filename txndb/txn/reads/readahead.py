"""Prefetches the pages of a long snapshot scan, so that other nodes read while the gateway processes rows.

Each of the next few ranges gets a task, which reads a bounded number of pages and ends. So nothing needs to be canceled
if the consumer stops early. A task does not raise: the consumer reads the failed page again when it gets there.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial
from typing import Any, Final

from txndb.exceptions import best_effort
from txndb.ranges import api
from txndb.resources.limits import SCAN_PAGE_BYTES_MAX
from txndb.resources.scheduler import for_same_tenant
from txndb.txn.api import KeyValue
from txndb.txn.gateway import Gateway

RANGES_AHEAD: Final = 4
PAGES_AHEAD: Final = 32
"""The most pages that one prefetch task reads. It stops sooner if they add up to `SCAN_PAGE_BYTES_MAX`."""

ReadPage = Callable[[bytes, bytes], Awaitable[api.Response]]
Progress = tuple[list[list[KeyValue]], bytes]
"""The result of one prefetch task: the pages of rows that it read, and the key at which the scan continues."""


async def read_ahead(gateway: Gateway, read: ReadPage, start: bytes, end: bytes) -> AsyncIterator[Progress]:
    """Yield the pages of [start, end) in order, while background tasks prefetch from the next few ranges.

    Each item is a list of pages and the key reached. If a range has moved or a read has failed, the iteration ends
    early, and the caller must continue from the last key reached.
    """
    tasks: deque[tuple[asyncio.Task[Any], bytes]] = deque()

    def begin(low: bytes, high: bytes) -> tuple[asyncio.Task[Any], bytes]:
        return gateway.spawn(for_same_tenant(partial(_some_pages, read, low, high)), "read ahead"), high

    sender = gateway.sender
    planned = start
    while start < end:
        while planned < end and len(tasks) < RANGES_AHEAD:
            high = min(end, (await sender.route(planned, sender.deadline_us())).end)
            tasks.append(begin(planned, high))
            planned = high
        task, high = tasks.popleft()
        pages, reached = await task
        if reached == start:
            return
        if reached < high:
            tasks.appendleft(begin(reached, high))
        start = reached
        yield pages, reached


async def _some_pages(read: ReadPage, start: bytes, end: bytes) -> Progress:
    pages: list[list[KeyValue]] = []
    size = 0
    with best_effort():
        while start < end and len(pages) < PAGES_AHEAD and size < SCAN_PAGE_BYTES_MAX:
            response = await read(start, end)
            if not isinstance(response, api.Rows):
                break
            pages.append(response.rows)
            size += sum([len(key) + len(value) for key, value in response.rows])
            start = response.resume or end
            await asyncio.sleep(0)
    return pages, start
