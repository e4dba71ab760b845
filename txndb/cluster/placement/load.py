"""Decides which moves even out processor time, and which moves for other reasons would disturb it (rule N10).

The time that leases take and the time that replicas take are evened out separately. Their sum would mislead, because
a lease also brings work that no range is charged for: its messages, and the statements of clients that follow it.

All times are microseconds of processor time per second.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from txndb.primitives.ids import NodeId

IDLE_US_MAX: Final = 1_000
"""A range whose work takes no more than this is idle. Only counts decide where it goes."""
DIFFERENCE_US_MIN: Final = 6_000
"""The smallest difference between two nodes for which anything moves."""
GATEWAY_ALLOWANCE_US: Final = 250_000
"""A node may spend this much on leases for its own clients, however idle the others are, because requests to another
node would cost it about as much. That does not hold for groups, whose clients can follow the lease.
"""


class Level(NamedTuple):
    """How one kind of work is spread over the eligible nodes."""

    mean_us: int = 0
    least_us: int = 0

    @classmethod
    def of(cls, times_us: Sequence[int]) -> Level:
        return cls(sum(times_us) // len(times_us), min(times_us)) if times_us else cls()

    def should_move(self, moved_us: int, source_us: int, target_us: int) -> bool:
        """Return whether moving this much work would relieve a node that has clearly more than its share."""
        difference_us = source_us - target_us
        return (
            source_us > 1.1 * self.mean_us
            and difference_us > max(DIFFERENCE_US_MIN, 0.15 * self.mean_us, 1.7 * moved_us)
            and moved_us > max(IDLE_US_MAX, difference_us / 200)
        )

    def is_undisturbed_by(self, moved_us: int, source_us: int, target_us: int) -> bool:
        """Return whether work may move for the sake of counts. Under load, only idle ranges even them out."""
        is_harmless = moved_us <= IDLE_US_MAX or self.mean_us < DIFFERENCE_US_MIN
        return (is_harmless or source_us - target_us > 2 * moved_us) and self.admits(
            moved_us, source_us, target_us
        )

    def admits(self, moved_us: int, source_us: int, target_us: int) -> bool:
        """Return whether work may move for another reason, without `should_move` sending it on or back.

        The limits are somewhat lower than those of `should_move`, so that noise does not cross both.
        """
        after_us = target_us + moved_us
        difference_us = after_us - min(self.least_us, source_us - moved_us)
        return (
            moved_us <= IDLE_US_MAX
            or after_us <= 1.05 * self.mean_us
            or difference_us <= max(0.75 * DIFFERENCE_US_MIN, 1.25 * moved_us)
        )


def is_turn_of(node: NodeId, wall_us: int, node_count: int, needed_moves: int) -> bool:
    """Return whether a node may make a move in this second, to even out a difference that takes `needed_moves`.

    All leaders see the same difference between two nodes, and would together overcorrect it. So the fewer moves it
    needs, the fewer of them act in each second.
    """
    return (wall_us // 1_000_000 + node) % node_count < max(1, needed_moves)


class RangeLoad(NamedTuple):
    """The work of one range, beside that of the cluster's nodes."""

    lease_us: int = 0
    replica_us: int = 0
    main_gateway: NodeId | None = None
    group_id: int = 0
    """The group whose bucket the range is, or 0."""
    leases: Level = Level()
    replicas: Level = Level()

    @property
    def is_idle(self) -> bool:
        return self.lease_us <= IDLE_US_MAX and self.replica_us <= IDLE_US_MAX

    @property
    def gateway_allowance_us(self) -> int:
        return 0 if self.group_id else GATEWAY_ALLOWANCE_US
