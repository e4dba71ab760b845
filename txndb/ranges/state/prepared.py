"""The prepared writes of one attempt, as a replica keeps them in memory."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Sequence
from itertools import accumulate, chain
from typing import NamedTuple

from txndb.primitives.ids import Timestamp
from txndb.ranges.api import Write, key_of
from txndb.ranges.command import PrepareCommand
from txndb.ranges.lockitems import is_existence_key_of_any
from txndb.ranges.pacing import LARGE_PART_BYTES
from txndb.ranges.state.records import (
    OLD_UNBOUNDED,
    UNBOUNDED,
    CarryingPrepareRecord,
    ListingPrepareRecord,
    PrepareRecord,
)


class Part(NamedTuple):
    """The writes of one prepare record."""

    first_key: bytes
    last_key: bytes
    size_bytes: int
    writes: Sequence[Write] | None
    """The writes in key order, or None for a staged part, whose writes are only in the engine (W3)."""
    superseded_bytes: int = 0
    """The estimated size of the rows that resolving the part moves to the history (W4)."""

    @property
    def known_keys(self) -> Sequence[bytes]:
        """The written keys that are known without reading the engine."""
        return (self.first_key, self.last_key) if self.writes is None else list(map(key_of, self.writes))


class _KeyOrder(NamedTuple):
    """The numbers of the parts by their first keys, for a transaction that writes thousands of indexes."""

    numbers: list[int]
    reach: list[bytes]
    """For each position, a key that is at or above the last keys of all parts up to there. They ascend."""


class PreparedAttempt:
    """The prepared, not yet visible writes of one transaction attempt in this range.

    A large transaction prepares them in several *parts*, each of which is a separate record in the engine.
    """

    __slots__ = (
        "_carried_locks",
        "_large_numbers",
        "_order",
        "anchor",
        "bound",
        "is_complete",
        "listed_keys",
        "parts",
        "txn",
    )

    def __init__(self, record: CarryingPrepareRecord | PrepareCommand) -> None:
        self.txn = record.txn
        self.bound = record.bound
        """The lowest timestamp at which the writes may commit. Readers at or above it wait (M3).

        It comes from the first prepare, unless `fix` sets it later.
        """
        self.anchor = record.anchor
        self.listed_keys = record.listed_keys
        """Every key that a parallel commit writes, in any range. Set only in the range that records its
        outcome (M8).
        """
        self._carried_locks = record.carried_locks
        self.is_complete = False
        """Whether `FixBound` has set `bound` after the last part was prepared, so that no further part will come."""
        self.parts: dict[int, Part] = {}
        """Only `add` and `remove` may change which parts there are."""
        self._large_numbers: set[int] = set()
        self._order: _KeyOrder | None = None

    @property
    def is_staged(self) -> bool:
        """Whether the writes were prepared without a bound, as those of a large transaction are."""
        return self.is_complete or self.bound in (UNBOUNDED, OLD_UNBOUNDED)

    @property
    def has_large_parts(self) -> bool:
        """Whether resolving a part may take so long that it has to be paced."""
        return self.is_staged and bool(self._large_numbers)

    def known_keys(self) -> Iterator[bytes]:
        """Iterate over the written keys, but only over the first and the last of each staged part."""
        return chain.from_iterable(part.known_keys for part in self.parts.values())

    def locks_carried_by(self, keys: Iterable[bytes]) -> list[tuple[bytes, int]]:
        """Return the locks on the existence keys of some written keys, with their modes.

        Only a parallel commit has such locks, and it has a single part (M8).
        """
        written = set(keys)
        return [(key, mode) for key, mode in self._carried_locks if is_existence_key_of_any(key, written)]

    def add(self, number: int, writes: Sequence[Write], size_bytes: int, superseded_bytes: int = 0) -> None:
        """Add or replace a part, whose record has the given size."""
        # Python's garbage collector would scan a list repeatedly.
        kept_writes = None if self.is_staged else tuple(writes)
        if number in self.parts:
            self._order = None
        self.parts[number] = Part(writes[0][0], writes[-1][0], size_bytes, kept_writes, superseded_bytes)
        self._add_to_order(number)
        if size_bytes >= LARGE_PART_BYTES:
            self._large_numbers.add(number)
        else:
            self._large_numbers.discard(number)

    def _add_to_order(self, number: int) -> None:
        """Parts arrive nearly in the order of their keys, so few follow a new one."""
        if self._order is None:
            return
        numbers, reach = self._order
        parts = self.parts
        position = bisect_right(numbers, parts[number].first_key, key=lambda other: parts[other].first_key)
        numbers.insert(position, number)
        last_keys = [parts[other].last_key for other in numbers[position:]]
        reach[position:] = list(accumulate(last_keys, max, initial=reach[position - 1] if position else b""))[
            1:
        ]

    def remove(self, number: int) -> None:
        del self.parts[number]
        self._large_numbers.discard(number)
        if self._order is not None:
            position = self._order.numbers.index(number)
            del self._order.numbers[position], self._order.reach[position]

    def _in_key_order(self) -> _KeyOrder:
        if self._order is None:
            parts = self.parts
            numbers = sorted(parts, key=lambda number: parts[number].first_key)
            self._order = _KeyOrder(
                numbers, list(accumulate([parts[number].last_key for number in numbers], max))
            )
        return self._order

    def fix(self, bound: Timestamp) -> None:
        """Set the lowest commit timestamp after all parts are prepared. From then on, readers at or above it wait."""
        self.bound = bound
        self.is_complete = True
        # A record that a split has rewritten has a bound, so it did not look staged when it was loaded.
        self.parts = {number: part._replace(writes=None) for number, part in self.parts.items()}

    def part_of(self, start: bytes, end: bytes) -> int | None:
        """Return the number of the lowest part of the writes whose key span overlaps [start, end), or None."""
        return next(self.parts_between(start, end), None)

    def parts_between(self, start: bytes, end: bytes) -> Iterator[int]:
        """Yield the numbers of all such parts, lowest first."""
        numbers, reach = self._in_key_order()
        for position in range(bisect_left(reach, start), len(numbers)):
            part = self.parts[numbers[position]]
            if part.first_key >= end:
                return
            if start <= part.last_key:
                yield numbers[position]

    def first_key(self) -> bytes:
        """The lowest key not resolved yet."""
        return self.parts[self.lowest_part()].first_key

    def last_key(self) -> bytes:
        """The highest key not resolved yet."""
        return max(part.last_key for part in self.parts.values())

    def lowest_part(self) -> int:
        """Return the number of the part of the writes that contains the lowest unresolved key."""
        if len(self.parts) == 1:
            return next(iter(self.parts))
        return self._in_key_order().numbers[0]

    def record(self, writes: Sequence[Write]) -> PrepareRecord:
        """Return the record under which `writes`, one part of the prepared writes, is stored in the engine."""
        if self._carried_locks and (locks := self.locks_carried_by(map(key_of, writes))):
            return CarryingPrepareRecord(
                self.txn, self.bound, self.anchor, list(writes), self.listed_keys, locks
            )
        if self.listed_keys:
            return ListingPrepareRecord(self.txn, self.bound, self.anchor, list(writes), self.listed_keys)
        return PrepareRecord(self.txn, self.bound, self.anchor, list(writes))
