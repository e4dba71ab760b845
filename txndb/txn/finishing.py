"""Finishes the committed attempts of one gateway in bulk: decisions, resolves and forgetting (rules M5, M8).

The steps of parallel commits queue by range. One `Settle` request, which is one log entry, takes all that have queued
while the previous one was under way. So a lone client waits for nothing, and many share the cost. An attempt that meets
anything unusual, such as a split or a missing record, is finished by itself instead.

Forgetting is best effort: a leaseholder finishes by itself the decisions that stay.

Invariant: no resolve of an attempt is queued before its decision is recorded (M8).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any, Final

import msgspec

from txndb.errors import TxndbError, UnavailableError
from txndb.ids import AttemptId, RangeId, Timestamp
from txndb.ranges import api
from txndb.txn.gather import gather
from txndb.txn.recovery import SpanPair, flatten
from txndb.txn.routing import Sender

FORGET_AFTER_S: Final = 0.1
TIMEOUT_US: Final = 2_000_000

Work = Coroutine[Any, Any, Any]


class Unfinished(msgspec.Struct, kw_only=True, eq=False):
    """A parallel commit whose client has been answered."""

    attempt: AttemptId
    anchor: bytes
    commit_ts: Timestamp
    spans: list[SpanPair]
    is_urgent: bool
    """Whether other transactions probably wait for its locks, so that its steps are not queued."""
    on_finished: Callable[[], None]
    """This is called when every participant has resolved, unless the commit is finished alone."""
    finish_alone: Callable[[], Work]
    """This finishes the commit with requests of its own."""
    is_alone: bool = False
    pending_resolves: int = 0


Step = tuple[Unfinished, SpanPair | None]
"""The resolve of one span, or the decision (None)."""


class Finisher:
    """The committed attempts of one gateway that are not finished yet."""

    def __init__(self, sender: Sender, spawn: Callable[[Work, str], object]) -> None:
        self._sender = sender
        self._spawn = spawn
        self._queues: dict[RangeId, list[Step]] = {}
        """A range has a queue while a task sends its steps."""
        self._resolved: list[tuple[AttemptId, bytes]] = []

    def finish(self, commit: Unfinished) -> None:
        """Record a parallel commit's decision, and then resolve its other participants."""
        self._enqueue(commit, None)

    def _enqueue(self, commit: Unfinished, span: SpanPair | None) -> None:
        route = self._sender.cache.find(commit.anchor if span is None else span[0])
        if route is None:
            self._finish_alone(commit)
        elif commit.is_urgent:
            self._spawn(self._settle([(commit, span)]), "settle")
        elif (range_id := route.descriptor.range_id) in self._queues:
            self._queues[range_id].append((commit, span))
        else:
            self._queues[range_id] = [(commit, span)]
            self._spawn(self._drain(range_id), "settle")

    async def _drain(self, range_id: RangeId) -> None:
        while steps := self._queues[range_id]:
            self._queues[range_id] = []
            await self._settle(steps)
        del self._queues[range_id]

    async def _settle(self, steps: list[Step]) -> None:
        request = api.Settle(
            [
                api.Settlement(commit.attempt, commit.commit_ts, [] if span else flatten(commit.spans))
                for commit, span in steps
            ]
        )
        first, span = steps[0]
        key = first.anchor if span is None else span[0]
        try:
            response = await self._sender.send(key, request, self._sender.deadline_us(TIMEOUT_US))
        except TxndbError:
            response = api.Ok()
        answer = response if isinstance(response, api.Settled) else api.Settled([], b"", b"")
        settled = set(answer.attempts)
        for commit, span in steps:
            if commit.attempt not in settled or (
                span and not answer.start <= span[0] <= span[1] < answer.end
            ):
                self._finish_alone(commit)
                continue
            if span is None:
                for other in commit.spans:
                    if not answer.start <= other[0] <= other[1] < answer.end:
                        commit.pending_resolves += 1
                        self._enqueue(commit, other)
            else:
                commit.pending_resolves -= 1
            if not commit.pending_resolves and not commit.is_alone:
                commit.on_finished()
                self.forget(commit.attempt, commit.anchor)

    def _finish_alone(self, commit: Unfinished) -> None:
        if not commit.is_alone:
            commit.is_alone = True
            self._spawn(commit.finish_alone(), "resolve")

    def forget(self, attempt: AttemptId, anchor: bytes) -> None:
        """Schedule the removal of a decision's participants, after all of them have resolved."""
        if not self._resolved:
            self._spawn(self._forget_all(), "forget")
        self._resolved.append((attempt, anchor))

    async def _forget_all(self) -> None:
        await asyncio.sleep(FORGET_AFTER_S)
        resolved = self._resolved
        self._resolved = []
        sender = self._sender
        deadline_us = self._sender.deadline_us(TIMEOUT_US)
        ranges: dict[RangeId, tuple[bytes, list[AttemptId]]] = {}
        for attempt, anchor in resolved:
            if (route := sender.cache.find(anchor)) is not None:
                ranges.setdefault(route.descriptor.range_id, (anchor, []))[1].append(attempt)
        with suppress(UnavailableError):
            await gather(
                [sender.send(key, api.ForgetMany(attempts), deadline_us) for key, attempts in ranges.values()]
            )
