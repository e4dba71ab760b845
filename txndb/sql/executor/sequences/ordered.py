"""Gets the values of ordered sequences from their sources (rule Y11).

The *source* of a sequence is the node that its counter names. Ordered calls on all nodes use the source's block, so
their values rise in real time. This is the caller's side, and `source` is the other.

Invariants:
1. A sequence has one request in flight. It serves only the calls that were waiting when it was sent.
2. No value is kept for a later call.
3. What a node remembers about sources is only a hint. The node that is asked checks its own lease.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any, Final, NamedTuple

from txndb.exceptions import ShutdownError, TxndbError, best_effort
from txndb.sql.catalog.descriptors import SequenceDesc
from txndb.sql.executor.sequences.cache import Draw, SequenceCache

HINT_US: Final = 600_000_000
"""A source is forgotten if it has not been asked for this long."""


class _Call(NamedTuple):
    wanted: int
    values: asyncio.Future[range]


class _Hint(NamedTuple):
    source: int
    sequence: SequenceDesc
    asked_us: int


class OrderedSequences:
    """The calls of one node that wait for values."""

    def __init__(
        self, cache: SequenceCache, spawn: Callable[[Coroutine[Any, Any, None], str], object]
    ) -> None:
        self._cache = cache
        self._spawn = spawn
        self._queues: dict[tuple[SequenceDesc, SequenceDesc], list[_Call]] = {}
        self._hints: dict[int, _Hint] = {}
        """The sources other than this node, by sequence id."""

    def request(self, draw: Draw) -> asyncio.Future[range]:
        """Ask for up to `draw.count` values. The result has at least one. The caller may cancel it."""
        key = draw.sequence, draw.committed
        calls = self._queues.get(key)
        if calls is None:
            calls = self._queues[key] = []
            self._spawn(self._serve(*key, calls), "ordered sequence")
        values = asyncio.get_running_loop().create_future()
        calls.append(_Call(draw.count, values))
        return values

    async def next_values(self, draw: Draw) -> range:
        return await self.request(draw)

    def expire_hints(self) -> None:
        oldest_us = self._cache.monotonic_us() - HINT_US
        self._hints = {key: hint for key, hint in self._hints.items() if hint.asked_us > oldest_us}

    async def _serve(self, sequence: SequenceDesc, committed: SequenceDesc, calls: list[_Call]) -> None:
        try:
            while waiting := [call for call in calls if not call.values.done()]:
                calls[:] = waiting
                try:
                    values = await self._ask(Draw(sequence, committed, sum(call.wanted for call in waiting)))
                except TxndbError as error:
                    _fail(waiting, error)
                else:
                    _distribute(waiting, values)
        finally:
            del self._queues[sequence, committed]
            if waiting:
                _fail(calls, ShutdownError("the node is stopping"))

    async def _ask(self, draw: Draw) -> range:
        """Ask the presumed source. If it gives no values, find or become the source for the next try."""
        cache = self._cache
        sequence = draw.sequence
        hint = self._hints.pop(sequence.storage_id, None)
        if hint is None:
            values, source = await cache.ordered_values(draw, may_claim=True)
        else:
            answer = None if cache.peers is None else await cache.peers.draw(hint.source, draw)
            if answer is None:
                self._take_over_others(hint.source)
            values, source = answer or (range(0), hint.source)
            if not values and source == hint.source:
                source = await cache.move_source(sequence, source, cache.node())
        if source not in (0, cache.node()):
            self._hints[sequence.storage_id] = _Hint(source, sequence, cache.monotonic_us())
        return values

    def _take_over_others(self, silent: int) -> None:
        """Wait out all leases of a silent node at once, or a transaction would wait for each of its sequences."""
        for hint in list(self._hints.values()):
            if hint.source == silent:
                del self._hints[hint.sequence.storage_id]
                self._spawn(self._take_over(hint), "sequence source")

    async def _take_over(self, hint: _Hint) -> None:
        with best_effort():
            await self._cache.move_source(hint.sequence, hint.source, self._cache.node())


def _distribute(calls: list[_Call], values: range) -> None:
    for call in calls:
        if values and not call.values.done():
            call.values.set_result(values[: call.wanted])
            values = values[call.wanted :]


def _fail(calls: list[_Call], error: TxndbError) -> None:
    """Give each call its own copy of an error, because sessions add their context to it."""
    for call in calls:
        if not call.values.done():
            own = type(error).__new__(type(error), *error.args)
            vars(own).update(vars(error))
            call.values.set_exception(own)
