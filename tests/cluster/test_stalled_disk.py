"""A stalled disk takes out only its own node (rules A1 and A2)."""

from __future__ import annotations

import pytest

from tests.support.cluster.lease_world import LeaseWorld
from txndb.cluster.placement.fitness import PROBATION_US
from txndb.exceptions import OutcomeUnknownError, QueryCanceledError
from txndb.sim.broken import without
from txndb.sim.clients import SimConnection
from txndb.sim.lasting import imitate_older_release

pytestmark = pytest.mark.slow

PROBATION_S = PROBATION_US / 1e6


def cluster(**options):
    """Return a cluster with a table of two rows, in which node 1 leads all ranges."""
    world = LeaseWorld(**options)
    world.at(2, "CREATE TABLE t (k int PRIMARY KEY, v int)", "INSERT INTO t VALUES (1, 0), (2, 0)")
    assert lease_count(world, 1) == 2
    return world


def lease_count(world, number):
    return len(list(world.node(number).store.leaders()))


def stall(world, *numbers):
    for number in numbers:
        for worker in world.hosts[number - 1].env.workers:
            worker.hang()


def resume(world, *numbers):
    for number in numbers:
        for worker in world.hosts[number - 1].env.workers:
            worker.resume()


def stall_once(world, number):
    """Stall a disk until its node has noticed, and let it work again."""
    stall(world, number)
    world.wait(3)
    assert world.node(number).store.disk.is_stalled
    resume(world, number)
    world.wait(0.2)


def is_unfit(world, number):
    """Return whether node 2 keeps leases away from a node."""
    return number in world.node(2).store.resources.unfit


def test_leases_move_with_their_locks_and_a_pending_write_is_applied_once():
    world = cluster()
    holder, writer = world.connect(3), world.connect(2)
    world.execute(holder, "BEGIN", "UPDATE t SET v = v + 10 WHERE k = 2")
    stall(world, 1)
    world.run(writer.execute("UPDATE t SET v = v + 1 WHERE k = 1"), bound_s=2.5)
    world.run(holder.execute("COMMIT"), bound_s=1)
    assert lease_count(world, 1) == 0
    assert world.at(1, "SELECT v FROM t ORDER BY k") == [(1,), (10,)]
    resume(world, 1)
    world.wait(3)
    assert world.node(1).replica_checksums() == world.node(2).replica_checksums()


def test_all_nodes_name_the_stalled_disk_and_only_its_node_fails_the_health_check():
    world = cluster()
    stall(world, 1)
    world.wait(4)
    assert "the disk has stalled: a write of the Raft log" in world.node(1).health.why_not_serving()
    assert world.node(1).metrics()["txndb_disk_wait_seconds"] > 2
    other = world.node(2).health
    assert not other.why_not_serving()
    assert other.troubles == {"disks": "stalled disks: node 1", "replicas": "under-replicated ranges: 1, 2"}
    resume(world, 1)
    world.wait(2)
    assert not any(world.node(number).health.troubles for number in (1, 2, 3))


def test_node_whose_writes_all_take_long_gives_up_its_leases():
    world = cluster()
    session = world.connect(2)
    for worker in world.hosts[0].env.workers:
        worker.slowdown = 1200  # A write then takes a third of a second, which is no stall.
    for _ in range(8):
        world.execute(session, "UPDATE t SET v = v + 1")
    world.wait(2)
    assert lease_count(world, 1) == 0 and not world.node(1).health.why_not_serving()
    assert "the disk is slow" in world.node(1).health.troubles["disk"]
    world.run(session.execute("UPDATE t SET v = v + 1"), bound_s=0.2)


def test_tasks_do_not_pile_up_behind_a_stalled_disk():
    world = cluster()
    stall(world, 1)
    world.wait(10)
    task_count = len(world.node(1)._tasks)
    world.wait(30)
    assert len(world.node(1)._tasks) <= task_count + 2


@pytest.mark.quick
def test_suspended_process_does_not_blame_its_disk():
    world = cluster()
    stall(world, 1)
    world.wait(1.1)  # The check of the free space is pending by now.
    world.pause(1)
    world.wait(1.2)
    world.resume(1)
    world.wait(0.01)
    assert world.node(1).store.disk.waited_us > 0 and not world.node(1).store.disk.is_stalled


def test_stall_of_a_shared_disk_changes_no_leader_and_aborts_nobody():
    world = cluster()
    holder, writer = world.connect(3), world.connect(2)
    world.execute(holder, "BEGIN", "UPDATE t SET v = v + 10 WHERE k = 2")
    elections = [world.node(number).store.flush_loop.elections_won for number in (1, 2, 3)]
    stall(world, 1, 2, 3)
    write = world.start(writer.execute("UPDATE t SET v = v + 1 WHERE k = 1"))
    world.wait(6)
    resume(world, 1, 2, 3)
    world.finish(write, bound_s=1)
    world.execute(holder, "COMMIT")
    assert [world.node(number).store.flush_loop.elections_won for number in (1, 2, 3)] == elections
    assert world.at(1, "SELECT v FROM t ORDER BY k") == [(1,), (10,)]


def test_probation_lasts_a_minute_and_doubles():
    world = cluster()
    for probation_s in (PROBATION_S, 2 * PROBATION_S):
        stall_once(world, 1)
        for _ in range(4):
            world.wait((probation_s - 2) / 4)
        assert is_unfit(world, 1) and lease_count(world, 1) == 0
        world.wait(3)
        assert not is_unfit(world, 1)


def test_node_on_probation_leaves_the_election_to_a_fit_one():
    world = cluster()
    stall_once(world, 3)
    world.hosts[0].kill()
    world.run(world.connect(2).execute("UPDATE t SET v = 1"), bound_s=5)
    world.wait(0.6)  # Range 1 has been read lately, so its followers keep their promise for longer.
    assert lease_count(world, 2) == 2 and world.node(3).store.flush_loop.elections_won == 0


def test_nodes_on_probation_lead_if_no_other_can():
    world = cluster()
    stall_once(world, 2)
    stall_once(world, 3)
    session = world.connect(2)
    world.hosts[0].kill()
    world.run(session.execute("UPDATE t SET v = 1"), bound_s=5)


@pytest.mark.parametrize("checks_leaders", [True, False])
def test_gateway_leaves_a_replaced_leader_that_keeps_its_request(checks_leaders):
    with without(() if checks_leaders else ("A2",)):
        world = cluster()
        session = world.connect(2)
        imitate_older_release(world.node(1))
        stall(world, 1)
        write = world.start(session.execute("UPDATE t SET v = v + 1 WHERE k = 1"))
        world.wait(5)
    assert write.done() == checks_leaders
    if checks_leaders:
        assert write.result().tag == "UPDATE 1" and world.at(3, "SELECT sum(v) FROM t") == [(1,)]


def test_long_lock_wait_at_the_true_leader_is_not_sent_again():
    world = cluster()
    holder, waiter = world.connect(3), world.connect(2)
    world.execute(holder, "BEGIN", "UPDATE t SET v = 1 WHERE k = 1")
    write = world.start(waiter.execute("UPDATE t SET v = v + 1 WHERE k = 1"))
    world.wait(5)
    assert world.node(2).calls.waiting_for(4_000_000) == [(2, 1)]
    world.execute(holder, "COMMIT")
    assert world.finish(write).tag == "UPDATE 1"


@pytest.mark.parametrize(
    "statement",
    [
        "SELECT * FROM t",
        "SELECT * FROM t FOR UPDATE",
        "UPDATE t SET v = 5",
        "SELECT nextval('s')",
        "SELECT pg_advisory_lock(1)",
        "CREATE TABLE u (k int)",
        "ALTER TABLE t SPLIT AT VALUES (2)",
    ],
)
def test_statement_timeout_ends_a_wait_while_all_disks_are_stalled(statement):
    world = cluster()
    session = world.connect(2)
    world.execute(session, "CREATE SEQUENCE s", "SET statement_timeout = '1s'")
    first, second = world.connect(3), world.connect(3)
    stall(world, 1, 2, 3)
    world.start(first.execute("INSERT INTO t VALUES (3, 0)"))
    world.start(second.execute("CREATE ROLE other"))  # Both ranges now wait for their disks.
    world.wait(2)
    with pytest.raises(QueryCanceledError):
        world.run(session.execute(statement), bound_s=1.5)


def test_sealed_commit_ends_as_unknown_if_the_disks_never_return():
    world = cluster()
    session = SimConnection(world.hosts[1], 600_000_000)
    world.run(session.open())
    stall(world, 1, 2, 3)
    with pytest.raises(OutcomeUnknownError):
        world.run(session.execute("INSERT INTO t VALUES (3, 0)"), bound_s=180)


def test_ingestion_that_blocks_the_event_loop_counts_as_a_stall(monkeypatch):
    world = cluster()
    node = world.node(1)
    clock = type(node.env.time)
    monotonic_us = clock.monotonic_us

    def slow_ingest(_engine, _files):
        monkeypatch.setattr(clock, "monotonic_us", lambda time: monotonic_us(time) + 2_000_000)
        return True

    monkeypatch.setattr(type(node.engine.physical), "ingest", slow_ingest)
    node.store.writer.ingest([])
    monkeypatch.undo()
    world.wait(3)
    assert "storage engine" in node.store.disk.problem() and lease_count(world, 1) == 0
    world.wait(5)
    assert not node.store.disk.is_stalled
