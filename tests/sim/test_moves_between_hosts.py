"""The fault "moved": a data directory that is started on another host, where the clock is another."""

from __future__ import annotations

import msgspec
import pytest

from txndb.cluster.members.host_clock import HostClockNode
from txndb.sim.machine.process import NodeCore
from txndb.sim.options import ELSEWHERE_US, MOVED, Fault
from txndb.sim.run import NODE_PARTS, Request, load_parts
from txndb.sim.world import World


def _run() -> tuple[World, str]:
    """A cluster on one host, whose first node moves: it joins nobody when it starts."""
    drawn = Request(workload="register", faults="none", nodes=3, seconds=2.0).options(1)
    options = msgspec.structs.replace(
        drawn,
        clock=msgspec.structs.replace(drawn.clock, elsewhere_us=ELSEWHERE_US),
        fault_kinds=(MOVED,),
        fault_lasts_us=100_000,
        schedule=(Fault(300_000, MOVED, 1),),
    )
    world = World(options, load_parts(NODE_PARTS))
    report = world.run()
    assert [host.moves for host in world.hosts] == [1, 0, 0]
    assert world.hosts[0].clock.off_us() != 0
    return world, report.violation


def test_t1_everybody_allows_for_the_clock_of_a_node_that_moved() -> None:
    world, violation = _run()
    assert violation == ""
    for host in world.hosts:
        assert isinstance(host.core, NodeCore)
        assert host.core.node.clock.error_bound_us >= ELSEWHERE_US


def test_t1_a_node_that_moved_and_asks_nobody_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    """Neither when it starts nor when it meets the others."""

    async def ask_nobody(host: HostClockNode, join: list[str]) -> None:
        host.clock.placed = True

    monkeypatch.setattr("txndb.cluster.members.host_clock.check_host", ask_nobody)
    monkeypatch.setattr("txndb.cluster.members.host_clock.on_reached", lambda host: None)
    assert "not ready: [1]" in _run()[1]  # the others contradict its clock
