"""A node whose clock cannot be bounded any more stops serving: as leaseholder, gateway and collector (rule T1)."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from tests.support.cluster.lease_world import LeaseWorld
from txndb.cluster.clocks.watch import answer
from txndb.cluster.environment import Environment
from txndb.errors import TxndbError
from txndb.ids import NodeId, physical_us
from txndb.sim.machine.clocks import EPOCH_US
from txndb.sql.catalog.store import bootstrap_rows


@pytest.mark.parametrize(
    "read", ["SELECT v FROM t ORDER BY k", "SELECT v FROM t WHERE k = 1", "BEGIN READ ONLY"]
)
def test_t1_a_gateway_with_an_unbounded_clock_makes_no_snapshots(read: str) -> None:
    """Its clock is three seconds slow and it knows: a snapshot at its time would miss what was committed since."""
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


def _thresholds(world: LeaseWorld) -> list[int]:
    slots = [slot for n in (1, 2, 3) for slot in world.node(n).store.slots.values()]
    return [physical_us(s.replica.state.gc_threshold) for s in slots if s.replica.state is not None]


def test_t1_a_leader_with_an_unbounded_clock_collects_nothing() -> None:
    """Its clock is far ahead and it knows: what it took for garbage would be the present."""
    world = LeaseWorld()
    world.at(1, "CREATE TABLE t (k int PRIMARY KEY)")
    for host in world.hosts:
        host.clock.lose_bound(20_000_000)
        host.clock.jump(10_000_000)
    world.wait(3.0)
    now_us = EPOCH_US + world.loop.now_us
    assert max(_thresholds(world)) < now_us


def test_a_node_whose_clock_is_behind_the_collected_past_starts_when_it_can() -> None:
    """Clocks were ahead, nobody knew, and versions were collected; now they are right. Reading again at once, for ever,
    would keep the process from everything else."""
    world = LeaseWorld()
    world.at(1, "CREATE TABLE t (k int PRIMARY KEY)")
    for host in world.hosts:
        host.clock.jump(10_000_000)
    world.wait(3.0)
    assert max(_thresholds(world)) > EPOCH_US + world.loop.now_us + 2_000_000
    for host in world.hosts:
        host.clock.jump(0)
    before_us = world.loop.now_us
    world.restart(2)
    assert world.loop.now_us - before_us > 2_000_000


def _apart(world: LeaseWorld) -> None:
    """The leader's clock is behind, node 2's ahead: neither knows yet."""
    world.hosts[0].clock.jump(-8_000_000)
    world.hosts[1].clock.jump(2_500_000)


def test_t2_a_read_that_a_wrong_clock_puts_into_the_future_is_no_error_of_the_client() -> None:
    world = LeaseWorld()
    world.at(1, "CREATE TABLE t (k int PRIMARY KEY)")
    connection = world.connect(2)
    world.execute(connection, "SELECT k FROM t")
    _apart(world)
    with pytest.raises(TxndbError) as caught:
        world.execute(connection, "SELECT k FROM t")
    assert caught.value.code == "57P03"


def test_t2_a_node_whose_clock_goes_wrong_while_it_starts_waits_for_the_clocks() -> None:
    world = LeaseWorld()
    _apart(world)
    reading = world.start(world.node(2).sql.start())
    world.wait(1.0)
    assert not reading.done()
    for host in world.hosts:
        host.clock.jump(0)
    world.finish(reading)


def test_t2_the_first_rows_are_written_when_the_clock_can_be_bounded_again(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """It was in doubt for a second, between the first read of a new cluster and its first commit."""
    world = LeaseWorld(started=0)
    host = world.hosts[0]
    attempts = []

    def rows() -> list[tuple[bytes, bytes]]:
        attempts.append(world.loop.now_us)
        if len(attempts) == 1:
            host.clock.lose_bound(10_000_000)
            world.loop.call_later(1.0, host.clock.lose_bound, 0)
        return bootstrap_rows()

    monkeypatch.setattr("txndb.cluster.sqlnode.bootstrap_rows", rows)
    host.start()
    world.wait(5.0)
    assert host.ready and len(attempts) > 1


def _seconds(world: LeaseWorld, work: Callable[[], object]) -> float:
    before_us = world.loop.now_us
    work()
    return (world.loop.now_us - before_us) / 1e6


def test_d4_ddl_does_not_wait_for_the_clock_of_a_node_that_is_ahead() -> None:
    """That one gives its lease back, and says that it used it until its own time. But the lease had ended by then."""
    world = LeaseWorld()
    world.at(1, "CREATE TABLE t (k int PRIMARY KEY)")
    world.at(3, "SELECT k FROM t")
    world.hosts[2].clock.jump(50_000_000)
    world.wait(2.0)
    ddl = world.start(world.connect(1).execute("CREATE TABLE u (k int PRIMARY KEY)"))
    world.wait(1.0)
    assert _seconds(world, lambda: world.at(2, "SELECT k FROM t")) < 6
    assert _seconds(world, lambda: world.finish(ddl)) < 6


def test_d1_a_commit_that_its_lease_refuses_is_not_waited_for() -> None:
    """Its locks would be held until the time has come that a wrong clock told."""
    world = LeaseWorld()
    world.at(1, "CREATE TABLE t (k int PRIMARY KEY, v int)", "INSERT INTO t VALUES (1, 1)")
    connection = world.connect(3)
    world.execute(connection, "BEGIN", "UPDATE t SET v = 2")
    world.hosts[2].clock.jump(50_000_000)
    commit = world.start(connection.execute("COMMIT"))
    world.wait(1.0)
    world.hosts[2].clock.jump(0)
    assert _seconds(world, lambda: world.at(1, "UPDATE t SET v = 3")) < 1
    with pytest.raises(TxndbError) as caught:
        world.finish(commit)
    assert caught.value.code == "40001"


def test_a_joiner_whose_clock_finds_its_servers_meanwhile_is_admitted() -> None:
    """Its predecessor there is gone, so E cannot be raised for it; once its error is small, it need not be."""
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


def test_t1_a_leader_whose_clock_cannot_be_bounded_lets_others_lead() -> None:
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
def test_t1_a_clock_that_is_wrong_and_does_not_know_is_found_by_the_others(jump_us: int) -> None:
    """Each node has a host of its own, so E is ten milliseconds."""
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


def test_t1_a_node_that_reaches_too_few_to_tell_goes_on() -> None:
    """Of two that disagree either may be wrong."""
    world = LeaseWorld(seed=3)
    world.hosts[2].kill()
    world.hosts[1].clock.jump(300_000)
    world.wait(4.0)
    assert world.node(1).clock.within_bound()
    assert world.node(2).clock.within_bound()


def test_t1_members_that_only_seem_to_share_a_clock_are_found() -> None:
    """As clones of a running machine do, whose boot id is the same: E is zero between two clocks."""
    world = LeaseWorld()
    world.at(1, "CREATE TABLE t (k int PRIMARY KEY)", "INSERT INTO t VALUES (1)")
    world.hosts[1].clock.jump(2_000)
    world.wait(2.0)
    assert [world.node(n).clock.within_bound() for n in (1, 2, 3)] == [True, False, True]
    world.hosts[2].kill()
    world.wait(2.0)
    assert not world.node(1).clock.within_bound()  # one against one: either may be read
    world.hosts[2].start()
    world.wait(2.0)
    assert world.at(1, "SELECT k FROM t") == [(1,)]


@pytest.mark.parametrize("vouched_us", [0, 5_000])
@pytest.mark.parametrize("empty", [True, False], ids=["newcomer", "restarted"])
def test_t1_who_joins_and_only_seems_to_share_the_clock_has_the_bound_raised(
    empty: bool, vouched_us: int
) -> None:
    """To what it vouches for, as with --clock fixed:5000, or else as for a node on another host."""
    world = LeaseWorld()
    machine = world.hosts[1]
    if empty:
        machine = machine.duplicate()
        machine.wipe()
    else:
        machine.kill()
    machine.clock.jump(2_000)
    machine.clock.lose_bound(vouched_us)
    machine.start()
    world.wait(3.0)
    assert machine.ready
    clocks = [world.node(n).clock for n in (1, 2, 3)]
    assert [clock.latest_bound_us for clock in clocks] == [vouched_us or 10_000] * 3
    assert all(clock.within_bound() for clock in clocks)


@pytest.mark.parametrize("empty", [True, False], ids=["newcomer", "restarted"])
def test_a_shared_clock_that_is_set_back_while_somebody_joins_raises_nothing(
    monkeypatch: pytest.MonkeyPatch, empty: bool
) -> None:
    """As a time daemon does shortly after boot: the answer is then earlier than the question."""
    world = LeaseWorld()
    machine = world.hosts[2]
    machine.kill()
    if empty:
        machine.wipe()
    asked = 0

    def answer_after_a_step(env: Environment, node: NodeId, **state) -> bytes:
        nonlocal asked
        asked += 1
        if asked == 1:
            for host in world.hosts:
                host.clock.jump(-500_000)
        return answer(env, node, **state)

    monkeypatch.setattr("txndb.cluster.clocks.watch.answer", answer_after_a_step)
    machine.start()
    world.wait(3.0)
    assert asked > 1
    assert machine.ready
    assert [world.node(n).clock.latest_bound_us for n in (1, 2, 3)] == [0] * 3


@pytest.mark.parametrize(("seed", "off_us"), [(1, 2_000), (3, -300_000)], ids=["one-host", "several-hosts"])
def test_t1_a_node_at_the_address_of_one_that_is_gone_has_one_vote(seed: int, off_us: int) -> None:
    """The address is that of two members: it is neither asked twice nor by itself."""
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


def test_t1_a_range_does_not_go_to_a_node_whose_clock_is_in_doubt() -> None:
    """Its leader stops while the other two live, one of them in doubt for long."""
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


def test_where_nobody_may_serve_leaders_stay() -> None:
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


def test_t1_clocks_that_keep_their_bound_are_never_outvoted_however_slow_the_network() -> None:
    world = LeaseWorld(seed=3)
    world.hosts[0].clock.jump(10_000)
    world.hosts[1].clock.jump(-10_000)
    world.network.slow([(a, b) for a in (1, 2, 3) for b in (1, 2, 3) if a != b], 300.0)
    for _ in range(10):
        world.wait(1.0)
        assert all(world.node(n).clock.within_bound() for n in (1, 2, 3))


def test_a_cluster_with_a_doubted_clock_is_not_at_rest() -> None:
    """Whoever waits for rest and then reads at every node would be refused by this one."""
    world = LeaseWorld()
    world.wait(3.0)
    assert world.node(3).pending() == []
    world.hosts[2].clock.lose_bound(10_000_000)
    assert world.node(3).pending() == ["the clock is not known to be within its bound (T1)"]
    world.hosts[2].clock.lose_bound(0)
    assert world.node(3).pending() == []
