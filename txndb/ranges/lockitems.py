"""The items of a lock request: points and spans in a mode, and the summary by which two requests are compared.

A page of a scan that locks its rows is one span and up to 4096 points. Comparing such requests item by item takes 16
million steps, more than a lease lasts; so each is summarised once, and two summaries are compared by their bounds, by
the points they share, and by bisection of each span into the other's sorted points.

Invariant: `ItemSet.conflicts` is true exactly where `items_conflict` is for some pair of items.

Items have no owner. The lock table ensures that a request does not conflict with its own transaction's locks.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Sequence
from itertools import islice
from operator import lt
from typing import Final

# Lock modes are plain integers. A dictionary of a million enum members would be scanned by Python's garbage collector.
SHARED: Final = 1
EXCLUSIVE: Final = 2

Item = tuple[bytes, bytes | None, int]
"""(key, None, mode) for a point, (start, end, mode) for a span."""

RUN_MIN: Final = 64
"""Fewer keys are locked one by one: a point is looked up faster than a span."""


def existence_key_of(key: bytes) -> bytes:
    """Return the key directly after the key of a row or a unique index entry. No value is ever stored there.

    A lock on the existence key protects the existence of the key, whereas a lock on the key itself protects its value.
    Foreign keys and FOR KEY SHARE lock the existence key shared. DELETE, FOR UPDATE and changes of a key lock it
    exclusively."""
    return key + b"\0"


def group_with_existence_keys(keys: Iterable[bytes]) -> list[list[bytes]]:
    """Group each key with its existence key where that follows it: such a pair is granted together or not at all."""
    groups: list[list[bytes]] = []
    for key in keys:
        if groups and key == existence_key_of(groups[-1][0]):
            groups[-1].append(key)
        else:
            groups.append([key])
    return groups


def without_existence_keys(keys: Iterable[bytes]) -> list[bytes]:
    """Return the first key of each group that `group_with_existence_keys` makes."""
    rows: list[bytes] = []
    existence_key = None
    for key in keys:
        if key != existence_key:
            rows.append(key)
            existence_key = key + b"\0"
    return rows


def items_of_keys(keys: Sequence[bytes], mode: int) -> list[Item]:
    """Return the lock items for these keys: one span if they are consecutive, as those of a bulk load are, because half
    a million points take a second to release. Each key may be followed by its existence key, as in a bulk DELETE."""
    if len(keys) >= RUN_MIN and (_is_run(keys) or _is_run_with_existence_keys(keys)):
        return [(keys[0], keys[-1] + b"\0", mode)]
    return [(key, None, mode) for key in keys]


def are_ascending(keys: Sequence[bytes]) -> bool:
    """Whether each key is above the one before."""
    return all(map(lt, keys, islice(keys, 1, None)))


def _is_run(keys: Sequence[bytes]) -> bool:
    """Whether the keys are ascending numbers of one length, each one more than the one before."""
    first = int.from_bytes(keys[0], "big")
    last = int.from_bytes(keys[-1], "big")
    if last - first != len(keys) - 1:
        return False
    return len(set(map(len, keys))) == 1 and are_ascending(keys)


def _is_run_with_existence_keys(keys: Sequence[bytes]) -> bool:
    rows = keys[::2]
    return _is_run(rows) and list(keys[1::2]) == list(map(existence_key_of, rows))


def items_conflict(a: Item, b: Item) -> bool:
    """Whether two items of different entries overlap in conflicting modes."""
    if a[2] == SHARED and b[2] == SHARED:
        return False
    a_start, a_end, _ = a
    b_start, b_end, _ = b
    if a_end is None:
        return a_start == b_start if b_end is None else b_start <= a_start < b_end
    if b_end is None:
        return a_start <= b_start < a_end
    return a_start < b_end and b_start < a_end


class ItemSet:
    """The items of one request, in the form that comparisons need."""

    __slots__ = ("_exclusive", "_keys", "high", "low", "points", "spans")

    def __init__(self, items: Iterable[Item]) -> None:
        self.points: dict[bytes, int] = {}
        """Each point in its strongest mode."""
        self.spans: list[tuple[bytes, bytes, int]] = []
        """There are few spans: at most `LOCKED_SPANS_MAX`."""
        points = self.points
        for start, end, mode in items:
            if end is not None:
                self.spans.append((start, end, mode))
            elif points.get(start, 0) < mode:
                points[start] = mode
        self._keys = sorted(points)
        self._exclusive = [key for key in self._keys if points[key] == EXCLUSIVE]
        starts = [span_start for span_start, _, _ in self.spans] + self._keys[:1]
        ends = [span_end for _, span_end, _ in self.spans] + [key + b"\0" for key in self._keys[-1:]]
        self.low = min(starts, default=b"")
        """No item begins below it."""
        self.high = max(ends, default=b"")
        """Every item ends at or below it."""

    def conflicts(self, other: ItemSet) -> bool:
        """Whether an item of this request and one of the other overlap in conflicting modes."""
        if not (self.low < other.high and other.low < self.high):
            return False
        fewer, more = (self, other) if len(self.points) <= len(other.points) else (other, self)
        other_points = more.points
        for key, mode in fewer.points.items():
            held = other_points.get(key)
            if held is not None and (mode == EXCLUSIVE or held == EXCLUSIVE):
                return True
        return any(other._meets(start, end, span_mode) for start, end, span_mode in self.spans) or any(
            self._meets_points(start, end, span_mode) for start, end, span_mode in other.spans
        )

    def points_against(self, mode: int) -> list[bytes]:
        """The points that conflict with a lock of `mode` on them, ascending."""
        return self._keys if mode == EXCLUSIVE else self._exclusive

    def spans_against(self, mode: int) -> list[tuple[bytes, bytes, int]]:
        """The spans that conflict with a lock of `mode` in them."""
        return [span for span in self.spans if mode == EXCLUSIVE or span[2] == EXCLUSIVE]

    def _meets(self, start: bytes, end: bytes, mode: int) -> bool:
        """Whether an item conflicts with the span [start, end)."""
        overlaps = any(
            span_start < end and start < span_end for span_start, span_end, _ in self.spans_against(mode)
        )
        return overlaps or self._meets_points(start, end, mode)

    def _meets_points(self, start: bytes, end: bytes, mode: int) -> bool:
        keys = self.points_against(mode)
        at = bisect_left(keys, start)
        return at < len(keys) and keys[at] < end
