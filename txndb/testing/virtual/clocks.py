"""The clocks of simulated clients. They show the cluster's time, and are real in every other thread."""

from __future__ import annotations

import math
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final
from weakref import WeakKeyDictionary

import time_machine

from txndb.sim.machine.clocks import EPOCH_US
from txndb.testing.virtual.scheduler import Scheduler, current_scheduler

_REAL_SLEEP: Final = time.sleep
_REAL_ASCTIME: Final = time.asctime
_REAL_CTIME: Final = time.ctime


class _MonotonicClock:
    """A clock that starts near the real one, but not before its own last reading in an earlier cluster.

    Its offset is a whole number, so that rounding repeats with the seed.
    """

    def __init__(self, real: Callable[[], float], real_ns: Callable[[], int]) -> None:
        self._real = real
        self._real_ns = real_ns
        self._offsets_s: WeakKeyDictionary[Scheduler, int] = WeakKeyDictionary()
        self._latest_s = -math.inf

    def replacements(self) -> dict[object, object]:
        return {self._real: self.read_s, self._real_ns: self.read_ns}

    def read_s(self) -> float:
        scheduler = current_scheduler()
        if scheduler is None:
            return self._real()
        if scheduler not in self._offsets_s:
            self._offsets_s[scheduler] = math.ceil(max(self._real(), self._latest_s + 1) - scheduler.now_s)
        self._latest_s = self._offsets_s[scheduler] + scheduler.now_s
        return self._latest_s

    def read_ns(self) -> int:
        return self._real_ns() if current_scheduler() is None else round(self.read_s() * 1e6) * 1000


def _sleep(seconds: float) -> None:
    scheduler = current_scheduler()
    if scheduler is None or seconds < 0:
        _REAL_SLEEP(seconds)
    else:
        scheduler.sleep_us(math.ceil(seconds * 1e6))


def _asctime(*moment: time.struct_time) -> str:
    """Format a time. time-machine leaves out this function and `ctime`, which read the clock in C."""
    return _REAL_ASCTIME(*moment or [time.localtime()])


def _ctime(seconds: float | None = None, /) -> str:
    return _REAL_CTIME(time.time() if seconds is None else seconds)


REPLACEMENTS: Final[dict[object, object]] = {
    _REAL_ASCTIME: staticmethod(_asctime),
    _REAL_CTIME: staticmethod(_ctime),
    **_MonotonicClock(time.monotonic, time.monotonic_ns).replacements(),
    **_MonotonicClock(time.perf_counter, time.perf_counter_ns).replacements(),
    _REAL_SLEEP: staticmethod(_sleep),  # Like a built-in function, it must not become a method in a class.
}


def _wall_time_ns() -> int:
    scheduler = current_scheduler()
    if scheduler is None:
        return time_machine.escape_hatch.time.time_ns()
    return (EPOCH_US + scheduler.loop.now_us) * 1000


@contextmanager
def virtual_wall_clock() -> Iterator[None]:
    """Let `time.time`, `datetime.now` and their relatives show clients the true time of the simulation.

    A test that has set the date itself, with time-machine or freezegun, keeps it.
    """
    is_frozen = sys.modules["datetime"].datetime.__module__.startswith("freezegun")
    if is_frozen or time_machine.escape_hatch.is_travelling():
        yield
        return
    with time_machine.travel(None) as traveller:
        # The library has one time for all threads, but asks this method for it.
        traveller.time_ns = _wall_time_ns  # type: ignore[method-assign]
        yield
