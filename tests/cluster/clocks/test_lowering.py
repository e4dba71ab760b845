"""The clock error bound falls when no member needs it, and no delayed message or restart undoes that (rule A4)."""

from __future__ import annotations

from collections.abc import Callable

import msgspec
import pytest

from tests.support.cluster.clocks import join_request, seconds_taken
from tests.support.cluster.lease_world import LeaseWorld
from txndb.clock.source import ErrorSource
from txndb.cluster.clocks import bound, lowering
from txndb.cluster.clocks.lowering import LoweringCall, RecentErrors, Step
from txndb.cluster.members.joining import JOIN
from txndb.cluster.wire.messages import JoinRequest, JoinResponse
from txndb.exceptions import UnavailableError
from txndb.primitives.ids import NodeId

pytestmark = pytest.mark.slow

HIGH_US = 500_000
SEPARATE_HOSTS = 3
"""A seed that gives each node its own host."""


def _raise(world: LeaseWorld, error_us: int = HIGH_US) -> None:
    """Raise the bound for a node on node 1's host that never joins."""
    node = world.node(1)
    visitor = JoinRequest(0, b"", NodeId(0), 0, "", "", "", node.options.host_id, error_us, error_us)
    world.run(node.clock_bound.admit(visitor))


def _bounds(world: LeaseWorld) -> set[tuple[int, int]]:
    clocks = [world.node(number).clock for number in (1, 2, 3)]
    return {(clock.error_bound_us, clock.latest_bound_us) for clock in clocks}


def _until(world: LeaseWorld, done: Callable[[], bool]) -> None:
    for _ in range(300):
        if done():
            return
        world.wait(0.05)
    raise AssertionError(_bounds(world))


def _response(world: LeaseWorld, number: int = 1) -> JoinResponse:
    return world.node(number).membership._response(NodeId(4))


def _call(world: LeaseWorld, number: int, step: Step, nodes: list[int]) -> None:
    node = world.node(number)
    call = LoweringCall(step, node.cluster_id, list(map(NodeId, nodes)), 1, 0, node.node)
    world.run(node.on_call(lowering.STEP.subject, msgspec.msgpack.encode(call)))


@pytest.mark.parametrize(("seed", "low_us"), [(1, 0), (SEPARATE_HOSTS, bound.BOUND_MIN_US)])
def test_a4_bound_falls_in_two_steps_and_stays_low_after_a_restart(seed: int, low_us: int) -> None:
    world = LeaseWorld(seed=seed)
    world.at(1, "CREATE TABLE t (k int PRIMARY KEY)")
    _raise(world)
    ((high_us, _),) = _bounds(world)
    assert high_us >= HIGH_US
    _until(world, lambda: _bounds(world) == {(high_us, low_us)})
    world.wait(2 * high_us / 1e6 - 0.05)
    assert _bounds(world) == {(high_us, low_us)}, (
        "a new leader must still allow for reads under the old bound"
    )
    _until(world, lambda: _bounds(world) == {(low_us, low_us)})
    world.restart(2)
    assert _bounds(world) == {(low_us, low_us)}
    session = world.connect(1)
    world.execute(session, "INSERT INTO t VALUES (1)")
    assert seconds_taken(world, session.execute("INSERT INTO t VALUES (2)")) < 0.1


def test_a4_messages_from_before_a_lowering_do_not_bring_the_old_bound_back() -> None:
    world = LeaseWorld(seed=SEPARATE_HOSTS)
    _raise(world)
    response = _response(world)
    low = {(bound.BOUND_MIN_US, bound.BOUND_MIN_US)}
    _until(world, lambda: _bounds(world) == low)
    node = world.node(2)
    for step in (bound.WIDEN_EARLIEST, bound.WIDEN_LATEST, bound.SETTLED):
        call = bound.BoundCall(step, 2 * HIGH_US, True, number=response.bound_number)
        with pytest.raises(UnavailableError, match="later change"):
            world.run(node.on_call(bound.STEP.subject, msgspec.msgpack.encode(call)))
    world.run(node.clock_bound.learn(response))
    world.run(node.clock_bound.spread(2 * HIGH_US, response.bound_number))
    assert node.clock.latest_bound_us == node.identity.settled_bound_us == bound.BOUND_MIN_US
    _until(world, lambda: _bounds(world) == low)


def test_a4_raise_between_the_steps_of_a_lowering_ends_it() -> None:
    world = LeaseWorld()
    _raise(world)
    _until(world, lambda: _bounds(world) == {(HIGH_US, 0)})
    _raise(world)
    world.wait(2.0)
    assert _bounds(world) == {(HIGH_US, HIGH_US)}


@pytest.mark.parametrize("is_raised_again", [False, True])
def test_a4_node_that_got_its_id_before_a_lowering_joins_with_the_new_bound(is_raised_again: bool) -> None:
    world = LeaseWorld(machines=4)
    _raise(world)
    admit = world.node(1).clock_bound.admit

    async def refuse(newcomer: JoinRequest) -> None:
        raise UnavailableError("the connection broke")

    for number in (1, 2, 3):
        world.node(number).clock_bound.admit = refuse  # type: ignore[method-assign]
    world.hosts[3].start()
    _until(world, lambda: _bounds(world) == {(0, 0)})
    assert world.node(4).identity.latest_bound_us == HIGH_US
    error_us = 7_000 if is_raised_again else 0
    world.hosts[3].clock.pin(0, error_us)
    world.node(1).clock_bound.admit = admit  # type: ignore[method-assign]
    _until(world, lambda: not world.node(4).identity.joining)
    assert world.node(4).clock.latest_bound_us == world.node(1).clock.latest_bound_us == error_us


def test_a4_member_refuses_a_lowering_that_omits_a_node_or_skips_the_first_step() -> None:
    world = LeaseWorld()
    _raise(world)
    world.hosts[2].kill()
    world.wait(lowering.RAISE_PROTECTED_US / 1e6 + 2.0)
    with pytest.raises(UnavailableError, match="a node joined"):
        _call(world, 2, Step.NARROW_LATEST, [1, 2])
    with pytest.raises(UnavailableError, match="needs a clock error bound"):
        _call(world, 2, Step.NARROW_EARLIEST, [1, 2, 3])
    assert {world.node(number).clock.latest_bound_us for number in (1, 2)} == {HIGH_US}


def test_a4_measured_error_must_be_watched_for_the_whole_window() -> None:
    world = LeaseWorld(seed=SEPARATE_HOSTS)
    world.hosts[1].clock.error_source = lambda: ErrorSource.CHRONYD  # type: ignore[method-assign]
    _raise(world)
    world.wait(10.0)
    assert _bounds(world) == {(2 * HIGH_US, 2 * HIGH_US)}


def test_a4_bound_stays_twice_as_large_as_a_recent_error() -> None:
    world = LeaseWorld(seed=SEPARATE_HOSTS)
    _raise(world)
    world.hosts[2].clock.pin(0, 30_000)
    world.wait(1.5)
    world.hosts[2].clock.pin(0, 1_000)
    _until(world, lambda: _bounds(world) == {(60_000, 60_000)})
    admitted = JOIN.decode_answer(world.run(world.node(2).on_call("join", join_request(world, 2, 70_000))))
    assert admitted.latest_bound_us == 140_000, "the settled bound has fallen too"


@pytest.mark.quick
def test_largest_recent_error_is_forgotten_after_the_window() -> None:
    errors = RecentErrors(window_us=10)
    samples = [(0, 5), (4, 9), (8, 3), (14, 1), (15, 2), (19, 0), (40, 0)]
    assert [errors.add(*sample) for sample in samples] == [5, 9, 9, 9, 3, 2, 0]
