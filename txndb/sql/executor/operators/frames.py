"""Window frames: for each row of a partition, the first and last row that its functions see.

The rows are sorted, so both ends only move forward, and one pass finds all frames.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

from txndb.datum import Datum
from txndb.errors import sql_error
from txndb.sql.executor.codegen import Row
from txndb.sql.plan.expr import Frame
from txndb.sql.types.datetime import interval
from txndb.sql.types.representations import ValueKind
from txndb.sqlstate import SqlState

Spans = tuple[tuple[int, int], ...]
"""The [first, last) ranges of rows in a frame. Without EXCLUDE there is at most one."""


class Partition:
    """The sorted rows of one partition, and their peer groups."""

    __slots__ = ("ends", "groups", "rows", "starts")

    def __init__(self, rows: list[Row], peers: Sequence[Datum] | None) -> None:
        self.rows = rows
        self.starts: list[int] = [0]
        """The index at which each peer group begins."""
        self.groups: list[int] = []
        """The number of each row's peer group."""
        if peers is None:
            self.groups = [0] * len(rows)
        else:
            before = peers[0]
            number = 0
            for place, key in enumerate(peers):
                if key != before:
                    before = key
                    number = number + 1
                    self.starts.append(place)
                self.groups.append(number)
        self.ends = [*self.starts[1:], len(rows)]
        """The index at which each peer group ends."""


class Ranges(NamedTuple):
    """For RANGE with offsets: each row's ordering value, and the values at the two ends of its frame."""

    values: Sequence[Datum]
    lows: Sequence[Datum]
    highs: Sequence[Datum]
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
        return iter([count if last else 0] * count)
    if kind == "current":
        if frame.mode == "ROWS":
            return iter(range(1, count + 1) if last else range(count))
        edges = part.ends if last else part.starts
        return iter([edges[group] for group in groups])
    if frame.mode == "RANGE":
        assert ranges is not None
        return _by_value(part, ranges, last=last)
    step = -distance if kind == "preceding" else distance
    if frame.mode == "ROWS":
        step += last
        return iter([min(max(place + step, 0), count) for place in range(count)])
    return iter([_edge(part, group + step, last) for group in groups])


def _edge(part: Partition, group: int, last: bool) -> int:
    if group < 0:
        return 0
    if group >= len(part.starts):
        return len(part.rows)
    return part.ends[group] if last else part.starts[group]


def _by_value(part: Partition, ranges: Ranges, *, last: bool) -> Iterator[int]:
    """Find one end of each RANGE frame with an offset. The frame of a NULL ends at the edge of its peer group."""
    values = ranges.values
    limits = ranges.highs if last else ranges.lows
    known = [place for place, value in enumerate(values) if value is not None]
    begin, end = (known[0], known[-1] + 1) if known else (0, 0)
    beyond = _beyond(ranges.descending, last)
    at = begin
    for place, limit in enumerate(limits):
        if values[place] is None:
            group = part.groups[place]
            yield part.ends[group] if last else part.starts[group]
            continue
        while at < end and not beyond(values[at], limit):
            at += 1
        yield at


def _beyond(descending: bool, last: bool) -> Callable[[Datum, Datum], bool]:
    """Return the test for whether a value has reached the start of a frame, or with `last`, has passed its end."""
    if last:
        return (lambda value, limit: value < limit) if descending else (lambda value, limit: value > limit)
    return (lambda value, limit: value <= limit) if descending else (lambda value, limit: value >= limit)
