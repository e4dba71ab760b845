"""Measures how a function's running time grows with its input size, in CPU time so that machine load is ignored."""

from __future__ import annotations

import gc
import signal
import time
from collections.abc import Callable
from typing import NamedTuple

REPEATS = 1500
GROWTH = 8
RATIO_MAX = 3 * GROWTH
"""The highest acceptable ratio between the running times for an input `GROWTH` times as long and the original.

The ratio is about 8 for a linear algorithm, and about 64 for a quadratic one.
"""
NEGLIGIBLE_S = 0.001
BOUND_S = 1.0


class Pumped(NamedTuple):
    """A template for input strings of any length: a prefix, a repeated middle part and a suffix."""

    prefix: str
    middle: str
    suffix: str

    def text(self, repeats: int) -> str:
        return self.prefix + self.middle * repeats + self.suffix


class _TooSlowError(BaseException):
    """Raised to interrupt a function that exceeds its CPU time limit. `except Exception` does not catch it."""


def _interrupt(*_: object) -> None:
    raise _TooSlowError


def _seconds(function: Callable[[str], object], text: str) -> float:
    signal.setitimer(signal.ITIMER_VIRTUAL, BOUND_S)
    try:
        start = time.thread_time()
        function(text)
        return time.thread_time() - start
    finally:
        signal.setitimer(signal.ITIMER_VIRTUAL, 0)


def is_superlinear(function: Callable[[str], object], family: Pumped, repeats: int = REPEATS) -> bool:
    """Return whether the CPU time of `function` grows faster than linearly with the length of its input.

    It times the function on a short and a long string from the template `family`. To rule out noise, the long string
    must be disproportionately slow three times in a row. A call that exceeds the time limit `BOUND_S` also counts as
    superlinear.
    """
    was_collecting = gc.isenabled()
    gc.disable()  # The time of a collection depends on what other tests have left in memory.
    previous = signal.signal(signal.SIGVTALRM, _interrupt)
    try:
        for count in range(repeats, repeats + 3):  # Vary the text to avoid cache hits.
            short_s = _seconds(function, family.text(count))
            if short_s < NEGLIGIBLE_S:
                return False
            if _seconds(function, family.text(count * GROWTH)) < RATIO_MAX * short_s:
                return False
        return True
    except _TooSlowError:
        return True
    finally:
        signal.signal(signal.SIGVTALRM, previous)
        if was_collecting:
            gc.enable()
