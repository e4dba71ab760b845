"""The cluster's clock error bound stays safe when nodes restart or join, or when an increase of the bound is
interrupted (rule T1).
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

import msgspec
import pytest

from tests.support.cluster.clocks import AutoClock, join_request
from tests.support.cluster.lease_world import LeaseWorld
from tests.support.storage.versioned import migrated
from txndb.clock.source import ErrorSource
from txndb.cluster.clocks.bound import OUTGROWN_MAX_US, STEP, WIDEN_EARLIEST, WIDEN_LATEST, BoundCall
from txndb.cluster.identity import (
    IDENTITY_KEY,
    load_identity,
    load_members,
    save_identity,
)
from txndb.cluster.members.joining import JOIN
from txndb.exceptions import UnavailableError
from txndb.primitives.ids import NodeId
from txndb.sim.machine.clocks import SimClock
from txndb.sim.machine.process import NodeCore
from txndb.sim.seeds import derive
from txndb.storage.engine import WriteBatch
from txndb.storage.memory import MemoryEngine

pytestmark = pytest.mark.slow


def _restart(world: LeaseWorld, number: int, kernel_us: int) -> AutoClock:
    """Kill a node and restart it with `--clock auto` and the given kernel clock error."""
    host = world.hosts[number - 1]
    host.kill()
    host.clock = clock = AutoClock(host, kernel_us)
    host.start()
    world.wait(3.0)
    return clock


def test_t1_restarted_node_of_a_multi_host_cluster_does_not_assume_a_shared_clock() -> None:
    """Each node runs on its own host. One node restarts while its kernel reports a clock error far above the
    cluster's clock error bound, and must not serve until the error shrinks.
    """
    world = LeaseWorld(seed=3)
    clock = _restart(world, 2, 5_000_000)
    assert not world.hosts[1].ready
    clock.kernel_us = 5_000
    world.wait(2.0)
    assert world.hosts[1].ready
    assert world.node(1).membership.members[NodeId(2)].incarnation == world.node(2).incarnation


def test_nodes_on_one_host_still_share_its_clock_after_a_restart() -> None:
    """Nodes on one host read the same clock, so they can restart without clock synchronization (NTP)."""
    world = LeaseWorld()
    clock = _restart(world, 2, 1 << 62)
    assert not clock.left
    assert world.hosts[1].ready


def test_t1_join_from_another_host_raises_the_clock_error_bound_to_cover_that_hosts_clock_error() -> None:
    world = LeaseWorld(seed=3)
    newcomer = world.hosts[2].duplicate()
    newcomer.wipe()
    newcomer.clock = clock = AutoClock(newcomer, 40_000)
    newcomer.start()
    world.wait(3.0)
    assert newcomer.ready
    assert [world.node(n).clock.latest_bound_us for n in (1, 2, 3)] == [80_000] * 3
    assert clock.left
    assert clock.error_us() == 40_000


def _admit(world: LeaseWorld, admitting: int, error_us: int) -> asyncio.Task[bytes]:
    """Send node `admitting` a join request on behalf of a fictitious node on another host."""
    return world.start(world.node(admitting).on_call("join", join_request(world, admitting, error_us)))


def _before_step(world: LeaseWorld, number: int, step: int, do: Callable[[], Awaitable[None]]) -> None:
    """Run `do` once, just before the node handles the given step of the protocol that increases the clock error
    bound.
    """
    node = world.node(number)
    done = False

    async def on_call(call):
        nonlocal done
        if not done and call.step == step:
            done = True
            await do()
        return await node.clock_bound.on_call(call)

    node.member_calls.answer(STEP, on_call)


async def _fail_connection() -> None:
    raise UnavailableError("the connection broke")


def _bounds(world: LeaseWorld) -> list[tuple[int, int]]:
    return [_bounds_of(world, number) for number in (1, 2, 3)]


def _bounds_of(world: LeaseWorld, number: int) -> tuple[int, int]:
    clock = world.node(number).clock
    return clock.error_bound_us, clock.latest_bound_us


@pytest.mark.parametrize("step", [WIDEN_EARLIEST, WIDEN_LATEST])
@pytest.mark.parametrize("again", [1, 2, 3])
def test_t1_interrupted_increase_of_the_clock_error_bound_is_completed_by_the_next_join(
    step: int, again: int
) -> None:
    """An increase of the clock error bound is interrupted after reaching only some members.

    The next join request completes it, whichever member receives that request.
    """
    world = LeaseWorld()
    _before_step(world, 3, step, _fail_connection)
    with pytest.raises(UnavailableError):
        world.finish(_admit(world, 1, 5_000))
    world.finish(_admit(world, again, 5_000))
    assert _bounds(world) == [(10_000, 10_000)] * 3


def test_t1_raising_the_clock_error_bound_does_not_skip_a_concurrently_admitted_node() -> None:
    world = LeaseWorld()
    # After this raise, a node with the same clock error is admitted without another one.
    first = world.finish(_admit(world, 1, 5_000))
    assert JOIN.decode_answer(first).latest_bound_us == 10_000
    for n in (1, 2, 3):
        world.node(n).membership.remove(NodeId(4))
    admitted: list[bytes] = []

    async def admit_another() -> None:
        admitted.append(await world.node(1).on_call("join", join_request(world, 1, 5_000)))

    _before_step(world, 3, WIDEN_EARLIEST, admit_another)
    raising = _admit(world, 2, 20_000)
    with pytest.raises(UnavailableError):  # The raise cannot reach the newly admitted node.
        world.finish(raising)
    narrowest = JOIN.decode_answer(admitted[0])
    assert all(latest <= narrowest.error_bound_us for _, latest in _bounds(world))


@pytest.mark.quick
def test_t1_node_admitted_while_the_clock_error_bound_increases_receives_the_new_bound() -> None:
    world = LeaseWorld()
    world.finish(_admit(world, 1, 5_000))
    for n in (1, 2, 3):
        world.node(n).membership.remove(NodeId(4))
    admitted: list[bytes] = []

    async def admit_another() -> None:
        admitted.append(await world.node(1).on_call("join", join_request(world, 1, 5_000)))

    _before_step(world, 3, WIDEN_LATEST, admit_another)
    with pytest.raises(UnavailableError):
        world.finish(_admit(world, 2, 20_000))
    assert JOIN.decode_answer(admitted[0]).error_bound_us == 40_000


@pytest.mark.quick
def test_t1_concurrent_increases_never_lower_the_clock_error_bound() -> None:
    world = LeaseWorld()
    joining = [_admit(world, n, error_us) for n, error_us in ((1, 20_000), (2, 30_000), (3, 25_000))]
    seen = _bounds(world)
    while not all(task.done() for task in joining):
        world.loop.run_until_us(world.loop.now_us + 50)
        bounds = _bounds(world)
        assert all(a <= c and b <= d for (a, b), (c, d) in zip(seen, bounds, strict=True))
        assert max(latest for _, latest in bounds) <= min(earliest for earliest, _ in bounds)
        for n in (1, 2, 3):
            identity = load_identity(world.node(n).engine)
            assert identity is not None
            assert identity.latest_bound_us >= bounds[n - 1][1]
        seen = bounds
    assert [task.exception() for task in joining].count(None) > 0


def test_t1_larger_of_two_simultaneously_received_clock_error_bounds_is_kept() -> None:
    """A node receives two new clock error bounds in one event loop iteration.

    The smaller must not overwrite the larger.
    """
    world = LeaseWorld()
    node = world.node(3)

    async def both() -> None:
        steps = [BoundCall(WIDEN_EARLIEST, bound_us, True) for bound_us in (40_000, 10_000)]
        await asyncio.gather(*[node.on_call("clock-bound", msgspec.msgpack.encode(step)) for step in steps])

    world.run(both())
    identity = load_identity(node.engine)
    assert identity is not None
    assert (node.clock.error_bound_us, identity.error_bound_us) == (40_000, 40_000)


def test_t1_restarted_node_adopts_a_larger_clock_error_bound_from_its_peers() -> None:
    world = LeaseWorld(seed=3)
    node = world.node(3)
    identity = load_identity(node.engine)
    assert identity is not None
    narrow = msgspec.structs.replace(identity, error_bound_us=1_000, latest_bound_us=1_000)
    save_identity(node.engine, narrow)
    world.restart(3)
    world.wait(2.0)
    assert _bounds(world) == [(10_000, 10_000)] * 3


def test_join_requires_all_members_only_if_the_clock_error_bound_must_be_raised() -> None:
    world = LeaseWorld()
    world.finish(_admit(world, 1, 5_000))
    world.hosts[2].kill()
    for n in (1, 2):
        world.finish(_admit(world, n, 10_000))
    with pytest.raises(UnavailableError):
        world.finish(_admit(world, 1, 10_001))


def test_old_identity_record_without_host_fields_is_readable() -> None:
    """A node identity record written by an older release lacks the fields that say whether the nodes share a host.

    When such a record is loaded, a nonzero clock error bound is taken to mean that the nodes are on different hosts.
    """
    for bound_us in (0, 10_000):
        engine = migrated(MemoryEngine())
        batch = WriteBatch()
        batch.put(IDENTITY_KEY, msgspec.msgpack.encode([b"s", b"c", 2, 7, bound_us, bound_us]))
        engine.write(batch)
        identity = load_identity(engine)
        assert identity is not None
        assert (identity.incarnation, identity.left_host) == (7, bound_us > 0)
        assert identity.settled_bound_us == bound_us


def test_t1_raising_the_clock_error_bound_after_power_loss_still_requires_all_admitted_members() -> None:
    world = LeaseWorld()
    world.hosts[0].power_off()
    world.isolate(1)
    world.hosts[0].start()
    world.wait(3.0)
    joining = _admit(world, 1, 40_000)
    with pytest.raises(UnavailableError, match="without node 2"):
        world.finish(joining)
    assert _bounds(world)[0][1] == 0


def test_t1_member_list_received_on_join_survives_power_loss() -> None:
    world = LeaseWorld()
    for _ in range(5):  # A power loss discards a random part of the unsynced writes.
        newcomer = world.hosts[2].duplicate()
        newcomer.wipe()
        newcomer.start()
        while not (isinstance(newcomer.core, NodeCore) and newcomer.core.node.node):
            world.loop.run_until_us(world.loop.now_us + 100)
        newcomer.power_off()
        assert {member.node for member in load_members(newcomer.store.open(1_000_000))} >= {1, 2, 3}


def test_t1_clock_error_bound_rises_as_the_kernel_clock_error_grows() -> None:
    """The kernel's estimate of the clock error grows by 500 us per second, as it does between NTP updates.

    The cluster must raise its clock error bound ahead of that growth, so that no node has to stop serving.
    """
    world = LeaseWorld(seed=3)
    clocks = [_restart(world, number, 1_000) for number in (1, 2, 3)]
    ((_, bound_us),) = set(_bounds(world))
    for error_us in range(bound_us - 3_000, bound_us + 3_000, 500):
        for clock in clocks:
            clock.kernel_us = error_us
        world.wait(1.0)
        assert all(world.node(number).clock.within_bound() for number in (1, 2, 3))
    assert len(set(_bounds(world))) == 1


@pytest.mark.parametrize("error_us", [600_000, 1 << 62])
def test_t1_clock_error_bound_is_raised_for_healthy_clocks_despite_an_unsynchronized_one(
    error_us: int,
) -> None:
    """The clock error bound must grow to cover the synchronized clocks, or their nodes would stop serving.

    It must not cover the unsynchronized clock, or every later commit would wait for that clock's huge error.
    """
    world = LeaseWorld(seed=3)
    clocks = [_restart(world, number, 1_000) for number in (1, 2, 3)]
    bound_us = _bounds_of(world, 1)[1]
    clocks[2].kernel_us = error_us
    for own_us in (bound_us - 500, bound_us, bound_us + 500):
        clocks[0].kernel_us = clocks[1].kernel_us = own_us
        world.wait(1.0)
    assert [world.node(number).clock.within_bound() for number in (1, 2, 3)] == [True, True, False]
    ((_, raised_us),) = set(_bounds(world))
    assert bound_us < raised_us <= 2 * OUTGROWN_MAX_US
    clocks[2].kernel_us = raised_us
    assert world.node(3).clock.within_bound()


def test_constant_clock_error_equal_to_the_clock_error_bound_does_not_increase_the_bound() -> None:
    """A node raises the clock error bound as a precaution only if its clock error is growing toward the bound.

    An error that equals the bound but stays constant must change nothing.
    """
    world = LeaseWorld(seed=3)
    before = _bounds(world)
    _restart(world, 2, before[0][1])
    world.wait(5.0)
    assert _bounds(world) == before


def test_t1_node_whose_error_exceeds_the_clock_error_bound_recovers_when_all_members_are_up() -> None:
    world = LeaseWorld(seed=3)
    clock = _restart(world, 1, 1_000)
    world.hosts[2].kill()
    clock.kernel_us = _bounds_of(world, 1)[1] + 1
    world.wait(3.0)
    assert not world.node(1).clock.within_bound()
    world.hosts[2].start()
    world.wait(3.0)
    assert world.node(1).clock.within_bound()
    assert len(set(_bounds(world))) == 1


def test_t1_node_whose_error_outgrows_its_own_raise_of_the_clock_error_bound_tries_again() -> None:
    world = LeaseWorld(seed=3)
    clock = _restart(world, 1, 1_000)

    async def grow() -> None:
        clock.kernel_us = OUTGROWN_MAX_US - 5_000

    _before_step(world, 2, WIDEN_EARLIEST, grow)
    clock.kernel_us = _bounds_of(world, 1)[1] + 1
    world.wait(4.0)
    assert world.node(1).clock.within_bound()
    failed = "SELECT node_id FROM txndb_internal.duties WHERE last_error ~ 'exceeds the proposed'"
    assert world.at(2, failed) == [(1,)]


def test_t1_unsynchronized_clock_stops_its_node_without_raising_the_clock_error_bound() -> None:
    world = LeaseWorld(seed=3)
    clock = _restart(world, 1, 1_000)
    before = _bounds(world)
    for past_us in (1, 501, 1_001):
        clock.kernel_us = OUTGROWN_MAX_US + past_us
        world.wait(1.0)
    assert not world.node(1).clock.within_bound()
    assert _bounds(world) == before


def test_t1_node_reusing_a_members_address_cannot_acknowledge_a_clock_error_bound_for_that_member() -> None:
    """A node that reuses a stopped member's address must not acknowledge a new clock error bound on its behalf.

    The member could otherwise return at another address and still use the old bound.
    """
    world = LeaseWorld(seed=3)
    world.hosts[2].kill()
    members = world.node(1).membership.members
    taken = members[NodeId(2)].address
    world.node(1).membership.add(msgspec.structs.replace(members[NodeId(3)], address=taken))
    before = _bounds_of(world, 1)
    with pytest.raises(
        UnavailableError, match="without node 3: expected node 3 at this address, found node 2"
    ):
        world.finish(_admit(world, 1, 400_000))
    assert _bounds_of(world, 1) == before


class _KernelClock(SimClock):
    """A simulated clock that reports its error as `--clock kernel` does.

    The error is 1.5 ms after each NTP update (every 64 seconds), and grows by 0.5 ms per second in between.
    """

    def error_us(self, off_host: bool = False) -> int:
        return 1_500 + (self._loop.now_us % 64_000_000) // 2_000

    def error_source(self) -> ErrorSource:
        return ErrorSource.KERNEL


def test_first_node_serves_right_after_startup_although_its_clock_error_is_growing() -> None:
    world = LeaseWorld(seed=3, started=0)
    host = world.hosts[0]
    host.clock = _KernelClock(host.shared.loop, derive(1, "kernel"), host.shared.clock)
    host.start()
    world.loop.run_until_us(500_000)
    assert host.ready and world.node(1).clock.within_bound()


@pytest.mark.quick
def test_first_node_raises_the_clock_error_bound_when_its_own_clock_error_grows() -> None:
    """Regression test: the clock error bound stayed at the clock error measured at the first start. Once the error
    grew beyond the bound, the node might never serve.
    """
    world = LeaseWorld(seed=3, started=0)
    host = world.hosts[0]
    host.clock = _KernelClock(host.shared.loop, derive(1, "kernel"), host.shared.clock)
    host.start()
    world.loop.run_until_us(5_000_000)
    assert host.ready and world.node(1).clock.within_bound()
    world.hosts[1].start()
    world.loop.run_until_us(10_000_000)
    assert world.hosts[1].ready


def test_cluster_restarts_when_all_addresses_change_and_the_clock_error_bound_must_rise() -> None:
    world = LeaseWorld(seed=3)
    world.wait(3.0)
    for host in world.hosts:
        host.kill()
    for host in world.hosts:
        host.address = f"10.0.1.{host.machine}:7000"
        host.clock.lose_bound(12_000)
    for host, other in zip(world.hosts, (1, 0, 0), strict=True):
        host.seeds = [world.hosts[other].address]
        host.start()
    world.loop.run_until_us(world.loop.now_us + 10_000_000)
    assert [host.ready for host in world.hosts] == [True] * 3
