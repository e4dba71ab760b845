"""Nodes that are processes of one machine (`txndb start --processes`). They fail together, so they count as one place
for a replica (rule G16). Each names its machine in the last tier of its locality. Any other node counts as a machine.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from txndb.cluster.wire.messages import Member
from txndb.ids import NodeId

TIER: Final = "txndb.machine"
_PREFIX: Final = f"{TIER}="


def machine_of(node: NodeId, locality: tuple[str, ...]) -> str | NodeId:
    """Return a value that is equal for the nodes of one machine, and only for those."""
    return locality[-1] if locality and locality[-1].startswith(_PREFIX) else node


def machine_of_member(member: Member) -> str | NodeId:
    return machine_of(member.node, tuple(member.locality.split(",")))


def count_machines(members: Iterable[Member]) -> int:
    return len(set(map(machine_of_member, members)))
