"""Scans that show a transaction its own writes, by merging pages of its write buffer into the stored rows."""

from __future__ import annotations

import asyncio
import sys
from bisect import bisect_left, bisect_right
from collections.abc import AsyncIterator
from typing import Protocol

from txndb.txn.api import KeyValue, Predicate, ScanOptions, Span
from txndb.txn.buffer.memtable import Writes
from txndb.txn.buffer.write_buffer import WriteBuffer


class StoredRows(Protocol):
    """A view of a transaction that can also scan without the transaction's writes."""

    @property
    def savepoint(self) -> int | None:
        """The savepoint as of which the view shows the writes, if any."""

    def scan_stored(self, span: Span, options: ScanOptions) -> AsyncIterator[list[KeyValue]]:
        """Yield the committed rows, in batches that are not empty."""


async def scan_with_writes(
    view: StoredRows, buffer: WriteBuffer, span: Span, options: ScanOptions, predicate: Predicate | None
) -> AsyncIterator[list[KeyValue]]:
    """Yield the rows of a span as the buffered writes leave them. `predicate` is the scan's compiled filter."""
    start, end = span
    remaining = options.limit or sys.maxsize
    is_short = bool(options.limit)
    while True:
        page_span, writes = buffer.first_page(
            (start, end), view.savepoint, reverse=options.reverse, is_short=is_short
        )
        stored_limit = remaining + len(writes) if options.limit else 0  # Each buffered write may hide a row.
        stored_pages = view.scan_stored(page_span, options._replace(limit=stored_limit))
        async for rows in _merge(stored_pages, writes, predicate, reverse=options.reverse):
            if rows:
                yield rows[:remaining]
            remaining -= len(rows)
            if remaining <= 0:
                return
        start, end = (start, page_span[0]) if options.reverse else (page_span[1], end)
        if start >= end:
            return
        is_short = False
        await asyncio.sleep(0)


async def _merge(
    stored_pages: AsyncIterator[list[KeyValue]], writes: Writes, predicate: Predicate | None, *, reverse: bool
) -> AsyncIterator[list[KeyValue]]:
    def apply(rows: list[KeyValue], keys: list[bytes]) -> list[KeyValue]:
        merged = dict(rows)
        for key in keys:
            value = writes[key]
            if value is None or (predicate is not None and not predicate(value)):
                merged.pop(key, None)
            else:
                merged[key] = value
        return sorted(merged.items(), reverse=reverse)

    pending_keys = sorted(writes)
    async for rows in stored_pages:
        last_key, _ = rows[-1]
        if reverse:
            passed = slice(bisect_left(pending_keys, last_key), None)
        else:
            passed = slice(bisect_right(pending_keys, last_key))
        passed_keys = pending_keys[passed]
        del pending_keys[passed]
        yield apply(rows, passed_keys) if passed_keys else rows
    yield apply([], pending_keys)
