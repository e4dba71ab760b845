"""Reads the processor time of other processes, on Linux."""

from __future__ import annotations

import time
from collections.abc import Sequence
from pathlib import Path


def processor_ms(pids: Sequence[int]) -> float:
    """Return the total processor time of these processes. The kernel updates it when a thread goes to sleep.

    The id of a process's clock is formed as by clock_getcpuclockid. Clock ticks would be too coarse.
    """
    return 1000 * sum(time.clock_gettime(~pid << 3 | 2) for pid in pids)


def main_thread_ms(pid: int) -> float:
    """Return the processor time of a process's main thread, whose clock other processes cannot read."""
    return int(Path(f"/proc/{pid}/schedstat").read_text().split()[0]) / 1e6


def settle(pids: Sequence[int], quiet_s: float, bound_s: float = 120) -> None:
    """Wait until these processes have finished their background work, such as analyzing a loaded table."""
    deadline_s = time.monotonic() + bound_s
    while time.monotonic() < deadline_s:
        before = processor_ms(pids)
        time.sleep(quiet_s)
        if processor_ms(pids) - before < 150 * quiet_s:
            return
