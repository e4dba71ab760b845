"""Delays writes, so that they outrun neither a snapshot that is being sent (G8), nor the engine's compactions, nor the
measurements of the free disk space."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from txndb.clock import TimeSource
from txndb.encoding.keys import CLUSTER, META
from txndb.ranges import api
from txndb.ranges.leaseholder.waits import Waits
from txndb.ranges.outputs import Handle

HELD_US: Final = 50_000
"""How long a held write waits before it is examined again."""


class WriteThrottle:
    """Parks writes until a time that the replica or its store sets, and while the store holds them."""

    def __init__(self, time: TimeSource, waits: Waits) -> None:
        self.until_us = 0
        """The end of the pause (monotonic), or 0 if there is none."""
        self.is_held: Callable[[], bool] = lambda: False
        self._time = time
        self._waits = waits

    def park_if_paused(self, handle: Handle, request: api.CommitRequest | api.PackedIngest) -> bool:
        """Make a write wait if writes are paused, and return whether it has to wait.

        Commits of system rows are exempt. They include catalog lease renewals, without which reads would stall too.
        """
        is_held = self.is_held()
        if not is_held and not self.until_us:
            return False
        if not isinstance(request, api.PackedIngest) and _are_system_rows(request.writes):
            return False
        wait_us = HELD_US if is_held else self.until_us - self._time.monotonic_us()
        if wait_us > 0:
            self._waits.for_time(wait_us, handle, request)
        else:
            self.until_us = 0
        return wait_us > 0


def _are_system_rows(writes: list[api.Write]) -> bool:
    return all(key.startswith((META, CLUSTER)) for key, _ in writes)
