"""Pure functions that choose which replica of a range should move where, and which should lead it (G10, G11).

A set of voters is scored by its faults, worst first: replicas on nodes that are dead or leaving, replicas that share a
machine, unmet constraints, replicas that share a locality. A change must reduce them, or leave them equal and even out
counts beyond a margin. It never adds a second replica to a machine (G16). No state is held between two choices, so a
new leader continues where the old one stopped.
"""

from __future__ import annotations

import enum
from collections.abc import Mapping, Sequence
from itertools import combinations
from typing import Final, NamedTuple

import msgspec

from txndb.cluster.machines import machine_of
from txndb.cluster.policy import Zone, meets
from txndb.ids import NodeId
from txndb.raft.quorum import majority_value

NO_NODE: Final = NodeId(0)
TIERS_MAX: Final = 6
MARGIN_PERCENT: Final = 5
LOAD_MIN: Final = 200
"""Requests a second by which two nodes must differ for a lease to move because of it."""


class NodeView(msgspec.Struct):
    """A member, as placement sees it."""

    node: NodeId
    locality: tuple[str, ...] = ()
    live: bool = False
    dead: bool = False
    leaving: bool = False
    takes: bool = False
    """Whether it may be given replicas and leases."""
    receiving: bool = False
    replicas: int = 0
    leases: int = 0
    load: int = 0

    @property
    def machine(self) -> str | NodeId:
        return machine_of(self.node, self.locality)


class Reason(enum.IntEnum):
    """Why replicas change, the most urgent first."""

    REPAIR = 0
    DECOMMISSION = 1
    ZONE = 2
    MERGE = 3
    BALANCE = 4


class ReplicaChange(NamedTuple):
    """Adds a voter, removes one, or replaces one with another."""

    reason: Reason
    add: NodeId
    remove: NodeId


def penalty(voters: Sequence[NodeView], zone: Zone) -> tuple[int, ...]:
    """Score a set of voters. Lower is better."""
    unmet = sum(
        max(0, (count or len(voters)) - sum(meets(one.locality, demands) for one in voters))
        for demands, count in zone.constraints
    )
    crowding = (
        sum(
            len(a.locality) >= tiers and a.locality[:tiers] == b.locality[:tiers]
            for a, b in combinations(voters, 2)
        )
        for tiers in range(1, TIERS_MAX + 1)
    )
    sharing = len(voters) - len({one.machine for one in voters})
    return (sum(one.dead for one in voters), sum(one.leaving for one in voters), sharing, unmet, *crowding)


def fits(new: NodeView, staying: Sequence[NodeView]) -> bool:
    """Return whether a node may hold a replica beside these (G16)."""
    return all(one.machine != new.machine for one in staying)


def is_uneven(more: int, fewer: int) -> bool:
    """Return whether moving one replica or lease is worthwhile. The move must not reverse the difference."""
    return more - fewer >= max(2, more * MARGIN_PERCENT // 100)


def choose_change(
    voters: Sequence[NodeView], others: Sequence[NodeView], zone: Zone, *, balance: bool
) -> ReplicaChange | None:
    """The next step for a range with these voters; `others` are the nodes that might be added."""
    if not _has_quorum(voters):
        return None
    able = [one for one in _best_of_each_locality(others) if zone.admits(one.locality)]
    if len(voters) > zone.num_replicas:
        out = min(
            voters, key=lambda one: (one.live, penalty(_other_voters(voters, one), zone), -one.replicas)
        )
        return ReplicaChange(Reason.ZONE, NO_NODE, out.node)
    addable = [one for one in able if fits(one, voters)]
    if addable and len(voters) < zone.num_replicas and not any(one.dead for one in voters):
        best = min(addable, key=lambda one: (penalty([*voters, one], zone), one.replicas))
        return ReplicaChange(Reason.REPAIR, best.node, NO_NODE)
    return _choose_swap(voters, able, zone, balance)


def _best_of_each_locality(nodes: Sequence[NodeView]) -> list[NodeView]:
    """Return the emptiest node of each locality that takes replicas. One that is receiving a replica comes last, so
    that many leaders do not queue at the same node. Among equals the first wins."""
    best: dict[tuple[str, ...], NodeView] = {}
    for one in sorted((one for one in nodes if one.takes), key=lambda one: (one.receiving, one.replicas)):
        best.setdefault(one.locality, one)
    return list(best.values())


def _choose_swap(
    voters: Sequence[NodeView], able: Sequence[NodeView], zone: Zone, balance: bool
) -> ReplicaChange | None:
    def after(swap: tuple[NodeView, NodeView]) -> tuple[tuple[int, ...], bool, int]:
        out, new = swap
        return penalty([*_other_voters(voters, out), new], zone), new.receiving, new.replicas - out.replicas

    swaps = [(out, new) for out in voters for new in able if fits(new, _other_voters(voters, out))]
    if not swaps:
        return None
    out, new = min(swaps, key=after)
    if out.dead or out.leaving:
        return ReplicaChange(Reason.REPAIR if out.dead else Reason.DECOMMISSION, new.node, out.node)
    if not all(one.live for one in voters):
        return None  # a silent node may be back in a moment (G10)
    before = penalty(voters, zone)
    then = after((out, new))[0]
    if then < before:
        return ReplicaChange(Reason.ZONE, new.node, out.node)
    if balance and then == before and is_uneven(out.replicas, new.replicas):
        return ReplicaChange(Reason.BALANCE, new.node, out.node)
    return None


def change_towards(
    voters: Sequence[NodeView], wanted: Sequence[NodeView], leader: NodeId
) -> ReplicaChange | None:
    """Return the next step towards exactly these nodes. The leader moves last, as its successor must start over."""
    new = [one for one in wanted if one not in voters]
    out = sorted((one for one in voters if one not in wanted), key=lambda one: one.node == leader)
    swaps = [(old, one) for old in out for one in new if fits(one, _other_voters(voters, old))]
    if not swaps or not all(one.takes for one in wanted):
        return None
    return ReplicaChange(Reason.MERGE, swaps[0][1].node, swaps[0][0].node)


def choose_leader(
    me: NodeView, others: Sequence[NodeView], zone: Zone, load: int, *, balance: bool
) -> NodeView | None:
    """Choose the voter that should take over the lease of a range with this load, if any."""

    def rank(one: NodeView) -> int:
        preferred = (
            place for place, demands in enumerate(zone.lease_preferences) if meets(one.locality, demands)
        )
        return next(preferred, len(zone.lease_preferences))

    able = sorted((one for one in others if one.takes), key=lambda one: (rank(one), one.leases, one.load))
    if able and (not me.takes or rank(able[0]) < rank(me)):
        return able[0]
    for one in able if balance else ():
        if rank(one) == rank(me):
            if is_uneven(me.leases, one.leases) and not _should_shed(one.load + load, me.load - load, load):
                return one
            if one.leases <= me.leases and _should_shed(me.load, one.load, load):
                return one
    return None


def _should_shed(mine: int, theirs: int, load: int) -> bool:
    """Whether a node is much busier than another, and moving this load takes a good part of the difference away."""
    difference = mine - theirs
    return difference > max(LOAD_MIN, mine * 3 // 5) and difference // 20 < load < difference * 2 // 3


def _other_voters(voters: Sequence[NodeView], out: NodeView) -> list[NodeView]:
    return [one for one in voters if one is not out]


def _has_quorum(voters: Sequence[NodeView]) -> bool:
    return majority_value([one.live for one in voters]) > 0


def views_of(nodes: Sequence[NodeId], views: Mapping[NodeId, NodeView]) -> list[NodeView]:
    """Return the views of these nodes, with an empty view for a node that is not known yet."""
    return [views.get(node) or NodeView(node) for node in nodes]
