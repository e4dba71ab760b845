"""Decides whether a gateway's parallel commits wait for a round before they settle (rule M9).

Rounds save log entries and syncs only if they collect several commits. They cost latency if other requests need those
commits' rows. So a gateway judges its latest commits, and uses rounds only while they are frequent and seldom hurried.
"""

from __future__ import annotations

from typing import Final

from txndb.clock import TimeSource

ROUND_US: Final = 100_000
SAMPLE_COMMITS: Final = 16
SAMPLE_US_MAX: Final = 8 * ROUND_US
"""If a sample takes longer, a round would collect fewer than two commits."""
HURRIED_MAX: Final = SAMPLE_COMMITS // 4
PAUSE_US: Final = 2_000_000
"""How long commits settle at once after too many were hurried. Nothing shows meanwhile whether they still would be."""


class Rounds:
    """The schedule of one gateway's rounds."""

    def __init__(self, time: TimeSource) -> None:
        self._time = time
        self._commit_count = 0
        self._hurried_count = 0
        self._sample_began_us = time.monotonic_us()
        self._paused_until_us = 0
        self._are_worthwhile = False

    def admit_commit(self) -> bool:
        """Count a commit, and return whether it should settle in rounds."""
        self._commit_count += 1
        if self._commit_count == SAMPLE_COMMITS:
            now_us = self._time.monotonic_us()
            self._are_worthwhile = self._paused_until_us <= now_us <= self._sample_began_us + SAMPLE_US_MAX
            self._sample_began_us = now_us
            self._commit_count = self._hurried_count = 0
        return self._are_worthwhile

    def count_hurried(self) -> None:
        self._hurried_count += 1
        if self._hurried_count > HURRIED_MAX:
            self._are_worthwhile = False
            self._paused_until_us = self._time.monotonic_us() + PAUSE_US

    def delay_s(self) -> float:
        """Return the time until the next round. All gateways choose the same times, and so share appends and syncs."""
        return (ROUND_US - self._time.wall_us() % ROUND_US) / 1e6
