"""Groups nodes by machine, so that a range's replicas are placed on different machines (rule G16).

The nodes that `txndb start --processes` runs on one machine fail together. Each of them names its machine in the last
tier of its locality. A node without that tier counts as a machine of its own.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from txndb.cluster.wire.messages import Member
from txndb.primitives.ids import NodeId

TIER: Final = "txndb.machine"
_PREFIX: Final = f"{TIER}="


def machine_of(node: NodeId, locality: tuple[str, ...]) -> str | NodeId:
    """Return a value that is equal for the nodes of one machine, and only for those."""
    return locality[-1] if locality and locality[-1].startswith(_PREFIX) else node


def machine_of_member(member: Member) -> str | NodeId:
    return machine_of(member.node, tuple(member.locality.split(",")))


def count_machines(members: Iterable[Member]) -> int:
    return len(set(map(machine_of_member, members)))
