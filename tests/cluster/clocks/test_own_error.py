"""Each node waits for its own clock error, and keeps the cluster's bound for other nodes' clocks (rule T7)."""

from __future__ import annotations

import asyncio

import pytest

from tests.support.cluster.clocks import pinned_world, seconds_taken
from txndb.primitives.ids import make_timestamp
from txndb.ranges.leaseholder.timestamps import Timestamps

pytestmark = pytest.mark.slow

BOUND_US = 50_000


def test_t7_commit_wait_lasts_for_the_measured_clock_error_instead_of_the_clock_error_bound():
    world = pinned_world(BOUND_US, error_us=1_000)
    connection = world.connect(2)
    world.execute(connection, "UPDATE t SET v = 1 WHERE k = 1")
    assert 0.002 <= seconds_taken(world, connection.execute("UPDATE t SET v = 2 WHERE k = 1")) < 0.02
    for host in world.hosts:
        host.clock.pin(0, 30_000)
    assert 0.06 <= seconds_taken(world, connection.execute("UPDATE t SET v = 3 WHERE k = 1")) < 0.08


@pytest.mark.quick
def test_t7_commit_wait_uses_the_clock_error_bound_if_the_clock_error_is_not_measured():
    world = pinned_world(BOUND_US, error_us=1_000)
    for host in world.hosts:
        host.clock.measured_error_us = lambda: None
    assert seconds_taken(world, world.connect(1).execute("UPDATE t SET v = 1 WHERE k = 1")) >= 0.1


def test_t7_read_from_a_gateway_with_a_large_clock_error_does_not_wait_at_the_leaseholder():
    world = pinned_world(BOUND_US, error_us=1_000)
    world.hosts[1].clock.pin(0, 45_000)
    connection = world.connect(2)
    world.execute(connection, "SELECT v FROM t WHERE k = 1")
    assert seconds_taken(world, connection.execute("SELECT v FROM t WHERE k = 1")) < 0.01


def test_upper_bound_of_the_current_time_does_not_decrease_when_the_clock_error_shrinks():
    world = pinned_world(BOUND_US, error_us=40_000)
    before = world.node(1).clock.latest()
    world.hosts[0].clock.pin(0, 1_000)
    assert world.node(1).clock.latest() >= before


def test_t7_node_stops_serving_if_its_clock_skew_exceeds_the_measured_clock_errors():
    world = pinned_world(BOUND_US, error_us=1_000)
    world.hosts[2].clock.jump(20_000, as_drift=True)
    world.wait(3.0)
    assert [world.node(number).clock.within_bound() for number in (1, 2, 3)] == [True, True, False]
    assert "ms ahead of another member's" in world.node(3).clock_keeper.problem()


@pytest.mark.parametrize("uses_own_error", [False, True], ids=["rule", "canary"])
def test_t7_new_leader_commits_above_the_read_timestamps_of_an_old_leader_with_a_larger_clock_error(
    monkeypatch, uses_own_error
):
    """The old leader's clock is ahead by the whole bound, so its snapshot lies twice the bound in the future.

    The bound is longer than an election, so the new leader's own clock has not reached that snapshot when it commits.
    Random seeds do not find this case, because it needs errors at their extremes.
    """
    bound_us = 1_000_000
    if uses_own_error:
        monkeypatch.setattr(
            Timestamps,
            "highest_earlier_read",
            lambda self: self._clock.latest() + make_timestamp(2 * self._clock.own_error_us()),
        )
    world = pinned_world(bound_us, error_us=1_000)
    writer = world.connect(2)
    world.execute(writer, "SELECT v FROM t WHERE k = 1")
    old_leader = world.node(1)
    assert len(list(old_leader.store.leaders())) == len(old_leader.store.slots)
    world.hosts[0].clock.pin(bound_us, bound_us)
    world.wait(3.0)
    key = b"\x08probe"

    async def read_at_old_leader():
        snapshot = old_leader.snapshot()
        await snapshot.get([key])
        return snapshot.timestamp

    async def write_at_new_leader():
        txn = world.node(2).begin()
        txn.put(key, b"1")
        return await txn.commit()

    read_ts = world.run(read_at_old_leader())
    world.hosts[0].kill()
    assert (world.run(write_at_new_leader()) > read_ts) != uses_own_error


def test_commit_wait_of_one_batch_does_not_hold_up_the_next():
    world = pinned_world(BOUND_US, error_us=10_000)
    connections = [world.connect(1) for _ in range(18)]

    async def update_in_a_loop(key):
        await asyncio.sleep(key / 1000)
        for _ in range(20):
            await connections[key].execute(f"UPDATE t SET v = v + 1 WHERE k = {key}")

    async def all_clients():
        await asyncio.gather(*map(update_in_a_loop, range(18)))

    seconds_taken(world, update_in_a_loop(0))
    alone_s = seconds_taken(world, update_in_a_loop(0))
    assert seconds_taken(world, all_clients()) < 1.3 * alone_s
    metrics = world.node(1).metrics()
    assert metrics["txndb_statements_batched_total"] > 300
    assert 0.5 < metrics["txndb_commit_wait_seconds_total"] / metrics["txndb_statement_seconds_total"] < 1
