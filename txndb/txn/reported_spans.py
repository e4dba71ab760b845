"""Remembers for which keys this gateway has reported its locks, so that it can discard late answers (rule Y3).

A grant of the old leader that arrives after the report is missing from the new leader's table.
"""

from __future__ import annotations

from collections import deque
from itertools import islice
from typing import Final

from txndb.exceptions.sqlstate import SqlState
from txndb.ranges import api

REMEMBERED_MAX: Final = 4096


class ReportedSpans:
    """The latest spans that were reported."""

    def __init__(self) -> None:
        self.count = 0
        self._spans: deque[tuple[bytes, bytes]] = deque(maxlen=REMEMBERED_MAX)

    def add(self, start: bytes, end: bytes) -> None:
        self.count += 1
        self._spans.appendleft((start, end))

    def overlap(self, since_count: int, start: bytes, end: bytes) -> bool:
        """Return whether a part of [start, end) may have been reported since `count` had that value."""
        later_count = self.count - since_count
        return later_count > REMEMBERED_MAX or any(
            low < end and start < high for low, high in islice(self._spans, later_count)
        )

    def voids(self, since_count: int, request: api.Request, response: api.Response) -> bool:
        """Return whether a request that was sent at `since_count` must be sent again in spite of its response."""
        if isinstance(response, api.NotLeaseholder):
            return False
        if isinstance(response, api.Refused) and response.sqlstate == SqlState.LOCK_NOT_AVAILABLE:
            return False  # The gateway concludes nothing from this, and another try would wait as long again.
        match request:
            case api.Get():
                keys = request.keys
            case api.Prefetch():
                keys = request.keys + request.existence_keys
            case api.Scan():
                return self.overlap(since_count, *api.bounding_span(request))
            case api.LockSpan():
                return self.overlap(since_count, request.start, request.end)
            case api.OnePhase() | api.Prepare() if not isinstance(response, api.Outcome | api.Prepared):
                keys = list(map(api.key_of, request.writes))
            case _:
                return False
        return self.overlap(since_count, min(keys), max(keys) + b"\0")
