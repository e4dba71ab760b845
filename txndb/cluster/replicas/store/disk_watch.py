"""Measures the age of a store's oldest unfinished disk operation, in the Raft log and in the engine (rule A1).

The age counts only the time in which this process ran. After a suspension, an operation may have finished long ago
although its result has not been delivered yet.

One operation blocks the event loop, because RocksDB's binding holds the GIL while it ingests a file and syncs it. Such
a call is timed, and a long one counts as a stall for a while after it has returned.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, Final, TypeVar

from txndb.cluster.environment import Environment, IoExecutor

T = TypeVar("T")

HANGING_US: Final = 1_000_000
"""From this age on, the other nodes are told that the disk hangs, so that they do not count on it."""
STALLED_US: Final = 1_500_000
"""From this age on, the disk counts as stalled. It is below `BUSY_US_MAX`, after which the followers of this node's
leaders would hold elections, in which all locks are lost.
"""
TICK_US_MAX: Final = 100_000
BLOCKED_REPORT_US: Final = 5_000_000
"""How long a call that has blocked the loop counts, which is enough to report it and to give up the leases."""
RECENT_CALLS: Final = 6
SLOW_US: Final = 200_000
"""A disk is slow if its recent calls took this long on average. Each counts as at most twice that, so that one or two
stalls are not enough.
"""


class WatchedIo:
    """An `IoExecutor` that knows how long its oldest unfinished call has waited."""

    def __init__(self, io: IoExecutor) -> None:
        self._io = io
        self._now_us = 0
        self._began_us: dict[asyncio.Future[Any], int] = {}
        self._finished_us = 0
        self._recent_us: deque[int] = deque(maxlen=RECENT_CALLS)

    def run(self, call: Callable[[], T]) -> asyncio.Future[T]:
        future = asyncio.ensure_future(self._io.run(call))
        if not future.done():
            self._began_us[future] = self._now_us
            future.add_done_callback(self._on_done)
        return future

    def _on_done(self, future: asyncio.Future[Any]) -> None:
        # The call first waited for the earlier ones.
        started_us = max(self._began_us.pop(future), self._finished_us)
        self._finished_us = self._now_us
        self._recent_us.append(min(self._now_us - started_us, 2 * SLOW_US))

    @property
    def is_slow(self) -> bool:
        return sum(self._recent_us) >= RECENT_CALLS * SLOW_US

    def advance(self, elapsed_us: int) -> int:
        """Let time pass, and return the age of the oldest unfinished call, or 0 if there is none."""
        self._now_us += elapsed_us
        return self._now_us - next(iter(self._began_us.values()), self._now_us)


class DiskWatch:
    """The two I/O workers of a store, and whether they make progress."""

    def __init__(self, env: Environment) -> None:
        self._time = env.time
        self.log_io = WatchedIo(env.log_io)
        self.engine_io = WatchedIo(env.engine_io)
        self._ticked_us = env.time.monotonic_us()
        self.waited_us = 0
        """The age of the oldest unfinished operation at the last tick."""
        self._waiting_part = ""
        self._blocked_us = 0
        self._blocked_until_us = 0

    @contextmanager
    def blocking_call(self) -> Iterator[None]:
        """Time a call of the engine that waits for the disk on the event loop."""
        began_us = self._time.monotonic_us()
        yield
        now_us = self._time.monotonic_us()
        if now_us - began_us >= STALLED_US:
            self._blocked_us = now_us - began_us
            self._blocked_until_us = now_us + BLOCKED_REPORT_US

    def on_tick(self) -> None:
        """Update the age. Called many times a second."""
        now_us = self._time.monotonic_us()
        elapsed_us = min(now_us - self._ticked_us, TICK_US_MAX)
        self._ticked_us = now_us
        log_us = self.log_io.advance(elapsed_us)
        engine_us = self.engine_io.advance(elapsed_us)
        if now_us < self._blocked_until_us:
            engine_us = max(engine_us, self._blocked_us)
        self.waited_us = max(log_us, engine_us)
        self._waiting_part = "Raft log" if log_us >= engine_us else "storage engine"

    @property
    def is_hanging(self) -> bool:
        return self.waited_us >= HANGING_US

    @property
    def is_stalled(self) -> bool:
        return self.waited_us >= STALLED_US

    @property
    def is_slow(self) -> bool:
        """Whether the Raft log's writes finish, but so late that the node should not lead."""
        return self.log_io.is_slow

    def problem(self) -> str:
        """Describe the stall for an operator, or return "" if there is none."""
        if not self.is_stalled:
            return ""
        return f"the disk has stalled: a write of the {self._waiting_part} does not finish. Check the data volume"
