"""Quorum arithmetic. Commits, votes, pre-votes, check-quorum, the lease and vote refusal all use `reached` (G1)."""

from __future__ import annotations

from collections.abc import Callable, Mapping

from txndb.ids import ReplicaId
from txndb.raft.types import Config


def majority_value(values: list[int]) -> int:
    """Return the highest value that a majority reaches, given one per voter, or -1 for none. Sorts `values`."""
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
