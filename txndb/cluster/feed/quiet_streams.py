"""Lets the streams that have nothing to send sleep, while one task of the node looks for changes on behalf of all.

No safety depends on this. It only chooses the round in which a stream next reads a window, and that stream then reads
everything since its own position. When in doubt, it wakes all.
"""

from __future__ import annotations

import asyncio
from bisect import bisect_right
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass
from operator import itemgetter
from typing import Final

from txndb.cluster.feed.reading import WindowReader
from txndb.cluster.role import NodeRole
from txndb.exceptions import TxndbError
from txndb.primitives.ids import Timestamp
from txndb.sql.replication.epochs import has_schema_changes
from txndb.sql.replication.feed import Window
from txndb.storage.changes import Change
from txndb.txn.api import Span

LOOK_S_MAX: Final = 0.1
"""A look that takes longer is given up, so that a slow range cannot delay the streams of other ranges."""
SUSPENSION_S: Final = 10.0
"""After that, no stream sleeps for this long."""


@dataclass(eq=False)
class _Sleeper:
    spans: frozenset[Span]
    unchanged_ts: Timestamp
    until_s: float
    woken: asyncio.Future[Window]

    def wake(self, window: Window) -> None:
        if not self.woken.done():
            self.woken.set_result(window)


class _ChangeFoundError(Exception):
    """Ends a read at the first page that has changes."""

    def __init__(self, changes: list[Change]) -> None:
        self.keys = [key for key, *_ in changes]


def _stop_at_first(changes: list[Change]) -> None:
    if changes:
        raise _ChangeFoundError(changes)


class QuietStreams:
    """The sleeping streams of one node."""

    def __init__(
        self, node: NodeRole, next_round: Callable[[Iterable[Span], Timestamp], Awaitable[Window]]
    ) -> None:
        self._node = node
        self._next_round = next_round
        self._sleepers: list[_Sleeper] = []
        self._is_watching = False
        self._suspended_until_s = 0.0

    async def sleep(self, spans: Sequence[Span], since: Timestamp, seconds: float) -> Window:
        """Return the window of the first round in which the spans or the catalog may have changed, or time is up."""
        loop = asyncio.get_running_loop()
        if loop.time() < self._suspended_until_s:
            return await self._next_round(spans, since)
        sleeper = _Sleeper(frozenset(spans), since, loop.time() + seconds, loop.create_future())
        self._sleepers.append(sleeper)
        if not self._is_watching:
            self._is_watching = True
            self._node.spawn(self._watch(), "quiet streams")
        return await sleeper.woken

    async def _watch(self) -> None:
        loop = asyncio.get_running_loop()
        try:
            while sleepers := self._still_sleeping():
                window = await self._next_round(_spans_of(sleepers), _oldest_ts(sleepers))
                for sleeper in self._sleepers:
                    if loop.time() >= sleeper.until_s or window.end <= sleeper.unchanged_ts:
                        sleeper.wake(window)
                sleepers = self._still_sleeping()
                try:
                    async with asyncio.timeout(LOOK_S_MAX):
                        await self._wake_changed(sleepers, window)
                except (TimeoutError, TxndbError):
                    self._suspended_until_s = loop.time() + SUSPENSION_S
                    for sleeper in self._sleepers:
                        sleeper.wake(window)
        finally:
            self._is_watching = False
            for sleeper in self._sleepers:
                sleeper.wake(Window(Timestamp(0)))

    def _still_sleeping(self) -> list[_Sleeper]:
        self._sleepers = [sleeper for sleeper in self._sleepers if not sleeper.woken.done()]
        return self._sleepers.copy()

    async def _wake_changed(self, sleepers: list[_Sleeper], window: Window) -> None:
        if sleepers and await has_schema_changes(self._node, _oldest_ts(sleepers), window.end):
            for sleeper in sleepers:
                sleeper.wake(window)
            return
        while sleepers and (changed := await self._some_changed_spans(sleepers, window)):
            for sleeper in sleepers:
                if not sleeper.spans.isdisjoint(changed):
                    sleeper.wake(window)
            sleepers = [sleeper for sleeper in sleepers if not sleeper.woken.done()]
        for sleeper in sleepers:
            sleeper.unchanged_ts = window.end

    async def _some_changed_spans(self, sleepers: list[_Sleeper], window: Window) -> set[Span]:
        """Return at least one span that has changed, if any has. The changes themselves are left to its streams."""
        spans = sorted(_spans_of(sleepers))
        try:
            await WindowReader(self._node.sender, _oldest_ts(sleepers), window, _stop_at_first).read(spans)
        except _ChangeFoundError as found:
            return {spans[bisect_right(spans, key, key=itemgetter(0)) - 1] for key in found.keys}
        return set()


def _spans_of(sleepers: list[_Sleeper]) -> set[Span]:
    return set[Span]().union(*(sleeper.spans for sleeper in sleepers))


def _oldest_ts(sleepers: list[_Sleeper]) -> Timestamp:
    return min(sleeper.unchanged_ts for sleeper in sleepers)
