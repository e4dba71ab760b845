"""Answers other nodes' requests for the values of ordered sequences, and passes the role of source on (rule Y11)."""

from __future__ import annotations

from collections import Counter
from collections.abc import Container, Coroutine, Iterator
from typing import Any, Final, NamedTuple

from txndb.exceptions import best_effort
from txndb.sql.catalog.descriptors import SequenceDesc
from txndb.sql.executor.sequences.cache import Draw, Drawn, SequenceCache
from txndb.txn.gather import gather

TALLY_US: Final = 60_000_000
"""The role moves to a node that has drawn most of the values during this time."""
RESIGNED_AT_ONCE: Final = 32


class _Tally(NamedTuple):
    sequence: SequenceDesc
    since_us: int
    used_before: int
    by_node: Counter[int]


class SequenceSource:
    """A node in its role as the source of sequences."""

    def __init__(self, cache: SequenceCache) -> None:
        self._cache = cache
        self._tallies: dict[int, _Tally] = {}
        self._is_stopping = False

    def answer_at_once(self, caller: int, draw: Draw) -> Drawn | None:
        """Answer from the block, or return None if it is used up or its lease has ended."""
        values = self._cache.cached_ordered_values(draw)
        return self._counted(caller, draw, Drawn(values, self._cache.node())) if values else None

    async def answer(self, caller: int, draw: Draw) -> Drawn:
        """Answer after reading the counter. If that fails, the caller takes over and tries for itself."""
        if not self._is_stopping:
            with best_effort():
                return self._counted(caller, draw, await self._cache.ordered_values(draw, may_claim=False))
        return Drawn(range(0), self._cache.node())

    def _counted(self, caller: int, draw: Draw, drawn: Drawn) -> Drawn:
        sequence = draw.sequence
        if count := len(drawn.values):
            if sequence.storage_id not in self._tallies:
                used_before = self._cache.used_count(sequence) - count
                self._tallies[sequence.storage_id] = _Tally(
                    sequence, self._cache.monotonic_us(), used_before, Counter()
                )
            self._tallies[sequence.storage_id].by_node[caller] += count
        return drawn

    def moves(self, live_nodes: Container[int]) -> Iterator[Coroutine[Any, Any, None]]:
        """End the tallies that are a minute old, and yield a coroutine for each role that should move."""
        for tally in list(self._tallies.values()):
            if self._cache.monotonic_us() - tally.since_us >= TALLY_US:
                del self._tallies[tally.sequence.storage_id]
                [(busiest, count)] = tally.by_node.most_common(1)
                if (
                    busiest in live_nodes
                    and 2 * count > self._cache.used_count(tally.sequence) - tally.used_before
                ):
                    yield self._pass_on(tally.sequence, busiest)

    async def resign(self) -> None:
        """Give up all roles before a stop, so that no caller has to wait out a lease."""
        self._is_stopping = True
        sequences = self._cache.sourced()
        for first in range(0, len(sequences), RESIGNED_AT_ONCE):
            await gather([self._pass_on(one, 0) for one in sequences[first : first + RESIGNED_AT_ONCE]])

    async def _pass_on(self, sequence: SequenceDesc, successor: int) -> None:
        with best_effort():
            await self._cache.move_source(sequence, self._cache.node(), successor)
