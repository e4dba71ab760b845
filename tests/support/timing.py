"""Limits on processor time that hold on a machine of any speed.

A limit is a number of steps of a reference loop that runs in the same process. A step is one addition in Python.
Twenty million steps take about a second on a slow core.
"""

from __future__ import annotations

import gc
import time
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache

_REFERENCE_STEPS = 200_000


def _step_s() -> float:
    began_s = time.thread_time()
    total = 0
    for number in range(_REFERENCE_STEPS):
        total += number & 7
    return (time.thread_time() - began_s) / _REFERENCE_STEPS


_first_step_s = cache(_step_s)


def duration_s(steps: int) -> float:
    """Return the processor time that the reference loop needs now for a number of steps."""
    return steps * _step_s()


def assert_fewer_steps(taken_s: float, steps_max: int) -> None:
    """Assert that `taken_s` seconds of processor time are less than the reference loop needs for `steps_max` steps."""
    if taken_s >= steps_max * _first_step_s():
        steps = taken_s / _step_s()  # The machine may have become slower since the first measurement.
        assert steps < steps_max, f"{taken_s:.3f} s is as long as {steps:,.0f} steps, not under {steps_max:,}"


@contextmanager
def fewer_steps_than(steps_max: int) -> Iterator[None]:
    """Assert that the block takes less of this thread's processor time than `steps_max` steps of the reference loop."""
    was_collecting = gc.isenabled()
    gc.disable()  # The time of a collection depends on what other tests have left in memory.
    try:
        began_s = time.thread_time()
        yield
        taken_s = time.thread_time() - began_s
    finally:
        if was_collecting:
            gc.enable()
    assert_fewer_steps(taken_s, steps_max)
