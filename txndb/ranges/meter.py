"""How much a leaseholder is asked, and where a cut would halve that."""

from __future__ import annotations

from typing import Final

from txndb.ranges import api

SAMPLES_MAX: Final = 1024
SAMPLES_MIN: Final = 32
SHARE_MIN: Final = 0.25
"""Of the requests, on each side of a cut."""
CROSSING_MAX: Final = 0.1
"""Of the requests, on both sides: such a commit takes two phases afterwards."""


class Meter:
    """Of one term of leadership."""

    __slots__ = ("_every", "_read_us", "load", "requests", "samples", "since_us", "warm_us")

    def __init__(self, now_us: int) -> None:
        self.since_us = self._read_us = now_us
        self.warm_us = now_us
        """When the range was last too busy to be merged."""
        self.requests = 0
        self.load = 0
        """Requests a second, over the last few."""
        self.samples: list[tuple[bytes, bytes]] | None = None
        """While a cut is looked for: the lowest and highest keys of some requests, in order of time."""
        self._every = 1

    def read(self, now_us: int) -> int:
        """Bring `load` up to date. Called about once a second."""
        if self.requests or self.load:
            rate = self.requests * 1_000_000 // max(now_us - self._read_us, 500_000)
            self.load = (2 * self.load + rate) // 3
        self.requests, self._read_us = 0, now_us
        return self.load

    def begin_sampling(self) -> None:
        """Until `cut` is asked for."""
        self.samples, self._every = [], 1

    def sample(self, request: api.Request) -> None:
        """Ever fewer are kept, so that they cover the whole time."""
        if self.samples is None or self.requests % self._every:
            return
        if keys := _keys_of(request):
            self.samples.append((min(keys), max(keys)))
        if len(self.samples) >= SAMPLES_MAX:
            # An odd step, or of alternating reads and commits one kind only would be seen.
            self.samples, self._every = self.samples[::3], self._every * 3

    def cut(self) -> bytes | None:
        """The key that halves the load, if there is one. It is chosen by the earlier samples and tried on the later
        ones: load that moves on, as that of ascending keys does, is halved nowhere."""
        samples, self.samples = self.samples or [], None
        if len(samples) < SAMPLES_MIN:
            return None
        earlier, later = sorted(samples[: len(samples) // 2]), samples[len(samples) // 2 :]
        for tenths in (5, 6, 4, 7):
            cut = earlier[len(earlier) * tenths // 10][0]
            left = sum(high < cut for _, high in later) / len(later)
            right = sum(low >= cut for low, _ in later) / len(later)
            if min(left, right) >= SHARE_MIN and 1 - left - right <= CROSSING_MAX:
                return cut
        return None


def _keys_of(request: api.Request) -> list[bytes]:
    if isinstance(request, api.Get | api.SnapshotGet):
        return request.keys
    if isinstance(request, api.Scan | api.SnapshotScan):
        return [request.start, request.end]
    if isinstance(request, api.OnePhase | api.Prepare):
        return [key for key, _ in (*request.writes, *request.locks)]
    return []
