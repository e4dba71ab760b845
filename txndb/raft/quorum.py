"""Quorum arithmetic, for simple and joint configurations.

Commits, elections, check-quorum and the lease all count majorities through `reached`, so that all of them honor joint
quorums (G1).
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from txndb.primitives.ids import ReplicaId
from txndb.raft.types import Config


def majority_value(values: list[int]) -> int:
    """Return the highest value that a majority of `values` (one per voter) is at or above, or -1 if the list is empty.

    For example, [3, 5, 9] gives 5. This sorts `values` in place.
    """
    if not values:
        return -1
    values.sort()
    return values[(len(values) - 1) >> 1]


def reached(config: Config, values: Mapping[ReplicaId, int]) -> int:
    """Return the highest value that a majority of the voters has reached. A joint configuration needs a majority of
    both the old and the new voters. Learners do not count.
    """
    value = majority_value([values[voter] for voter in config.voters])
    if config.outgoing:
        return min(value, majority_value([values[voter] for voter in config.outgoing]))
    return value


def holds(config: Config, is_so: Callable[[ReplicaId], bool]) -> bool:
    """Return whether `is_so` is true for a quorum of the voters."""
    return reached(config, {voter: is_so(voter) for voter in config.electorate}) > 0
