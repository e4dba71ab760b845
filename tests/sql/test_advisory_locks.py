"""An advisory lock has one holder, bounds its holder's commit, and is free once its transaction has ended."""

from __future__ import annotations

import pytest

from tests.support.sql.two_sessions import clients
from txndb.testing.world import SimulatedCluster


@pytest.fixture
def world():
    with SimulatedCluster() as made:
        yield made


def test_a_lock_that_is_taken_late_in_an_idle_lease_stays_held(world) -> None:
    with clients(world, 1, 2) as (a, b):
        for idle_s in (10, 11.5, 13.5, 14.5):
            a("SELECT pg_advisory_lock(1)", "SELECT pg_advisory_unlock(1)")
            world.wait(idle_s)
            a("SELECT pg_advisory_lock(1)")
            world.wait(4)
            assert b("SELECT pg_try_advisory_lock(1)") == [False]
            assert a("SELECT pg_advisory_unlock(1)") == [True]


def test_a_transaction_that_has_lost_its_lock_cannot_unlock_and_commit(world) -> None:
    with clients(world, 3, 2) as (a, b):
        b.prepare("CREATE TABLE t (v int)")
        a("SELECT pg_advisory_lock(1)", "BEGIN")
        world.pause(3)
        world.wait(15)
        assert b("SELECT pg_try_advisory_lock(1)") == [True]
        world.resume(3)
        assert isinstance(a("INSERT INTO t VALUES (1)", "SELECT pg_advisory_unlock(1)", "COMMIT"), str)
        assert b("TABLE t") == []


def test_a_transaction_may_go_on_for_long_after_it_has_unlocked(world) -> None:
    with clients(world, 1) as (a,):
        a.prepare("CREATE TABLE t (v int)")
        a("BEGIN", "SELECT pg_advisory_lock(1)", "INSERT INTO t VALUES (1)", "SELECT pg_advisory_unlock(1)")
        world.wait(20)
        assert a("COMMIT", "TABLE t") == [1]


def test_a_lock_is_free_when_the_end_of_its_transaction_is_acknowledged(world) -> None:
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
