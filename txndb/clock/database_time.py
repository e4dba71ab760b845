"""Database time: the wall clock plus a stored offset, with a check for steps at every reading (rules T8 and T9).

A *step* is a jump of the wall clock against the monotonic clock. After a step, the wall clock is *unconfirmed*, and
database time stands still at its last reading until the owner calls `confirm`. A wrong clock therefore never reaches a
timestamp.

The exception is a *small* step of a clock that all members share, which leaves it confirmed. The other members would
agree with the clock, and each of them finds the step itself and raises its own floor.

Invariants:

1. `now_us` returns only readings of a confirmed clock.
2. `floor_us` is at least every time that the clock showed before its last step, whether or not this process read it.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from txndb.clock.source import TimeSource

STEP_US: Final = 1_000
"""A jump of more than this, beyond drift, is a step."""
SMALL_STEP_US: Final = 100_000
"""The largest small step. The host of a virtual machine may step its clock by a few milliseconds every second."""
UNREAD_US_MAX: Final = 1_000_000
"""A step counts as small only if the clock was read at most this long before.

A paused process sees only the sum of all steps. A large step and its correction would look like a small one, and only
the other members know the timestamps that were used in between.
"""
JITTER_US: Final = 100
"""The two clocks are read one after the other, so their difference varies. Up to this, it is not examined further."""


class DatabaseTime:
    """The time from which one node takes its timestamps."""

    def __init__(self, source: TimeSource) -> None:
        self._source = source
        self.offset_us = 0
        """How far database time is ahead of wall time."""
        self.offset_changed_us = 0
        """The wall time at which the offset last changed, or 0."""
        self.is_confirmed = True
        self.floor_us = 0
        """A database time that may have been used already. New timestamps must be above it."""
        self.step_count = 0
        """The number of steps that needed confirmation."""
        self.small_step_count = 0
        """The number of the other steps."""
        self._on_step: Callable[[int], None] | None = None
        self._is_shared: Callable[[], bool] | None = None
        self._last_us = 0
        self._checked_us = source.monotonic_us()
        """The monotonic time of the last reading."""
        self._last_at_us = self._checked_us
        """The monotonic time at which `_last_us` was read."""
        self._difference_us = source.wall_us() - self._checked_us
        """The wall clock minus the monotonic clock, which only drift and steps change."""

    def require_confirmation(
        self, on_step: Callable[[int], None], is_shared: Callable[[], bool] | None = None
    ) -> None:
        """Stop the time until `confirm` is called, now and after each step. `on_step` is called with a step's size.

        A small step does not stop the time while `is_shared` says that all members read this clock. Without this call,
        the wall clock is always taken as it is.
        """
        self.is_confirmed = False
        self._on_step = on_step
        self._is_shared = is_shared

    def now_us(self) -> int:
        """Return the database time in microseconds since the Unix epoch. It stands still while it is unconfirmed."""
        source = self._source
        wall_us = source.wall_us()
        monotonic_us = source.monotonic_us()
        if -JITTER_US <= wall_us - monotonic_us - self._difference_us <= JITTER_US:
            # Every statement comes here several times, so this saves the call below.
            self._checked_us = monotonic_us
            now_us = wall_us + self.offset_us
        else:
            now_us = self.unconfirmed_us()
        if self.is_confirmed:
            self._last_us = now_us
            self._last_at_us = self._checked_us
            return now_us
        return self._last_us

    def running_us(self) -> int:
        """Return `now_us`, continued by the monotonic clock while that stands still. It is not for timestamps."""
        now_us = self.now_us()
        return now_us if self.is_confirmed else now_us + self._source.monotonic_us() - self._last_at_us

    def unconfirmed_us(self) -> int:
        """Return what the wall clock shows plus the offset, even if it is unconfirmed. It is for comparisons only."""
        source = self._source
        wall_us = source.wall_us()
        monotonic_us = source.monotonic_us()
        if -JITTER_US <= wall_us - monotonic_us - self._difference_us <= JITTER_US:
            self._checked_us = monotonic_us
        elif self._on_step is not None:
            wall_us = self._read_again(self._on_step)
        return wall_us + self.offset_us

    def _read_again(self, on_step: Callable[[int], None]) -> int:
        """Read the wall clock between two readings of the monotonic clock, report a step, and return the wall time.

        The process may be descheduled between any two readings. That widens the interval, but never looks like a step.
        """
        source = self._source
        before_us = source.monotonic_us()
        wall_us = source.wall_us()
        after_us = source.monotonic_us()
        unread_us = after_us - self._checked_us
        allowed_us = STEP_US + unread_us * source.drift_ppm // 1_000_000
        expected_us = self._difference_us
        is_step = not wall_us - after_us - allowed_us <= expected_us <= wall_us - before_us + allowed_us
        if is_step or after_us - before_us <= JITTER_US:
            self._difference_us = wall_us - after_us
            self._checked_us = after_us
        if is_step:
            if self.is_confirmed:
                self.raise_floor(after_us + expected_us + allowed_us + self.offset_us)
            step_us = self._difference_us - expected_us
            if self._stays_confirmed(step_us, unread_us):
                self.small_step_count += 1
            else:
                self.is_confirmed = False
                self.step_count += 1
            source.on_step()
            on_step(step_us)
        return wall_us

    def _stays_confirmed(self, step_us: int, unread_us: int) -> bool:
        is_small = abs(step_us) <= SMALL_STEP_US and unread_us <= UNREAD_US_MAX
        return self.is_confirmed and is_small and self._is_shared is not None and self._is_shared()

    def raise_floor(self, floor_us: int) -> None:
        """Take note that timestamps up to this database time may have been used."""
        self.floor_us = max(self.floor_us, floor_us)

    def confirm(self, step_count: int) -> None:
        """Let the time run again, unless a step has needed confirmation since `step_count` was read."""
        self.unconfirmed_us()
        if step_count == self.step_count:
            self.is_confirmed = True
