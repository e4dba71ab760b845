"""Each kind of simulated network partition blocks the expected links, and every kind of fault has a visible effect:
the network traffic differs from a run without faults.
"""

from __future__ import annotations

import asyncio
from random import Random

import msgspec
import pytest

from tests.support.cluster.lease_world import LeaseWorld
from tests.support.sim.network import Net
from txndb.cluster.options import RaftOptions
from txndb.sim.machine.network import Link, NetworkOptions
from txndb.sim.nemesis import FAULTS, clocks, links
from txndb.sim.nemesis.scene import Scene
from txndb.sim.options import SHORT_LOGS, Fault, WorldOptions, draw_options
from txndb.sim.run import NODE_PARTS, load_parts
from txndb.sim.trace import Trace
from txndb.sim.world import World


class _Machine:
    """A stub host with only the attributes that partition faults use."""

    ready = False
    core = None

    def __init__(self, machine: int) -> None:
        self.machine = machine


def _blocked_links(kind: str, count: int, seed: int) -> set[Link]:
    """Inject a network partition and return the links that it blocks. Check that none stays blocked afterwards."""
    net = Net(NetworkOptions(), count)
    hosts = [_Machine(number) for number in range(1, count + 1)]
    options = draw_options(1)
    scene = Scene(net.loop, hosts, net.network, options, Random(seed))  # type: ignore[arg-type]

    async def last() -> None:
        await links.FAULTS[kind](scene)

    fault = net.loop.create_task(last())
    everything = [(a.machine, b.machine) for a in hosts for b in hosts if a is not b]
    net.run(0.001)
    cut = {link for link in everything if net.network.is_blocked(*link)}
    net.run(60.0)
    assert fault.done()
    assert not any(net.network.is_blocked(*link) for link in everything)
    net.loop.dispose()
    return cut


@pytest.mark.parametrize("count", [3, 4, 5, 7])
@pytest.mark.parametrize("seed", range(4))
def test_each_kind_of_network_partition_blocks_the_expected_links(count: int, seed: int) -> None:
    machines = range(1, count + 1)

    def heard_by(cut: set[Link], machine: int) -> int:
        return sum((other, machine) not in cut for other in machines if other != machine)

    ring = _blocked_links("ring", count, seed)
    assert {heard_by(ring, machine) for machine in machines} == ({1, 2} if count == 3 else {2})
    alone = _blocked_links("isolate", count, seed)
    assert sorted(heard_by(alone, machine) for machine in machines) == [0, *[count - 2] * (count - 1)]
    bridge = _blocked_links("bridge", count, seed)
    assert [heard_by(bridge, machine) for machine in machines].count(count - 1) == 1
    halves = _blocked_links("halves", count, seed)
    assert halves and halves == {(b, a) for a, b in halves}
    one_way = _blocked_links("one_way", count, seed)
    assert one_way and not one_way & {(b, a) for a, b in one_way}


class _OnlyFrames(Trace):
    """A trace that hashes only the network traffic, and ignores log lines and callback counts."""

    def note(self, now_us: int, text: str) -> None:
        pass

    def instant(self, now_us: int, callbacks_run: int) -> None:
        pass


def _traffic_hash(options: WorldOptions, *schedule: Fault) -> str:
    kinds = tuple(fault.kind for fault in schedule)
    faulty = msgspec.structs.replace(options, fault_kinds=kinds, schedule=schedule)
    world = World(faulty, load_parts(NODE_PARTS))
    report = world.run()
    assert report.violation == ""
    return report.trace_hash


@pytest.fixture(scope="module")
def undisturbed() -> tuple[WorldOptions, str]:
    """The options of a simulation without faults, and the hash of that simulation's network traffic."""
    options = draw_options(3, faults="none", workload="unique-ids", nodes=3, seconds=0.8, sql=True)
    clock = msgspec.structs.replace(options.clock, error_bound_us=10_000, elsewhere_us=20_000)
    # Short logs fill up after a few entries, so the engine syncs often. A larger reserve is slow to write.
    raft = RaftOptions(**SHORT_LOGS, reserve_bytes=1 << 20)
    options = msgspec.structs.replace(options, clock=clock, raft=raft, clients=1, fault_lasts_us=500_000)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("txndb.sim.world.Trace", _OnlyFrames)
        first, again = _traffic_hash(options), _traffic_hash(options)
    assert first == again
    return options, first


@pytest.mark.slow
@pytest.mark.parametrize("kind", sorted(FAULTS))
def test_every_fault_changes_the_network_traffic(
    kind: str, undisturbed: tuple[WorldOptions, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("txndb.sim.world.Trace", _OnlyFrames)
    options, frames = undisturbed
    assert _traffic_hash(options, *(Fault(100_000 * n, kind, n) for n in range(1, 9))) != frames


def test_work_that_a_fault_gives_a_node_ends_with_its_process():
    world = LeaseWorld()
    steps = []

    async def work():
        await asyncio.sleep(1)
        steps.append("ran")

    async def fault():
        clocks._spawn_in(world.hosts[0], world.node(1), work(), "work")

    world.run(fault())
    world.hosts[0].kill()
    world.wait(2)
    assert steps == []
