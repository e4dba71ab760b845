"""Closes timestamps, so that followers can serve historical reads (G15).

A closed timestamp is a promise in the log that no later entry writes at or below it, except to resolve prepared writes.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from txndb.clock import TimeSource
from txndb.ranges import api
from txndb.ranges.command import CloseCommand
from txndb.ranges.leaseholder.proposals import Leadership
from txndb.ranges.leaseholder.replies import Reply
from txndb.ranges.leaseholder.timestamps import Timestamps
from txndb.ranges.state import RangeState

CLOSING_US: Final = 30_000_000
"""Timestamps are closed for this long after a historical read, even if nothing is written."""


class ClosedTimestamps:
    """Handles `Close`, and proposes closed timestamps."""

    def __init__(
        self,
        *,
        state: RangeState,
        leadership: Leadership,
        term: int,
        timestamps: Timestamps,
        time: TimeSource,
        may_change: Callable[[], bool],
    ) -> None:
        self._state = state
        self._leadership = leadership
        self._term = term
        self._timestamps = timestamps
        self._time = time
        self._may_change = may_change
        self._requested_until_us = 0

    def on_close(self) -> Reply:
        now_us = self._time.monotonic_us()
        was_idle = self._requested_until_us < now_us
        self._requested_until_us = now_us + CLOSING_US
        if was_idle:
            self.advance()
        return api.Ok()

    def should_advance(self) -> bool:
        """Whether the range has followers, and either new writes or recent historical reads."""
        state = self._state
        if self._requested_until_us and self._requested_until_us < self._time.monotonic_us():
            self._requested_until_us = 0
        is_needed = state.max_applied_ts > state.closed_ts or bool(self._requested_until_us)
        return is_needed and len(state.descriptor.replicas) > 1

    def advance(self) -> None:
        """Propose closing the highest timestamp that is certainly in the past, and so needs no commit wait (T3).

        This is safe because every commit or prepare that has chosen its timestamp precedes this command in the log, and
        later ones will choose a higher timestamp.
        """
        if self._may_change() and self._leadership.clock_trusted():
            at = self._timestamps.highest_past()
            self._leadership.propose(CloseCommand(self._term, self._state.descriptor.generation, at))
            self._timestamps.record_read(at)
