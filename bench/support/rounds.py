"""Compares systems in short rounds, on a machine whose speed varies.

Figures are divided only within a round, so whatever slows the machine for a while cancels out.
"""

from __future__ import annotations

import argparse
import math
from collections.abc import Callable, Iterable, Sequence
from itertools import chain
from statistics import fmean, geometric_mean, stdev
from typing import NamedTuple, TypeVar

Side = TypeVar("Side")
Result = TypeVar("Result")

STUDENT_95 = {1: 12.71, 2: 4.30, 3: 3.18, 4: 2.78, 5: 2.57, 6: 2.45, 7: 2.36, 9: 2.26, 14: 2.14, 29: 2.05}
"""Student's t for an interval of 95 %, by the degrees of freedom. The next lower entry stands in for a missing one."""


class Ratio(NamedTuple):
    """A geometric mean, with its 95 % confidence interval. That of a single round is unbounded."""

    mean: float
    low: float
    high: float

    def __format__(self, spec: str) -> str:
        if math.isinf(self.high):
            return format(self.mean, spec)
        return f"{self.mean:{spec}} ({self.low:{spec}} to {self.high:{spec}})"


def positive(text: str) -> int:
    """Parse an option that counts something, such as rounds."""
    if int(text) < 1:
        raise argparse.ArgumentTypeError("must be at least 1")
    return int(text)


def in_turn(sides: Sequence[Side], turn: int) -> Sequence[Side]:
    """Return the order of a round. Every other one runs backward, so that a drift favours no side."""
    return sides[::-1] if turn % 2 else sides


def alternate(
    sides: Sequence[Side], rounds: int, measure: Callable[[Side, int], Result]
) -> list[list[Result]]:
    """Call `measure` with each side and the number of each round, and return the results of each side."""
    results: list[list[Result]] = [[] for _ in sides]
    for turn in range(rounds):
        for position in in_turn(range(len(sides)), turn):
            results[position].append(measure(sides[position], turn))
    return results


def ratio_of(ours: Sequence[float], theirs: Sequence[float]) -> Ratio:
    """Compare the figures that two sides had in the same rounds."""
    if 0 in ours or 0 in theirs:  # A round without any commit has no logarithm.
        return Ratio(sum(ours) / sum(theirs) if any(theirs) else math.nan, 0, math.inf)
    return ratio_over_starts([[one / other for one, other in zip(ours, theirs, strict=True)]])


def mean_ratio_of(pairs: Iterable[Sequence[Sequence[float]]]) -> Ratio:
    """Return the geometric mean over several workloads, each with the figures of both sides in as many rounds."""
    ours, theirs = (list(map(geometric_mean, zip(*side, strict=True))) for side in zip(*pairs, strict=True))
    return ratio_of(ours, theirs)


def ratio_over_starts(starts: Sequence[Sequence[float]]) -> Ratio:
    """Combine the ratios of rounds, which are grouped by the start of their servers.

    Two servers may differ for as long as they live, so the spread between starts counts if its interval is wider.
    """
    logs_by_start = [list(map(math.log, ratios)) for ratios in starts]
    logs = list(chain.from_iterable(logs_by_start))
    margin = _margin(logs)
    if len(starts) > 1:
        margin = max(margin, _margin(list(map(fmean, logs_by_start))))
    mean = fmean(logs)
    return Ratio(math.exp(mean), math.exp(mean - margin), math.exp(mean + margin))


def _margin(values: Sequence[float]) -> float:
    if len(values) < 2:
        return math.inf
    student = STUDENT_95[max(degrees for degrees in STUDENT_95 if degrees < len(values))]
    return student * stdev(values) / math.sqrt(len(values))
