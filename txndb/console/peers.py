"""Collects data for a console page from all nodes, and keeps track of the nodes that did not reply.

Nodes that are known to be unresponsive are not asked. So only a node that has just stopped can delay a page, and at
most by the timeout of one request between nodes.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, Generic, NamedTuple, TypeVar

from txndb.cluster.node import Node
from txndb.cluster.policy import DecommissionStage
from txndb.cluster.wire.messages import Member
from txndb.console.markup import Html, tag
from txndb.primitives.ids import NodeId
from txndb.txn.gather import gather

T = TypeVar("T")
_NAMED_MAX: Final = 8


class Answers(NamedTuple, Generic[T]):
    """The replies to a request that was sent to all nodes, and the nodes that did not reply."""

    by_node: dict[NodeId, T]
    silent: list[NodeId]

    def notice(self, what: str) -> Html:
        """Return an HTML notice that lists the nodes whose data is missing from the page, if any. `what` names the
        data.
        """
        if not self.silent:
            return Html()
        return tag("p", f"Missing: the {what} of {nodes_text(self.silent)} (no answer).", class_="notice")


def nodes_text(nodes: Iterable[int]) -> str:
    """Name some nodes, as in "nodes 1, 2"."""
    ids = sorted(nodes)
    more = f" and {len(ids) - _NAMED_MAX} more" if len(ids) > _NAMED_MAX else ""
    return f"node{'s' * (len(ids) != 1)} {', '.join(map(str, ids[:_NAMED_MAX]))}{more}"


def members_of(node: Node) -> list[Member]:
    """Return the members that are not decommissioned, by id."""
    members = (one for one in node.all_members() if node.policy.stage(one.node) < DecommissionStage.REFUSED)
    return sorted(members, key=lambda one: one.node)


def reachable(node: Node) -> list[Member]:
    """Return this node, and the other members that are responsive."""
    present = node.health.present()
    return [one for one in members_of(node) if one.node == node.node or one.node in present]


async def ask_all(node: Node, subject: str, question: object, answer: type[T]) -> Answers[T]:
    """Send a request to all reachable nodes concurrently, and collect their answers."""
    asked = [one.node for one in reachable(node)]
    answers = await gather([node.member_calls.ask(one, subject, question, answer) for one in asked])
    by_node = {one: told for one, told in zip(asked, answers, strict=True) if told is not None}
    return Answers(by_node, [one.node for one in members_of(node) if one.node not in by_node])
