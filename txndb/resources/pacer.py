"""Keeps one kind of background work to a share of the event loop's time, by pausing it between its steps.

The scheduler only divides the time of a busy node. Without a pacer, work that reads a whole store would take all the
time of an idle one. Each kind of work has its own pacer, so that none can starve another.

Invariants:
1. Over any period, the steps take at most the share of it, plus the credit and one step of each task.
2. Tasks that share a pacer take turns, because each waits only for the steps that were charged before its wait began.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final, Protocol

SHARE: Final = 0.1
"""The share of work that nobody waits for."""
CREDIT_US: Final = 5_000
"""After a rest, this much work needs no pause."""
SLEEP_US_MIN: Final = 1_000
"""uvloop's timers count milliseconds."""
SLEEP_US_MAX: Final = 100_000
"""A pause ends at most this long after the work has become urgent."""


class Times(Protocol):
    """The part of `txndb.clock.TimeSource` that a pacer needs."""

    def monotonic_us(self) -> int: ...
    def thread_us(self) -> int: ...


class Pacer:
    """The processor allowance of one kind of work on one node."""

    def __init__(self, time: Times, share: float = SHARE, credit_us: int = CREDIT_US) -> None:
        self._time = time
        self._share = share
        self._saving_us = round(credit_us / share)
        """How long it takes to save up the credit."""
        self._allowed_us = time.monotonic_us() - self._saving_us
        """The earliest time at which the share allows another step."""

    @property
    def allows_step(self) -> bool:
        return self._allowed_us <= self._time.monotonic_us()

    def charge(self, cost_us: int) -> None:
        """Account for a step that ends now."""
        began_us = self._time.monotonic_us() - cost_us
        self._allowed_us = max(self._allowed_us, began_us - self._saving_us) + round(cost_us / self._share)

    @contextmanager
    def step(self) -> Iterator[None]:
        """Charge the processor time of a block, which must not await anything."""
        began_us = self._time.thread_us()
        try:
            yield
        finally:
            self.charge(self._time.thread_us() - began_us)

    async def pause(self, is_urgent: Callable[[], bool] = bool) -> None:
        """Let other work run, until the share allows another step or `is_urgent` returns true."""
        until_us = self._allowed_us
        await asyncio.sleep(0)
        while not is_urgent():
            left_us = until_us - self._time.monotonic_us()
            if left_us <= 0:
                return
            await asyncio.sleep(min(max(left_us, SLEEP_US_MIN), SLEEP_US_MAX) / 1e6)
