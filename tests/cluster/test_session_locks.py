"""Cancelled statements and failed transaction blocks leave no locks behind."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any, TypeVar

import pytest

from tests.support.cluster.lease_world import LeaseWorld
from txndb.exceptions import QueryCanceledError, SqlError, TxndbError
from txndb.sql.session.session import Session

pytestmark = pytest.mark.slow

T = TypeVar("T")
GATEWAY = 2
STEP_US = 20


@pytest.fixture
def world() -> LeaseWorld:
    cluster = LeaseWorld()
    cluster.at(1, "CREATE TABLE t (k SERIAL PRIMARY KEY, v INT)", "INSERT INTO t VALUES (1, 10), (2, 20)")
    cluster.wait(1)
    return cluster


def _session(world: LeaseWorld, number: int = GATEWAY) -> Session:
    """Open a session directly on a node, without a client connection."""
    session = world.run(world.node(number).new_session("root", "defaultdb"))
    assert isinstance(session, Session)
    return session


def _start(world: LeaseWorld, work: Coroutine[Any, Any, T], number: int = GATEWAY) -> asyncio.Task[T]:
    """Start `work` as a task in the simulated process of node `number`."""
    process = world.hosts[number - 1].incarnation
    assert process is not None
    return process.spawn(work)


def _advance_until(world: LeaseWorld, happened: Callable[[], bool]) -> None:
    """Advance simulated time, in steps shorter than the network latency, until `happened()` is true."""
    for _ in range(100_000):
        if happened():
            return
        world.loop.run_until_us(world.loop.now_us + STEP_US)
    raise AssertionError("the condition never became true")


@pytest.mark.parametrize("how", ["cancel", "statement_timeout"])
def test_cancel_during_a_commit_that_aborts_prevents_the_automatic_statement_retry(
    world: LeaseWorld, how: str
) -> None:
    """Regression test: a cancel or timeout was lost if it arrived while an autocommit statement was committing.

    A commit cannot be interrupted once it is sent. When the commit then aborted, the statement was retried
    automatically and waited for a lock, instead of failing as canceled.
    """
    leader = next(number for number in (1, 3) if any(True for _ in world.node(number).store.leaders()))
    older = _session(world, leader)
    world.finish(_start(world, older.execute("BEGIN"), leader))
    (begun,) = world.node(leader).transactions.values()
    begun.waits.grace_us = 0  # Wound before the commit arrives (K9)
    session, transactions = _session(world), world.node(GATEWAY).transactions
    if how == "statement_timeout":
        world.finish(_start(world, session.execute("SET statement_timeout = '50ms'")))
    update = _start(world, session.execute("UPDATE t SET v = v + 1 WHERE k = 1"))
    _advance_until(world, lambda: any(attempt.state.is_sealed for attempt in transactions.values()))
    for replica in world.node(leader).store.leaders():
        for entry in replica.leaseholder.locks.entries.values():
            entry.is_recalled = True  # Otherwise the commit would overtake the recall (Y2).
    wounding = _start(world, older.execute("UPDATE t SET v = 99 WHERE k = 1"), leader)
    if how == "cancel":
        session.cancel()
    world.loop.run_until_us(world.loop.now_us + STEP_US)
    if how == "statement_timeout":
        world.pause(leader)
        world.loop.run_until_us(world.loop.now_us + 300_000)
        world.resume(leader)
    with pytest.raises(QueryCanceledError):
        world.finish(update, bound_s=5)
    world.finish(wounding)
    world.finish(_start(world, older.execute("COMMIT"), leader))
    assert world.at(1, "SELECT v FROM t WHERE k = 1") == [(99,)]


def test_cancelled_setval_leaves_no_open_transaction(world: LeaseWorld) -> None:
    """Regression test: setval's internal transaction leaked, and held the sequence's lock forever."""
    session, transactions = _session(world), world.node(GATEWAY).transactions
    setting = _start(world, session.execute("SELECT setval('t_k_seq', 100)"))
    _advance_until(world, lambda: bool(transactions))
    world.loop.call_soon(session.cancel)
    with pytest.raises(QueryCanceledError):
        world.finish(setting)
    world.wait(1)
    assert not transactions
    assert world.at(1, "SELECT setval('t_k_seq', 7)") == [(7,)]


@pytest.mark.quick
def test_cancel_while_nextval_reserves_values_ends_the_statement(world: LeaseWorld) -> None:
    """Regression test: a cancel request was lost if it arrived during the uninterruptible commit (rule M7) that
    reserves sequence values. Later cancel requests were then ignored as duplicates.
    """
    holder = world.connect(1)
    # Lock the key that nextval will return first.
    world.execute(holder, "BEGIN", "UPDATE t SET v = 11 WHERE k = 1")
    session, transactions = _session(world), world.node(GATEWAY).transactions
    insert = _start(world, session.execute("INSERT INTO t (v) VALUES (0)"))
    _advance_until(world, lambda: any(attempt.state.is_sealed for attempt in transactions.values()))
    world.loop.call_soon(session.cancel)
    with pytest.raises(QueryCanceledError):
        world.finish(insert, bound_s=1)
    world.execute(holder, "COMMIT")


async def _syntax_error(session: Session) -> None:
    async for _ in session.simple("SELEC 1"):
        pass


async def _bind_error(session: Session) -> None:
    """Fail the transaction as the server does when it rejects a Bind message."""
    error = SqlError("22P02", "invalid input")
    await session.fail(error)
    raise error


@pytest.mark.parametrize("fault", [_syntax_error, _bind_error])
def test_failed_transaction_block_releases_its_locks(
    world: LeaseWorld, fault: Callable[[Session], Coroutine[Any, Any, None]]
) -> None:
    """Regression test: after an error outside statement execution, locks were held until the client's ROLLBACK."""
    session = _session(world)
    for sql in ("BEGIN", "UPDATE t SET v = 11 WHERE k = 1"):
        world.finish(_start(world, session.execute(sql)))
    with pytest.raises(TxndbError):
        world.finish(_start(world, fault(session)))
    assert session.status == "E"
    other = world.start(world.connect(1).execute("UPDATE t SET v = v + 1 WHERE k = 1"))
    world.finish(other, bound_s=1)
    assert world.at(3, "SELECT v FROM t WHERE k = 1") == [(11,)]
    assert world.finish(_start(world, session.execute("COMMIT"))).tag == "ROLLBACK"


@pytest.mark.parametrize("fault", [_syntax_error, _bind_error])
def test_isolated_gateway_reports_syntax_and_bind_errors_promptly(
    world: LeaseWorld, fault: Callable[[Session], Coroutine[Any, Any, None]]
) -> None:
    """Regression test: on a node cut off from the cluster, a statement with a syntax error hung for a minute, could
    not be cancelled, and then failed with SQLSTATE 57P03 (cannot_connect_now).
    """
    session = _session(world)
    for sql in ("BEGIN", "UPDATE t SET v = 11 WHERE k = 1"):
        world.finish(_start(world, session.execute(sql)))
    world.isolate(GATEWAY)
    with pytest.raises(SqlError):
        world.finish(_start(world, fault(session)), bound_s=1)
