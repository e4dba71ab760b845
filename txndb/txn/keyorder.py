"""Lists the keys that a transaction writes in order, without ever sorting all of them at once.

A bulk load writes a million keys, and sorting them in one call would block the node for a second. So the keys are kept
in sorted runs of a few thousand. To find the keys of a span, each run is searched. To list all keys, the runs are
merged one chunk at a time, with the chunk boundaries chosen from a sample of each run.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import Final

RUN_KEYS: Final = 8192
SAMPLE_EVERY: Final = 64
PIECE_SAMPLES: Final = 128
"""The number of sampled keys per list that `KeyOrder.pieces` yields, which makes a list about `RUN_KEYS` long."""


class KeyOrder:
    """A set of keys in sorted runs. A key may occur in several runs."""

    __slots__ = ("_is_open_run_sorted", "_open_run", "_runs")

    def __init__(self) -> None:
        self._runs: list[Sequence[bytes]] = []
        """The full, sorted runs of keys. They are tuples, because Python's garbage collector scans lists repeatedly."""
        self._open_run: list[bytes] = []
        self._is_open_run_sorted = True

    def add(self, key: bytes) -> None:
        """Add a key. Duplicates are allowed."""
        self._open_run.append(key)
        self._is_open_run_sorted = False
        if len(self._open_run) >= RUN_KEYS:
            self._open_run.sort()
            self._runs.append(tuple(self._open_run))
            self._open_run = []

    def _sorted_runs(self) -> list[Sequence[bytes]]:
        if not self._is_open_run_sorted:
            self._open_run.sort()
            self._is_open_run_sorted = True
        return [*self._runs, self._open_run]

    def between(self, low: bytes, high: bytes) -> list[bytes]:
        """Return the keys in [low, high), ascending and without duplicates."""
        keys: list[bytes] = []
        for run in self._sorted_runs():
            keys += run[bisect_left(run, low) : bisect_left(run, high)]
        return _ascending(keys)

    def pieces(self) -> Iterator[list[bytes]]:
        """Yield all keys, ascending and without duplicates, in pieces of some thousands."""
        runs = [run for run in self._sorted_runs() if run]
        samples = sorted(key for run in runs for key in run[SAMPLE_EVERY - 1 :: SAMPLE_EVERY])
        positions = [0] * len(runs)
        for cut in (*samples[PIECE_SAMPLES - 1 :: PIECE_SAMPLES], None):
            piece: list[bytes] = []
            for number, run in enumerate(runs):
                first = positions[number]
                last = positions[number] = len(run) if cut is None else bisect_right(run, cut, first)
                piece += run[first:last]
            if piece:
                yield _ascending(piece)


def _ascending(keys: list[bytes]) -> list[bytes]:
    keys.sort()
    if any(a == b for a, b in pairwise(keys)):
        return list(dict.fromkeys(keys))
    return keys
