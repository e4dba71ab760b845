"""Finds the gateway that sends most of a range's requests, so that the lease can follow it."""

from __future__ import annotations

from collections import defaultdict
from typing import Final

from txndb.primitives.ids import NodeId

REQUESTS_MIN: Final = 20
"""A period with fewer requests than this is idle, and says nothing about where the clients are."""
GAIN_PERCENT: Final = 75
KEEP_PERCENT: Final = 50
"""A gateway becomes the main one with `GAIN_PERCENT` of the requests, and stays it with this share."""
PERIODS: Final = 3
"""The main gateway changes only after this many periods in a row have shown the same result."""
REMEMBERED_US: Final = 300_000_000
"""An idle range keeps its main gateway this long, so that a lease does not move at each pause of its clients."""


class Demand:
    """Counts a leaseholder's requests by gateway, in periods of about a second."""

    __slots__ = ("_busy_us", "_candidate", "_periods", "main_gateway", "requests")

    def __init__(self) -> None:
        self.requests: defaultdict[NodeId, int] = defaultdict(int)
        self.main_gateway: NodeId | None = None
        self._candidate: NodeId | None = None
        self._periods = 0
        self._busy_us = 0

    def end_period(self, total: int, now_us: int) -> None:
        """Update `main_gateway`. `total` also includes the requests that count for no gateway."""
        if total >= REQUESTS_MIN:
            self._busy_us = now_us
            candidate = self._busiest(total)
            self._periods = self._periods + 1 if candidate == self._candidate else 1
            self._candidate = candidate
            if self._periods >= PERIODS:
                self.main_gateway = candidate
        else:
            self._periods = 0
            if now_us - self._busy_us > REMEMBERED_US:
                self.main_gateway = None
        self.requests.clear()

    def _busiest(self, total: int) -> NodeId | None:
        for gateway, count in self.requests.items():
            if 100 * count >= total * (KEEP_PERCENT if gateway == self.main_gateway else GAIN_PERCENT):
                return gateway
        return None
