"""Measures a leaseholder's load, and finds split keys that would divide it."""

from __future__ import annotations

from bisect import bisect_right
from collections import Counter
from collections.abc import Iterator
from typing import Final, NamedTuple

from txndb.ranges import api
from txndb.ranges.demand import Demand

SAMPLES_MAX: Final = 2048
SAMPLES_MIN: Final = 32
SHARE_MIN: Final = 0.25
"""The smallest share of the requests that each piece must get, divided by the number of split keys."""
CROSSING_MAX: Final = 0.1
"""The largest share of the requests that may touch several pieces: each becomes several after the split."""
CROSSING_COMMITS_MAX: Final = 0.05
"""The largest share of the commits that may touch several pieces. Such a commit takes two phases after the split, which
costs several times as much and holds its locks longer."""


class Sample(NamedTuple):
    """The lowest and the highest key of a request."""

    low: bytes
    high: bytes
    is_commit: bool


class Meter:
    """The load of one range during one term of leadership."""

    __slots__ = (
        "_divides_batches",
        "_every",
        "_read_us",
        "demand",
        "is_indivisible",
        "load",
        "requests",
        "samples",
        "since_us",
        "warm_us",
    )

    def __init__(self, now_us: int) -> None:
        self.since_us = self._read_us = now_us
        self.warm_us = now_us
        """When the range was last too busy to be merged."""
        self.requests = 0
        self.demand = Demand()
        self.load = 0
        """Requests per second, averaged over the last few seconds."""
        self.is_indivisible = False
        """Whether the range keeps its node busy, and no split key was found for it."""
        self.samples: list[Sample] | None = None
        """While a split key is sought: the sampled requests, in order of time."""
        self._every = 1
        self._divides_batches = False

    def read(self, now_us: int) -> int:
        """Bring `load` up to date. Called about once a second."""
        if self.requests or self.load:
            rate = self.requests * 1_000_000 // max(now_us - self._read_us, 500_000)
            self.load = (2 * self.load + rate) // 3
        self.demand.end_period(self.requests, now_us)
        self.requests = 0
        self._read_us = now_us
        return self.load

    def begin_sampling(self, *, divides_batches: bool = False) -> None:
        """Start sampling requests to find a split key, until `cuts` is called.

        With `divides_batches`, a request for a batch of independent statements is sampled as just one of its keys, so
        the split may divide such batches. Otherwise all its keys count, because smaller batches cost more messages and
        syncs.
        """
        self.samples = []
        self._every = 1
        self._divides_batches = divides_batches

    def sample(self, request: api.Request) -> None:
        """Record the key span of a request, if sampling is on.

        Ever fewer requests are kept as samples accumulate, so that they cover the whole period evenly.
        """
        if self.samples is None or self.requests % self._every:
            return
        if keys := _keys_of(request):
            if self._divides_batches and _is_batch(request):
                keys = [keys[len(self.samples) % len(keys)]]
            self._add(Sample(min(keys), max(keys), isinstance(request, api.OnePhase | api.Prepare)))

    def sample_keys(self, keys: list[bytes]) -> None:
        """Like `sample`, for keys that were read or locked without a request."""
        if keys and not self.requests % self._every:
            self._add(Sample(min(keys), max(keys), is_commit=False))

    def _add(self, sample: Sample) -> None:
        assert self.samples is not None
        self.samples.append(sample)
        if len(self.samples) >= SAMPLES_MAX:
            # The step is odd, or only one kind of alternating reads and commits would be seen.
            self.samples = self.samples[::3]
            self._every = self._every * 3

    def cuts(self, piece_count: int = 2) -> list[bytes]:
        """Stop sampling, and return split keys that divide the load into at most this many similar pieces.

        Keys are chosen from the earlier samples and tested on the later ones. A load that moves, such as ascending
        inserts, therefore yields no key.
        """
        samples = self.samples or []
        self.samples = None
        if len(samples) < SAMPLES_MIN:
            return []
        earlier = sorted(samples[: len(samples) // 2])
        later = samples[len(samples) // 2 :]
        commits = [sample for sample in samples if sample.is_commit]
        for cuts in _candidates(earlier, min(piece_count, len(samples) // SAMPLES_MIN * 2)):
            pieces = Counter(_piece_of(sample, cuts) for sample in later)
            smallest = min(pieces[piece] for piece in range(len(cuts) + 1))
            crossing_commits = sum(_piece_of(sample, cuts) is None for sample in commits)
            if (
                smallest >= SHARE_MIN * len(later) / len(cuts)
                and pieces[None] <= CROSSING_MAX * len(later)
                and crossing_commits <= CROSSING_COMMITS_MAX * len(commits)
            ):
                return cuts
        return []


def _candidates(ordered: list[Sample], piece_count: int) -> Iterator[list[bytes]]:
    """Yield lists of split keys, for ever fewer pieces."""
    while piece_count > 2:
        cuts = {ordered[len(ordered) * place // piece_count].low for place in range(1, piece_count)}
        if cuts := cuts - {ordered[0].low}:
            yield sorted(cuts)
        piece_count //= 2
    for tenths in (5, 6, 4, 7):
        yield [ordered[len(ordered) * tenths // 10].low]


def _piece_of(sample: Sample, cuts: list[bytes]) -> int | None:
    """Return the number of the piece that has all keys of a request, or None if they lie in several."""
    piece = bisect_right(cuts, sample.low)
    return piece if piece == bisect_right(cuts, sample.high) else None


def _is_batch(request: api.Request) -> bool:
    """Return whether a request may come from a batch of independent autocommit statements.

    A batch's locking reads are recognized by SKIP_LOCKED. `SELECT ... SKIP LOCKED` looks the same, but its commit is
    not marked as a batch, so it still counts against a split between its keys.
    """
    if isinstance(request, api.Get):
        return request.wait_policy == api.WaitPolicy.SKIP_LOCKED
    return request.is_batch if isinstance(request, api.OnePhase) else isinstance(request, api.SnapshotGet)


def _keys_of(request: api.Request) -> list[bytes]:
    if isinstance(request, api.Get | api.SnapshotGet):
        return request.keys
    if isinstance(request, api.Prefetch):
        return request.keys + request.existence_keys
    if isinstance(request, api.Scan | api.SnapshotScan):
        return list(api.bounding_span(request))
    if isinstance(request, api.OnePhase | api.Prepare):
        return [key for key, _ in (*request.writes, *request.locks)]
    return []
