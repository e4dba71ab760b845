"""Measures how a function's running time grows with its input size, in CPU time so that machine load is ignored."""

from __future__ import annotations

import gc
import math
import signal
import time
from collections.abc import Callable
from typing import NamedTuple

from tests.support import timing

REPEATS = 1500
GROWTH = 8
RATIO_MAX = 3 * GROWTH
"""The highest acceptable ratio between the running times for an input `GROWTH` times as long and the original.

The ratio is about 8 for a linear algorithm, and about 64 for a quadratic one.
"""
NEGLIGIBLE_S = min(0.001, timing.duration_s(20_000))
"""A shorter time is not examined. It follows a fast machine, on which quadratic work would otherwise stay below it."""
SHORT_S_MAX = 0.125
"""If the shorter input takes longer than this, both inputs are shortened, so that the measurement ends soon."""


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


def _seconds(function: Callable[[str], object], text: str, limit_s: float) -> float:
    """Return the CPU time of a call, or infinity if it was interrupted at `limit_s`."""
    try:
        try:
            signal.setitimer(signal.ITIMER_VIRTUAL, limit_s)
            start = time.thread_time()
            function(text)
            return time.thread_time() - start
        finally:
            signal.setitimer(signal.ITIMER_VIRTUAL, 0)
    except _TooSlowError:
        return math.inf


def _grows_too_fast(function: Callable[[str], object], family: Pumped, repeats: int) -> bool:
    short_s = _seconds(function, family.text(repeats), SHORT_S_MAX)
    if short_s < NEGLIGIBLE_S:
        return False
    while short_s == math.inf:
        repeats //= GROWTH
        if not repeats:
            return True
        short_s = _seconds(function, family.text(repeats), SHORT_S_MAX)
    allowed_s = RATIO_MAX * max(short_s, NEGLIGIBLE_S)
    return _seconds(function, family.text(repeats * GROWTH), allowed_s) >= allowed_s


def is_superlinear(function: Callable[[str], object], family: Pumped, repeats: int = REPEATS) -> bool:
    """Return whether the CPU time of `function` grows faster than linearly with the length of its input.

    It times the function on a short and a long string from the template `family`. To rule out noise, the long string
    must be disproportionately slow three times in a row.
    """
    was_collecting = gc.isenabled()
    gc.disable()  # The time of a collection depends on what other tests have left in memory.
    previous = signal.signal(signal.SIGVTALRM, _interrupt)
    try:
        counts = range(repeats, repeats + 3)  # Vary the text to avoid cache hits.
        return all(_grows_too_fast(function, family, count) for count in counts)
    finally:
        signal.signal(signal.SIGVTALRM, previous)
        if was_collecting:
            gc.enable()
