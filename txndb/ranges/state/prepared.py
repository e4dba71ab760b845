"""The prepared writes of one attempt, as a replica keeps them in memory."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import chain

from txndb.ids import Timestamp
from txndb.ranges.api import Write, key_of
from txndb.ranges.command import PrepareCommand
from txndb.ranges.state.records import ListingPrepareRecord, PrepareRecord


class PreparedAttempt:
    """An attempt's prepare record in memory: the parts it was prepared in, each a record of its own in the engine."""

    __slots__ = ("anchor", "bound", "is_complete", "listed_keys", "parts", "txn")

    def __init__(self, record: ListingPrepareRecord | PrepareCommand) -> None:
        self.txn = record.txn
        self.bound = record.bound
        """The bound of the first part. Readers at or above it wait (M3)."""
        self.anchor = record.anchor
        self.listed_keys = record.listed_keys
        """At the anchor of a parallel commit, every key that the attempt writes (M8)."""
        self.is_complete = False
        """Whether the bound was fixed after all parts: there is a record of it, and no further part comes."""
        self.parts: dict[int, Sequence[Write]] = {}
        """The writes of each part. They are tuples, because Python's garbage collector scans lists repeatedly."""

    @property
    def writes(self) -> list[Write]:
        """All writes, by key."""
        return sorted(chain.from_iterable(self.parts.values()), key=key_of)

    def missing(self, writes: list[Write]) -> list[Write]:
        """Return the `writes` (sorted, as every part is) that are not prepared yet. After a split, parts are cut at
        other keys than before, so a part may be half prepared (R5)."""
        first = writes[0][0]
        last = writes[-1][0]
        held = {
            write[0]
            for part in self.parts.values()
            if part[0][0] <= last and first <= part[-1][0]
            for write in part
        }
        return [write for write in writes if write[0] not in held] if held else writes

    def add(self, number: int, writes: list[Write]) -> None:
        self.parts[number] = tuple(writes)

    def fix(self, bound: Timestamp) -> None:
        """Fix the bound once all parts are prepared. Readers at or above it wait."""
        self.bound = bound
        self.is_complete = True

    def part_of(self, start: bytes, end: bytes) -> int | None:
        """Return the lowest part whose span of keys overlaps [start, end), if any."""
        meeting = [n for n, part in self.parts.items() if part[0][0] < end and start <= part[-1][0]]
        return min(meeting, key=lambda number: self.parts[number][0][0], default=None)

    def first_key(self) -> bytes:
        """The lowest key not resolved yet."""
        return min(part[0][0] for part in self.parts.values())

    def lowest_part(self) -> int:
        """The part that holds `first_key`."""
        if len(self.parts) == 1:
            return next(iter(self.parts))
        return min(self.parts, key=lambda number: self.parts[number][0][0])

    def record(self, writes: Sequence[Write]) -> PrepareRecord:
        """The engine's record of one part."""
        if self.listed_keys:
            return ListingPrepareRecord(self.txn, self.bound, self.anchor, list(writes), self.listed_keys)
        return PrepareRecord(self.txn, self.bound, self.anchor, list(writes))
