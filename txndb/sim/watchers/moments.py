"""Signals for events inside nodes, such as elections, that precisely timed faults wait for.

Polling for these events every few microseconds would cost more than the rest of a run.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from typing import Final

import msgspec

_RECHECK_S: Final = 0.05


class Moment:
    """A recurring event inside the nodes, and the tasks that wait for its next occurrence."""

    def __init__(self) -> None:
        self._waiting: list[asyncio.Future[None]] = []

    def has_come(self) -> None:
        """Signal the event to its waiters."""
        for future in self._waiting:
            if not future.done():
                future.set_result(None)

    async def wait(self, timeout_s: float) -> None:
        """Wait for the next occurrence, or for the timeout."""
        loop = asyncio.get_running_loop()
        future = loop.create_future()
        timer = loop.call_later(timeout_s, _end, future)
        self._waiting.append(future)
        try:
            await future
        finally:
            self._waiting.remove(future)
            timer.cancel()


class PollSchedule:
    """Paces a loop that polls for a condition, such as "the range has a new leader", for at most `longest_us`.

    Polls fall on multiples of `every_us`, but are skipped until `moment` signals an event that may have made the
    condition true. In case something else makes it true, such as a node's start, there is also a poll about every 50
    ms.
    """

    def __init__(self, moment: Moment, every_us: int, longest_us: int) -> None:
        self._moment = moment
        self._every_us = every_us
        self._longest_us = longest_us
        self._began_us = _now_us()

    @property
    def waited_us(self) -> int:
        """The time since the first poll."""
        return _now_us() - self._began_us

    def are_over(self) -> bool:
        """Return whether the time limit has passed."""
        return self.waited_us >= self._longest_us

    async def wait(self) -> None:
        """Wait until the next poll."""
        await self._moment.wait(_RECHECK_S)
        await asyncio.sleep(-self.waited_us % self._every_us / 1e6)


def _now_us() -> int:
    return round(asyncio.get_running_loop().time() * 1e6)


class Moments(msgspec.Struct, frozen=True):
    """The signals by which the nodes of one simulation announce events that faults wait for."""

    elected: Moment = msgspec.field(default_factory=Moment)
    """Signaled when a replica is elected leader, or receives a lease transfer."""
    locked: defaultdict[str, Moment] = msgspec.field(default_factory=lambda: defaultdict(Moment))
    """By node name, the event that a leaseholder's locks or prepared transactions may have changed."""
    snapshot: Moment = msgspec.field(default_factory=Moment)
    """Signaled when a replica has received a complete Raft snapshot."""


def _end(future: asyncio.Future[None]) -> None:
    if not future.done():
        future.set_result(None)
