"""Lets the node processes of one machine (`--processes`) act as one server for cancel requests, /healthz
and /metrics.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, TypeVar

from txndb.cluster.machines import machine_of, machine_of_member
from txndb.cluster.node import Node
from txndb.pgwire.backend import secret_bytes
from txndb.primitives.ids import NodeId
from txndb.releases.versions import Since
from txndb.server.pg.listener import PgServer
from txndb.txn.gather import gather

T = TypeVar("T")
_CANCEL: Final = "cancel request"
_CANCEL_LONG: Final = "cancel with a long key"
_METRICS: Final = "metrics"


class Siblings:
    """Exchanges cancel requests and metrics with the other node processes of this machine."""

    def __init__(self, node: Node, pg: PgServer, metrics: Callable[[], dict[str, float]]) -> None:
        self._node = node
        self._pg = pg
        self._metrics = metrics
        self._machine = machine_of(node.node, tuple(node.locality.split(",")))
        pg.cancel_elsewhere = self._cancel
        node.member_calls.answer(_CANCEL, tuple[int, int], self._on_cancel)
        pg.can_forward_long_keys = lambda: node.version_in_use >= Since.LONG_CANCEL_KEYS
        node.member_calls.answer(_CANCEL_LONG, tuple[int, bytes], self._on_long_cancel)
        node.member_calls.answer(_METRICS, bool, self._on_metrics)

    def _others(self) -> list[NodeId]:
        members = self._node.other_members().values()
        return [member.node for member in members if machine_of_member(member) == self._machine]

    async def _ask(self, subject: str, question: Any, answer: type[T]) -> dict[NodeId, T]:
        present = self._node.health.present()
        asked = [one for one in self._others() if one in present]
        answers = await gather([self._node.member_calls.ask(one, subject, question, answer) for one in asked])
        return {one: told for one, told in zip(asked, answers, strict=True) if told is not None}

    async def _cancel(self, process_id: int, secret: int) -> None:
        if secret < 2**32:
            await self._ask(_CANCEL, (process_id, secret), bool)
        elif self._pg.can_forward_long_keys():
            await self._ask(_CANCEL_LONG, (process_id, secret_bytes(secret)), bool)

    async def _on_long_cancel(self, key: tuple[int, bytes]) -> bool:
        return self._pg.cancel(key[0], int.from_bytes(key[1], "big"))

    async def _on_cancel(self, key: tuple[int, int]) -> bool:
        return self._pg.cancel(*key)

    async def metrics(self) -> dict[NodeId, dict[str, float]]:
        """Return the metrics of each node of this machine that answers."""
        return {self._node.node: self._metrics(), **await self._ask(_METRICS, True, dict[str, float])}

    async def _on_metrics(self, _: bool) -> dict[str, float]:
        return {name: float(value) for name, value in self._metrics().items()}

    def why_not_serving(self) -> str:
        """Return the reason why this node or another node on this machine is unavailable, or "" if there is none."""
        away = sorted(set(self._others()) - self._node.health.present())
        return self._node.health.why_not_serving() or (
            f"node {away[0]} of this machine does not answer" if away else ""
        )
