"""A simulated node's wall clock and monotonic clock, with their errors and faults.

The wall clock's error is a triangle wave between -`amplitude_us` and +`amplitude_us` with slope `drift_ppm`. A fault
may add a step to it, but wave and step together stay within the cluster's clock error bound (rule T1). The monotonic
clock runs at a slightly wrong rate, which leases must allow for (`LEASE_DRIFT_PERCENT`).

A clock that drifts also measures its own error (rule T7). It reports how far it is off, plus a margin that differs
between nodes and over time, and is often zero. Any other clock reports the cluster's bound.

Two faults exceed the error bound. With `lose_bound`, the clock is still right but reports that it may be off by more
than the bound, like a kernel that has lost its time servers. The node must then stop serving. With `jump`, the clock is
off by far more than the bound without reporting it. The node notices such a step (rule T8), unless it is disguised as
drift. Transactions may then lose their real-time order, but no data may be lost (rule T5).
"""

from __future__ import annotations

from random import Random
from typing import Final

import msgspec

from txndb.clock import TimeSource
from txndb.clock.source import ErrorSource
from txndb.resources.limits import BOUND_WINDOW_US
from txndb.sim.machine.loop import Processor, VirtualLoop

EPOCH_US: Final = 1_700_000_000_000_000
"""The Unix time, in microseconds, that a perfect wall clock shows when the simulation starts."""
_UNLIMITED_DRIFT_PPM: Final = 10**15


class ClockOptions(msgspec.Struct, frozen=True):
    """The clock errors of one run."""

    error_bound_us: int = 0
    """The cluster's clock error bound. Zero means that all nodes share one clock."""
    drift_ppm_max: int = 0
    rate_ppm_max: int = 0
    """The largest rate error of a monotonic clock, in parts per million."""
    elsewhere_us: int = 0
    """How much the clock of another host may differ, on top of `error_bound_us`. See `SimClock.move`."""
    bound_window_us: int = BOUND_WINDOW_US
    """How long a raised bound stays after the error that needed it (rule A4)."""
    work_us: int = 0
    """The processor time that each measured step of a replica seems to take (rule N10). No virtual time passes."""


class SimClock(TimeSource):
    """The simulated `TimeSource` of one node."""

    def __init__(self, loop: VirtualLoop, rng: Random, options: ClockOptions) -> None:
        self._loop = loop
        self._options = options
        bound = options.error_bound_us
        self.amplitude_us = rng.randrange(bound + 1) if bound else 0
        drift = rng.randrange(options.drift_ppm_max + 1) if self.amplitude_us else 0
        self._slope = drift / 1e6
        self._phase_us = rng.randrange(4 * self.amplitude_us + 1) if self.amplitude_us else 0
        rate = rng.randrange(-options.rate_ppm_max, options.rate_ppm_max + 1) if options.rate_ppm_max else 0
        self._rate = 1.0 + rate / 1e6
        self._boot_us = rng.randrange(10**12)
        self._step_us = 0
        self._jump_us = 0
        self._stated_us = 0
        self._moved_us = 0
        self._shares_host = True
        self._true_drift_ppm = options.drift_ppm_max + options.rate_ppm_max
        self.drift_ppm = self._true_drift_ppm
        margins = Random(self._boot_us)
        self._margin_max_us = margins.choice((0, 0, bound // 50, bound // 5, bound))
        self._margin_period_us = margins.randrange(300_000, 3_000_000)
        self._pinned: tuple[int, int] | None = None
        self.work_us = options.work_us
        self._worked_us = 0
        self.processor: Processor | None = None
        """The processor of the machine's process, if that is metered."""

    def wall_us(self) -> int:
        now = self._loop.now_us
        wrong_us = self._step_us + self._jump_us + self._moved_us
        if self._pinned is not None:
            return EPOCH_US + now + wrong_us + self._pinned[0]
        if not self.amplitude_us:
            return EPOCH_US + now + wrong_us
        return EPOCH_US + now + wrong_us + self._wander_us(now)

    def monotonic_us(self) -> int:
        return self._boot_us + int(self._loop.now_us * self._rate)

    def thread_us(self) -> int:
        self._worked_us += self.work_us
        return self._worked_us

    def processor_us(self) -> int:
        return super().processor_us() if self.processor is None else self.processor.used_us

    def leave_host(self) -> None:
        self._shares_host = False

    def error_us(self, off_host: bool = False) -> int:
        elsewhere_us = self._options.elsewhere_us if off_host or not self._shares_host else 0
        return max(self._own_error_us() + elsewhere_us, self._stated_us)

    def error_source(self) -> ErrorSource:
        is_measured = self._pinned is None and self.amplitude_us and self._options.drift_ppm_max
        return ErrorSource.CHRONYD if is_measured else super().error_source()

    def _own_error_us(self) -> int:
        if self._pinned is not None:
            return self._pinned[1]
        bound_us = self._options.error_bound_us
        if not self.amplitude_us or not self._options.drift_ppm_max:
            return bound_us
        now_us = self._loop.now_us
        # The margin is a sawtooth, like an error that grows between the updates of a time daemon.
        margin_us = self._margin_max_us * (now_us % self._margin_period_us) // self._margin_period_us
        return min(bound_us, 1 + abs(self._step_us + self._wander_us(now_us)) + margin_us)

    def pin(self, off_us: int, error_us: int) -> None:
        """Make the clock stay `off_us` away from true time, and report an error of `error_us`."""
        self._pinned = (off_us, error_us)

    def move(self, rng: Random) -> None:
        """Simulate moving the node's data directory to another host, by adding a random offset to the clock.

        The offset is at most `elsewhere_us`, and the error bound that the node uses may not cover it yet.
        """
        room_us = self._options.elsewhere_us
        self._moved_us = rng.randrange(-room_us, room_us + 1)

    @property
    def beyond(self) -> bool:
        """Whether the clock is, or says that it may be, off by more than the error bound."""
        return bool(self._jump_us or self._stated_us)

    def lose_bound(self, stated_us: int) -> None:
        """Inject a fault: make the clock report a possible error of at least `stated_us`. Zero ends the fault."""
        self._stated_us = stated_us

    def jump(self, jump_us: int, *, as_drift: bool = False) -> None:
        """Inject a fault: add this offset to the clock. Zero ends the fault.

        With `as_drift`, the node does not see a step, as if the clock had run away gradually between two comparisons.
        """
        self.drift_ppm = _UNLIMITED_DRIFT_PPM if as_drift else self._true_drift_ppm
        self._jump_us = jump_us

    def step_within_bound(self, rng: Random) -> int:
        """Inject a fault: step the clock to another error within the error bound, and return the new step."""
        room = self._options.error_bound_us - self.amplitude_us
        self._step_us = rng.randrange(-room, room + 1) if room > 0 else 0
        return self._step_us

    def off_us(self) -> int:
        """How far the wall clock is from true time now."""
        return self.wall_us() - EPOCH_US - self._loop.now_us

    def _wander_us(self, now_us: int) -> int:
        amplitude = self.amplitude_us
        position = int(self._phase_us + now_us * self._slope) % (4 * amplitude)
        if position < 2 * amplitude:
            return position - amplitude
        return 3 * amplitude - position
