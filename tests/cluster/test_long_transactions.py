"""Tests of transactions that run for a long time.

They outlast either a catalog lease, or the period for which ranges keep the records of whether transactions committed
(rule M6).
"""

from __future__ import annotations

import asyncio

import pytest

from tests.support.cluster.lease_world import LEASE_US, LeaseWorld
from txndb.resources.limits import OUTCOME_TTLS_MAX
from txndb.sim.clients import SimConnection
from txndb.sim.machine.network import NetworkOptions
from txndb.txn.commit import write_set

pytestmark = pytest.mark.slow

ROWS = 100


@pytest.fixture
def world() -> LeaseWorld:
    world = LeaseWorld()
    world.at(1, "CREATE TABLE t (k int PRIMARY KEY, v int)", "INSERT INTO t VALUES (1, 0), (2, 1)")
    return world


def test_M6_transaction_older_than_the_retention_period_of_outcome_records_can_commit(
    world: LeaseWorld,
) -> None:
    """Ranges delete old records of whether transactions committed, and refuse a commit that is older than those kept.

    While a transaction holds locks in a range, the range keeps every such record from that transaction's start onward.
    The transaction can therefore still commit after the usual retention period.
    """
    connection = world.connect(2)
    world.execute(connection, "BEGIN", "UPDATE t SET v = 7 WHERE k = 1")
    wait_outcome_ttls(world, 2)
    world.execute(connection, "COMMIT")
    assert world.at(1, "SELECT v FROM t WHERE k = 1") == [(7,)]


def test_Z5_transaction_that_has_kept_its_locks_commits_at_any_age(world: LeaseWorld) -> None:
    connection = world.connect(2)
    world.execute(connection, "BEGIN", "UPDATE t SET v = 7 WHERE k = 1")
    world.at(1, "UPDATE t SET v = 2 WHERE k = 2")  # The range expires outcomes only if it has some.
    wait_outcome_ttls(world, OUTCOME_TTLS_MAX + 1)
    world.execute(connection, "COMMIT")
    assert world.at(1, "SELECT v FROM t WHERE k = 1") == [(7,)]


def wait_outcome_ttls(world: LeaseWorld, times: int) -> None:
    """Advance simulated time by `times` retention periods of transaction outcome records."""
    ttl_us = world.node(1).options.outcome_ttl_us
    for _ in range(times):
        world.run(asyncio.sleep(ttl_us / 1e6), bound_s=ttl_us / 1e6 + 1)


@pytest.mark.quick
def test_K5_node_resuming_from_a_pause_does_not_abort_its_own_transactions() -> None:
    """A leaseholder aborts a transaction if it has not heard from the transaction's gateway for a while.

    A node that resumes after a pause has not heard from any gateway recently, including itself. It must not treat its
    own transactions as abandoned.
    """
    world = LeaseWorld(started=1)
    session = world.connect(1)
    world.execute(session, "CREATE TABLE t (k int PRIMARY KEY)", "BEGIN", "INSERT INTO t VALUES (1)")
    world.wait(3.0)
    world.pause(1)
    world.loop.run_until_us(world.loop.now_us + 2_500_000)
    world.resume(1)
    world.wait(0.5)
    world.execute(session, "COMMIT")
    assert world.at(1, "SELECT k FROM t") == [(1,)]


def test_D3_slow_commit_outlasts_a_catalog_lease_without_blocking_readers(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A commit that takes longer than a catalog lease lasts must succeed, and must not block readers for that long.

    Each concurrent read of a row that it writes must wait less than half a second (rule M3).
    """
    monkeypatch.setattr(write_set, "ENTRY_WRITES_MAX", 1)
    world = LeaseWorld()
    world.at(
        1,
        "CREATE TABLE t (k int PRIMARY KEY, v int NOT NULL)",
        "CREATE INDEX t_v ON t (v)",
        f"INSERT INTO t SELECT g, 0 FROM generate_series(1, {ROWS}) g",
    )
    writer, reader = world.connect(1), world.connect(3)
    world.execute(writer, "BEGIN", "UPDATE t SET v = v + 1")
    world.network.options = NetworkOptions(latency_mean_us=10_000)
    began_us = world.loop.now_us
    committed = world.start(writer.execute("COMMIT"))
    waits_us: list[int] = []
    while not committed.done():
        since_us = world.loop.now_us
        assert world.execute(reader, "SELECT v FROM t WHERE k = 7") in ([(0,)], [(1,)])
        waits_us.append(world.loop.now_us - since_us)
        world.wait(0.1)
    world.finish(committed)
    assert world.loop.now_us - began_us > LEASE_US
    assert max(waits_us) < 500_000
    world.network.options = NetworkOptions()
    assert world.execute(reader, "SELECT count(*) FROM t WHERE v = 1") == [(ROWS,)]


def test_M6_long_transactions_commit_to_ranges_in_which_they_held_no_lock(world: LeaseWorld) -> None:
    """Each statement runs only once, although the range has long since expired outcomes from the time of its start."""
    ttl_s = world.node(1).options.outcome_ttl_us // 1_000_000
    world.at(
        1,
        "CREATE SEQUENCE calls",
        "CREATE TABLE log (k int PRIMARY KEY)",
        f"""CREATE FUNCTION slow(k int) RETURNS int LANGUAGE plpgsql
            AS $$ BEGIN PERFORM pg_sleep({2.5 * ttl_s}); RETURN k + nextval('public.calls') * 0; END $$""",
        "CREATE MATERIALIZED VIEW summary AS SELECT slow(1) WITH NO DATA",
    )
    scripts = [
        ["REFRESH MATERIALIZED VIEW summary"],
        ["CREATE TABLE copied AS SELECT slow(1)"],
        ["INSERT INTO log SELECT slow(1)"],
        ["BEGIN ISOLATION LEVEL READ COMMITTED", "SELECT slow(1)", "INSERT INTO log VALUES (2)", "COMMIT"],
    ]

    async def run(script: list[str]) -> None:
        connection = SimConnection(world.hosts[1], 10 * ttl_s * 1_000_000)
        await connection.open()
        for statement in script:
            await connection.execute(statement)

    tasks = [world.start(run(script)) for script in scripts]
    for _ in range(3):
        world.at(1, "UPDATE t SET v = v + 1 WHERE k = 2")  # A range expires outcomes only if it has some.
        wait_outcome_ttls(world, 1)
    for task in tasks:
        assert task.done()
        task.result()
    counts = (
        "SELECT (SELECT count(*) FROM summary), (SELECT count(*) FROM copied), (SELECT count(*) FROM log)"
    )
    assert world.at(1, counts) == [(1, 1, 2)]
    assert world.at(2, "SELECT nextval('calls')") == [(len(scripts) + 1,)]
