"""Tests of the simulated fault `moved`, which restarts a node with its data on a host with a different clock."""

from __future__ import annotations

import msgspec
import pytest

from txndb.cluster.members.host_clock import HostClockNode
from txndb.sim.machine.process import NodeCore
from txndb.sim.options import ELSEWHERE_US, MOVED, Fault
from txndb.sim.run import NODE_PARTS, Request, load_parts
from txndb.sim.world import World

pytestmark = pytest.mark.slow


def _run() -> tuple[World, str]:
    """Simulate three nodes on one host, and move node 1, which has no `--join` addresses, to another host.

    Return the simulation, and the message of the safety violation that it found ("" if none).
    """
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


def test_t1_all_nodes_widen_their_clock_error_bound_after_a_node_moves_to_another_host() -> None:
    world, violation = _run()
    assert violation == ""
    for host in world.hosts:
        assert isinstance(host.core, NodeCore)
        assert host.core.node.clock.error_bound_us >= ELSEWHERE_US


@pytest.mark.long(reason="It is a canary for a checker that other tests run.")
def test_t1_simulator_detects_a_node_that_does_not_notice_its_move_to_another_host(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The simulator reports a violation if a moved node does not check for a changed host, either at startup or
    when it connects to its peers.
    """

    async def skip_host_check(host: HostClockNode, join: list[str]) -> None:
        host.clock.placed = True

    monkeypatch.setattr("txndb.cluster.members.host_clock.check_host", skip_host_check)
    monkeypatch.setattr("txndb.cluster.members.host_clock.on_reached", lambda host: None)
    assert "not ready: [1]" in _run()[1]  # Its clock disagrees with those of the other nodes.
