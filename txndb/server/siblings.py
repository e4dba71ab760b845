"""Lets the node processes of one machine (`--processes`) act as one server for /healthz and /metrics."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from txndb.cluster.machines import machine_of, machine_of_member
from txndb.cluster.node import Node
from txndb.cluster.wire.member_calls import NOTHING, Call
from txndb.primitives.ids import NodeId

_METRICS: Final = Call("metrics", NOTHING, dict[str, float])


class Siblings:
    """Exchanges metrics with the other node processes of this machine."""

    def __init__(self, node: Node, metrics: Callable[[], dict[str, float]]) -> None:
        self._node = node
        self._metrics = metrics
        self._machine = machine_of(node.node, tuple(node.locality.split(",")))
        node.member_calls.answer(_METRICS, self._on_metrics)

    def _others(self) -> list[NodeId]:
        members = self._node.other_members().values()
        return [member.node for member in members if machine_of_member(member) == self._machine]

    async def metrics(self) -> dict[NodeId, dict[str, float]]:
        """Return the metrics of each node of this machine that answers."""
        others = await self._node.member_calls.ask_all(_METRICS, None, self._others())
        return {self._node.node: self._metrics(), **others}

    def _on_metrics(self, _: None) -> dict[str, float]:
        return {name: float(value) for name, value in self._metrics().items()}

    def why_not_serving(self) -> str:
        """Return the reason why this node or another node on this machine is unavailable, or "" if there is none."""
        if why := self._node.health.why_not_serving():
            return why
        available = self._node.health.available_peers()
        members = self._node.all_members()
        machines = set(map(machine_of_member, members))
        incomplete = {machine_of_member(member) for member in members if member.node not in available}
        if len(machines) > 1 and incomplete == machines:  # A load balancer would have no machine left.
            return ""
        return next(iter(self._describe_missing()), "")

    def warnings(self) -> list[str]:
        return self._node.health.warnings() + self._describe_missing()

    def _describe_missing(self) -> list[str]:
        away = sorted(set(self._others()) - self._node.health.present())
        return [f"node {node} of this machine does not answer" for node in away]
