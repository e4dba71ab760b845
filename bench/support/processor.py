"""Reads the processor time of other processes, on Linux."""

from __future__ import annotations

import os
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path


def processor_ms(pids: Sequence[int]) -> float:
    """Return the total processor time of these processes. The kernel updates it when a thread goes to sleep.

    The id of a process's clock is formed as by clock_getcpuclockid. Clock ticks would be too coarse.
    """
    return 1000 * sum(time.clock_gettime(~pid << 3 | 2) for pid in pids)


def process_tree(pid: int) -> list[int]:
    """Return a process and all its descendants."""
    children = []
    with suppress(OSError):  # A process or a thread may end at any moment.
        for path in Path(f"/proc/{pid}/task").glob("*/children"):
            with suppress(OSError):
                children += map(int, path.read_text().split())
    return [pid, *(member for child in children for member in process_tree(child))]


def trees_ms(pids: Sequence[int]) -> float:
    """Return the processor time of these processes and their descendants, including those that have ended."""
    total_ms = 0.0
    for pid in (member for root in pids for member in process_tree(root)):
        with suppress(OSError):
            fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
            ended_ticks = int(fields[13]) + int(fields[14])
            total_ms += processor_ms([pid]) + 1000 * ended_ticks / os.sysconf("SC_CLK_TCK")
    return total_ms


def main_thread_ms(pid: int) -> float:
    """Return the processor time of a process's main thread, whose clock other processes cannot read."""
    return int(Path(f"/proc/{pid}/schedstat").read_text().split()[0]) / 1e6


def settle(pids: Sequence[int], quiet_s: float, bound_s: float = 120) -> None:
    """Wait until these processes have finished their background work, such as analyzing a loaded table."""
    deadline_s = time.monotonic() + bound_s
    while time.monotonic() < deadline_s:
        before = trees_ms(pids)
        time.sleep(quiet_s)
        if trees_ms(pids) - before < 150 * quiet_s:
            return
