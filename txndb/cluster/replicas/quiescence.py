"""While all of a node's ranges sleep, a walk over them finds little: it is made the more rarely the more they are."""

from __future__ import annotations

from typing import Final

from txndb.cluster.replicas.store import Store

RANGES_A_TURN: Final = 100
SKIPPED_MAX: Final = 10


class ScanBackoff:
    """Of one periodic walk."""

    def __init__(self) -> None:
        self._skipped = 0

    def skips(self, store: Store) -> bool:
        """Whether this turn is left out."""
        skip = not store.awake and self._skipped < min(len(store.slots) // RANGES_A_TURN, SKIPPED_MAX)
        self._skipped = self._skipped + 1 if skip else 0
        return skip

    def rouse(self) -> None:
        """The next turn is not."""
        self._skipped = SKIPPED_MAX
