"""Counts a node's recent lock waits and aborts by table and pair of statements.

Each lock request carries the id of its statement, which only the SQL layer can turn into text. The id 0 means that the
statement is not known. Nothing here affects which locks are granted.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from itertools import islice
from typing import Final, NamedTuple

import msgspec

from txndb.clock import TimeSource
from txndb.primitives.histogram import Histogram
from txndb.ranges.lockitems import ItemSet

CONFLICTS_MAX: Final = 1000
REMEMBERED_US: Final = 3_600_000_000
"""A conflict is forgotten when it has not occurred for this long."""
ORIGINS_MAX: Final = 64
"""The statements of only this many requests are remembered for one transaction in one range."""
LISTED_KEYS_MAX: Final = 16
"""A request for more keys is remembered as the span around them."""


class Conflict(NamedTuple):
    """A table, the statement that needed a lock in it, and the statement that had taken that lock."""

    table_id: int
    waiting_statement_id: int
    blocking_statement_id: int


class ConflictCounts(msgspec.Struct, gc=False):
    """The effects of one conflict between `first_us` and `last_us`, which are wall times."""

    first_us: int
    last_us: int
    waits: int = 0
    wait_us: int = 0
    longest_wait_us: int = 0
    aborts: int = 0

    def add(self, other: ConflictCounts) -> None:
        self.first_us = min(self.first_us, other.first_us)
        self.last_us = max(self.last_us, other.last_us)
        self.waits += other.waits
        self.wait_us += other.wait_us
        self.longest_wait_us = max(self.longest_wait_us, other.longest_wait_us)
        self.aborts += other.aborts


class LockOrigins(list[tuple[int, int, Sequence[bytes], bytes | None]]):
    """The statement id, lock mode and keys of a transaction's first requests to a range.

    The last field is None for single keys. Otherwise it is the end of a span, which starts at the only key.
    """

    __slots__ = ()

    def add_keys(self, statement_id: int, mode: int, keys: Sequence[bytes]) -> None:
        if len(self) >= ORIGINS_MAX:
            return
        if len(keys) <= LISTED_KEYS_MAX:
            self.append((statement_id, mode, keys, None))
        else:
            self.add_span(statement_id, mode, min(keys), max(keys) + b"\0")

    def add_span(self, statement_id: int, mode: int, start: bytes, end: bytes) -> None:
        if len(self) < ORIGINS_MAX:
            self.append((statement_id, mode, (start,), end))

    def statement_blocking(self, wanted: ItemSet) -> int:
        """Return the id of the first statement that asked for a lock which conflicts with `wanted`, or 0."""
        for statement_id, mode, keys, end in self:
            for key in keys:
                if key < wanted.high and wanted.meets(key, end or key + b"\0", mode):
                    return statement_id
        return 0


class OpenWait(NamedTuple):
    """A wait that has begun at the monotonic time `start_us`, and counts in `log` when it ends."""

    log: ContentionLog
    conflict: Conflict
    start_us: int

    def end(self) -> None:
        self.log.end_wait(self.conflict, self.start_us)


class ContentionLog:
    """The conflicts that one node has seen most recently."""

    def __init__(self, time: TimeSource) -> None:
        self._time = time
        self._counts: dict[Conflict, ConflictCounts] = {}
        """The conflict that occurred longest ago comes first."""
        self.wait_durations = Histogram()
        """The durations of all waits that have ended since the node started."""
        self.on_wait_end: Callable[[int, int], None] = lambda statement_id, wait_us: None

    def begin_wait(self, conflict: Conflict) -> OpenWait:
        self._renew(conflict).waits += 1
        return OpenWait(self, conflict, self._time.monotonic_us())

    def end_wait(self, conflict: Conflict, start_us: int) -> None:
        wait_us = self._time.monotonic_us() - start_us
        self.wait_durations.observe(wait_us)
        self.on_wait_end(conflict.waiting_statement_id, wait_us)
        counts = self._renew(conflict)
        counts.wait_us += wait_us
        counts.longest_wait_us = max(counts.longest_wait_us, wait_us)

    def count_abort(self, conflict: Conflict) -> None:
        self._renew(conflict).aborts += 1

    def _renew(self, conflict: Conflict) -> ConflictCounts:
        """Make a conflict the most recent one, and return its counts."""
        now_us = self._time.wall_us()
        counts = self._counts.pop(conflict, None)
        if counts is None or now_us - counts.last_us > REMEMBERED_US:
            counts = ConflictCounts(now_us, now_us)
        counts.last_us = now_us
        if len(self._counts) >= CONFLICTS_MAX:
            del self._counts[next(iter(self._counts))]
        self._counts[conflict] = counts
        return counts

    def recent(self, open_waits: Iterable[OpenWait] = ()) -> list[tuple[Conflict, ConflictCounts]]:
        """Return the counts of each conflict, and a further entry with the time so far of each wait under way."""
        now_us = self._time.wall_us()
        entries = [entry for entry in self._counts.items() if entry[1].last_us >= now_us - REMEMBERED_US]
        for wait in islice(open_waits, CONFLICTS_MAX):
            wait_us = self._time.monotonic_us() - wait.start_us
            entries.append(
                (
                    wait.conflict,
                    ConflictCounts(now_us - wait_us, now_us, wait_us=wait_us, longest_wait_us=wait_us),
                )
            )
        return entries
