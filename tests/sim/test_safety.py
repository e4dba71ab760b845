"""Tests of `RaftWatch`, the simulator's check of Raft safety across all nodes.

It must detect two leaders in one term, different entries applied at one index, and two holders of one range lease.
"""

from __future__ import annotations

from typing import cast

import pytest

from tests.support.cluster.lease_world import LeaseWorld
from txndb.primitives.ids import RangeId
from txndb.sim.machine.host import SimHost
from txndb.sim.machine.process import NodeCore
from txndb.sim.safety import RaftWatch


class _StubCore:
    """A stub of a simulated database node that reports a fixed Raft state."""

    def __init__(self, leader_terms: dict[int, int], log: dict[int, int]) -> None:
        self._leader_terms = leader_terms
        self.log = log

    def leader_terms(self) -> dict[int, int]:
        return self._leader_terms

    def leases(self) -> list[int]:
        return list(self._leader_terms)

    def applied(self, after: dict[int, int]) -> dict[int, list[tuple[int, int]]]:
        entries = [(index, term) for index, term in self.log.items() if index > after.get(7, 0)]
        return {7: entries} if entries else {}


class _StubHost:
    """A stub host with only the attributes that `RaftWatch` reads."""

    def __init__(self, machine: int, leader_terms: dict[int, int], log: dict[int, int]) -> None:
        self.machine = machine
        self.ready = True
        self.core: _StubCore | None = _StubCore(leader_terms, log)


def _host(machine: int, leader_terms: dict[int, int], log: dict[int, int]) -> SimHost:
    return cast(SimHost, _StubHost(machine, leader_terms, log))


def test_consistent_leaders_and_logs_are_not_a_violation() -> None:
    watch = RaftWatch()
    first, second = _host(1, {7: 3}, {10: 2, 11: 3}), _host(2, {7: 4}, {10: 2, 11: 3, 12: 4})
    assert [watch.look(host) for host in (first, second, first, second)] == [""] * 4


def test_two_leaders_of_one_term_are_detected_even_at_different_times() -> None:
    watch = RaftWatch()
    assert watch.look(_host(1, {7: 3}, {})) == ""
    watch.forget(1)
    assert watch.look(_host(2, {7: 3}, {})) == "election safety: n1 and n2 led range 7 in term 3"


def test_different_entry_applied_at_the_same_index_after_a_restart_is_detected() -> None:
    watch = RaftWatch()
    assert watch.look(_host(1, {}, {10: 2, 11: 3})) == ""
    watch.forget(1)
    assert watch.look(_host(1, {}, {10: 2, 11: 4})).startswith(
        "state machine safety: range 7 has at index 11"
    )


def test_raft_safety_check_skips_a_host_without_a_running_process() -> None:
    host = _StubHost(1, {7: 3}, {10: 2})
    host.core = None
    assert RaftWatch().look(cast(SimHost, host)) == ""


def test_two_holders_of_one_lease_are_detected() -> None:
    apart = [_host(1, {7: 3}, {}), _host(2, {8: 3}, {})]
    assert RaftWatch.compare_leases(apart) == ""
    assert (
        RaftWatch.compare_leases([*apart, _host(3, {7: 4}, {})])
        == "leases: n1 and n3 both hold the lease of range 7"
    )


@pytest.mark.slow
@pytest.mark.parametrize("stage", ["incoming", "installing"])
def test_raft_log_is_not_checked_while_a_snapshot_is_replacing_it(
    monkeypatch: pytest.MonkeyPatch, stage: str
) -> None:
    """Raft advances its applied index as soon as it accepts a snapshot. Until the snapshot is installed, the old log
    may hold uncommitted entries below that index, which the safety check must not treat as applied.
    """
    core = LeaseWorld().hosts[1].core
    assert isinstance(core, NodeCore)
    assert 1 in core.applied({})
    monkeypatch.setattr(core.node.store.slots[RangeId(1)], stage, object())
    assert 1 not in core.applied({})
