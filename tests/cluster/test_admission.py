"""Tests of admission control and of fair CPU sharing between tenants (rules Q1 to Q5).

A tenant is the role or database that a statement's CPU time is charged to. The cluster is simulated, with a slow
processor on which each step of a statement takes a millisecond.
"""

from __future__ import annotations

import asyncio
from collections import Counter

import pytest

from tests.support.cluster.lease_world import LeaseWorld
from txndb.exceptions import OverloadedError, TxndbError
from txndb.sim.overload import slow_processor

pytestmark = pytest.mark.slow

READ = "SELECT v FROM t WHERE k = 1"
ADD = "UPDATE t SET v = v + 1 WHERE k = {}"
SCAN = "SELECT count(*) FROM t"
QUEUED = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'Admission' AND state = 'active'"


class Tenants:
    """A simulated cluster with a table `t` and the roles ann and bob, with helpers to generate and measure load.

    Its SQL sessions run directly inside a node's process, without a client connection.
    """

    def __init__(self):
        self.world = world = LeaseWorld()
        self.root = world.connect(1)
        self.admin(
            "CREATE TABLE t (k int PRIMARY KEY, v int)",
            "INSERT INTO t SELECT k, 0 FROM generate_series(1, 50) k",
            "CREATE ROLE ann LOGIN",
            "CREATE ROLE bob LOGIN",
            "GRANT ALL ON t TO ann, bob",
        )
        self.done = Counter()
        self.is_stopping = False
        self.scheduler = world.node(1).scheduler

    def admin(self, *statements):
        return self.world.execute(self.root, *statements)

    def start(self, work, node=1):
        return self.world.hosts[node - 1].incarnation.spawn(work)

    def sessions(self, user, count=1, node=1, database="defaultdb", options=None):
        opening = [
            self.start(self.world.node(node).new_session(user, database, options), node) for _ in range(count)
        ]
        return [self.world.finish(task) for task in opening]

    def outcome(self, task):
        try:
            result = self.world.finish(task)
        except TxndbError as error:
            return error.code
        return result.rows[0][0] if result.rows else result.tag

    def ask(self, session, *statements):
        return [self.outcome(self.start(session.execute(sql))) for sql in statements]

    def flood(self, user, count, sql, node=1):
        """Start `count` sessions of `user` that each run `sql` in a loop, and return their tasks.

        `self.done[user]` counts the completed executions.
        """

        async def repeat(session):
            while not self.is_stopping:
                await session.execute(sql)
                self.done[user] += 1

        return [self.start(repeat(one), node) for one in self.sessions(user, count, node)]

    def rates(self, seconds):
        self.world.wait(0.2)
        self.done.clear()
        self.world.wait(seconds)
        return {user: count / seconds for user, count in self.done.items()}

    def seconds_for(self, session, *statements):
        async def timed():
            began_s = self.world.loop.time()
            for sql in statements:
                await session.execute(sql)
            return self.world.loop.time() - began_s

        return self.world.finish(self.start(timed()))

    def exhaust(self, user):
        """Use up the CPU allowance of a role that is limited to 1 %, so that its next statements are queued."""
        (session,) = self.sessions(user)
        self.ask(session, SCAN, ADD.format(0), READ)
        session.context.flow.tenant.allowed_us = self.scheduler.now_us() + 2_000_000


@pytest.fixture
def tenants():
    cluster = Tenants()
    undo = [variant.put() for variant in slow_processor(1000)]
    yield cluster
    for variant in undo:
        variant.put()


@pytest.mark.parametrize("sql", [READ, SCAN])
def test_q5_cpu_time_is_shared_by_weight_not_by_connection_count(tenants, sql):
    tenants.admin("ALTER ROLE bob SET txndb.cpu_weight = 300")
    tenants.flood("ann", 60, sql)
    tenants.flood("bob", 20, sql)
    rates = tenants.rates(1)
    assert 2.5 < rates["bob"] / rates["ann"] < 3.6


@pytest.mark.parametrize("gateway", [1, 2])
def test_lightly_loaded_tenant_is_not_delayed_by_a_tenant_that_overloads_the_node(tenants, gateway):
    """One tenant's scan stays fast while another tenant runs scans in 100 sessions, whether those sessions are on
    the same node or send their requests from node 2.
    """
    (bob,) = tenants.sessions("bob")
    tenants.ask(bob, SCAN)
    tenants.flood("ann", 100, SCAN, gateway)
    assert tenants.rates(0.2)["ann"] > 100
    assert tenants.world.node(gateway).scheduler.waiting_count > 50
    assert tenants.seconds_for(bob, SCAN) < 0.02


def test_statements_wait_at_their_gateway_while_the_leaseholder_is_congested(tenants):
    tenants.admin("ALTER ROLE bob SET txndb.cpu_weight = 1000")
    clients = tenants.flood("bob", 5, SCAN) + tenants.flood("ann", 60, SCAN, node=2)
    tenants.world.wait(1.5)
    assert tenants.rates(0.3)["ann"] > 20
    assert tenants.scheduler.waiting_count < 25 and tenants.world.node(2).scheduler.waiting_count > 35
    tenants.is_stopping = True
    for task in clients:
        tenants.world.finish(task, bound_s=1)


def test_cpu_limit_applies_on_an_idle_node_and_to_open_sessions(tenants):
    tenants.flood("ann", 5, READ)
    unlimited = tenants.rates(0.3)["ann"]
    tenants.admin("ALTER ROLE ann SET txndb.cpu_limit = 10")
    tenants.world.wait(1.1)
    assert 0.05 < tenants.rates(1)["ann"] / unlimited < 0.15
    tenants.admin("ALTER ROLE ann RESET txndb.cpu_limit")
    tenants.world.wait(1.1)
    assert tenants.rates(0.3)["ann"] > 0.8 * unlimited


def test_lock_holders_have_priority_but_do_not_starve_new_statements(tenants):
    holder, other = tenants.sessions("ann", 2)
    tenants.ask(holder, "BEGIN", ADD.format(2))
    tenants.flood("ann", 100, SCAN)
    tenants.world.wait(0.1)
    assert tenants.seconds_for(holder, ADD.format(3), "COMMIT") < tenants.seconds_for(other, SCAN) / 4

    async def hold_for_ever(session, key):
        await session.execute("BEGIN")
        while True:
            await session.execute(ADD.format(key))
            tenants.done["holders"] += 1

    for key, session in enumerate(tenants.sessions("ann", 20)):
        tenants.start(hold_for_ever(session, 1000 + key))
    tenants.world.wait(0.5)
    rates = tenants.rates(1)
    assert rates["holders"] > 3 * rates["ann"] > 0


def test_q2_statements_that_sleep_or_wait_for_a_lock_do_not_block_admission(tenants):
    holder, *others = tenants.sessions("ann", 61)
    tenants.ask(holder, "BEGIN", ADD.format(1))
    waiting = [tenants.start(one.execute(ADD.format(1))) for one in others[:30]]
    for one in others[30:]:
        tenants.start(one.execute("SELECT pg_sleep(1000)"))
    tenants.world.wait(0.8)
    assert tenants.seconds_for(holder, ADD.format(2)) < 0.02
    assert tenants.ask(holder, "COMMIT") == ["COMMIT"]
    assert [tenants.outcome(task) for task in waiting] == ["UPDATE 1"] * 30


@pytest.mark.parametrize("sql", [ADD.format(1), "UPDATE t SET v = v + 1 WHERE k < 2"])
def test_q3_statements_beyond_the_queue_limit_are_refused_immediately_without_effect(tenants, sql):
    tenants.admin("ALTER ROLE ann SET txndb.cpu_limit = 1", "ALTER ROLE ann SET txndb.max_queue_length = 3")
    sessions = tenants.sessions("ann", 5)
    tenants.ask(sessions[0], sql)
    tenants.exhaust("ann")
    running = [tenants.start(one.execute(sql)) for one in sessions]
    tenants.world.wait(0.001)
    assert [task.done() for task in running] == [False] * 3 + [True] * 2
    assert isinstance(error := running[4].exception(), OverloadedError) and "Retry" in error.hint
    assert tenants.admin(QUEUED) == [(3,)]
    assert [tenants.outcome(task) for task in running] == ["UPDATE 1"] * 3 + ["53000"] * 2
    assert tenants.admin(READ) == [(4,)]
    metrics = tenants.world.node(1).metrics()
    assert metrics["txndb_admission_refused_total"] == 2 and metrics["txndb_admission_wait_seconds_total"] > 1


def test_q4_overload_refuses_only_the_first_query_of_a_transaction(tenants):
    tenants.admin("ALTER ROLE ann SET txndb.cpu_limit = 1", "ALTER ROLE ann SET txndb.max_queue_delay = 10")
    holder, locker, late, first = tenants.sessions("ann", 4)
    tenants.ask(holder, "BEGIN", "ROLLBACK", "BEGIN", "COMMIT", "BEGIN", ADD.format(1))
    tenants.ask(locker, "SELECT pg_advisory_lock(1)")
    tenants.exhaust("ann")
    tenants.start(first.execute(SCAN))
    tenants.world.wait(0.02)
    assert tenants.ask(late, SCAN, "BEGIN", SCAN, "ROLLBACK") == ["53000", "BEGIN", "53000", "ROLLBACK"]
    running = [
        tenants.start(session.execute(sql))
        for session, sql in ((holder, ADD.format(2)), (locker, READ.replace("1", "3")), (late, "RESET ALL"))
    ]
    assert [tenants.outcome(task) for task in running] == ["UPDATE 1", 0, "RESET"]
    tenants.exhaust("ann")
    assert tenants.seconds_for(holder, "COMMIT") < 0.05


def test_k3_retry_refused_by_admission_control_keeps_its_original_transaction_priority(tenants):
    """Regression test (seed 93284): each time admission control refused a retry, the transaction got a new start
    time. As the youngest transaction, it was then the victim of every deadlock.
    """
    tenants.admin("ALTER ROLE ann SET txndb.cpu_limit = 1", "ALTER ROLE ann SET txndb.max_queue_delay = 10")
    (retrying, queued), (oldest, youngest) = tenants.sessions("ann", 2), tenants.sessions("bob", 2)

    def deadlock(other):
        tenants.ask(other, ADD.format(1))
        tenants.ask(retrying, ADD.format(2))
        running = tenants.start(other.execute(ADD.format(2))), tenants.start(retrying.execute(ADD.format(1)))
        outcomes = [tenants.outcome(task) for task in running]
        tenants.ask(other, "ROLLBACK")
        tenants.ask(retrying, "ROLLBACK")
        return outcomes

    for session in (oldest, retrying, youngest):
        tenants.ask(session, "BEGIN")
    assert deadlock(oldest) == ["UPDATE 1", "40001"]
    tenants.exhaust("ann")
    tenants.start(queued.execute(SCAN))
    tenants.world.wait(0.02)
    assert tenants.ask(retrying, "BEGIN", SCAN, "ROLLBACK", "BEGIN") == [
        "BEGIN",
        "53000",
        "ROLLBACK",
        "BEGIN",
    ]
    tenants.admin("ALTER ROLE ann RESET ALL")
    tenants.world.wait(3)
    assert deadlock(youngest) == ["40001", "UPDATE 1"]


@pytest.mark.parametrize("sql", [ADD.format(1), "UPDATE t SET v = v + 1 WHERE k < 2"])
def test_queued_statement_is_ended_by_cancel_timeout_or_session_termination(tenants, sql):
    tenants.admin("ALTER ROLE ann SET txndb.cpu_limit = 1")
    sessions = tenants.sessions("ann", 3)
    tenants.ask(sessions[1], sql, "SET statement_timeout = 30")
    tenants.exhaust("ann")
    running = [tenants.start(one.execute(sql)) for one in sessions]
    tenants.world.wait(0.01)
    assert tenants.scheduler.waiting_count == 3
    pids = [one.process_id for one in sessions]
    tenants.admin(f"SELECT pg_cancel_backend({pids[0]}), pg_terminate_backend({pids[2]})")
    tenants.world.wait(0.03)
    assert all(task.done() for task in running) and tenants.scheduler.waiting_count == 0
    assert [tenants.outcome(task) for task in running] == ["57014", "57014", "57P01"]
    assert tenants.ask(sessions[0], READ) == [1]


def test_background_work_gets_a_small_but_nonzero_cpu_share_under_overload(tenants):
    async def work():
        while True:
            await asyncio.sleep(0)
            tenants.done["background"] += 1

    tenants.start(tenants.scheduler.in_background(work))
    alone = tenants.rates(0.2)["background"]
    tenants.flood("ann", 30, SCAN)
    assert 0.03 < tenants.rates(1)["background"] / alone < 0.15
    assert tenants.scheduler.is_overloaded


def test_tenant_cannot_change_its_own_cpu_share(tenants):
    tenants.admin(
        "CREATE DATABASE shop OWNER ann",
        "ALTER ROLE ann SET txndb.cpu_weight = 5",
        "ALTER DATABASE shop SET txndb.cpu_limit = 50",
    )
    (ann,) = tenants.sessions("ann")
    for sql, expected in (
        ("SET txndb.cpu_weight = 1000", "55P02"),
        ("RESET txndb.cpu_weight", "55P02"),
        ("SELECT set_config('txndb.CPU_weight', '1000', true)", "55P02"),
        ("ALTER ROLE ann SET txndb.cpu_weight = 1000", "42501"),
        ("ALTER ROLE ann IN DATABASE shop SET txndb.cpu_limit = 0", "42501"),
        ("ALTER DATABASE shop RESET txndb.cpu_limit", "42501"),
        ("ALTER ROLE ann RESET ALL", "ALTER ROLE"),
    ):
        assert tenants.ask(ann, sql) == [expected], sql
    assert tenants.ask(*tenants.sessions("ann"), "SHOW txndb.cpu_weight") == ["5"]
    with pytest.raises(TxndbError, match="cannot be set for a session"):
        tenants.sessions("ann", options={"txndb.cpu_weight": "1000"})
    with pytest.raises(TxndbError, match="outside the valid range"):
        tenants.admin("ALTER ROLE ann SET txndb.cpu_weight = 0")

    tenants.admin("CREATE ROLE cy LOGIN")
    tenant_of = {
        user: tenants.sessions(user, database="shop")[0].context.flow.tenant for user in ("ann", "bob", "cy")
    }
    assert tenant_of["bob"] is tenant_of["cy"] and tenant_of["bob"].share.limit_percent == 50
    assert (tenant_of["ann"].share.weight, tenant_of["ann"].share.limit_percent) == (5, 50)


def test_peer_with_a_stale_catalog_does_not_restore_an_old_cpu_limit(tenants):
    (session,) = tenants.sessions("ann")
    old = session.context.flow.tenant.share
    tenants.admin("ALTER ROLE ann SET txndb.cpu_limit = 10")
    tenants.world.wait(1.1)
    assert tenants.scheduler.tenant(old).share.limit_percent == 10


@pytest.mark.quick
def test_extended_protocol_commit_does_not_wait_for_admission(tenants):
    tenants.admin("ALTER ROLE ann SET txndb.cpu_limit = 1")
    (session,) = tenants.sessions("ann")

    async def write_and_sync():
        session.transactions.open_implicit()
        await session.execute(ADD.format(1))
        session.context.flow.tenant.allowed_us = tenants.scheduler.now_us() + 5_000_000
        began_s = tenants.world.loop.time()
        await session.prepare("", "COMMIT")
        await session.sync()
        return tenants.world.loop.time() - began_s

    assert tenants.world.finish(tenants.start(write_and_sync())) < 1


def test_refused_transactions_do_not_use_up_their_tenants_cpu_limit(tenants):
    tenants.admin("ALTER ROLE ann SET txndb.cpu_limit = 10", "ALTER ROLE ann SET txndb.max_queue_length = 1")

    async def retry(session):
        while not tenants.is_stopping:
            try:
                for sql in ("BEGIN", READ, READ, "COMMIT"):
                    await session.execute(sql)
                tenants.done["ann"] += 1
            except OverloadedError:
                await session.execute("ROLLBACK")
                await asyncio.sleep(0.05)

    for session in tenants.sessions("ann", 10):
        tenants.start(retry(session))
    tenants.world.wait(2)
    assert tenants.rates(3).get("ann", 0) > 3


def test_waiting_migration_does_not_use_up_the_cpu_limit_of_the_transaction_that_it_waits_for(tenants):
    tenants.admin("ALTER TABLE t OWNER TO ann", "ALTER ROLE ann SET txndb.cpu_limit = 3")
    writer, migrator = tenants.sessions("ann", 2)
    tenants.ask(writer, "BEGIN ISOLATION LEVEL READ COMMITTED", ADD.format(1))
    migration = tenants.start(migrator.execute("ALTER TABLE t ADD w int"))
    tenants.world.wait(3)
    update = tenants.start(writer.execute(ADD.format(2)))
    tenants.world.wait(15)
    assert update.done() and not migration.done()
    assert tenants.ask(writer, "COMMIT") == ["COMMIT"]
    assert tenants.outcome(migration) == "ALTER TABLE"


def test_flow_that_polls_does_not_starve_its_tenants_queue(tenants):
    tenants.admin("ALTER ROLE ann SET txndb.cpu_limit = 3")
    (session,) = tenants.sessions("ann")
    tenants.ask(session, SCAN)

    async def poll():
        for _ in range(1000):
            await asyncio.sleep(0.02)

    tenants.start(tenants.scheduler.run_for(session.context.flow.tenant, poll))
    tenants.world.wait(2)
    query = tenants.start(session.execute(SCAN))
    tenants.world.wait(10)
    assert query.done()
