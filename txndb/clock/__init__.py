"""Hybrid logical clock and bounded time.

Sources: Kulkarni et al., "Logical Physical Clocks" (2014), §3.1 for the HLC; Corbett et al., "Spanner" (OSDI 2012), §3
and §4.2 for the bounded interval and commit wait. A clock reads physical time only through the `TimeSource` given to
it, so the same code runs under virtual time.

Invariants:
1. `now()` never returns a value twice, nor a smaller one than before, on one node.
2. `earliest() <= true time <= latest()` while the node's own clock error is at most `latest_bound_us`, which is never
   above `error_bound_us` (rule T1).
3. `monotonic_us()` counts while the machine is suspended, so a lease can be judged by it (rule L2).

Commit wait is a value here (`wait_us_until_past`), never a sleep: the caller owns the waiting.
"""

from __future__ import annotations

from typing import Protocol

from txndb.ids import LOGICAL_BITS, LOGICAL_MASK, Timestamp


class TimeSource(Protocol):
    """The environment's clocks: physical time, a suspend-counting monotonic clock, and the node's own error."""

    def wall_us(self) -> int:
        """Microseconds since the Unix epoch by this node's clock."""

    def monotonic_us(self) -> int:
        """Microseconds of a clock that never steps and counts while suspended. Read fresh, never cached."""

    def error_us(self, off_host: bool = False) -> int:
        """Return the bound on this node's clock error in microseconds, which is 0 if all members share one clock.
        With `off_host`, return the bound that would apply if they did not.
        """

    def leave_host(self) -> None:
        """Stop assuming a shared clock, because the cluster has members on other hosts."""


class Clock:
    """A node's hybrid logical clock, with the cluster-wide bound on clock error.

    `error_bound_us` is a replicated setting, which is raised before a second host joins (rule T1). While it is being
    raised, `latest_bound_us` may still be the old, smaller bound. Timestamps are limited by `latest_bound_us`, and
    waits use `error_bound_us`.
    """

    def __init__(self, source: TimeSource, error_bound_us: int = 0) -> None:
        self.source = source
        self.error_bound_us = error_bound_us
        self.latest_bound_us = error_bound_us
        self.contradicted = False
        """Whether most members' clocks contradict this one (`txndb.cluster.clocks.watch`)."""
        self.placed = True
        """False while the node has not confirmed that it is on the host whose clock the members share, as during a
        start (`txndb.cluster.members.host_clock`). The node does not serve meanwhile.
        """
        self._last = Timestamp(0)

    def now(self) -> Timestamp:
        """The next HLC value: above every value returned or observed before."""
        wall = self.source.wall_us() << LOGICAL_BITS
        last = self._last
        self._last = now = Timestamp(wall if wall > last else last + 1)
        return now

    def observe(self, timestamp: Timestamp) -> None:
        """Take note of a timestamp seen in a message; later `now()` values are above it."""
        if timestamp > self._last:
            self._last = timestamp

    def latest(self) -> Timestamp:
        """The highest value true time may have now."""
        return Timestamp((self.source.wall_us() + self.latest_bound_us) << LOGICAL_BITS | LOGICAL_MASK)

    def earliest(self) -> Timestamp:
        """The lowest value true time may have now."""
        return Timestamp((self.source.wall_us() - self.error_bound_us) << LOGICAL_BITS)

    def interval(self) -> tuple[Timestamp, Timestamp]:
        """`(earliest, latest)` of one reading of the node's clock."""
        wall = self.source.wall_us()
        return (
            Timestamp((wall - self.error_bound_us) << LOGICAL_BITS),
            Timestamp((wall + self.latest_bound_us) << LOGICAL_BITS | LOGICAL_MASK),
        )

    def within_bound(self) -> bool:
        """Return whether the node's clock error is within the bound, according to its time source and the other
        members. If not, the node must stop serving (rule T1). While the bound is being raised the smaller one
        applies, because a larger error could put `latest()` in the past.
        """
        return self.placed and not self.contradicted and self.source.error_us() <= self.latest_bound_us

    def wait_us_until_past(self, timestamp: Timestamp) -> int:
        """Commit wait: microseconds until `earliest()` is past `timestamp`, 0 if it is already (rule T3)."""
        if self.earliest() > timestamp:
            return 0
        return (timestamp >> LOGICAL_BITS) + 1 + self.error_bound_us - self.source.wall_us()

    def wait_us_until_allowed(self, timestamp: Timestamp) -> int:
        """Return the microseconds until `latest()` reaches `timestamp`, or 0. It must not be used earlier (rule T2)."""
        if timestamp <= self.latest():
            return 0
        return (timestamp >> LOGICAL_BITS) - self.latest_bound_us - self.source.wall_us()
