"""Window frames: for each row of a partition, the first and last row that its functions see.

The rows are sorted, so both ends only move forward, and one pass finds all frames.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from itertools import chain, islice, repeat
from typing import Any, NamedTuple

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.bridge import yield_point
from txndb.sql.executor.codegen import Row
from txndb.sql.executor.context import PAUSE_ROWS
from txndb.sql.executor.spill.accounts import MemoryAccount
from txndb.sql.executor.spill.sizes import in_batches
from txndb.sql.executor.spill.stores import RowStore
from txndb.sql.plan.expr import Frame
from txndb.sql.types.datetime import interval
from txndb.sql.types.representations import ValueKind

Spans = tuple[tuple[int, int], ...]
"""The [first, last) ranges of rows in a frame. Without EXCLUDE there is at most one."""
_NO_KEY = object()


class Partition:
    """The sorted rows of one partition, and their peer groups.

    The rows are a list if there are few, and a `RowStore` otherwise. The sequences that are derived from
    them can then spill too.
    """

    __slots__ = ("_account", "ends", "groups", "rows", "starts")

    def __init__(
        self, rows: Sequence[Row], peers: Iterator[list[Datum]] | None, account: MemoryAccount
    ) -> None:
        self.rows = rows
        self._account = account
        starts = self.new_sequence()
        groups = self.new_sequence()
        before: Any = _NO_KEY
        for keys in peers or in_batches(repeat(None, len(rows)), PAUSE_ROWS, are_wide=False):
            new_starts = []
            numbers = []
            number = len(starts) - 1
            for place, key in enumerate(keys, len(groups)):
                if key != before:
                    before = key
                    number += 1
                    new_starts.append(place)
                numbers.append(number)
            starts.extend(new_starts)
            groups.extend(numbers)
            yield_point(len(keys) // 16)
        self.starts: Sequence[int] = starts
        """The index at which each peer group begins."""
        self.groups: Sequence[int] = groups
        """The number of each row's peer group."""
        self.ends: Sequence[int] = self.keep(chain(islice(starts, 1, None), (len(rows),)))
        """The index at which each peer group ends."""

    def new_sequence(self, *, is_wide: bool = False) -> list[Any] | RowStore:
        """Return an empty sequence for one item of each row. `is_wide` means that items may be larger than rows."""
        return [] if type(self.rows) is list and not is_wide else RowStore(self._account)

    def keep(self, items: Iterator[Any], *, are_wide: bool = False) -> Sequence[Any]:
        """Return a sequence of the items."""
        if type(self.rows) is list and not are_wide:
            return list(items)
        store = RowStore(self._account)
        for batch in in_batches(items, PAUSE_ROWS, are_wide=are_wide):
            store.extend(batch)
            yield_point(len(batch) // 8)
        return store


class Ranges(NamedTuple):
    """For RANGE with offsets: each row's ordering value, and the values at the two ends of its frame."""

    triples: Sequence[Row]
    descending: bool


def checked(frame: Frame, distances: Sequence[Datum]) -> tuple[Datum, Datum]:
    """Validate and return the offsets of a frame's two ends."""
    for distance, bound, end in zip(
        distances, (frame.first, frame.last), ("starting", "ending"), strict=True
    ):
        if bound is None:
            continue
        if distance is None:
            raise sql_error(SqlState.NULL_VALUE_NOT_ALLOWED, f"frame {end} offset must not be null")
        size = interval.sort_key(distance) if bound.type.kind == ValueKind.INTERVAL else distance
        if size != size or size < 0:
            if frame.mode == "RANGE":
                raise sql_error(
                    SqlState.INVALID_PRECEDING_OR_FOLLOWING_SIZE,
                    "invalid preceding or following size in window function",
                )
            raise sql_error(
                SqlState.INVALID_PRECEDING_OR_FOLLOWING_SIZE, f"frame {end} offset must not be negative"
            )
    return distances[0], distances[1]


def frames(
    frame: Frame, part: Partition, distances: tuple[Datum, Datum], ranges: Ranges | None
) -> Iterator[Spans]:
    """Yield the frame of each row, in order."""
    firsts = _ends(frame, frame.start, part, distances[0], ranges, last=False)
    lasts = _ends(frame, frame.end, part, distances[1], ranges, last=True)
    for place, (first, last) in enumerate(zip(firsts, lasts, strict=True)):
        if last <= first:
            yield ()
        elif not frame.exclude:
            yield ((first, last),)
        else:
            yield _apply_exclusion(frame.exclude, part, place, first, last)


def _apply_exclusion(exclude: str, part: Partition, place: int, first: int, last: int) -> Spans:
    group = part.groups[place]
    low, high = (place, place + 1) if exclude == "CURRENT" else (part.starts[group], part.ends[group])
    spans = [(first, min(low, last)), (max(high, first), last)]
    if exclude == "TIES":
        spans.insert(1, (max(place, first), min(place + 1, last)))
    return tuple((a, b) for a, b in spans if a < b)


def _ends(
    frame: Frame, kind: str, part: Partition, distance: Datum, ranges: Ranges | None, *, last: bool
) -> Iterator[int]:
    """Return one end of each row's frame: the index of its first row, or the index after its last."""
    count = len(part.rows)
    groups = part.groups
    if kind.startswith("unbounded"):
        return repeat(count if last else 0, count)
    if kind == "current":
        if frame.mode == "ROWS":
            return iter(range(1, count + 1) if last else range(count))
        edges = part.ends if last else part.starts
        return map(edges.__getitem__, groups)
    if frame.mode == "RANGE":
        assert ranges is not None
        return _by_value(part, ranges, last=last)
    step = -distance if kind == "preceding" else distance
    if frame.mode == "ROWS":
        step += last
        return (min(max(place + step, 0), count) for place in range(count))
    return (_edge(part, group + step, last) for group in groups)


def _edge(part: Partition, group: int, last: bool) -> int:
    if group < 0:
        return 0
    if group >= len(part.starts):
        return len(part.rows)
    return part.ends[group] if last else part.starts[group]


def _by_value(part: Partition, ranges: Ranges, *, last: bool) -> Iterator[int]:
    """Find one end of each RANGE frame with an offset. The frame of a NULL ends at the edge of its peer group."""
    triples = ranges.triples
    beyond = _beyond(ranges.descending, last)
    # Any NULLs are the first or the last peer group.
    at = part.ends[0] if triples[0][0] is None else 0
    end = part.starts[len(part.starts) - 1] if triples[len(triples) - 1][0] is None else len(triples)
    for place, (value, low, high) in enumerate(triples):
        if value is None:
            group = part.groups[place]
            yield part.ends[group] if last else part.starts[group]
            continue
        while at < end and not beyond(triples[at][0], high if last else low):
            at += 1
        yield at


def _beyond(descending: bool, last: bool) -> Callable[[Datum, Datum], bool]:
    """Return the test for whether a value has reached the start of a frame, or with `last`, has passed its end."""
    if last:
        return (lambda value, limit: value < limit) if descending else (lambda value, limit: value > limit)
    return (lambda value, limit: value <= limit) if descending else (lambda value, limit: value >= limit)
