"""Explains what a node is waiting for before it is ready, with the operator's next step.

The texts name nodes by id and never by address, because the health checks need no login.
"""

from __future__ import annotations

import enum
from collections.abc import Iterable, Sequence
from typing import Final

from txndb.cluster.machines import machine_of_member
from txndb.cluster.wire.messages import Member
from txndb.primitives.ids import NodeId

OPENING: Final = (
    "it is opening its data directory and replaying its log. Wait, because a restart begins that again"
)
FOUNDING: Final = "it is creating a new cluster. If this lasts, check its disk and the load on its machine"
JOINING: Final = (
    "it has not joined a cluster yet. Check that the nodes in --join are running and can be reached, and that "
    "one node of a new cluster has --init; the log has the reason for each address"
)
DISK_FULL: Final = "the disk is full. Free some space on it, or enlarge it"


class StartStep(enum.Enum):
    """The waits of a member that starts, in order. Each value explains the wait if no other cause is known."""

    CHECKING_HOST = (
        "it is comparing its host and its clock with those of the other members. If its data directory was moved "
        "to another machine, start the other members, and run a time daemon on each machine"
    )
    FINDING_RANGE_1 = (
        "range 1, which locates all data, has no leaseholder that answers: its replicas are electing one or "
        "applying their logs. If this lasts, see /healthz and the log of the other members"
    )
    CHECKING_CLOCK = "it is checking its clock. If this lasts, check the time daemon"
    READING_CATALOG = (
        "it cannot read the catalog yet. If this lasts, see /healthz and the log of the other members"
    )


def name_nodes(nodes: Iterable[NodeId]) -> str:
    return ", ".join(f"node {node}" for node in sorted(nodes))


def no_quorum(away: Iterable[NodeId]) -> str:
    return (
        f"the catalog's range has no quorum, because there is no answer from {name_nodes(away)}. Start those nodes, "
        "or repair the network. If they are lost for good, restore a backup or see `txndb node recover --help`"
    )


def replaced_members(node: NodeId, members: Sequence[Member]) -> set[NodeId]:
    """Return the members whose addresses were taken over by newer nodes on the machine of `node`.

    A node that has lost its disk joins again at its old address, but with a new id.
    """
    machines = {machine_of_member(member) for member in members if member.node == node}
    newest = {
        member.address: member.node
        for member in sorted(members, key=lambda member: member.node)
        if member.address and machine_of_member(member) in machines
    }
    return {member.node for member in members if member.node < newest.get(member.address, 0)}
