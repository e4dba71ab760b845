"""Limits how many ranges of a node resolve the parts of one large transaction at a time.

A resolve command is tiny, but applying it writes a whole part. If a hundred ranges did so at once, every replica would
miss its heartbeats.
"""

from __future__ import annotations

from typing import Final

from txndb.primitives.ids import AttemptId, RangeId

RANGES_MAX: Final = 2
AWAITED_RANGES_MAX: Final = 3
"""A range in which requests wait for locks gets an extra turn, so that they need not wait for all other ranges."""
TURN_US: Final = 1_000_000
"""A range loses its turn if it resolves no part for this long, for example because it has lost its quorum."""
POLL_US: Final = 50_000
SLOW_ENTRIES_MAX: Final = 2
"""The most log entries that a replica with large parts applies at once."""
LARGE_PART_BYTES: Final = 32 * 1024
"""Smaller parts are resolved without a turn."""


class ResolvePacer:
    """The turns of one node's leaseholders."""

    def __init__(self) -> None:
        self._turn_ends_us: dict[tuple[AttemptId, RangeId], int] = {}

    def try_turn(
        self, attempt: AttemptId, range_id: RangeId, now_us: int, *, is_awaited: bool = False
    ) -> bool:
        """Start or extend a range's turn, and return whether it has one."""
        turns = {turn: end_us for turn, end_us in self._turn_ends_us.items() if end_us > now_us}
        self._turn_ends_us = turns
        ranges_max = AWAITED_RANGES_MAX if is_awaited else RANGES_MAX
        if (attempt, range_id) not in turns and sum(other == attempt for other, _ in turns) >= ranges_max:
            return False
        turns[attempt, range_id] = now_us + TURN_US
        return True

    def end_turn(self, attempt: AttemptId, range_id: RangeId) -> None:
        self._turn_ends_us.pop((attempt, range_id), None)
