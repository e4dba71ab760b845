"""What a statement that was cancelled, or a block that has failed, leaves locked: nothing."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any, TypeVar

import pytest

from tests.support.cluster.lease_world import LeaseWorld
from txndb.errors import QueryCanceledError, SqlError, TxndbError
from txndb.sql.session.session import Session

T = TypeVar("T")
GATEWAY = 2
STEP_US = 20


@pytest.fixture
def world() -> LeaseWorld:
    made = LeaseWorld()
    made.at(1, "CREATE TABLE t (k SERIAL PRIMARY KEY, v INT)", "INSERT INTO t VALUES (1, 10), (2, 20)")
    made.wait(1)
    return made


def _session(world: LeaseWorld, number: int = GATEWAY) -> Session:
    """One of the gateway's, or of another node, without a client between."""
    session = world.run(world.node(number).new_session("root", "defaultdb"))
    assert isinstance(session, Session)
    return session


def _start(world: LeaseWorld, work: Coroutine[Any, Any, T], number: int = GATEWAY) -> asyncio.Task[T]:
    """Begin something in the gateway's process, or in another node's."""
    process = world.hosts[number - 1].incarnation
    assert process is not None
    return process.spawn(work)


def _let_pass_until(world: LeaseWorld, happened: Callable[[], bool]) -> None:
    """Time in steps shorter than a message's way."""
    for _ in range(100_000):
        if happened():
            return
        world.loop.run_until_us(world.loop.now_us + STEP_US)
    raise AssertionError("it never happened")


@pytest.mark.parametrize("how", ["cancel", "statement_timeout"])
def test_a_commit_that_was_sent_and_lost_does_not_outlive_what_ends_its_statement(
    world: LeaseWorld, how: str
) -> None:
    """While its outcome was open nothing might interrupt it, so the reason was dropped, and its next attempt waited for
    a lock as if nobody had asked for its end."""
    leader = next(number for number in (1, 3) if any(True for _ in world.node(number).store.leaders()))
    older = _session(world, leader)
    world.finish(_start(world, older.execute("BEGIN"), leader))
    (begun,) = world.node(leader).transactions.values()
    begun.grace_us = 0  # type: ignore[attr-defined]  # it wounds before the commit arrives (K9)
    session, transactions = _session(world), world.node(GATEWAY).transactions
    if how == "statement_timeout":
        world.finish(_start(world, session.execute("SET statement_timeout = '50ms'")))
    update = _start(world, session.execute("UPDATE t SET v = v + 1 WHERE k = 1"))
    _let_pass_until(world, lambda: any(attempt.sealed for attempt in transactions.values()))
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


def test_a_setval_that_is_cancelled_leaves_no_transaction(world: LeaseWorld) -> None:
    """Its own was left with the sequence's lock, for ever: nobody knew of it."""
    session, transactions = _session(world), world.node(GATEWAY).transactions
    setting = _start(world, session.execute("SELECT setval('t_k_seq', 100)"))
    _let_pass_until(world, lambda: bool(transactions))
    world.loop.call_soon(session.cancel)
    with pytest.raises(QueryCanceledError):
        world.finish(setting)
    world.wait(1)
    assert not transactions
    assert world.at(1, "SELECT setval('t_k_seq', 7)") == [(7,)]


def test_a_cancel_while_nextval_takes_its_numbers_ends_the_statement(world: LeaseWorld) -> None:
    """The commit of a block of numbers swallowed it (M7), and every later cancel was taken for a second one."""
    holder = world.connect(1)
    world.execute(holder, "BEGIN", "UPDATE t SET v = 11 WHERE k = 1")  # the row of the first number
    session, transactions = _session(world), world.node(GATEWAY).transactions
    insert = _start(world, session.execute("INSERT INTO t (v) VALUES (0)"))
    _let_pass_until(world, lambda: any(attempt.sealed for attempt in transactions.values()))
    world.loop.call_soon(session.cancel)
    with pytest.raises(QueryCanceledError):
        world.finish(insert, bound_s=1)
    world.execute(holder, "COMMIT")


async def _misspelt(session: Session) -> None:
    async for _ in session.simple("SELEC 1"):
        pass


async def _refused(session: Session) -> None:
    """As the server does where it finds the fault itself, in a Bind."""
    error = SqlError("22P02", "invalid input")
    await session.fail(error)
    raise error


@pytest.mark.parametrize("fault", [_misspelt, _refused])
def test_a_block_that_has_failed_holds_nobody_up(
    world: LeaseWorld, fault: Callable[[Session], Coroutine[Any, Any, None]]
) -> None:
    """Where no statement had run into the error its locks were kept until the client's ROLLBACK."""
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


@pytest.mark.parametrize("fault", [_misspelt, _refused])
def test_what_says_nothing_of_data_is_told_at_once_by_a_node_cut_off_from_its_locks(
    world: LeaseWorld, fault: Callable[[Session], Coroutine[Any, Any, None]]
) -> None:
    """The client waited a minute for its syntax error, without a way to cancel, and was told 57P03."""
    session = _session(world)
    for sql in ("BEGIN", "UPDATE t SET v = 11 WHERE k = 1"):
        world.finish(_start(world, session.execute(sql)))
    world.isolate(GATEWAY)
    with pytest.raises(SqlError):
        world.finish(_start(world, fault(session)), bound_s=1)
