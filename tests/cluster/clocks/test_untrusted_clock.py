"""A node whose clock may be outside the error bound stops serving and collecting garbage (rule T1)."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from tests.support.cluster.clocks import AutoClock
from tests.support.cluster.lease_world import LeaseWorld
from txndb.clock import Clock
from txndb.cluster.clocks.watch import answer
from txndb.exceptions import TxndbError
from txndb.primitives.ids import NodeId, physical_us
from txndb.sim.machine.clocks import EPOCH_US
from txndb.sql.catalog.store import bootstrap_rows

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    "read", ["SELECT v FROM t ORDER BY k", "SELECT v FROM t WHERE k = 1", "BEGIN READ ONLY"]
)
def test_t1_gateway_with_an_untrusted_clock_never_returns_stale_rows(read: str) -> None:
    """The gateway's clock is three seconds slow, and reports an error far above the cluster's bound.

    A read at that clock's time would miss recent commits, so the query must either fail or return current rows.
    """
    world = LeaseWorld()
    world.at(1, "CREATE TABLE t (k int PRIMARY KEY, v int)", "INSERT INTO t VALUES (1, 1), (2, 1)")
    world.at(1, "ALTER TABLE t SPLIT AT VALUES (2)")
    world.at(3, "SELECT v FROM t")
    world.wait(2.0)
    world.hosts[2].clock.lose_bound(10_000_000)
    world.hosts[2].clock.jump(-3_000_000)
    world.at(1, "UPDATE t SET v = 2")
    try:
        seen = world.at(3, *([read, "SELECT v FROM t ORDER BY k"] if read.startswith("BEGIN") else [read]))
    except TxndbError as error:
        assert error.code == "57P03"
    else:
        assert set(seen) == {(2,)}


def _gc_thresholds(world: LeaseWorld) -> list[int]:
    slots = [slot for n in (1, 2, 3) for slot in world.node(n).store.slots.values()]
    return [physical_us(s.replica.state.gc_threshold) for s in slots if s.replica.state is not None]


@pytest.mark.quick
def test_t1_leader_with_an_untrusted_clock_collects_no_garbage() -> None:
    """A leader must not delete old MVCC versions while its clock may be wrong.

    Every node's clock is ten seconds fast and reports a large clock error. A garbage collection threshold computed from
    such a clock would lie in the future.
    """
    world = LeaseWorld()
    world.at(1, "CREATE TABLE t (k int PRIMARY KEY)")
    for host in world.hosts:
        host.clock.lose_bound(20_000_000)
        host.clock.jump(10_000_000)
    world.wait(3.0)
    now_us = EPOCH_US + world.loop.now_us
    assert max(_gc_thresholds(world)) < now_us


def test_startup_waits_until_the_clock_passes_the_gc_threshold() -> None:
    """A starting node cannot read while its clock is below the garbage collection threshold, so it waits.

    The threshold is in the future because garbage collection ran while all clocks were ahead, and the clocks were then
    corrected. The node must pause between attempts to read, because a busy loop would starve its other tasks.
    """
    world = LeaseWorld()
    world.at(1, "CREATE TABLE t (k int PRIMARY KEY)")
    for host in world.hosts:
        host.clock.jump(10_000_000)
    world.wait(3.0)
    assert max(_gc_thresholds(world)) > EPOCH_US + world.loop.now_us + 2_000_000
    for host in world.hosts:
        host.clock.jump(0)
    before_us = world.loop.now_us
    world.restart(2)
    assert world.loop.now_us - before_us > 2_000_000


def _skew_clocks(world: LeaseWorld) -> None:
    """Set the leader's clock back and node 2's clock forward, without changing the clock error that they report."""
    world.hosts[0].clock.jump(-8_000_000, as_drift=True)
    world.hosts[1].clock.jump(2_500_000, as_drift=True)


@pytest.mark.quick
def test_t2_read_at_a_future_timestamp_caused_by_clock_skew_is_reported_as_unavailable() -> None:
    world = LeaseWorld()
    world.at(1, "CREATE TABLE t (k int PRIMARY KEY)")
    connection = world.connect(2)
    world.execute(connection, "SELECT k FROM t")
    _skew_clocks(world)
    with pytest.raises(TxndbError) as caught:
        world.execute(connection, "SELECT k FROM t")
    assert caught.value.code == "57P03"


def test_t2_startup_waits_until_clock_skew_is_corrected() -> None:
    world = LeaseWorld()
    _skew_clocks(world)
    reading = world.start(world.node(2).sql.start())
    world.wait(1.0)
    assert not reading.done()
    for host in world.hosts:
        host.clock.jump(0)
    world.finish(reading)


@pytest.mark.quick
def test_t2_bootstrap_is_retried_when_the_clock_is_trusted_again(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The first node retries the transaction that initializes a new cluster if a clock problem interrupts it.

    Here the node's clock error exceeds the bound for one second, between that transaction's read and its commit.
    """
    world = LeaseWorld(started=0)
    host = world.hosts[0]
    attempts = []

    def rows(*arguments) -> list[tuple[bytes, bytes]]:
        attempts.append(world.loop.now_us)
        if len(attempts) == 1:
            host.clock.lose_bound(10_000_000)
            world.loop.call_later(1.0, host.clock.lose_bound, 0)
        return bootstrap_rows(*arguments)

    monkeypatch.setattr("txndb.cluster.sql.layer.bootstrap_rows", rows)
    host.start()
    world.wait(5.0)
    assert host.ready and len(attempts) > 1


def _seconds(world: LeaseWorld, work: Callable[[], object]) -> float:
    before_us = world.loop.now_us
    work()
    return (world.loop.now_us - before_us) / 1e6


def test_d4_ddl_does_not_wait_for_the_clock_of_a_node_that_is_ahead() -> None:
    """A node with a fast clock releases its catalog lease with a far-future timestamp.

    DDL waits only until the lease expires, not until that timestamp.
    """
    world = LeaseWorld()
    world.at(1, "CREATE TABLE t (k int PRIMARY KEY)")
    world.at(3, "SELECT k FROM t")
    world.hosts[2].clock.jump(50_000_000, as_drift=True)
    world.wait(2.0)
    ddl = world.start(world.connect(1).execute("CREATE TABLE u (k int PRIMARY KEY)"))
    world.wait(1.0)
    assert _seconds(world, lambda: world.at(2, "SELECT k FROM t")) < 6
    assert _seconds(world, lambda: world.finish(ddl)) < 6


def test_d1_commit_timestamped_after_catalog_lease_expiry_aborts_without_commit_wait() -> None:
    """A wrong clock chooses a commit timestamp far beyond the catalog lease's expiry.

    The transaction must abort at once instead of holding its locks until that time.
    """
    world = LeaseWorld()
    world.at(1, "CREATE TABLE t (k int PRIMARY KEY, v int)", "INSERT INTO t VALUES (1, 1)")
    connection = world.connect(3)
    world.execute(connection, "BEGIN", "UPDATE t SET v = 2")
    world.hosts[2].clock.jump(50_000_000, as_drift=True)
    commit = world.start(connection.execute("COMMIT"))
    world.wait(1.0)
    world.hosts[2].clock.jump(0)
    assert _seconds(world, lambda: world.at(1, "UPDATE t SET v = 3")) < 1
    with pytest.raises(TxndbError) as caught:
        world.finish(commit)
    assert caught.value.code == "40001"


def test_joining_node_is_admitted_once_its_clock_synchronizes() -> None:
    """A replacement node with a large clock error cannot join, because increasing the clock error bound requires
    the dead member that it replaces. It joins once its clock error fits the existing bound.
    """
    world = LeaseWorld()
    host = world.hosts[2]
    host.power_off()
    host.wipe()
    host.clock.lose_bound(400_000)
    host.start()
    world.wait(3.0)
    assert not host.ready
    host.clock.lose_bound(0)
    world.wait(3.0)
    assert host.ready
    assert world.node(3).node == 4


def test_t1_leader_with_an_untrusted_clock_gives_up_its_range_leases() -> None:
    world = LeaseWorld()
    world.at(1, "CREATE TABLE t (k int PRIMARY KEY)", "INSERT INTO t VALUES (1)")
    first = next(n for n in (1, 2, 3) if any(r.range_id == 1 for r in world.node(n).store.leaders()))
    world.hosts[first - 1].clock.lose_bound(50_000_000)
    other = 1 + first % 3
    assert world.at(other, "INSERT INTO t VALUES (2) RETURNING k") == [(2,)]
    world.wait(3.0)
    assert not list(world.node(first).store.leaders())
    with pytest.raises(TxndbError):
        world.at(first, "SELECT k FROM t")
    world.hosts[first - 1].clock.lose_bound(0)
    assert world.at(first, "SELECT k FROM t ORDER BY k") == [(1,), (2,)]


@pytest.mark.parametrize("jump_us", [-300_000, 300_000])
def test_t1_silent_clock_jump_is_detected_by_comparison_with_peers(jump_us: int) -> None:
    """A node whose clock jumps without reporting an error stops serving until the clock is corrected.

    The nodes are on separate hosts, with a clock error bound of 10 ms.
    """
    world = LeaseWorld(seed=3)
    world.at(1, "CREATE TABLE t (k int PRIMARY KEY)", "INSERT INTO t VALUES (1)")
    assert world.node(2).clock.error_bound_us == 10_000
    world.hosts[1].clock.jump(jump_us)
    world.wait(4.0)
    assert [world.node(n).clock.within_bound() for n in (1, 2, 3)] == [True, False, True]
    with pytest.raises(TxndbError):
        world.at(2, "SELECT k FROM t")
    assert world.at(3, "SELECT k FROM t") == [(1,)]
    world.hosts[1].clock.jump(0)
    world.wait(2.0)
    assert world.at(2, "SELECT k FROM t") == [(1,)]


def test_t1_clock_stays_trusted_unless_a_majority_disagrees_with_it() -> None:
    """If only two nodes are up and their clocks drift apart, either clock may be the wrong one."""
    world = LeaseWorld(seed=3)
    world.wait(2.0)
    world.hosts[2].kill()
    world.hosts[1].clock.jump(300_000, as_drift=True)
    world.wait(4.0)
    assert world.node(1).clock.within_bound()
    assert world.node(2).clock.within_bound()


def test_t1_skew_between_nodes_that_claim_a_shared_clock_is_detected() -> None:
    """Clones of a running machine have the same boot id, so their nodes assume a shared clock and use a clock error
    bound of zero, although their clocks differ.
    """
    world = LeaseWorld()
    world.at(1, "CREATE TABLE t (k int PRIMARY KEY)", "INSERT INTO t VALUES (1)")
    world.hosts[1].clock.jump(2_000)
    world.wait(2.0)
    assert [world.node(n).clock.within_bound() for n in (1, 2, 3)] == [True, False, True]
    world.hosts[2].kill()
    world.wait(2.0)
    assert not world.node(1).clock.within_bound()  # With only two nodes left, either clock may be wrong.
    world.hosts[2].start()
    world.wait(2.0)
    assert world.at(1, "SELECT k FROM t") == [(1,)]


@pytest.mark.parametrize("declared_error_us", [0, 5_000])
@pytest.mark.parametrize("empty", [True, False], ids=["newcomer", "restarted"])
def test_t1_joining_node_that_wrongly_claims_a_shared_clock_raises_the_clock_error_bound(
    empty: bool, declared_error_us: int
) -> None:
    """A joining node appears to share the cluster's host, and therefore its clock, but its clock is 2 ms ahead.

    The cluster must raise its clock error bound from zero: to the error that the node declares (as with `--clock
    fixed:5000`), or else to the default for clusters on several hosts.
    """
    world = LeaseWorld()
    machine = world.hosts[1]
    if empty:
        machine = machine.duplicate()
        machine.wipe()
    else:
        machine.kill()
    if not declared_error_us:
        machine.clock = AutoClock(machine, kernel_us=4_000)
    machine.clock.jump(2_000)
    machine.clock.lose_bound(declared_error_us)
    machine.start()
    world.wait(3.0)
    assert machine.ready
    clocks = [world.node(n).clock for n in (1, 2, 3)]
    assert [clock.latest_bound_us for clock in clocks] == [declared_error_us or 10_000] * 3
    assert all(clock.within_bound() for clock in clocks)


@pytest.mark.parametrize("empty", [True, False], ids=["newcomer", "restarted"])
def test_setting_a_shared_clock_back_during_a_join_does_not_raise_the_clock_error_bound(
    monkeypatch: pytest.MonkeyPatch, empty: bool
) -> None:
    """NTP may step the host's clock back soon after boot.

    The reply to a clock probe then has an earlier time than the request, which must not be mistaken for skew
    between nodes.
    """
    world = LeaseWorld()
    machine = world.hosts[2]
    machine.kill()
    if empty:
        machine.wipe()
    asked = 0

    def answer_after_a_step(clock: Clock, node: NodeId, **state) -> bytes:
        nonlocal asked
        asked += 1
        if asked == 1:
            for host in world.hosts:
                host.clock.jump(-500_000)
        return answer(clock, node, **state)

    monkeypatch.setattr("txndb.cluster.clocks.watch.answer", answer_after_a_step)
    machine.start()
    world.wait(3.0)
    assert asked > 1
    assert machine.ready
    assert [world.node(n).clock.latest_bound_us for n in (1, 2, 3)] == [0] * 3


@pytest.mark.parametrize(("seed", "off_us"), [(1, 2_000), (3, -300_000)], ids=["one-host", "several-hosts"])
def test_t1_node_reusing_a_dead_members_address_is_counted_only_once_in_clock_comparisons(
    seed: int, off_us: int
) -> None:
    """A new node takes over a dead member's address, so two members are registered at that address.

    When nodes compare their clocks, the new node's clock must count once: its peers must not probe it a second time as
    the dead member, and it must not probe itself.
    """
    world = LeaseWorld(seed=seed)
    machine = world.hosts[1]
    machine.power_off()
    machine.wipe()
    machine.start()
    world.wait(5.0)
    assert world.node(2).node == 4
    machine.clock.jump(off_us)
    world.wait(4.0)
    assert [world.node(n).clock.within_bound() for n in (1, 2, 3)] == [True, False, True]


def test_t1_draining_does_not_transfer_a_lease_to_a_node_with_an_untrusted_clock() -> None:
    """The Raft leader shuts down gracefully while one follower's clock error exceeds the cluster's bound. The range
    lease must go to the other follower.
    """
    world = LeaseWorld()
    world.at(1, "CREATE TABLE t (k int PRIMARY KEY)")
    world.hosts[1].clock.lose_bound(10_000_000)
    world.wait(20.0)
    leader = next(n for n in (1, 3) if any(r.range_id == 1 for r in world.node(n).store.leaders()))
    world.run(world.node(leader).drain())
    world.hosts[leader - 1].kill()
    before_s = world.loop.now_us / 1e6
    assert world.at(4 - leader, "INSERT INTO t VALUES (1) RETURNING k") == [(1,)]
    assert world.loop.now_us / 1e6 - before_s < 3


def test_leadership_is_stable_while_all_clocks_are_untrusted() -> None:
    world = LeaseWorld()
    world.at(1, "CREATE TABLE t (k int PRIMARY KEY)")
    for host in world.hosts:
        host.clock.lose_bound(10_000_000)
    world.wait(10.0)
    replicas = [slot.replica for slot in world.node(1).store.slots.values()]
    before = [replica.raft.term for replica in replicas]
    for _ in range(4):
        world.wait(10.0)
    assert [replica.raft.term for replica in replicas] == before
    for host in world.hosts:
        host.clock.lose_bound(0)
    assert world.at(2, "INSERT INTO t VALUES (1) RETURNING k") == [(1,)]


def test_t1_slow_network_does_not_make_correct_clocks_untrusted() -> None:
    world = LeaseWorld(seed=3)
    world.hosts[0].clock.jump(10_000)
    world.hosts[1].clock.jump(-10_000)
    world.network.slow([(a, b) for a in (1, 2, 3) for b in (1, 2, 3) if a != b], 300.0)
    for _ in range(10):
        world.wait(1.0)
        assert all(world.node(n).clock.within_bound() for n in (1, 2, 3))


def test_untrusted_clock_is_listed_as_pending_work() -> None:
    """`Node.pending()` must list a clock whose error may exceed the cluster's bound.

    Callers wait until no node lists anything as pending, and then read from every node. A node with such a clock would
    refuse that read.
    """
    world = LeaseWorld()
    world.wait(3.0)
    assert world.node(3).pending() == []
    world.hosts[2].clock.lose_bound(10_000_000)
    assert world.node(3).pending() == ["the clock is not known to be within its bound (T1)"]
    world.hosts[2].clock.lose_bound(0)
    assert world.node(3).pending() == []
