"""A clock that was started or stepped is not used until it is confirmed (rule T8), and timestamps from the future do
not lock data away (rule T9).
"""

from __future__ import annotations

import pytest

from tests.support.cluster.clocks import pinned_world, seconds_taken
from tests.support.cluster.lease_world import LeaseWorld
from txndb.clock.database_time import DatabaseTime
from txndb.clock.source import TimeSource
from txndb.exceptions import TxndbError
from txndb.primitives.ids import physical_us
from txndb.sim.machine.clocks import EPOCH_US

pytestmark = pytest.mark.slow

HOUR_US = 3_600_000_000
MONTH_US = 30 * 24 * HOUR_US


class ScriptedTime(TimeSource):
    """Clocks that a test sets. The process is descheduled for `pause_us` after each reading of the wall clock."""

    def __init__(self):
        self.now_us = self.step_us = self.pause_us = 0

    def wall_us(self):
        wall_us = EPOCH_US + self.now_us + self.step_us
        self.now_us += self.pause_us
        return wall_us

    def monotonic_us(self):
        return self.now_us


def confirmed_time(source):
    time = DatabaseTime(source)
    steps = []
    time.require_confirmation(steps.append)
    time.confirm(0)
    return time, steps


@pytest.mark.quick
@pytest.mark.parametrize("step_us", [1_500, -1_500, 5 * HOUR_US, -5 * HOUR_US])
def test_t8_node_time_is_frozen_after_a_clock_step_until_the_step_is_confirmed(step_us):
    source = ScriptedTime()
    time, steps = confirmed_time(source)
    before_us = time.now_us()
    source.now_us += 10_000
    source.step_us = step_us
    assert time.now_us() == before_us
    assert steps == [step_us]
    assert time.floor_us >= before_us + 10_000
    time.confirm(0)
    assert not time.is_confirmed
    time.confirm(1)
    assert time.now_us() == before_us + 10_000 + step_us


def test_t8_process_pauses_and_clock_drift_are_not_mistaken_for_clock_steps():
    source = ScriptedTime()
    source.drift_ppm = 500
    time, steps = confirmed_time(source)
    for pause_us in (0, 50, 5_000, 3_000_000, 0):
        source.pause_us = pause_us
        source.now_us += 10_000_000
        source.step_us += 4_000
        time.now_us()
    assert steps == []


def highest_commit_us(world, number):
    slots = world.node(number).store.slots.values()
    return (
        max(physical_us(slot.replica.state.max_applied_ts) for slot in slots) - EPOCH_US - world.loop.now_us
    )


@pytest.mark.parametrize("error_us", [0, 1_000], ids=["shared clock", "own clocks"])
def test_t8_leader_whose_clock_is_hours_ahead_affects_no_other_node_and_recovers_without_a_restart(error_us):
    world = pinned_world(50 * error_us, error_us=error_us)
    connection = world.connect(1)
    world.hosts[0].clock.jump(5 * HOUR_US)
    with pytest.raises(TxndbError) as caught:
        world.execute(connection, "UPDATE t SET v = 1", "UPDATE t SET v = 1")
    assert caught.value.code == "57P03"
    assert seconds_taken(world, world.connect(2).execute("UPDATE t SET v = 2")) < 5
    assert "about 5 hours ahead of another member's" in world.node(1).health.why_not_serving()
    assert highest_commit_us(world, 2) < 1_000_000
    world.hosts[0].clock.jump(0)
    world.wait(1.0)
    assert world.at(1, "UPDATE t SET v = v + 1", "SELECT DISTINCT v FROM t") == [(3,)]


def test_t8_node_that_starts_alone_does_not_trust_its_clock():
    world = pinned_world(50_000, error_us=1_000)
    for host in world.hosts:
        host.kill()
    world.hosts[0].clock.jump(5 * HOUR_US)
    world.hosts[0].start()
    world.wait(3.0)
    assert "no other machine has confirmed the clock" in world.node(1).clock_keeper.problem()
    world.hosts[1].start()
    world.wait(5.0)
    assert not any(world.node(number).clock.within_bound() for number in (1, 2))
    world.hosts[2].start()
    world.wait(10.0)
    assert [host.ready for host in world.hosts] == [False, True, True]
    assert highest_commit_us(world, 2) < 1_000_000


def test_t8_small_clock_step_is_confirmed_without_waiting_for_a_paused_node():
    world = pinned_world(50_000, error_us=10_000, shares_host=False)
    world.hosts[2].incarnation.pause()
    world.hosts[0].clock.jump(3_000)
    clock = world.node(1).clock

    async def read_clock():
        clock.now()
        assert not clock.within_bound()

    world.run(read_clock())
    world.wait(0.05)
    assert clock.within_bound()


@pytest.mark.parametrize("restarts", [False, True], ids=["running", "restarted"])
@pytest.mark.parametrize("step_us", [-500_000, -5_000_000])
def test_t8_reads_see_earlier_commits_after_all_clocks_step_back_together(step_us, restarts):
    world = pinned_world(0, error_us=0)
    reader = world.connect(3)
    world.execute(reader, "SELECT v FROM t WHERE k = 1")
    world.at(1, "UPDATE t SET v = 7 WHERE k = 1")
    for host in world.hosts:
        if restarts:
            host.kill()
        host.clock.jump(step_us)
        if restarts:
            host.start()
    for _ in range(100):
        if world.hosts[2].ready and world.node(3).clock.within_bound():
            try:
                assert world.at(3, "SELECT v FROM t WHERE k = 1") == [(7,)]
                return
            except TxndbError as error:
                assert error.code == "57P03"
        world.wait(0.1)
    pytest.fail("node 3 did not serve again")


def set_all_clocks(world, jump_us):
    for host in world.hosts:
        host.clock.jump(jump_us)


@pytest.mark.parametrize("error_us", [0, 1_000], ids=["no error", "fixed error"])
@pytest.mark.parametrize("step_us", [5_000, -5_000, 45_000, -45_000])
def test_t8_small_steps_of_a_shared_clock_fail_no_statement_and_hide_no_commit(step_us, error_us):
    world = pinned_world(error_us, error_us=error_us)
    writer, reader = world.connect(2), world.connect(3)

    async def write_and_read():
        for count in range(1, 4):
            await writer.execute("BEGIN")
            await writer.execute(f"UPDATE t SET v = {count} WHERE k = 1")
            set_all_clocks(world, (2 * count - 1) * step_us)
            await writer.execute("COMMIT")
            set_all_clocks(world, 2 * count * step_us)
            assert (await reader.execute("SELECT v FROM t WHERE k = 1")).rows == [(count,)]

    world.run(write_and_read())
    assert world.node(3).clock_keeper.metrics()["txndb_clock_steps_total"] >= 3


@pytest.mark.parametrize(("step_us", "is_trusted"), [(100_000, True), (100_001, False), (-100_001, False)])
def test_t8_only_a_small_step_of_a_shared_clock_is_confirmed_without_a_vote(step_us, is_trusted):
    world = pinned_world(0, error_us=0)
    clock = world.node(2).clock

    async def is_trusted_after_step():
        set_all_clocks(world, step_us)
        clock.now()
        return clock.within_bound()

    assert world.run(is_trusted_after_step()) is is_trusted


def test_t8_small_steps_of_a_shared_clock_move_no_lease():
    world = pinned_world(0, error_us=0)
    terms = [slot.replica.raft.term for slot in world.node(1).store.slots.values()]
    for count in range(1, 60):
        set_all_clocks(world, count * 5_000)
        world.wait(0.05)
    assert [slot.replica.raft.term for slot in world.node(1).store.slots.values()] == terms


def test_t8_small_step_of_one_clock_is_compared_with_the_others_at_once():
    """Clones of a running virtual machine seem to be one host, but have their own clocks."""
    world = pinned_world(0, error_us=0)
    clock = world.node(3).clock
    world.hosts[2].clock.jump(-90_000)
    world.wait(0.08)
    assert clock.contradicted


def test_t8_frequent_small_steps_do_not_keep_a_node_from_noticing_that_its_clock_differs():
    """The silent node makes each round of comparisons last longer than the interval between two steps."""
    world = pinned_world(0, error_us=0)
    world.pause(3)
    world.wait(2.0)
    for count in range(1, 9):
        world.hosts[0].clock.jump(count * 5_000)
        world.hosts[1].clock.jump(-count * 5_000)
        world.wait(0.4)
    assert world.node(2).clock.contradicted
    for count in range(1, 9):
        set_all_clocks(world, count * 5_000)
        world.wait(0.4)
    assert world.node(2).clock.within_bound()


def test_t8_large_step_needs_a_vote_if_it_happens_while_a_small_one_is_logged(monkeypatch):
    world = pinned_world(0, error_us=0)
    node = world.node(3)
    monkeypatch.setattr(node.env, "event", lambda text: set_all_clocks(world, HOUR_US))

    async def is_trusted_after_steps():
        set_all_clocks(world, 5_000)
        node.clock.now()
        node.clock.now()
        return node.clock.within_bound()

    assert not world.run(is_trusted_after_steps())


@pytest.mark.parametrize("is_paused", [False, True], ids=["idle", "paused"])
def test_t8_node_misses_no_commit_after_a_shared_clock_was_ahead_and_came_almost_back(is_paused):
    """A paused node sees only the sum of the two steps, which is small. Its own floor is then too low."""
    world = pinned_world(0, error_us=0)
    reader = world.connect(3)
    world.execute(reader, "SELECT v FROM t WHERE k = 1")
    if is_paused:
        world.pause(3)
        world.wait(1.0)
    set_all_clocks(world, 500_000)
    world.wait(0.1)
    world.at(1, "UPDATE t SET v = 7 WHERE k = 1")
    committed_us = world.node(1).clock.time.now_us()
    set_all_clocks(world, 5_000)
    world.wait(0.1)

    async def take_snapshot():
        clock = world.node(3).clock
        clock.now()
        return physical_us(clock.snapshot_ts()) if clock.within_bound() else None

    if is_paused:
        assert world.run(take_snapshot()) is None
        world.resume(3)
        world.wait(0.05)
    assert world.run(take_snapshot()) >= committed_us
    assert world.execute(reader, "SELECT v FROM t WHERE k = 1") == [(7,)]


def test_t8_leaseholder_refuses_a_commit_timestamp_far_in_the_future():
    world = pinned_world(0, error_us=0)

    async def commit():
        txn = world.node(2).begin()
        txn.put(b"\x08probe", b"1")
        await txn.commit()

    world.hosts[1].clock.jump(HOUR_US, as_drift=True)
    with pytest.raises(TxndbError, match="more than 10 s ahead"):
        world.run(commit(), bound_s=5)
    assert highest_commit_us(world, 1) < 1_000_000


def single_node(**options):
    world = LeaseWorld(started=1, **options)
    world.at(1, "CREATE TABLE t (k int PRIMARY KEY)", "INSERT INTO t VALUES (1)")
    return world


def move_clock(world, jump_us, *, restarts):
    if restarts:
        world.hosts[0].kill()
    world.hosts[0].clock.jump(jump_us)
    if restarts:
        world.join(1)
    world.wait(1.5)


def offset_us(world):
    return world.node(1).identity.time_offset_us


@pytest.mark.parametrize("restarts", [False, True], ids=["step", "start"])
def test_t9_single_node_serves_after_its_clock_was_a_month_ahead(restarts):
    world = single_node()
    move_clock(world, MONTH_US, restarts=restarts)
    world.at(1, "INSERT INTO t VALUES (2)")
    move_clock(world, 0, restarts=restarts)
    assert MONTH_US - 5_000_000 < offset_us(world) < MONTH_US + 15_000_000
    assert seconds_taken(world, world.connect(1).execute("ALTER TABLE t ADD COLUMN v int")) < 1
    world.at(1, "INSERT INTO t VALUES (3)")
    world.wait(0.2)
    world.at(1, "INSERT INTO t VALUES (4)")
    assert world.at(1, "SELECT count(*) FROM t") == [(4,)]
    assert world.at(1, "SELECT count(*) FROM t AS OF SYSTEM TIME '-0.15s'") == [(3,)]
    ((now_s,),) = world.at(1, "BEGIN", "SELECT extract(epoch FROM now())::float8")
    assert now_s == pytest.approx((EPOCH_US + world.loop.now_us) / 1e6, abs=0.1)
    with pytest.raises(TxndbError, match="cannot read before"):
        world.at(1, "SELECT count(*) FROM t AS OF SYSTEM TIME '-30s'")


@pytest.mark.parametrize("restarts", [False, True], ids=["step", "start"])
def test_t9_time_offset_returns_to_zero_when_a_clock_that_booted_in_1970_is_corrected(restarts):
    world = single_node()
    for key in (2, 3, 4):
        move_clock(world, HOUR_US - EPOCH_US, restarts=True)
        world.at(1, f"INSERT INTO t VALUES ({key})")
        assert offset_us(world) > EPOCH_US - 2 * HOUR_US
        move_clock(world, key * HOUR_US, restarts=restarts)
        assert offset_us(world) == 0
    assert world.at(1, "SELECT count(*) FROM t") == [(4,)]


def test_t9_node_waits_instead_of_adding_a_time_offset_if_its_clock_is_set_back_under_a_minute():
    world = single_node()
    move_clock(world, -20_000_000, restarts=False)
    assert "set back by less than a minute" in world.node(1).health.why_not_serving()
    world.wait(20.0)
    assert world.at(1, "SELECT count(*) FROM t") == [(1,)]
    assert offset_us(world) == 0


@pytest.mark.quick
def test_single_node_recovers_after_its_clock_jumps_beyond_the_largest_timestamp_and_back():
    world = single_node()
    move_clock(world, 1500 * MONTH_US, restarts=False)
    with pytest.raises(TxndbError) as caught:
        world.at(1, "INSERT INTO t VALUES (2)")
    assert caught.value.code == "57P03"
    assert "2112" in world.node(1).clock_keeper.problem()
    move_clock(world, 0, restarts=False)
    assert world.at(1, "INSERT INTO t VALUES (2)", "SELECT count(*) FROM t") == [(2,)]
    assert offset_us(world) == 0


def test_clock_step_in_a_single_node_cluster_fails_no_statement():
    world = single_node()
    connection = world.connect(1)
    for jump_us in (50_000, -50_000, HOUR_US):
        world.hosts[0].clock.jump(jump_us)
        world.execute(connection, "UPDATE t SET k = k + 1")
    assert world.execute(connection, "SELECT k FROM t") == [(4,)]


@pytest.mark.quick
def test_t9_joining_node_receives_the_clusters_time_offset():
    world = single_node()
    move_clock(world, MONTH_US, restarts=False)
    move_clock(world, 0, restarts=False)
    world.join(2)
    assert world.node(2).identity.time_offset_us == offset_us(world) > 0
    assert world.node(2).clock.error_bound_us == 0
    assert world.at(2, "INSERT INTO t VALUES (2)", "SELECT count(*) FROM t") == [(2,)]


def test_t9_multi_node_cluster_suggests_the_time_offset_command_after_all_clocks_are_set_back():
    world = pinned_world(50_000, error_us=1_000)
    for jump_us in (5 * HOUR_US, 0):
        for host in world.hosts:
            host.clock.jump(jump_us)
        world.wait(5.0)
    problem = world.node(2).clock_keeper.problem()
    assert "5 hours ahead of the clock" in problem
    assert "txndb node time-offset" in problem


def test_t8_clock_that_is_stepped_back_into_its_bound_is_not_trusted_before_it_is_confirmed():
    world = pinned_world(50_000, error_us=1_000, shares_host=False)
    clock = world.node(2).clock
    world.hosts[1].clock.pin(-30_000, 60_000)
    world.wait(1)
    assert clock.time.is_confirmed and not clock.within_bound()

    async def is_trusted_after_step():
        world.hosts[1].clock.pin(0, 1_000)
        return clock.within_bound()

    assert not world.run(is_trusted_after_step())
    world.wait(1)
    assert clock.within_bound()
