"""A long queue for an advisory lock costs a constant number of transactions for each waiter."""

import pytest

from tests.support.cluster.lease_world import dispose_worlds, leased
from txndb.exceptions import LockTimeoutError
from txndb.sql.session.advisory.table import AdvisoryLockTable

LOCK = "SELECT pg_advisory_xact_lock(1)"


@pytest.fixture
def world():
    yield leased()
    dispose_worlds()


@pytest.mark.slow
def test_release_wakes_only_the_first_waiter_of_each_node(world, monkeypatch):
    holder = world.connect(1)
    world.execute(holder, "BEGIN", LOCK)
    waiting = [world.start(world.connect(1 + number % 3).execute(LOCK)) for number in range(30)]
    world.wait(2)
    tries = []
    take = AdvisoryLockTable.take

    async def count_take(*args, **options):
        tries.append(args)
        return await take(*args, **options)

    monkeypatch.setattr(AdvisoryLockTable, "take", count_take)
    world.execute(holder, "COMMIT")
    for task in waiting:
        world.finish(task, bound_s=1)
    assert len(tries) <= 4 * len(waiting)


@pytest.mark.parametrize("impatient", [0, 1, 2])
def test_waiter_that_times_out_does_not_hold_up_the_others(world, impatient):
    holder = world.connect(1)
    world.execute(holder, "BEGIN", LOCK)
    waiting = []
    for place in range(3):
        connection = world.connect(2)
        world.execute(connection, f"SET lock_timeout = {300 if place == impatient else 0}")
        waiting.append(world.start(connection.execute(LOCK)))
        world.wait(0.05)
    with pytest.raises(LockTimeoutError):
        world.finish(waiting.pop(impatient), bound_s=0.4)
    world.execute(holder, "COMMIT")
    for task in waiting:
        world.finish(task, bound_s=0.2)
