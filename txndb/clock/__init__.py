"""Hybrid logical clock and bounded time.

Sources: Kulkarni et al., "Logical Physical Clocks" (2014), §3.1 for the HLC; Corbett et al., "Spanner" (OSDI 2012), §3
and §4.2 for the bounded interval and commit wait. A clock reads physical time only through the `TimeSource` given to
it, so the same code runs under virtual time.

Invariants:
1. `now()` never returns a value twice, nor a smaller one than before, on one node. `latest()` never decreases either.
2. `earliest() <= true time <= latest()` while `within_bound()` holds (rules T1 and T7).
3. `monotonic_us()` counts while the machine is suspended, so a lease can be judged by it (rule L2).

Commit wait is a value here (`wait_us_until_past`), never a sleep: the caller owns the waiting.
"""

from __future__ import annotations

from txndb.clock.database_time import DatabaseTime
from txndb.clock.source import TimeSource
from txndb.primitives.ids import LOGICAL_BITS, LOGICAL_MASK, Timestamp

__all__ = ["Clock", "TimeSource"]


class Clock:
    """A node's hybrid logical clock, with its own clock error and the cluster-wide bound on every node's error.

    `error_bound_us` is a replicated setting, which is raised before a second host joins (rule T1). While it is being
    raised or lowered (rule A4), `latest_bound_us` may be the smaller of the two bounds. Timestamps are limited by
    `latest_bound_us`, and waits by `error_bound_us`.
    """

    def __init__(self, source: TimeSource, error_bound_us: int = 0) -> None:
        self.source = source
        self.time = DatabaseTime(source)
        self.uses_own_error = False
        """Whether `earliest` and `latest` use the error that the source measures, instead of the bound (rule T7).

        A source that assumes a shared clock reports no error, so this is set only once the node has stopped doing so.
        """
        self.error_bound_us = error_bound_us
        self.latest_bound_us = error_bound_us
        self.contradicted = False
        """Whether most members' clocks contradict this one (`txndb.cluster.clocks.watch`)."""
        self.placed = True
        """False while the node has not confirmed that it is on the host whose clock the members share, as during a
        start (`txndb.cluster.members.host_clock`). The node does not serve meanwhile.
        """
        self._last = Timestamp(0)
        self._latest_us = 0
        self._checked_error_us = 0

    def now(self) -> Timestamp:
        """The next HLC value: above every value returned or observed before."""
        wall = self.time.now_us() << LOGICAL_BITS
        last = self._last
        self._last = now = Timestamp(wall if wall > last else last + 1)
        return now

    def observe(self, timestamp: Timestamp) -> None:
        """Take note of a timestamp seen in a message; later `now()` values are above it."""
        if timestamp > self._last:
            self._last = timestamp

    def own_error_us(self) -> int:
        """Return the error that this node waits for: its measured error, or else the cluster's bound (rule T7)."""
        if self.uses_own_error and (error_us := self.source.measured_error_us()) is not None:
            return min(error_us, self.error_bound_us)
        return self.error_bound_us

    def latest(self) -> Timestamp:
        """The highest value true time may have now.

        It does not fall when the error shrinks or the clock is set back, so it is above all earlier snapshots of this
        node. It also covers the moment of a step that this reading detects, after which database time stands still.
        """
        time = self.time
        latest_us = time.now_us()
        bound_us = self.latest_bound_us
        if bound_us:
            latest_us += min(self.own_error_us(), bound_us)
        self._latest_us = latest_us = max(latest_us, self._latest_us, time.floor_us + bound_us)
        return Timestamp(latest_us << LOGICAL_BITS | LOGICAL_MASK)

    def snapshot_ts(self) -> Timestamp:
        """Return a timestamp that is at least `latest()`, and above every value returned or observed (rule T6)."""
        latest = self.latest()
        return latest if latest > self._last else max(latest, self.now())

    def earliest(self) -> Timestamp:
        """The lowest value true time may have now."""
        return Timestamp(max(0, self.time.now_us() - self.own_error_us()) << LOGICAL_BITS)

    def interval(self) -> tuple[Timestamp, Timestamp]:
        """Return `(earliest, latest)`."""
        return self.earliest(), self.latest()

    def highest_allowed(self) -> Timestamp:
        """Return the highest timestamp that a leaseholder may use now (rule T2).

        The timestamp may come from another node, so the limit is the cluster's bound and not this node's own error.
        """
        return Timestamp((self.time.now_us() + self.latest_bound_us) << LOGICAL_BITS | LOGICAL_MASK)

    def within_bound(self) -> bool:
        """Return whether the node's clock error is within the bound, according to its time source and the other
        members. If not, the node must stop serving (rules T1 and T8). While the bound is being changed the smaller one
        applies, because a larger error could put `latest()` in the past.
        """
        error_us = self.source.error_us()
        if error_us != self._checked_error_us:
            # A step may have come with the new error, which then does not hold for the time before it (rule T8).
            self._checked_error_us = error_us
            self.time.unconfirmed_us()
        return (
            self.placed
            and self.time.is_confirmed
            and not self.contradicted
            and error_us <= self.latest_bound_us
        )

    def wait_us_until_past(self, timestamp: Timestamp) -> int:
        """Commit wait: microseconds until `earliest()` is past `timestamp`, 0 if it is already (rule T3)."""
        earliest = self.earliest()
        if earliest > timestamp or not timestamp:
            return 0
        return (timestamp >> LOGICAL_BITS) + 1 - (earliest >> LOGICAL_BITS)

    def wait_us_until_allowed(self, timestamp: Timestamp) -> int:
        """Return the microseconds until `highest_allowed()` reaches `timestamp`, or 0 if it has (rule T2)."""
        return max(0, (timestamp >> LOGICAL_BITS) - self.time.now_us() - self.latest_bound_us)
