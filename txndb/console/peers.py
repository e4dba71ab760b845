"""Names the nodes whose data is missing from a console page."""

from __future__ import annotations

from collections.abc import Container, Iterable
from typing import Final

from txndb.cluster.node import Node
from txndb.cluster.policy import DecommissionStage
from txndb.cluster.wire.messages import Member
from txndb.console.markup import Html, tag

_NAMED_MAX: Final = 8


def nodes_text(nodes: Iterable[int]) -> str:
    """Name some nodes, as in "nodes 1, 2"."""
    ids = sorted(nodes)
    more = f" and {len(ids) - _NAMED_MAX} more" if len(ids) > _NAMED_MAX else ""
    return f"node{'s' * (len(ids) != 1)} {', '.join(map(str, ids[:_NAMED_MAX]))}{more}"


def members_of(node: Node) -> list[Member]:
    """Return the members that are not decommissioned, by id."""
    members = (one for one in node.all_members() if node.policy.stage(one.node) < DecommissionStage.REFUSED)
    return sorted(members, key=lambda one: one.node)


def missing_notice(node: Node, answered: Container[int], what: str) -> Html:
    """Return a notice that lists the members that have not answered, if any. `what` names their data."""
    if silent := [member.node for member in members_of(node) if member.node not in answered]:
        return tag("p", f"Missing: the {what} of {nodes_text(silent)} (no answer).", class_="notice")
    return Html()
