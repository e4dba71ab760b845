"""Lets periodic scans of a node's ranges run less often while all of those ranges are quiescent.

Between two scans, one round is skipped for every 100 ranges, up to 10 rounds.
"""

from __future__ import annotations

from typing import Final

from txndb.cluster.replicas.store import Store

RANGES_A_TURN: Final = 100
SKIPPED_MAX: Final = 10


class ScanBackoff:
    """Decides which rounds of one periodic scan to skip while all ranges of the node are quiescent."""

    def __init__(self) -> None:
        self._skipped = 0

    def skips(self, store: Store) -> bool:
        """Return whether this scan is skipped."""
        skip = not store.flush_loop.awake and self._skipped < min(
            len(store.slots) // RANGES_A_TURN, SKIPPED_MAX
        )
        self._skipped = self._skipped + 1 if skip else 0
        return skip

    def reset(self) -> None:
        """Make sure that the next scan runs."""
        self._skipped = SKIPPED_MAX
