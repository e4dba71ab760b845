"""The timestamps of a leaseholder, and every comparison between a timestamp and the clock.

Three rules keep transactions in order:
1. A write goes above every timestamp at which the range was read, and above every stored version (M3, T5).
2. A timestamp is not used while it is above the clock plus the cluster's error bound (T2). A new leader can
   therefore tell from its own clock how high earlier leaders may have read (L1).
3. A commit is not visible until its timestamp is certainly in the past (T3).
"""

from __future__ import annotations

from typing import Final

from txndb.clock import Clock
from txndb.primitives.ids import Timestamp, make_timestamp
from txndb.ranges import api
from txndb.ranges.leaseholder.replies import Reply
from txndb.ranges.leaseholder.waits import Waits
from txndb.ranges.outputs import Handle
from txndb.ranges.state import RangeState
from txndb.resources.limits import FUTURE_US_MAX

CLOCK_POLL_US: Final = 50_000
"""How often a clock that may be outside its error bound is checked again."""
CLOCK_WAIT_MAX_US: Final = 1_000_000
"""A longer wait for the clock is computed anew after this time, because a step or an offset may have ended it."""


class Timestamps:
    """Tracks the range's highest read timestamp, chooses timestamps for writes, and computes waits for the clock."""

    def __init__(self, clock: Clock, state: RangeState, waits: Waits) -> None:
        self.read_ts = Timestamp(0)
        """The highest timestamp at which a read may have been served here. It never decreases."""
        self._clock = clock
        self._state = state
        self._waits = waits

    # -- reads -----------------------------------------------------------------------------------------------

    def highest_earlier_read(self) -> Timestamp:
        """Return a timestamp above which no earlier leader can have served a read (L1).

        This concerns another node's clock, so the margin is the cluster's bound and not this node's own error (T7).
        """
        return Timestamp(self._clock.latest() + make_timestamp(2 * self._clock.error_bound_us))

    def record_read(self, at: Timestamp) -> None:
        """Keep all later writes above `at`."""
        if at > self.read_ts:
            self.read_ts = at

    def admit_snapshot(self, request: api.SnapshotRequest, handle: Handle) -> Reply | None:
        """Check the timestamp of a snapshot read, and return None if the read may proceed.

        In that case `read_ts` is raised, so that later writes commit above the read (S1). A read that is too old or far
        in the future is refused, and one that is slightly in the future waits for the clock (T2).
        """
        at = request.at
        wait_us = self._clock.wait_us_until_allowed(at)
        if wait_us > FUTURE_US_MAX:
            return api.CLOCKS_APART
        if wait_us > 0:
            return self._waits.for_time(wait_us, handle, request)
        if at < self._state.gc_threshold:
            return api.TOO_OLD
        if at > self.read_ts:
            self.read_ts = at
        return None

    def admit_at_once(self, at: Timestamp) -> bool:
        """Like `admit_snapshot`, but only return False if the read would be refused or have to wait."""
        if at < self._state.gc_threshold or self._clock.wait_us_until_allowed(at):
            return False
        self.record_read(at)
        return True

    # -- writes ----------------------------------------------------------------------------------------------

    def choose_bound(self, candidate: Timestamp) -> Timestamp:
        """Return the lowest timestamp from `candidate` on that is above every read and version here (M3, T5)."""
        return Timestamp(max(candidate, self.read_ts + 1, self._state.max_applied_ts + 1))

    def highest_used(self) -> Timestamp:
        """Return a timestamp at or above the commit of every transaction that has released a lock here (M4, K13)."""
        return max(self.read_ts, self._state.max_applied_ts)

    def highest_allowed(self) -> Timestamp:
        """Return the highest timestamp that may be used now (T2)."""
        return self._clock.highest_allowed()

    def admit_commit(self, at: Timestamp, handle: Handle, request: api.Request) -> Reply | None:
        """Check a commit timestamp that is being chosen, and return None if it may be used now.

        One that is slightly in the future waits for the clock (T2). One that is far ahead is refused (T8).
        """
        wait_us = self._clock.wait_us_until_allowed(at)
        if wait_us > FUTURE_US_MAX:
            return api.CLOCKS_APART
        return self._waits.for_time(wait_us, handle, request) if wait_us else None

    def park_if_future(self, at: Timestamp, handle: Handle, request: api.Request) -> bool:
        """Park a request if the clock does not allow its timestamp yet (T2). Return whether it was parked."""
        wait_us = self._clock.wait_us_until_allowed(at)
        if wait_us > 0:
            self._waits.for_time(wait_us, handle, request)
        return wait_us > 0

    # -- visibility ------------------------------------------------------------------------------------------

    def highest_past(self) -> Timestamp:
        """Return the highest timestamp that is certainly in the past."""
        return Timestamp(self._clock.earliest() - 1)

    def wait_us_until_past(self, at: Timestamp) -> int:
        """Return how long it takes until `at` is certainly past. The caller must know that the clock is trusted."""
        return self._clock.wait_us_until_past(at)

    def commit_wait_us(self, commit_ts: Timestamp) -> int:
        """Return 0 if a commit may be visible (T3), and otherwise how long to wait before checking again.

        A clock that may be outside its error bound cannot tell (T1). An abort has timestamp 0, and never waits.
        """
        if commit_ts and not self._clock.within_bound():
            return CLOCK_POLL_US
        return min(self._clock.wait_us_until_past(commit_ts), CLOCK_WAIT_MAX_US)
