"""Collects the attempts that every participant has resolved, so that one log entry forgets many decisions (rule M5).

This is best effort. A leaseholder finishes by itself the decisions that stay.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any, Final

from txndb.errors import UnavailableError
from txndb.ids import AttemptId, RangeId
from txndb.ranges import api
from txndb.txn.recovery import gather
from txndb.txn.routing import Sender

GATHERING_S: Final = 0.1
TIMEOUT_US: Final = 2_000_000


class Forgetter:
    """The resolved attempts of one gateway whose decisions are still recorded."""

    def __init__(self, sender: Sender, spawn: Callable[[Coroutine[Any, Any, Any], str], object]) -> None:
        self._sender = sender
        self._spawn = spawn
        self._resolved: list[tuple[AttemptId, bytes]] = []

    def add(self, attempt: AttemptId, anchor: bytes) -> None:
        """Have the attempt's decision forgotten soon."""
        if not self._resolved:
            self._spawn(self._forget(), "forget")
        self._resolved.append((attempt, anchor))

    async def _forget(self) -> None:
        await asyncio.sleep(GATHERING_S)
        resolved, self._resolved = self._resolved, []
        sender, deadline_us = self._sender, self._sender.deadline_us(TIMEOUT_US)
        ranges: dict[RangeId, tuple[bytes, list[AttemptId]]] = {}
        for attempt, anchor in resolved:
            if (route := sender.cache.find(anchor)) is not None:
                ranges.setdefault(route.descriptor.range_id, (anchor, []))[1].append(attempt)
        with suppress(UnavailableError):
            await gather(
                [sender.send(key, api.ForgetMany(some), deadline_us) for key, some in ranges.values()]
            )
