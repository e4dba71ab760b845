"""Finishes a gateway's committed transactions in the background, in batches (rules M5, M8, M9).

A parallel commit is acknowledged as soon as it is prepared. Three steps remain: recording the decision, resolving the
prepared writes in the other ranges, and *forgetting* the list of participants.

Decisions and resolves are queued by range. One `Settle` request, which is one log entry, carries all that were queued
while the previous request was in flight. So a lone client's steps are sent at once, and many clients share the cost. A
commit that meets anything unusual, such as a split or a missing record, is finished with separate requests instead.

Over many ranges, such a queue seldom collects anything. So a busy gateway defers each step until its next *round*,
unless a leaseholder *hurries* the commit because a request waits for it.

Forgetting is best effort, because a leaseholder eventually cleans up leftover decisions itself.

Invariant: no resolve of an attempt is queued before its decision is recorded (M8).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any, Final

import msgspec

from txndb.exceptions import TxndbError, UnavailableError, log_if_internal
from txndb.primitives.ids import AttemptId, RangeId, Timestamp
from txndb.ranges import api
from txndb.txn.gather import gather
from txndb.txn.recovery import SpanPair, flatten
from txndb.txn.rounds import Rounds
from txndb.txn.routing import Sender

FORGET_AFTER_S: Final = 1.0
"""This is well below the time after which a leaseholder finishes a decision itself."""
TIMEOUT_US: Final = 2_000_000

Work = Coroutine[Any, Any, Any]


class Unfinished(msgspec.Struct, kw_only=True, eq=False):
    """A parallel commit that was acknowledged to its client, but is not finished.

    Its decision still has to be recorded, and its prepared writes have to be resolved.
    """

    attempt: AttemptId
    anchor: bytes
    commit_ts: Timestamp
    spans: list[SpanPair]
    is_urgent: bool
    """Whether other transactions probably wait for this commit's locks. If so, its requests are sent at once,
    unbatched.
    """
    on_finished: Callable[[], None]
    """Called when every participant has resolved, unless `finish_alone` has taken over."""
    finish_alone: Callable[[], Work]
    """The fallback that finishes the commit with separate, unbatched requests."""
    may_wait: bool = False
    """Whether its steps may wait for rounds."""
    is_alone: bool = False
    pending_resolves: int = 0


Step = tuple[Unfinished, SpanPair | None]
"""One queued action for a commit: resolve the writes in a key span, or record the decision if the span is None."""


class Finisher:
    """Records and resolves one gateway's parallel commits in the background, batching the requests to each range."""

    def __init__(self, sender: Sender, spawn: Callable[[Work, str], object]) -> None:
        self._sender = sender
        self._spawn = spawn
        self._queues: dict[RangeId, list[Step]] = {}
        """The steps that wait to be sent to each range. A range has an entry exactly while a task is sending to it."""
        self._resolved: list[tuple[AttemptId, bytes]] = []
        self._rounds = Rounds(sender.clock.source)
        self._in_rounds: dict[AttemptId, Unfinished] = {}
        """The commits that were admitted to rounds, until they are finished."""
        self._deferred: dict[AttemptId, list[Step]] = {}
        self._is_round_due = False
        self._has_stopped_rounds = False
        self._all_finished = asyncio.Event()

    def finish(self, commit: Unfinished) -> None:
        """Record a parallel commit's decision, and then resolve its other participants."""
        commit.may_wait &= self._rounds.admit_commit() and not (commit.is_urgent or self._has_stopped_rounds)
        if commit.may_wait:
            self._in_rounds[commit.attempt] = commit
        self._enqueue(commit, None)

    def hurry(self, attempt: AttemptId) -> None:
        """Finish a commit without waiting for further rounds."""
        commit = self._in_rounds.get(attempt)
        if commit is not None and commit.may_wait:
            commit.may_wait = False
            self._rounds.count_hurried()
            for step in self._deferred.pop(attempt, ()):
                self._send(*step)

    async def stop_rounds(self) -> None:
        """Finish the deferred commits before the node stops, so that their rows need not wait for recovery."""
        self._has_stopped_rounds = True
        for attempt in list(self._in_rounds):
            self.hurry(attempt)
        if self._in_rounds:
            with suppress(TimeoutError):
                await asyncio.wait_for(self._all_finished.wait(), TIMEOUT_US / 1e6)

    def _leave_rounds(self, commit: Unfinished) -> None:
        self._in_rounds.pop(commit.attempt, None)
        if self._has_stopped_rounds and not self._in_rounds:
            self._all_finished.set()

    def _enqueue(self, commit: Unfinished, span: SpanPair | None) -> None:
        if not commit.may_wait:
            self._send(commit, span)
            return
        self._deferred.setdefault(commit.attempt, []).append((commit, span))
        if not self._is_round_due:
            self._is_round_due = True
            self._spawn(self._run_round(), "settle")

    async def _run_round(self) -> None:
        await asyncio.sleep(self._rounds.delay_s())
        self._is_round_due = False
        deferred = self._deferred
        self._deferred = {}
        for steps in deferred.values():
            for step in steps:
                self._send(*step)

    def _send(self, commit: Unfinished, span: SpanPair | None) -> None:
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
        except TxndbError as error:
            log_if_internal(error)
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
                self._leave_rounds(commit)
                commit.on_finished()
                self.forget(commit.attempt, commit.anchor)

    def _finish_alone(self, commit: Unfinished) -> None:
        if not commit.is_alone:
            commit.is_alone = True
            self._leave_rounds(commit)
            self._spawn(commit.finish_alone(), "resolve")

    def forget(self, attempt: AttemptId, anchor: bytes) -> None:
        """Schedule a request that drops the list of participants from a transaction's decision record.

        Call this once all participants have resolved their writes. The calls within `FORGET_AFTER_S` share one request
        per range.
        """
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
