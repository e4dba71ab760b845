"""Decides which replica moves the nodes' disks call for, and which they allow (G11).

While disks are mostly empty, replicas are balanced by their number, which spreads the load. A node whose disk is
`SHED_FULLNESS` full gives replicas to nodes that are markedly emptier, so that disks of different sizes fill together.

No move for balance leaves its target both above `ROOMY_FULLNESS` and fuller than its source. The two kinds of moves
therefore never undo each other.
"""

from __future__ import annotations

from typing import Final

import msgspec

ROOMY_FULLNESS: Final = 0.4
SHED_FULLNESS: Final = 0.5
MARGIN: Final = 0.1
"""Smaller differences in fullness cause no move, because the space of a removed replica is not returned at once."""


class DiskUse(msgspec.Struct, frozen=True):
    """The size of a node's data, and the space that is left for more. Both are 0 if they are unknown."""

    stored_bytes: int = 0
    free_bytes: int = 0

    def fullness(self, added_bytes: int = 0) -> float:
        """Return the share of its space that the node would use with `added_bytes` more, or 0 if that is unknown."""
        capacity_bytes = self.stored_bytes + self.free_bytes
        return (self.stored_bytes + added_bytes) / capacity_bytes if capacity_bytes else 0.0

    def pressure(self, added_bytes: int = 0) -> float:
        """Return a sort key for choosing among nodes, which is the same for all that have plenty of room."""
        return max(self.fullness(added_bytes), ROOMY_FULLNESS)


def allows_move(source: DiskUse, target: DiskUse, range_bytes: int) -> bool:
    """Return whether a range of this size may move for the sake of balance."""
    return target.fullness(range_bytes) <= source.pressure(-range_bytes)


def needs_move(source: DiskUse, target: DiskUse, range_bytes: int, source_replicas: int) -> bool:
    """Return whether moving a range would relieve a filling disk. One far below the node's mean size would not."""
    return (
        source.fullness() >= max(SHED_FULLNESS, target.fullness() + MARGIN)
        and 4 * range_bytes * source_replicas >= source.stored_bytes
    )
