"""Lock waits on three nodes: timeouts work whichever node the client uses, but never interrupt a commit request that
has already been sent.
"""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.support.cluster.lease_world import NODES, LeaseWorld
from txndb.exceptions import LockTimeoutError, QueryCanceledError, SqlError
from txndb.resources.limits import INTERNAL_LOCK_WAIT_US
from txndb.sql.session.session import Session
from txndb.sql.startup import open_maintenance_session

pytestmark = pytest.mark.slow


@pytest.fixture
def world() -> Iterator[LeaseWorld]:
    cluster = LeaseWorld()
    cluster.at(1, "CREATE TABLE t (k INT PRIMARY KEY, v INT)", "INSERT INTO t VALUES (1, 10)")
    yield cluster
    cluster.loop.dispose()
    cluster.loop.close()


def test_lock_timeout_applies_from_every_gateway(world: LeaseWorld) -> None:
    holder = world.connect(1)
    world.execute(holder, "BEGIN", "UPDATE t SET v = 11 WHERE k = 1")
    for n in range(1, NODES + 1):
        waiter = world.connect(n)
        world.execute(waiter, "SET lock_timeout = '100ms'")
        before_us = world.loop.now_us
        with pytest.raises(LockTimeoutError):
            world.execute(waiter, "UPDATE t SET v = 0 WHERE k = 1")
        assert 100_000 <= world.loop.now_us - before_us < 300_000
    world.execute(holder, "COMMIT")
    assert world.at(2, "SELECT v FROM t") == [(11,)]


@pytest.mark.parametrize(
    ("level", "statement"),
    [
        ("SERIALIZABLE", "UPDATE t SET v = 0 WHERE k = 1"),
        ("READ COMMITTED", "ALTER TABLE t ADD w int"),
        ("SERIALIZABLE", "ALTER TABLE t ADD w int"),
    ],
)
def test_lock_wait_has_no_limit_by_default(world: LeaseWorld, level: str, statement: str) -> None:
    holder, waiter = world.connect(1), world.connect(3)
    waiter._timeout_us = 10 * INTERNAL_LOCK_WAIT_US
    world.execute(waiter, f"SET default_transaction_isolation = '{level}'")
    world.execute(holder, f"BEGIN ISOLATION LEVEL {level}", "UPDATE t SET v = 11 WHERE k = 1")
    waiting = world.start(waiter.execute(statement))
    for _ in range(2):
        world.wait(35)
    world.execute(holder, "COMMIT")
    assert world.finish(waiting).tag.split()[0] == statement.split()[0]


def test_the_nodes_own_work_stops_waiting_after_a_minute(world: LeaseWorld) -> None:
    async def update(_session) -> None:
        session = await open_maintenance_session(world.node(3).sql.services, "job", search_path="public")
        await session.execute("UPDATE t SET v = 0 WHERE k = 1")

    holder, waiter = world.connect(1), world.connect(3)
    waiter._timeout_us = 2 * INTERNAL_LOCK_WAIT_US
    world.execute(holder, "BEGIN", "UPDATE t SET v = 11 WHERE k = 1")
    before_us = world.loop.now_us
    with pytest.raises(LockTimeoutError):
        world.run(waiter.run(update), bound_s=2 * INTERNAL_LOCK_WAIT_US / 1e6)
    assert INTERNAL_LOCK_WAIT_US <= world.loop.now_us - before_us < INTERNAL_LOCK_WAIT_US + 1_000_000


def test_m7_statement_timeout_does_not_interrupt_a_commit_in_flight(world: LeaseWorld) -> None:
    """`statement_timeout` expires while a one-phase commit is in the Raft log of a leader that is cut off from its
    followers. The statement must keep waiting, and succeed once the leader reaches a quorum.
    """
    leader = next(n for n in range(1, NODES + 1) if world.node(n).store.leaders())
    session = world.connect(leader)
    world.execute(session, "SET statement_timeout = '50ms'")
    world.isolate(leader)
    insert = world.start(session.execute("INSERT INTO t VALUES (2, 20)"))
    world.wait(0.2)
    assert not insert.done()
    world.rejoin(leader)
    assert world.finish(insert).tag == "INSERT 0 1"
    assert world.at(3, "SELECT v FROM t WHERE k = 2") == [(20,)]


def test_timed_out_statement_leaves_no_lock_or_queued_lock_request(world: LeaseWorld) -> None:
    """The statement times out while it waits for a lock. A later statement must get that lock without delay."""
    for n in range(1, NODES + 1):
        holder, late, after = world.connect(1), world.connect(n), world.connect(2)
        world.execute(holder, "BEGIN", "UPDATE t SET v = 11 WHERE k = 1")
        world.execute(late, "SET statement_timeout = '50ms'")
        with pytest.raises(QueryCanceledError):
            world.execute(late, "UPDATE t SET v = 0 WHERE k = 1")
        world.execute(holder, "COMMIT")
        before_us = world.loop.now_us
        world.execute(after, "UPDATE t SET v = 12 WHERE k = 1")
        assert world.loop.now_us - before_us < 200_000


@pytest.mark.parametrize("statement", ["FETCH ALL c", "UPDATE t SET v = 0 WHERE k = 2"])
def test_interrupted_cursor_fails_instead_of_appearing_exhausted(world: LeaseWorld, statement: str) -> None:
    """Regression test: after a statement timeout and ROLLBACK TO, an interrupted cursor seemed to have no more rows.

    The timeout fires while the cursor waits for a lock. That happens either in FETCH, or when an UPDATE first makes the
    session read the cursor's remaining rows into a buffer.
    """
    holder, reader = world.connect(1), world.connect(2)
    world.execute(holder, "BEGIN", "UPDATE t SET v = 11 WHERE k = 1")
    world.execute(reader, "SET statement_timeout = '50ms'", "BEGIN", "DECLARE c CURSOR FOR SELECT v FROM t")
    world.execute(reader, "SAVEPOINT s")
    with pytest.raises(QueryCanceledError):
        world.execute(reader, statement)
    world.execute(holder, "COMMIT")
    world.execute(reader, "ROLLBACK TO s")
    with pytest.raises(SqlError, match="cannot be run"):
        world.execute(reader, "FETCH ALL c")


@pytest.mark.quick
def test_interrupted_portal_fails_instead_of_appearing_exhausted(world: LeaseWorld) -> None:
    holder, reader = world.connect(1), world.connect(2)
    world.execute(holder, "BEGIN", "UPDATE t SET v = 11 WHERE k = 1")
    world.execute(reader, "SET statement_timeout = '50ms'", "BEGIN")
    session = reader._session
    assert isinstance(session, Session)
    world.run(session.prepare("p", "SELECT v FROM t"))
    session.bind("p", "p")  # Bind before the savepoint, so that ROLLBACK TO keeps the portal.
    world.execute(reader, "SAVEPOINT s")
    with pytest.raises(QueryCanceledError):
        world.run(session.run_portal("p", 1))
    world.execute(holder, "COMMIT")
    world.execute(reader, "ROLLBACK TO s")
    with pytest.raises(SqlError, match="cannot be run"):
        world.run(session.run_portal("p", 1))


@pytest.mark.parametrize("savepoint", [False, True])
def test_isolated_gateway_reports_a_statement_timeout_promptly(world: LeaseWorld, savepoint: bool) -> None:
    """A gateway that is cut off from the cluster reports a statement timeout at once.

    Before it reports an error that depends on data, a transaction must confirm that it still holds its locks (rule K4),
    which an isolated node cannot do. A timeout reveals nothing about the data, so it needs no such check.
    """
    leader = next(n for n in range(1, NODES + 1) if world.node(n).store.leaders())
    gateway = leader % NODES + 1
    session = world.connect(gateway)
    world.execute(session, "SET statement_timeout = '50ms'", "BEGIN", "UPDATE t SET v = 11 WHERE k = 1")
    if savepoint:
        world.execute(session, "SAVEPOINT s")
    world.isolate(gateway)
    before_us = world.loop.now_us
    with pytest.raises(QueryCanceledError):
        world.execute(session, "SELECT v FROM t")
    assert world.loop.now_us - before_us < 200_000
    world.rejoin(gateway)
    world.execute(session, "ROLLBACK")
    assert world.at(leader, "SELECT v FROM t") == [(10,)]
