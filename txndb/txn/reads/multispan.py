"""Scans many key spans with one request per range, instead of one per span.

A response holds the first page of each requested span, for as many spans as fit. Everything else is left to an ordinary
single-span scan: later pages, spans that cross a range boundary or contain the transaction's own writes, and filters
that raise an error. So those cases are implemented only once.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import suppress
from typing import Final, Protocol

from txndb.exceptions import TxndbError
from txndb.ranges import api
from txndb.ranges.descriptor import RangeDescriptor
from txndb.txn.api import KeyValue, ScanOptions, Span, SpanBatch
from txndb.txn.dispatch import RangeMoved
from txndb.txn.gather import gather
from txndb.txn.reads.refilter import is_expression_error
from txndb.txn.routing import Sender

RANGES_AT_ONCE: Final = 8
LOOKED_AHEAD: Final = 1024
"""At most this many spans are grouped by range at once."""

Scan = Callable[..., AsyncIterator[list[KeyValue]]]


class Source(Protocol):
    """The methods of a snapshot or a transaction that a scan of many spans uses."""

    @property
    def scan(self) -> Scan:
        """The method that scans a single key span. See `ReadView.scan`."""

    def has_writes_in(self, start: bytes, end: bytes) -> bool:
        """Return whether the transaction has uncommitted writes of its own in [start, end), which a scan
        must include.
        """

    async def first_pages(
        self, descriptor: RangeDescriptor, spans: list[Span], options: ScanOptions
    ) -> list[api.Rows]:
        """Fetch the first page of each span in one request, for as many spans as fit. Raise `RangeMoved` if the range
        no longer holds them.
        """


async def one_by_one(
    scan: Scan, spans: Sequence[Span], options: ScanOptions, first: int = 0
) -> AsyncIterator[SpanBatch]:
    """Scan `spans[first:]` with one ordinary scan each. This is the simple implementation of `ReadView.scan_spans`."""
    for number in range(first, len(spans)):
        if number > first:
            await asyncio.sleep(0)
        async for pairs in scan(*spans[number], **options._asdict()):
            yield [number] * len(pairs), pairs


class MultiSpanScan:
    """Executes one call of `ReadView.scan_spans`, fetching the first pages of many spans in one request per range.

    With `parallel`, several remote ranges are asked at once.
    """

    def __init__(
        self, source: Source, sender: Sender, spans: Sequence[Span], options: ScanOptions, *, parallel: bool
    ) -> None:
        self._source = source
        self._sender = sender
        self._spans = spans
        self._options = options
        self._ranges_max = RANGES_AT_ONCE if parallel else 1
        self._ahead = LOOKED_AHEAD
        self._pages: dict[int, api.Rows] = {}
        """The first pages that were received and not yet yielded, keyed by their span's index in `_spans`."""

    async def batches(self) -> AsyncIterator[SpanBatch]:
        """Yield the key-value pairs of all spans in span order, in batches of (span index of each pair, pairs)."""
        source = self._source
        spans = self._spans
        options = self._options
        pages = self._pages
        numbers: list[int] = []
        pairs: list[KeyValue] = []
        for number, (start, end) in enumerate(spans):
            if number not in pages:
                if pairs:
                    yield numbers, pairs
                    numbers = []
                    pairs = []
                if not await self._request(number):
                    async for batch in one_by_one(source.scan, spans, options, number):
                        yield batch
                    return
            page = pages.pop(number, None)
            remaining = options.limit
            if page is not None and not source.has_writes_in(start, end):
                numbers += [number] * len(page.rows)
                pairs += page.rows
                if not page.resume or 0 < remaining <= len(page.rows):
                    continue
                if options.reverse:
                    end = page.resume
                else:
                    start = page.resume
                if remaining:
                    remaining -= len(page.rows)
            if pairs:
                yield numbers, pairs
                numbers = []
                pairs = []
            async for rest in source.scan(start, end, **options._replace(limit=remaining)._asdict()):
                yield [number] * len(rest), rest
        if pairs:
            yield numbers, pairs

    async def _request(self, first: int) -> bool:
        """Fetch the first pages of the spans from index `first` on.

        Return False if the pushed-down filter raised an error, which may come from a row that the reader cannot see.
        """
        if first:
            await asyncio.sleep(0)  # a local request never suspends
        groups = await self._groups(first)
        try:
            if any(self._sender.may_be_remote(descriptor) for descriptor, _ in groups):
                await gather([self._request_from_range(*group) for group in groups])
            elif groups:
                await self._request_from_range(*groups[0])
        except TxndbError as error:
            if not self._options.program or not is_expression_error(error):
                raise
            return False
        self._ahead = min(LOOKED_AHEAD, 2 * len(self._pages) + 16)  # spans that get no page are sent again
        return True

    async def _request_from_range(self, descriptor: RangeDescriptor, numbers: list[int]) -> None:
        spans = [self._spans[number] for number in numbers]
        with suppress(RangeMoved):  # An ordinary scan reads the span that gets no page.
            pages = await self._source.first_pages(descriptor, spans, self._options)
            self._pages.update(zip(numbers, pages, strict=False))

    async def _groups(self, first: int) -> list[tuple[RangeDescriptor, list[int]]]:
        """Choose the next requests: return ranges, each with the indexes of the spans from `first` on to fetch from it.

        To bound memory, ranges other than the first are skipped while pages that they returned earlier have not been
        consumed. The result is empty if span `first` needs an ordinary scan.
        """
        groups: list[tuple[RangeDescriptor, list[int]]] = []
        waiting: set[int] = set()
        descriptor: RangeDescriptor | None = None
        numbers: list[int] = []
        for number, (start, end) in enumerate(self._spans[first : first + self._ahead], first):
            if descriptor is None or not descriptor.start <= start < descriptor.end:
                for descriptor, numbers in groups:  # noqa: B007
                    if descriptor.start <= start < descriptor.end:
                        break
                else:
                    if len(groups) == RANGES_AT_ONCE:
                        break
                    descriptor = await self._sender.route(start, self._sender.deadline_us())
                    numbers = []
                    groups.append((descriptor, numbers))
            if number in self._pages:
                if numbers is not groups[0][1]:
                    waiting.add(descriptor.range_id)
            elif end <= descriptor.end and not self._source.has_writes_in(start, end):
                numbers.append(number)
            elif number == first:
                return []
        ready = [
            (descriptor, numbers)
            for descriptor, numbers in groups
            if numbers and descriptor.range_id not in waiting
        ]
        return ready[: self._ranges_max]
