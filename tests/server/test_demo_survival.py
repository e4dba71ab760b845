"""Tests of the demo's count of the transactions that survive the leader's death."""

from __future__ import annotations

from txndb.tools.survival import Survival, SurvivalResult


def test_only_first_tries_on_other_nodes_count_as_survivors():
    survival = Survival()
    for client, node in enumerate(["leader", "other", "other", "other"]):
        survival.on_connect(client, node)
        survival.on_lock(client)
    survival.on_error(3)
    survival.on_kill("leader")
    survival.on_error(0)
    survival.on_error(1)
    for client in (0, 1, 2, 2, 3):
        survival.on_commit(client)
    assert survival.result() == SurvivalResult(
        open_transactions=2, survived=1, clients=3, clients_with_errors=1
    )
