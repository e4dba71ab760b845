"""A histogram of durations, and its samples in a node's metrics."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable
from functools import cache
from itertools import accumulate
from typing import Final

from txndb.primitives.metric_labels import labeled

EXPORTED_BOUNDS_US: Final = (
    *(step * 10**power for power in range(5) for step in (100, 250, 500)),
    10_000_000,
    30_000_000,
    60_000_000,
)
"""The upper bounds of the buckets that Prometheus gets, from 100 µs to a minute."""


@cache
def _bucket_keys(name: str) -> list[str]:
    bounds = [*(str(bound_us / 1e6) for bound_us in EXPORTED_BOUNDS_US), "+Inf"]
    return [labeled(f"{name}_bucket", le=bound) for bound in bounds]


class Histogram:
    """Counts durations in buckets, each of which includes its upper bound.

    `further_bounds_us` divide the exported buckets, for a reader that needs more precision.
    """

    __slots__ = ("_bounds_us", "_counts", "total_us")

    def __init__(self, further_bounds_us: Iterable[int] = ()) -> None:
        self._bounds_us = sorted({*EXPORTED_BOUNDS_US, *further_bounds_us})
        self._counts = [0] * (len(self._bounds_us) + 1)
        self.total_us = 0

    def observe(self, duration_us: int, count: int = 1) -> None:
        self._counts[bisect_left(self._bounds_us, duration_us)] += count
        self.total_us += count * duration_us

    @property
    def count(self) -> int:
        return sum(self._counts)

    def cumulative_counts(self, bounds_us: Iterable[int]) -> list[int]:
        """Return the number of durations up to each of some of this histogram's bounds, and then the number of all."""
        totals = list(accumulate(self._counts))
        return [*(totals[bisect_left(self._bounds_us, bound_us)] for bound_us in bounds_us), totals[-1]]

    def samples(self, name: str) -> dict[str, float]:
        """Return the samples of a Prometheus histogram, in seconds."""
        counts = self.cumulative_counts(EXPORTED_BOUNDS_US)
        return {
            **dict(zip(_bucket_keys(name), counts, strict=True)),
            f"{name}_count": counts[-1],
            f"{name}_sum": self.total_us / 1e6,
        }
