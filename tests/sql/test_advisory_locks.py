"""Advisory locks are exclusive across nodes, and a released lock is promptly available to other sessions.

A transaction that has lost an advisory lock cannot commit.
"""

from __future__ import annotations

import asyncio
from types import SimpleNamespace

import pytest

from tests.support.sql.two_sessions import clients
from txndb.sql.session.advisory import held
from txndb.testing.world import SimulatedCluster

pytestmark = pytest.mark.slow


@pytest.fixture
def world():
    with SimulatedCluster() as made:
        yield made


def test_advisory_lock_stays_held_if_taken_just_before_the_idle_lease_of_its_node_expires(world) -> None:
    with clients(world, 1, 2) as (a, b):
        for idle_s in (10, 11.5, 13.5, 14.5):
            a("SELECT pg_advisory_lock(1)", "SELECT pg_advisory_unlock(1)")
            world.wait(idle_s)
            a("SELECT pg_advisory_lock(1)")
            world.wait(4)
            assert b("SELECT pg_try_advisory_lock(1)") == [False]
            assert a("SELECT pg_advisory_unlock(1)") == [True]


def test_a_transaction_that_has_lost_its_advisory_lock_cannot_unlock_and_commit(world) -> None:
    with clients(world, 3, 2) as (a, b):
        b.prepare("CREATE TABLE t (v int)")
        a("SELECT pg_advisory_lock(1)", "BEGIN")
        world.pause(3)
        world.wait(15)
        assert b("SELECT pg_try_advisory_lock(1)") == [True]
        world.resume(3)
        assert isinstance(a("INSERT INTO t VALUES (1)", "SELECT pg_advisory_unlock(1)", "COMMIT"), str)
        assert b("TABLE t") == []


def test_transaction_can_commit_long_after_releasing_its_advisory_lock(world) -> None:
    with clients(world, 1) as (a,):
        a.prepare("CREATE TABLE t (v int)")
        a("BEGIN", "SELECT pg_advisory_lock(1)", "INSERT INTO t VALUES (1)", "SELECT pg_advisory_unlock(1)")
        world.wait(20)
        assert a("COMMIT", "TABLE t") == [1]


def test_transaction_level_advisory_lock_is_free_as_soon_as_commit_or_rollback_returns(world) -> None:
    take = "SELECT pg_try_advisory_xact_lock(1)"
    ends = [
        (take,),
        ("BEGIN", take, "COMMIT"),
        ("BEGIN", take, "ROLLBACK"),
        ("BEGIN", "SAVEPOINT s", take, "ROLLBACK TO s"),
    ]
    with clients(world, 1, 2, 3) as trio:
        for statements in ends:
            for a in trio:
                for b in (one for one in trio if one is not a):
                    a(*statements)
                    assert b(take) == [True], statements
                    a("ROLLBACK")


@pytest.mark.quick
def test_lock_timeout_ends_the_wait_when_its_timer_fires_slightly_early(world, monkeypatch) -> None:
    """Event loops round their timers. The waiter must not poll the lock for the remaining fraction of the timeout."""
    timeout = asyncio.timeout
    delays = []

    def early_timeout(delay_s):
        delays.append(delay_s)
        return timeout(delay_s - 0.05)

    with clients(world, 1, 2) as (a, b):
        a("SELECT pg_advisory_lock(1)")
        monkeypatch.setattr(held, "asyncio", SimpleNamespace(**{**vars(asyncio), "timeout": early_timeout}))
        assert b("SET lock_timeout = 500", "SELECT pg_advisory_lock(1)") == "55P03"
    assert len(delays) == 1
