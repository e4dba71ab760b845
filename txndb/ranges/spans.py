"""The key spans that one transaction has locked in a range, sorted for binary search.

A transaction may hold a million spans, and every request of another transaction is compared with them while the
leaseholder does nothing else. So for each mode, only spans that lie in no other are stored: their starts ascend, and so
do their ends. The only span that can cover a key, or overlap a span, is then the last one that begins before it.

Invariant: the results equal those of checking every span ever added, including empty and reversed ones.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator

from txndb.ranges.lockitems import ItemSet


class HeldSpans:
    """The key spans [start, end) that one transaction has locked, grouped by lock mode."""

    __slots__ = ("_by_mode",)

    def __init__(self, spans: Iterable[tuple[bytes, bytes, int]] = ()) -> None:
        self._by_mode: dict[int, tuple[list[bytes], list[bytes]]] = {}
        """For each lock mode in use, the list of span starts and the list of span ends. Both strictly ascend."""
        for start, end, mode in spans:
            self.add(start, end, mode)

    def __len__(self) -> int:
        return sum(len(starts) for starts, _ in self._by_mode.values())

    def __iter__(self) -> Iterator[tuple[bytes, bytes, int]]:
        for mode, (starts, ends) in self._by_mode.items():
            for start, end in zip(starts, ends, strict=True):
                yield start, end, mode

    def add(self, start: bytes, end: bytes, mode: int) -> None:
        if self.covers(start, end, mode):
            return
        starts, ends = self._by_mode.setdefault(mode, ([], []))
        low = bisect_left(starts, start)
        high = max(low, bisect_right(ends, end))  # The spans from `low` to `high` lie inside the new one.
        starts[low:high] = [start]
        ends[low:high] = [end]

    def remove(self, start: bytes, end: bytes, mode: int) -> None:
        """Release the locks of `mode` on [start, end). The parts of a span that lie outside it stay locked."""
        starts, ends = self._by_mode.get(mode, ([], []))
        low = bisect_right(ends, start)
        high = bisect_left(starts, end)
        if low >= high:
            return
        first = starts[low]
        last = ends[high - 1]
        del starts[low:high], ends[low:high]
        if not starts:
            del self._by_mode[mode]
        for left in ((first, start), (end, last)):
            if left[0] < left[1]:
                self.add(*left, mode)

    def parts_in(self, start: bytes, end: bytes, mode: int) -> list[tuple[bytes, bytes]]:
        """Return those parts of the spans of `mode` that lie in [start, end)."""
        starts, ends = self._by_mode.get(mode, ([], []))
        low = bisect_right(ends, start)
        high = bisect_left(starts, end)
        return [(max(starts[at], start), min(ends[at], end)) for at in range(low, high)]

    def has(self, mode: int) -> bool:
        """Whether any span of `mode` is held."""
        return mode in self._by_mode

    def cut_below(self, end: bytes) -> None:
        """Release everything below `end`."""
        for mode, (starts, ends) in list(self._by_mode.items()):
            released = bisect_right(ends, end)
            begun = bisect_right(starts, end)
            if begun > released:  # several reach beyond `end`, the last of them farthest
                released = begun - 1
                starts[released] = end
            del starts[:released], ends[:released]
            if not starts:
                del self._by_mode[mode]

    def covers(self, start: bytes, end: bytes | None, mode: int) -> bool:
        """Whether one span of `mode` holds the point `start`, or the whole span [start, end)."""
        held = self._by_mode.get(mode)
        if held is None:
            return False
        starts, ends = held
        at = bisect_right(starts, start)
        return at > 0 and (ends[at - 1] > start if end is None else ends[at - 1] >= end)

    def end_around(self, key: bytes, mode: int) -> bytes:
        """Return the end of the span of `mode` that holds the key, or b"" if there is none."""
        held = self._by_mode.get(mode)
        if held is None:
            return b""
        starts, ends = held
        at = bisect_right(starts, key)
        return ends[at - 1] if at > 0 and ends[at - 1] > key else b""

    def uncovered(self, keys: Iterable[bytes], mode: int) -> list[bytes]:
        """Return, in ascending order, the keys that lie in no span of `mode`."""
        ordered = sorted(keys)
        starts, ends = self._by_mode.get(mode, ([], []))
        outside: list[bytes] = []
        position = 0
        while position < len(ordered):
            number = bisect_right(ends, ordered[position])
            if number == len(ends):
                break
            outside += ordered[position : bisect_left(ordered, starts[number], position)]
            position = bisect_left(ordered, max(starts[number], ends[number]), position)
        return outside + ordered[position:]

    def meets(self, start: bytes, end: bytes | None, mode: int) -> bool:
        """Whether a span of `mode` holds the point `start`, or overlaps the span [start, end)."""
        held = self._by_mode.get(mode)
        if held is None:
            return False
        starts, ends = held
        at = bisect_right(starts, start) if end is None else bisect_left(starts, end)
        return at > 0 and ends[at - 1] > start

    def first_conflict(self, wanted: ItemSet, mode: int) -> bytes | None:
        """Return the start of a key or span in `wanted` that conflicts with a held span of `mode`, or None.

        The search skips ahead in the wanted keys and the held spans alternately, so it takes at most as many steps as
        the smaller of the two has elements.
        """
        held = self._by_mode.get(mode)
        if held is None:
            return None
        starts, ends = held
        if not (starts[0] < wanted.high and wanted.low < ends[-1]):
            return None
        for start, end, _ in wanted.spans_against(mode):
            if self.meets(start, end, mode):
                return start
        keys = wanted.points_against(mode)
        at = 0
        number = bisect_right(ends, wanted.low)
        while number < len(starts):
            at = bisect_left(keys, starts[number], at)
            if at == len(keys):
                return None
            if keys[at] < ends[number]:
                return keys[at]
            number = bisect_right(ends, keys[at], number)
        return None
