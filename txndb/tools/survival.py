"""Counts what the death of a node does to the clients of the other nodes in `txndb demo`."""

from __future__ import annotations

from collections.abc import Hashable

import msgspec


class SurvivalResult(msgspec.Struct, frozen=True):
    """What the clients of the surviving nodes saw."""

    open_transactions: int
    """Their transactions that held a lock when the leader was killed."""
    survived: int
    """How many of those committed without a retry."""
    clients: int
    clients_with_errors: int
    """How many of them got any error from then on, even for an ordinary conflict."""


class Survival:
    """Follows the numbered clients of one run."""

    def __init__(self) -> None:
        self._nodes: dict[int, Hashable] = {}
        self._holders: set[int] = set()
        self._bystanders: set[int] = set()
        self._at_risk: set[int] = set()
        self._failed: set[int] = set()
        self._open_count = 0
        self._survived_count = 0

    def on_connect(self, client: int, node: Hashable) -> None:
        self._nodes[client] = node

    def on_lock(self, client: int) -> None:
        self._holders.add(client)

    def on_kill(self, victim: Hashable) -> None:
        self._bystanders = {client for client, node in self._nodes.items() if node != victim}
        self._at_risk = self._bystanders & self._holders
        self._open_count = len(self._at_risk)

    def on_commit(self, client: int) -> None:
        self._survived_count += client in self._at_risk
        self._end_transaction(client)

    def on_error(self, client: int) -> None:
        if client in self._bystanders:
            self._failed.add(client)
        self._end_transaction(client)

    def _end_transaction(self, client: int) -> None:
        self._holders.discard(client)
        self._at_risk.discard(client)

    def result(self) -> SurvivalResult:
        return SurvivalResult(
            self._open_count, self._survived_count, len(self._bystanders), len(self._failed)
        )
