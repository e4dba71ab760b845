"""The prepared writes of one attempt, as a replica keeps them in memory."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import chain

from txndb.ids import Timestamp
from txndb.ranges.api import Write, key_of
from txndb.ranges.command import PrepareCommand
from txndb.ranges.state.records import ListingPrepareRecord, PrepareRecord


class PreparedAttempt:
    """The prepared, not yet visible writes of one transaction attempt in this range.

    A large transaction prepares them in several *parts*, each of which is a separate record in the engine.
    """

    __slots__ = ("anchor", "bound", "is_complete", "listed_keys", "parts", "txn")

    def __init__(self, record: ListingPrepareRecord | PrepareCommand) -> None:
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
        self.is_complete = False
        """Whether `FixBound` has set `bound` after the last part was prepared, so that no further part will come."""
        self.parts: dict[int, Sequence[Write]] = {}
        """The writes of each part. They are tuples, because Python's garbage collector scans lists repeatedly."""

    @property
    def writes(self) -> list[Write]:
        """The writes of all parts, sorted by key."""
        return sorted(chain.from_iterable(self.parts.values()), key=key_of)

    def missing(self, writes: list[Write]) -> list[Write]:
        """Return the writes in the sorted list `writes` that are not prepared yet.

        After a split, the gateway divides its writes into requests differently, so a request may be partly prepared
        already (R5).
        """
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
        """Set the lowest commit timestamp after all parts are prepared. From then on, readers at or above it wait."""
        self.bound = bound
        self.is_complete = True

    def part_of(self, start: bytes, end: bytes) -> int | None:
        """Return the number of the lowest part of the writes whose key span overlaps [start, end), or None."""
        meeting = [n for n, part in self.parts.items() if part[0][0] < end and start <= part[-1][0]]
        return min(meeting, key=lambda number: self.parts[number][0][0], default=None)

    def first_key(self) -> bytes:
        """The lowest key not resolved yet."""
        return min(part[0][0] for part in self.parts.values())

    def lowest_part(self) -> int:
        """Return the number of the part of the writes that contains the lowest unresolved key."""
        if len(self.parts) == 1:
            return next(iter(self.parts))
        return min(self.parts, key=lambda number: self.parts[number][0][0])

    def record(self, writes: Sequence[Write]) -> PrepareRecord:
        """Return the record under which `writes`, one part of the prepared writes, is stored in the engine."""
        if self.listed_keys:
            return ListingPrepareRecord(self.txn, self.bound, self.anchor, list(writes), self.listed_keys)
        return PrepareRecord(self.txn, self.bound, self.anchor, list(writes))
