"""The *items* of a lock request, each a single key (point) or a span with a lock mode, and their conflict checks.

One page of a scan that locks its rows asks for a span and up to 4096 keys. Comparing two such requests item by item
would take 16 million steps, longer than a lease lasts. So each request is indexed once as an `ItemSet`. Two sets are
compared by their overall bounds, by their common keys, and by a binary search for each span in the other's sorted keys.

Invariant: `ItemSet.conflicts` is true exactly if `items_conflict` is true for some pair of items.

Items have no owner. The lock table ensures that a request does not conflict with its own transaction's locks.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Container, Iterable, Sequence
from itertools import islice
from operator import lt
from typing import Final

# Lock modes are plain integers. A dictionary of a million enum members would be scanned by Python's garbage collector.
SHARED: Final = 1
EXCLUSIVE: Final = 2

Item = tuple[bytes, bytes | None, int]
"""(key, None, mode) for a point, (start, end, mode) for a span."""

RUN_MIN: Final = 64
"""The fewest consecutive keys that are locked as one span. Fewer are locked one by one, which is faster to look up."""


def existence_key_of(key: bytes) -> bytes:
    """Return the key directly after the key of a row or a unique index entry. No value is ever stored there.

    A lock on the existence key protects the existence of the key, whereas a lock on the key itself protects its value.
    Foreign keys and FOR KEY SHARE lock the existence key shared. DELETE, FOR UPDATE and changes of a key lock it
    exclusively."""
    return key + b"\0"


def is_existence_key_of_any(key: bytes, others: Container[bytes]) -> bool:
    """Whether `key` is the existence key of one of the other keys."""
    return key.endswith(b"\0") and key[:-1] in others


def group_with_existence_keys(keys: Iterable[bytes]) -> list[list[bytes]]:
    """Group each key with its existence key (see `existence_key_of`), if that comes next in `keys`.

    The two keys of such a pair must be locked together or not at all.
    """
    groups: list[list[bytes]] = []
    for key in keys:
        if groups and key == existence_key_of(groups[-1][0]):
            groups[-1].append(key)
        else:
            groups.append([key])
    return groups


def without_existence_keys(keys: Iterable[bytes]) -> list[bytes]:
    """Return `keys` without the existence keys (see `existence_key_of`) that directly follow their row's key."""
    rows: list[bytes] = []
    existence_key = None
    for key in keys:
        if key != existence_key:
            rows.append(key)
            existence_key = key + b"\0"
    return rows


def items_of_keys(keys: Sequence[bytes], mode: int) -> list[Item]:
    """Return the locks to request for these keys: one per key, or a single span for many consecutive keys.

    Bulk loads write consecutive keys, and half a million single-key locks would take a second to release. Keys also
    count as consecutive if each is followed by its existence key (see `existence_key_of`), as in a bulk DELETE.
    """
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
    """Whether two locks, each on a key or a span, overlap while at least one of them is exclusive."""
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
    """The keys and spans of one lock request, sorted and indexed so that conflicts between requests are
    found quickly.
    """

    __slots__ = ("_exclusive", "_keys", "high", "low", "points", "spans")

    def __init__(self, items: Iterable[Item]) -> None:
        self.points: dict[bytes, int] = {}
        """Each single key, with the strongest mode in which it is requested."""
        self.spans: list[tuple[bytes, bytes, int]] = []
        """The requested spans as (start, end, mode). There are at most `LOCKED_SPANS_MAX`, so a list suffices."""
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
        """The lowest key that the request covers."""
        self.high = max(ends, default=b"")
        """The exclusive upper bound of the keys that the request covers."""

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
        return any(other.meets(start, end, span_mode) for start, end, span_mode in self.spans) or any(
            self._meets_points(start, end, span_mode) for start, end, span_mode in other.spans
        )

    def points_against(self, mode: int) -> list[bytes]:
        """Return, in ascending order, the request's single keys that would conflict with another's lock in `mode`."""
        return self._keys if mode == EXCLUSIVE else self._exclusive

    def spans_against(self, mode: int) -> list[tuple[bytes, bytes, int]]:
        """Return the request's spans that would conflict with an overlapping lock in `mode`."""
        return [span for span in self.spans if mode == EXCLUSIVE or span[2] == EXCLUSIVE]

    def meets(self, start: bytes, end: bytes, mode: int) -> bool:
        """Whether any of the request's keys or spans conflicts with a lock of `mode` on [start, end)."""
        overlaps = any(
            span_start < end and start < span_end for span_start, span_end, _ in self.spans_against(mode)
        )
        return overlaps or self._meets_points(start, end, mode)

    def _meets_points(self, start: bytes, end: bytes, mode: int) -> bool:
        keys = self.points_against(mode)
        at = bisect_left(keys, start)
        return at < len(keys) and keys[at] < end
