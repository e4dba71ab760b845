"""Clock safety when a data directory moves to another host, or a reboot changes a host's id (rule T1)."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import msgspec
import pytest

from tests.support.cluster.clocks import AutoClock, join_request
from tests.support.cluster.lease_world import LeaseWorld
from txndb.cluster.identity import Identity, load_identity, save_identity
from txndb.cluster.members.host_clock import WHEREABOUTS
from txndb.cluster.node import Node
from txndb.exceptions import UnavailableError
from txndb.primitives.ids import NodeId
from txndb.sim.machine.host import Parts, SimEnvironment
from txndb.sim.machine.process import NodeCore, open_node

pytestmark = pytest.mark.slow

UNSYNCHRONISED_US = 1 << 62


def _parts_on(host_id: str) -> Parts:
    """Return a factory for simulated nodes that gives every node the host id `host_id`."""

    async def open_core(env: SimEnvironment) -> NodeCore:
        node = await open_node(env)
        node.options = msgspec.structs.replace(node.options, host_id=host_id)
        return NodeCore(node, env)

    return Parts(open_core)


def _start(world: LeaseWorld, number: int, host_id: str, kernel_us: int = UNSYNCHRONISED_US) -> AutoClock:
    """Restart a node on the given host with `--clock auto`, wait three simulated seconds, and return its clock.

    The node may still be starting.
    """
    machine = world.hosts[number - 1]
    machine.kill()
    machine.shared = msgspec.structs.replace(machine.shared, parts=_parts_on(host_id))
    machine.clock = clock = AutoClock(machine, kernel_us)
    machine.start()
    world.wait(3.0)
    return clock


def _stop_all(world: LeaseWorld) -> None:
    for machine in world.hosts:
        machine.kill()


def _bounds(world: LeaseWorld) -> list[tuple[int, int]]:
    clocks = [world.node(n).clock for n in (1, 2, 3)]
    return [(clock.error_bound_us, clock.latest_bound_us) for clock in clocks]


def _identity(world: LeaseWorld, number: int) -> Identity:
    identity = load_identity(world.node(number).engine)
    assert identity is not None
    return identity


@pytest.mark.parametrize("number", [1, 3])
def test_t1_moving_a_node_to_another_host_raises_the_clock_error_bound(number: int) -> None:
    """A node detects that it is on a new host, whether it has a `--join` address (node 3) or not (node 1)."""
    world = LeaseWorld()
    clock = _start(world, number, "elsewhere", 8_000)
    assert world.hosts[number - 1].ready
    assert _bounds(world) == [(16_000, 16_000)] * 3
    assert clock.left
    assert _identity(world, number).host_id == "elsewhere"
    assert world.at(number, "SELECT 1") == [(1,)]


def test_t1_node_moved_to_another_host_does_not_serve_until_the_clock_error_bound_is_raised() -> None:
    world = LeaseWorld()
    world.hosts[0].kill()
    _start(world, 3, "elsewhere", 8_000).jump(2_000)
    world.wait(10.0)
    assert not world.hosts[2].ready
    core = world.hosts[2].core
    assert core is None or (isinstance(core, NodeCore) and not core.node.clock.within_bound())
    assert world.node(2).clock.latest_bound_us == 0
    assert world.at(2, "SELECT 1") == [(1,)]
    world.hosts[0].start()
    world.wait(3.0)
    assert world.hosts[2].ready
    assert _bounds(world) == [(16_000, 16_000)] * 3


def test_t1_node_moved_to_another_host_with_an_unsynchronized_clock_does_not_start() -> None:
    """A node that was moved to a host with an unsynchronized clock fails to start twice, while its peers keep
    serving.
    """
    world = LeaseWorld()
    for _ in range(2):
        _start(world, 3, "elsewhere")
        world.wait(20.0)
        assert not world.hosts[2].ready
        assert "clocks of the members cannot be bounded" in str(world.network.trace.story)
        assert world.at(1, "SELECT 1") == [(1,)]
    _start(world, 3, "host")
    assert world.hosts[2].ready


def test_node_stuck_in_startup_after_changing_hosts_does_not_prevent_other_nodes_from_restarting() -> None:
    """A node that was moved to another host keeps retrying its startup. A second node that restarts meanwhile sees a
    member on another host, but must still start.
    """
    world = LeaseWorld()
    _start(world, 3, "elsewhere")
    assert not world.hosts[2].ready
    _start(world, 1, "host")
    assert world.hosts[0].ready
    assert not world.hosts[2].ready
    assert world.at(1, "SELECT 1") == [(1,)]


def test_t1_node_moved_to_another_host_waits_at_startup_until_it_reaches_its_peers() -> None:
    world = LeaseWorld()
    _stop_all(world)
    errors: list[BaseException] = []
    world.hosts[2].on_fatal = lambda host, error: errors.append(error)
    _start(world, 3, "elsewhere", 8_000)
    world.wait(35.0)
    world.wait(35.0)
    assert not errors and not world.hosts[2].ready
    assert "starting: waiting for node 1" in str(world.network.trace.story)


def test_nodes_of_a_rebooted_host_still_share_its_clock() -> None:
    """After their host reboots, the nodes restart one by one without NTP, and the clock error bound stays zero."""
    world = LeaseWorld()
    _stop_all(world)
    for number in (1, 2, 3):
        _start(world, number, "rebooted")
        world.wait(2.0)
    world.wait(3.0)
    assert all(machine.ready for machine in world.hosts)
    assert _bounds(world) == [(0, 0)] * 3
    assert [_identity(world, n).host_id for n in (1, 2, 3)] == ["rebooted"] * 3


def test_nodes_of_a_rebooted_host_start_without_a_lost_member() -> None:
    """After a host reboots, two of its three nodes start without the third.

    A new node on that host can then replace the third.
    """
    world = LeaseWorld()
    _stop_all(world)
    for number in (1, 2):
        _start(world, number, "rebooted")
    world.wait(6.0)
    assert world.hosts[0].ready
    assert world.hosts[1].ready
    world.hosts[2].wipe()
    _start(world, 3, "rebooted")
    assert world.hosts[2].ready
    assert world.node(3).node == 4


@pytest.mark.quick
def test_rebooted_node_does_not_wait_for_a_member_that_never_started() -> None:
    """After a host reboot, a node that holds the only replica of every range must start on its own.

    The cluster has one other member, which was admitted but never ran, so waiting for it would never end.
    """
    world = LeaseWorld(started=1)
    world.finish(world.start(world.node(1).on_call("join", join_request(world, 1, 0, "host"))))
    _start(world, 1, "rebooted")
    world.wait(5.0)
    assert world.hosts[0].ready


def test_t1_restarting_a_node_left_on_the_old_host_raises_the_clock_error_bound() -> None:
    world = LeaseWorld()
    _stop_all(world)
    for number in (1, 2):
        _start(world, number, "elsewhere", 8_000)
    world.wait(6.0)
    assert world.node(1).clock.latest_bound_us == 0
    _start(world, 3, "host", 8_000)
    assert world.hosts[2].ready
    assert _bounds(world) == [(16_000, 16_000)] * 3


def _move_two(world: LeaseWorld) -> None:
    """Restart nodes 1 and 2 on another host with new addresses, while node 3 is unreachable."""
    for number in (1, 2):
        machine = world.hosts[number - 1]
        machine.kill()
        machine.address, machine.seeds = f"10.1.0.{number}:7000", ["10.1.0.1:7000"]
    for number in (1, 2):
        _start(world, number, "elsewhere", 8_000)
    world.wait(6.0)
    assert [world.at(number, "SELECT 1") for number in (1, 2)] == [[(1,)]] * 2
    assert world.node(1).clock.latest_bound_us == 0


def test_t1_node_that_knows_only_the_old_addresses_of_moved_peers_rejoins() -> None:
    world = LeaseWorld()
    world.hosts[2].kill()
    _move_two(world)
    _start(world, 3, "host", 8_000)
    assert world.hosts[2].ready
    assert _bounds(world) == [(16_000, 16_000)] * 3


def test_t1_node_isolated_while_its_peers_moved_rejoins_with_a_raised_clock_error_bound() -> None:
    world = LeaseWorld()
    _start(world, 3, "host", 8_000)
    world.isolate(3)
    _move_two(world)
    world.rejoin(3)
    world.wait(3.0)
    assert _bounds(world) == [(16_000, 16_000)] * 3
    assert world.at(3, "SELECT 1") == [(1,)]


def _silence(world: LeaseWorld, number: int, seconds: float) -> None:
    """Make a node fail every request for its host id during the next `seconds`, without closing its connections."""
    answers_us = world.loop.now_us + int(seconds * 1e6)
    node = world.node(number)
    on_call: Callable[..., Awaitable[bytes]] = node.on_call

    async def answer(method: str, payload: bytes) -> bytes:
        if method == WHEREABOUTS.subject and world.loop.now_us < answers_us:
            raise UnavailableError("no answer")
        return await on_call(method, payload)

    node.on_call = answer  # type: ignore[method-assign]


def test_t1_unresponsive_peer_is_not_assumed_to_be_on_the_same_host() -> None:
    """After a network partition heals, a node's first requests for its peers' host ids get no reply. The node must
    not conclude that those peers share its clock.
    """
    world = LeaseWorld()
    _start(world, 3, "host", 8_000)
    world.isolate(3)
    _move_two(world)
    for number in (1, 2):
        _silence(world, number, 2.0)
    world.rejoin(3)
    world.wait(1.5)
    assert 3 in world.node(1).live_peers
    assert not world.node(3).clock.within_bound()
    world.wait(2.0)
    assert _bounds(world) == [(16_000, 16_000)] * 3
    assert world.at(3, "SELECT 1") == [(1,)]


def test_t1_node_distrusts_its_clock_once_peers_on_another_host_start_serving() -> None:
    """Nodes 1 and 2 move to another host whose clock is not synchronized, so the clock error bound cannot be raised to
    cover both hosts.

    Node 3 stays on the old host. It may trust its clock while the other two are still starting, but must stop trusting
    it once they serve queries.
    """
    world = LeaseWorld()
    for number in (1, 2):
        world.hosts[number - 1].kill()
    for number in (1, 2):
        _start(world, number, "elsewhere")
    assert not world.hosts[0].ready
    assert world.node(3).clock.within_bound()
    _silence(world, 3, 4.0)
    world.wait(5.0)
    assert world.at(1, "SELECT 1") == [(1,)]
    assert not world.node(3).clock.within_bound()


def test_t1_moved_nodes_stuck_in_startup_do_not_make_a_healthy_clock_untrusted() -> None:
    world = LeaseWorld()
    for number in (1, 2):
        world.hosts[number - 1].kill()
    for number in (1, 2):
        _start(world, number, "elsewhere").jump(2_000)
        world.wait(3.0)
    assert not world.hosts[0].ready
    assert not world.hosts[1].ready
    assert world.node(3).clock.within_bound()
    assert world.at(3, "SELECT 1") == [(1,)]


def test_t1_minority_on_the_old_host_does_not_serve_until_the_clock_error_bound_is_raised() -> None:
    """After most nodes move to a new host, they keep serving, while the node left behind waits for a larger clock
    error bound.
    """
    world = LeaseWorld()
    world.hosts[2].kill()
    _move_two(world)
    clock = _start(world, 3, "host")
    world.wait(5.0)
    assert not world.hosts[2].ready
    assert not world.node(3).clock.within_bound()
    assert all(world.node(number).clock.within_bound() for number in (1, 2))
    assert world.at(1, "SELECT 1") == [(1,)]
    clock.kernel_us = 8_000
    world.wait(2.0)
    assert world.hosts[2].ready
    assert _bounds(world) == [(16_000, 16_000)] * 3


def test_t1_moving_all_nodes_to_separate_hosts_raises_the_clock_error_bound() -> None:
    world = LeaseWorld()
    _stop_all(world)
    for number in (1, 2, 3):
        _start(world, number, f"new{number}", 8_000)
    world.wait(3.0)
    assert all(machine.ready for machine in world.hosts)
    assert _bounds(world) == [(16_000, 16_000)] * 3


def test_node_of_a_multi_host_cluster_can_move_while_a_member_is_down() -> None:
    """The clock error bound already covers separate hosts.

    Moving a node therefore needs no increase of the bound, which would require all members to be up.
    """
    world = LeaseWorld(seed=3)
    world.hosts[0].kill()
    _start(world, 3, "elsewhere", 8_000)
    assert world.hosts[2].ready
    assert _identity(world, 3).host_id == "elsewhere"


def test_old_identity_record_without_a_host_id_uses_the_last_announced_host() -> None:
    world = LeaseWorld()
    node: Node = world.node(3)
    save_identity(node.engine, msgspec.structs.replace(_identity(world, 3), host_id=None))
    _start(world, 3, "elsewhere", 8_000)
    assert _bounds(world) == [(16_000, 16_000)] * 3
    assert world.node(1).membership.members[NodeId(3)].host_id == "elsewhere"
