"""Divides a backup's data into parts, and tracks what is left to copy.

A part is what one range holds of one span of an index. Parts are ordered by index and key, but several are copied at
once. So progress is the furthest position reached, together with the gaps that are left before it:

    parts    |#######|###....|.......|#######|##.....|.......|
                         gap    gap             ^ position

Progress refers only to keys. Ranges may split, merge and move meanwhile, and a later run divides the rest anew.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import takewhile
from operator import attrgetter
from typing import Protocol

import msgspec

from txndb.encoding.locations import IndexLocation
from txndb.primitives.ids import TIMESTAMP_MAX
from txndb.sql.backup.archive import CATALOG_INDEX


class Range(Protocol):
    """What a backup needs to know about a range."""

    @property
    def end(self) -> bytes: ...
    @property
    def leaseholder(self) -> int: ...


Ranges = Callable[[bytes, bytes], Awaitable[Sequence[Range]]]
"""Returns the ranges that overlap a span, in key order."""


class Position(msgspec.Struct, frozen=True):
    """A point at which a backup's copy resumes: the newest version of `key` at or below the timestamp `first_at`, or
    the next key if there is none.
    """

    index: IndexLocation = CATALOG_INDEX
    key: bytes = b""
    first_at: int = TIMESTAMP_MAX

    @property
    def is_inside_key(self) -> bool:
        """Whether newer versions of `key` come before this position."""
        return self.first_at != TIMESTAMP_MAX

    @property
    def order(self) -> tuple[IndexLocation, bytes, int]:
        return self.index, self.key, -self.first_at

    def has_reached(self, index: IndexLocation, key: bytes) -> bool:
        return (self.index, self.key) >= (index, key)


class Gap(msgspec.Struct, frozen=True):
    """A span of one index that is not copied yet, although a later one is."""

    start: Position
    end: bytes


@dataclass(eq=False, slots=True)
class Part:
    """A span of one index, which one range held when the run began."""

    position: Position
    """What comes before this has been given to the writer."""
    end: bytes
    leaseholder: int
    """This only spreads the reads. Each request finds the current leaseholder."""


async def divide(indexes: Sequence[IndexLocation], ranges: Ranges) -> list[Part]:
    """Cut the spans of the sorted indexes at the boundaries of ranges."""
    covering = await _covering_ranges((span for index in indexes for span in index.spans), ranges)
    parts = []
    for index in indexes:
        for start, end in index.spans:
            while start < end:
                holder = covering[bisect_right(covering, start, key=attrgetter("end"))]
                parts.append(Part(Position(index, start), min(end, holder.end), holder.leaseholder))
                start = holder.end
    return parts


async def _covering_ranges(spans: Iterable[tuple[bytes, bytes]], ranges: Ranges) -> list[Range]:
    """Return the ranges that overlap the spans, in key order. A range that holds many spans is looked up once."""
    covering: list[Range] = []
    for start, end in sorted(spans):
        covered_to = covering[-1].end if covering else b""
        if covered_to < end:
            covering += await ranges(max(start, covered_to), end)
    return covering


class Backlog:
    """The parts that a run of a backup has yet to give to its writer."""

    def __init__(self, parts: Sequence[Part], position: Position, gaps: Sequence[Gap]) -> None:
        """Keep what a checkpoint with `position` and `gaps` leaves of `parts`."""
        self.position = position
        """The furthest position that any part has reached."""
        self.parts: deque[Part] = deque()
        """The unfinished parts, in order."""
        self.done_count = 0
        for part in parts:
            remainders = list(_remainders(part, position, gaps))
            self.parts += remainders
            self.done_count += not remainders
        self.open_part = next((part for part in self.parts if part.position.is_inside_key), None)
        """The part whose last page ended between two versions of a key. Its next page must follow (rule J10)."""

    def advance(self, part: Part, position: Position) -> None:
        """Note that the writer has been given a part up to `position`."""
        assert self.open_part in (None, part), "a page has come between two versions of a key"
        part.position = position
        self.open_part = part if position.is_inside_key else None
        self.position = max(self.position, position, key=attrgetter("order"))
        if position.key >= part.end:
            self.parts.remove(part)
            self.done_count += 1

    def gaps(self) -> list[Gap]:
        passed = takewhile(lambda part: self.position.has_reached(part.position.index, part.end), self.parts)
        return [Gap(part.position, part.end) for part in passed]


def _remainders(part: Part, position: Position, gaps: Sequence[Gap]) -> Iterator[Part]:
    """Yield the pieces of a part that lie in a gap or beyond `position`. After a merge there may be several."""
    left = [gap for gap in gaps if gap.start.index == part.position.index]
    if not position.has_reached(part.position.index, part.end):
        left.append(Gap(position, part.end))
    for gap in left:
        start = max(gap.start, part.position, key=attrgetter("order"))
        end = min(gap.end, part.end)
        if start.key < end:
            yield Part(start, end, part.leaseholder)
