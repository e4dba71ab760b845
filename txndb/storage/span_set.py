"""A set of keys that consists of spans."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator

Span = tuple[bytes, bytes]
"""The keys from a start to below an end."""


class SpanSet:
    """The union of some spans. Spans that overlap or touch are joined, and empty ones are ignored."""

    __slots__ = ("_bounds",)

    def __init__(self, spans: Iterable[Span] = ()) -> None:
        self._bounds: list[bytes] = []
        """The start and the end of each span, in ascending order."""
        for start, end in spans:
            self.add(start, end)

    def __bool__(self) -> bool:
        return bool(self._bounds)

    def __contains__(self, key: bytes) -> bool:
        return bisect_right(self._bounds, key) % 2 == 1

    def __iter__(self) -> Iterator[Span]:
        """Iterate over the spans in ascending order. The set may be changed meanwhile."""
        return zip(self._bounds[::2], self._bounds[1::2], strict=True)

    def add(self, start: bytes, end: bytes) -> None:
        self._assign(start, end, is_inside=True)

    def remove(self, start: bytes, end: bytes) -> None:
        self._assign(start, end, is_inside=False)

    def _assign(self, start: bytes, end: bytes, *, is_inside: bool) -> None:
        if start < end:
            low = bisect_left(self._bounds, start)
            high = bisect_right(self._bounds, end)
            # An odd position lies inside a span. A bound is needed only where membership changes.
            self._bounds[low:high] = [
                bound for bound, position in ((start, low), (end, high)) if (position % 2 == 1) != is_inside
            ]

    def gaps(self, spans: Iterable[Span], *, reverse: bool = False) -> Iterator[Span]:
        """Yield the parts of nonempty spans that are outside this set, each from its end with `reverse`."""
        bounds = self._bounds
        for start, end in spans:
            low = bisect_right(bounds, start)
            high = bisect_left(bounds, end)
            positions = range(low + low % 2, high + 1, 2)
            for position in reversed(positions) if reverse else positions:
                yield (
                    start if position == low else bounds[position - 1],
                    end if position == high else bounds[position],
                )
