"""Measures the processor time that one kind of a replica's work takes (rule N10)."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, TypeVar, TypeVarTuple

from txndb.clock import TimeSource

T = TypeVar("T")
Arguments = TypeVarTuple("Arguments")

WINDOW_US: Final = 30_000_000
"""The time over which a steady rate is averaged. Over a few seconds, equal work often differs by a third."""
JUMP_FACTOR: Final = 3
RISE_PERIODS: Final = 3
FALL_PERIODS: Final = 10
"""The average is replaced once the rate has been `JUMP_FACTOR` times above or below it for this many periods."""
PERIOD_US_MIN: Final = 500_000
EXACT_STEPS: Final = 16
SAMPLED_EVERY: Final = 7
"""Reading the processor's clock is a system call, so after a period's `EXACT_STEPS` only every seventh step is timed.

The number is odd, or only one kind of alternating steps would be seen.
"""


class ProcessorTime:
    """A moving average of the processor time that the measured steps take each second."""

    __slots__ = ("_jumps", "_read_us", "_since_us", "_steps", "_time", "_used_us", "rate_us")

    def __init__(self, time: TimeSource) -> None:
        self._time = time
        self.rate_us = 0
        """Microseconds of processor time per second."""
        self.restart()

    def restart(self) -> None:
        """Forget the past. The next period's rate replaces the average."""
        self._since_us = self._read_us = self._time.monotonic_us()
        self._steps = self._used_us = self._jumps = 0

    def measure(self, step: Callable[[*Arguments], T], *arguments: *Arguments) -> T:
        """Run one step of the work, and return its result."""
        steps = self._steps = self._steps + 1
        if steps > EXACT_STEPS and steps % SAMPLED_EVERY:
            return step(*arguments)
        began_us = self._time.thread_us()
        result = step(*arguments)
        self._used_us += (self._time.thread_us() - began_us) * (SAMPLED_EVERY if steps > EXACT_STEPS else 1)
        return result

    def end_period(self, now_us: int) -> None:
        """Bring `rate_us` up to date. Called about once a second."""
        elapsed_us = now_us - self._read_us
        if elapsed_us < PERIOD_US_MIN:
            return
        rate_us = self._used_us * 1_000_000 // elapsed_us
        has_risen = rate_us > JUMP_FACTOR * self.rate_us
        self._jumps = self._jumps + 1 if has_risen or JUMP_FACTOR * rate_us < self.rate_us else 0
        if self._jumps >= (RISE_PERIODS if has_risen else FALL_PERIODS):
            self._since_us = self._read_us
            self._jumps = 0
        window_us = max(elapsed_us, min(now_us - self._since_us, WINDOW_US))
        self.rate_us = (self.rate_us * (window_us - elapsed_us) + self._used_us * 1_000_000) // window_us
        self._read_us = now_us
        self._steps = self._used_us = 0
