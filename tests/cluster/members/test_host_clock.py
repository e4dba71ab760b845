"""Data directories that come back on another host, and hosts that come back with another id (rule T1)."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import msgspec
import pytest

from tests.support.cluster.clocks import AutoClock, join_request
from tests.support.cluster.lease_world import LeaseWorld
from txndb.cluster.identity import Identity, load_identity, save_identity
from txndb.cluster.members.host_clock import METHOD
from txndb.cluster.node import Node
from txndb.errors import UnavailableError
from txndb.ids import NodeId
from txndb.sim.machine.host import Parts, SimEnvironment
from txndb.sim.machine.process import NodeCore, open_node

UNSYNCHRONISED_US = 1 << 62


def _parts_on(host_id: str) -> Parts:
    """A node that finds itself on this host."""

    async def open_core(env: SimEnvironment) -> NodeCore:
        node = await open_node(env)
        node.options = msgspec.structs.replace(node.options, host_id=host_id)
        return NodeCore(node, env)

    return Parts(open_core)


def _start(world: LeaseWorld, number: int, host_id: str, kernel_us: int = UNSYNCHRONISED_US) -> AutoClock:
    """A new process on a host, whose source is `auto`; how far it has come after some seconds is to be looked at."""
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
def test_t1_a_directory_that_comes_back_on_another_host_has_the_bound_raised(number: int) -> None:
    """With somebody to join through or, as the first node, without."""
    world = LeaseWorld()
    clock = _start(world, number, "elsewhere", 8_000)
    assert world.hosts[number - 1].ready
    assert _bounds(world) == [(16_000, 16_000)] * 3
    assert clock.left
    assert _identity(world, number).host_id == "elsewhere"
    assert world.at(number, "SELECT 1") == [(1,)]


def test_t1_a_moved_node_serves_nobody_while_the_bound_cannot_be_raised() -> None:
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


def test_t1_a_moved_node_whose_clock_cannot_be_bounded_does_not_start() -> None:
    """Nor at the next try; nobody else is troubled."""
    world = LeaseWorld()
    for _ in range(2):
        _start(world, 3, "elsewhere")
        world.wait(20.0)
        assert not world.hosts[2].ready
        assert "clocks of the members cannot be bounded" in str(world.network.trace.story)
        assert world.at(1, "SELECT 1") == [(1,)]
    _start(world, 3, "host")
    assert world.hosts[2].ready


def test_a_moved_node_that_may_not_serve_keeps_no_other_from_starting_again() -> None:
    """It goes on trying: whoever is restarted meanwhile finds it on another host."""
    world = LeaseWorld()
    _start(world, 3, "elsewhere")
    assert not world.hosts[2].ready
    _start(world, 1, "host")
    assert world.hosts[0].ready
    assert not world.hosts[2].ready
    assert world.at(1, "SELECT 1") == [(1,)]


def test_t1_a_moved_node_that_reaches_nobody_does_not_start() -> None:
    world = LeaseWorld()
    _stop_all(world)
    errors: list[BaseException] = []
    world.hosts[2].on_fatal = lambda host, error: errors.append(error)
    _start(world, 3, "elsewhere", 8_000)
    world.wait(35.0)
    world.wait(35.0)
    assert not errors and not world.hosts[2].ready
    assert "starting: waiting for node 1" in str(world.network.trace.story)


def test_all_nodes_of_a_rebooted_host_come_back_as_they_were() -> None:
    """One after the other, and without a time daemon: they share a clock as before."""
    world = LeaseWorld()
    _stop_all(world)
    for number in (1, 2, 3):
        _start(world, number, "rebooted")
        world.wait(2.0)
    world.wait(3.0)
    assert all(machine.ready for machine in world.hosts)
    assert _bounds(world) == [(0, 0)] * 3
    assert [_identity(world, n).host_id for n in (1, 2, 3)] == ["rebooted"] * 3


def test_a_rebooted_host_does_not_wait_for_a_member_that_is_gone() -> None:
    """Another one joins in its place, on the same host."""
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


def test_a_rebooted_node_that_holds_all_does_not_wait_for_one_that_never_came() -> None:
    """It was admitted, and did not start."""
    world = LeaseWorld(started=1)
    world.finish(world.start(world.node(1).on_call("join", join_request(world, 1, 0, "host"))))
    _start(world, 1, "rebooted")
    world.wait(5.0)
    assert world.hosts[0].ready


def test_t1_who_was_down_while_the_others_moved_has_the_bound_raised() -> None:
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
    """The first two nodes start on another host, under other addresses; nobody else answers."""
    for number in (1, 2):
        machine = world.hosts[number - 1]
        machine.kill()
        machine.address, machine.seeds = f"10.1.0.{number}:7000", ["10.1.0.1:7000"]
    for number in (1, 2):
        _start(world, number, "elsewhere", 8_000)
    world.wait(6.0)
    assert [world.at(number, "SELECT 1") for number in (1, 2)] == [[(1,)]] * 2
    assert world.node(1).clock.latest_bound_us == 0


def test_t1_who_asks_at_the_old_addresses_of_those_that_moved_is_found() -> None:
    world = LeaseWorld()
    world.hosts[2].kill()
    _move_two(world)
    _start(world, 3, "host", 8_000)
    assert world.hosts[2].ready
    assert _bounds(world) == [(16_000, 16_000)] * 3


def test_t1_who_ran_out_of_reach_of_those_that_moved_is_found() -> None:
    world = LeaseWorld()
    _start(world, 3, "host", 8_000)
    world.isolate(3)
    _move_two(world)
    world.rejoin(3)
    world.wait(3.0)
    assert _bounds(world) == [(16_000, 16_000)] * 3
    assert world.at(3, "SELECT 1") == [(1,)]


def _silence(world: LeaseWorld, number: int, seconds: float) -> None:
    """For so long a node does not say where it is. Its connections stay."""
    answers_us = world.loop.now_us + int(seconds * 1e6)
    node = world.node(number)
    on_call: Callable[..., Awaitable[bytes]] = node.on_call

    async def answer(method: str, payload: bytes) -> bytes:
        if method == METHOD and world.loop.now_us < answers_us:
            raise UnavailableError("no answer")
        return await on_call(method, payload)

    node.on_call = answer  # type: ignore[method-assign]


def test_t1_who_does_not_answer_is_not_taken_for_one_that_is_here() -> None:
    """Over a connection of before the partition, the first calls after it get no answer."""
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


def test_t1_who_begins_to_serve_is_seen_by_those_on_another_host() -> None:
    """They met while it was still to find out where it is, and E could not be raised."""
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


def test_t1_those_that_moved_and_may_not_serve_do_not_outvote_the_last_that_may() -> None:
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


def test_t1_the_fewer_do_not_serve_while_the_bound_cannot_be_raised() -> None:
    """And trouble nobody else."""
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


def test_t1_all_nodes_move_to_hosts_of_their_own() -> None:
    world = LeaseWorld()
    _stop_all(world)
    for number in (1, 2, 3):
        _start(world, number, f"new{number}", 8_000)
    world.wait(3.0)
    assert all(machine.ready for machine in world.hosts)
    assert _bounds(world) == [(16_000, 16_000)] * 3


def test_between_hosts_a_node_moves_as_it_likes() -> None:
    """Its clock was not shared with anybody."""
    world = LeaseWorld(seed=3)
    world.hosts[0].kill()
    _start(world, 3, "elsewhere", 8_000)
    assert world.hosts[2].ready
    assert _identity(world, 3).host_id == "elsewhere"


def test_the_host_of_an_identity_from_before_is_the_one_announced_last() -> None:
    world = LeaseWorld()
    node: Node = world.node(3)
    save_identity(node.engine, msgspec.structs.replace(_identity(world, 3), host_id=None))
    _start(world, 3, "elsewhere", 8_000)
    assert _bounds(world) == [(16_000, 16_000)] * 3
    assert world.node(1).membership.members[NodeId(3)].host_id == "elsewhere"
