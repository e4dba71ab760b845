"""A lock that protects other rows lasts until its holder's commit timestamp has passed (rule M4)."""

from __future__ import annotations

import pytest

from tests.support.cluster.clocks import pinned_world
from txndb.exceptions import TxndbError
from txndb.resources.limits import DEADLOCK_TIMEOUT_US
from txndb.txn.commit.participants import Participants


@pytest.mark.slow
@pytest.mark.parametrize("clause", ["FOR UPDATE", "FOR SHARE"])
@pytest.mark.parametrize(("lead_ms", "commits"), [(20, False), (150, True)])
def test_m4_next_holder_of_a_lock_sees_the_commit_of_a_holder_that_it_wounded(clause, lead_ms, commits):
    """The holder begins to commit `lead_ms` before it is wounded. Its timestamp is then 40 ms in the future."""
    world = pinned_world(50_000, error_us=1_000)
    world.at(1, "CREATE TABLE u (k int PRIMARY KEY, v int)", "INSERT INTO u VALUES (1, 0)")
    world.at(1, "ALTER TABLE u SPLIT AT VALUES (1)")
    world.hosts[2].clock.pin(0, 40_000)
    waiter, holder = world.connect(2), world.connect(3)
    world.execute(waiter, "BEGIN ISOLATION LEVEL READ COMMITTED", "UPDATE t SET v = v WHERE k = -1")
    world.wait(0.2)
    world.execute(holder, "BEGIN", f"SELECT FROM t WHERE k = 1 {clause}", "UPDATE u SET v = 1 WHERE k = 1")

    async def lock_and_read():
        await waiter.execute("SELECT FROM t WHERE k = 1 FOR UPDATE")
        return (await waiter.execute("SELECT v FROM u WHERE k = 1")).rows

    reading = world.start(lock_and_read())
    world.wait(DEADLOCK_TIMEOUT_US / 1e6 - lead_ms / 1e3)
    try:
        world.execute(holder, "COMMIT")
    except TxndbError as error:
        assert error.sqlstate == "40001"
    assert world.finish(reading) == world.at(1, "SELECT v FROM u WHERE k = 1") == [(int(commits),)]


def test_m4_commit_survives_a_small_step_of_the_clock_before_its_validation(monkeypatch):
    world = pinned_world(50_000, error_us=10_000)
    world.at(1, "ALTER TABLE t SPLIT AT VALUES (10)")
    session = world.connect(2)
    world.execute(session, "BEGIN", "SELECT FROM t WHERE k = 1", "UPDATE t SET v = 1 WHERE k = 11")
    prepare = Participants.prepare

    async def prepare_and_step(participants, candidate_ts):
        bound = await prepare(participants, candidate_ts)
        world.hosts[1].clock.jump(3_000)
        world.node(2).clock.now()  # The node notices a step when it reads its clock.
        return bound

    monkeypatch.setattr(Participants, "prepare", prepare_and_step)
    world.execute(session, "COMMIT")
    assert world.at(1, "SELECT sum(v) FROM t") == [(1,)]
