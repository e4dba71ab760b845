"""Measures how late a node's event loop runs, so that the node knows when it is the slow one (rule A3)."""

from __future__ import annotations

from typing import Final

from txndb.clock import TimeSource
from txndb.primitives.histogram import Histogram

WINDOW_US: Final = 500_000
LATE_US: Final = 250_000
"""The loop is late in a window in which its timers fire this long after their time, on average."""
STARVED_LATE_US: Final = 30_000
STARVED_SHARE: Final = 0.1
"""A shorter delay is enough if the process used less than this share of a core, because load does not explain it."""
SLOW_WINDOWS: Final = 4
"""The node is slow once its loop has been late in this many windows, and until they are all taken back.

Those in which it was starved count twice. So neither one suspension nor a few long steps make it slow.
"""
MILDLY_LATE_US: Final = 20_000
"""A window with only this delay counts once if the process was starved."""
PUNCTUAL_US: Final = 5_000
"""A window that is not late takes back one late window, or all of them if the node was busy or its delay is below this.

Under a CPU quota, the delay of an idle node varies from one window to the next.
"""
GAP_US: Final = 1_000_000
PROBLEM: Final = (
    "this node is slow: its event loop runs late, so it cannot tell whether other nodes answer in time. Check its "
    "CPU quota, the load on its machine, and whether it swaps or waits for its disk"
)


class LoopWatch:
    """Observes a timer that is set again, for `period_us`, each time that it fires."""

    def __init__(self, time: TimeSource, period_us: int) -> None:
        self._time = time
        self._period_us = period_us
        self._ticked_us: int | None = None
        self._window_us = 0
        self._window_ticks = 0
        self._processor_us = time.processor_us()
        self._late_windows = 0
        self.is_slow = False
        self.lag_us = 0
        """The timer's mean delay in the last window."""
        self.delays = Histogram()
        self._running_since_us = 0

    def on_tick(self) -> None:
        now_us = self._time.monotonic_us()
        elapsed_us = self._period_us if self._ticked_us is None else now_us - self._ticked_us
        self._ticked_us = now_us
        self.delays.observe(max(0, elapsed_us - self._period_us))
        self._window_us += elapsed_us
        self._window_ticks += 1
        if self._window_us >= WINDOW_US:
            self._end_window()
        if elapsed_us >= GAP_US or self._late_windows:
            self._running_since_us = now_us

    def _end_window(self) -> None:
        processor_us = self._time.processor_us()
        is_starved = processor_us - self._processor_us < STARVED_SHARE * self._window_us
        self.lag_us = max(0, self._window_us // self._window_ticks - self._period_us)
        if self.lag_us >= (STARVED_LATE_US if is_starved else LATE_US):
            self._late_windows += 2 if is_starved else 1
        elif is_starved and self.lag_us >= MILDLY_LATE_US:
            self._late_windows += 1
        elif is_starved and self.lag_us >= PUNCTUAL_US:
            self._late_windows = max(0, min(self._late_windows, SLOW_WINDOWS) - 1)
        else:
            self._late_windows = 0
        self.is_slow = self._late_windows >= (1 if self.is_slow else SLOW_WINDOWS)
        self._processor_us = processor_us
        self._window_us = self._window_ticks = 0

    def running_since_us(self) -> int:
        """Return since when the loop has kept up. A peer's silence before then may have been this node's own fault."""
        now_us = self._time.monotonic_us()
        has_just_resumed = self._ticked_us is not None and now_us - self._ticked_us >= GAP_US
        return now_us if has_just_resumed else self._running_since_us
