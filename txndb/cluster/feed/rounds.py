"""Advances the resolved timestamps of a node's streams in rounds, which all its streams share.

A round chooses a past timestamp, and asks every node which of its ranges were idle up to then. Each stream then reads
the other ranges. A node that does not answer only makes that more expensive.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Sequence
from typing import Final

import msgspec

from txndb.cluster.feed.idle_ranges import IdleRanges
from txndb.cluster.feed.quiet_streams import QuietStreams
from txndb.cluster.feed.reading import WindowReader, spans_to_read
from txndb.cluster.role import NodeRole
from txndb.cluster.wire.member_calls import Call
from txndb.primitives.ids import Timestamp, physical_us
from txndb.sql.replication.feed import IdleSpan, Window
from txndb.sql.replication.positions import end_of
from txndb.storage.changes import Change
from txndb.txn.api import Span

ROUND_S: Final = 0.2


class RoundRequest(msgspec.Struct, frozen=True, array_like=True):
    """Asks a node to name its idle ranges that overlap `span`."""

    unused: list[Span]
    """Always empty. It keeps the positions of the other fields."""
    span: Span = (b"", b"")
    since: Timestamp = Timestamp(0)
    at: Timestamp = Timestamp(0)


_ROUND: Final = Call("idle ranges", RoundRequest, list[IdleSpan], timeout_us=1_000_000)


class ClusterFeed:
    """A node's `ChangeFeed`. It also answers the rounds of other nodes."""

    def __init__(self, node: NodeRole) -> None:
        self._node = node
        self._idle_ranges = IdleRanges(node)
        self._quiet_streams = QuietStreams(node, self._join_round)
        self._next_round: asyncio.Task[Window] | None = None
        self._next_round_s = 0.0
        self._wanted_spans: set[Span] = set()
        self._wanted_since = Timestamp(0)
        node.member_calls.answer(_ROUND, self._on_round)

    async def next_window(self, index_spans: Sequence[Span], since: Timestamp, sleep_s: float = 0) -> Window:
        if sleep_s:
            shared = await self._quiet_streams.sleep(index_spans, since, sleep_s)
        else:
            shared = await self._join_round(index_spans, since)
        return Window(shared.end, shared.idle_spans)

    async def _join_round(self, index_spans: Iterable[Span], since: Timestamp) -> Window:
        self._wanted_spans.update(index_spans)
        self._wanted_since = max(self._wanted_since, since)
        if self._next_round is None:
            self._next_round = self._node.spawn(self._run_round(), "resolved timestamp")
        return await asyncio.shield(self._next_round)

    async def read(
        self,
        index_spans: Sequence[Span],
        since: Timestamp,
        window: Window,
        receive: Callable[[list[Change]], None],
    ) -> None:
        await WindowReader(self._node.sender, since, window, receive).read(index_spans)

    async def changed_spans(self, span: Span, since: Timestamp, window: Window) -> list[Span]:
        by_range = await spans_to_read(self._node.sender, [span], since, window)
        return [part for parts in by_range for part in parts]

    async def _run_round(self) -> Window:
        loop = asyncio.get_running_loop()
        clock = self._node.clock
        await asyncio.sleep(max(0.0, self._next_round_s - loop.time()))
        self._next_round = None
        self._next_round_s = loop.time() + ROUND_S
        spans = sorted(self._wanted_spans)
        since = self._wanted_since
        self._wanted_spans = set()
        self._wanted_since = Timestamp(0)
        at = end_of(physical_us(clock.earliest()) - 1)
        if not clock.within_bound():
            return Window(Timestamp(0))
        if not spans:
            return Window(at)
        request = RoundRequest([], (spans[0][0], spans[-1][1]), since, at)
        answers = await self._node.member_calls.ask_all(_ROUND, request)
        return Window(at, [span for answer in answers.values() for span in answer])

    async def _on_round(self, request: RoundRequest) -> list[IdleSpan]:
        if (wait_us := self._node.clock.wait_us_until_past(request.at)) > 0:
            await asyncio.sleep(min(wait_us / 1e6, ROUND_S))
        return await self._idle_ranges.find(request.span, request.since, request.at)
