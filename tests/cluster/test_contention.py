"""An older transaction waits for a grace period before it aborts (wounds) a younger lock holder (rule K9).

Briefly conflicting transactions therefore commit, while deadlocks are still broken early.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator

import pytest

from tests.support.cluster.lease_world import NODES, LeaseWorld, dispose_worlds
from txndb.exceptions import RetryError
from txndb.sim.clients import SimConnection

pytestmark = pytest.mark.slow

CLIENTS, TURNS = 8, 4


@pytest.fixture(autouse=True)
def _disposed() -> Iterator[None]:
    yield
    dispose_worlds()


def accounts(*, apart: bool) -> LeaseWorld:
    """Return a cluster with a table of three rows. With `apart`, each row is in its own range."""
    world = LeaseWorld()
    world.at(1, "CREATE TABLE t (k INT PRIMARY KEY, v INT)", "INSERT INTO t VALUES (0, 0), (1, 0), (2, 0)")
    if apart:
        world.at(1, "ALTER TABLE t SPLIT AT VALUES (1), (2)")
    return world


def add(key: int) -> str:
    return f"UPDATE t SET v = v + 1 WHERE k = {key}"


def count_aborts(world: LeaseWorld, statements: Callable[[int], list[str]], nodes: int = NODES) -> int:
    """Run all clients' transactions concurrently without retries, and return how many were aborted."""

    async def client(number: int, session: SimConnection) -> int:
        aborts = 0
        for _ in range(TURNS):
            try:
                for sql in ("BEGIN", *statements(number), "COMMIT"):
                    await session.execute(sql)
                    await asyncio.sleep((CLIENTS - number) / 2000)  # Older transactions run slower.
            except RetryError:
                aborts += 1
                await session.execute("ROLLBACK")
        return aborts

    sessions = [world.connect(1 + number % nodes) for number in range(CLIENTS)]
    return sum(map(world.finish, [world.start(client(*each)) for each in enumerate(sessions)]))


def test_inserting_a_child_row_then_updating_its_parent_row_never_aborts() -> None:
    world = accounts(apart=True)
    world.at(1, "CREATE TABLE child (parent INT REFERENCES t)")
    aborts = count_aborts(world, lambda _: ["INSERT INTO child VALUES (1)", add(1)])
    assert aborts == 0
    assert world.at(2, "SELECT v, (SELECT count(*) FROM child) FROM t WHERE k = 1") == [
        (CLIENTS * TURNS,) * 2
    ]


def test_updates_in_key_order_cause_no_aborts() -> None:
    pairs = [(0, 1), (1, 2), (0, 2)]
    assert count_aborts(accounts(apart=True), lambda number: [add(key) for key in pairs[number % 3]]) == 0


@pytest.mark.parametrize("apart", [False, True], ids=["one range", "three ranges"])
def test_deadlock_is_broken_before_the_wound_wait_grace_period_ends_and_the_oldest_transaction_wins(
    apart: bool,
) -> None:
    world = accounts(apart=apart)
    sessions = [world.connect(number) for number in (1, 2, 3)]
    for key, session in enumerate(sessions):
        world.execute(session, "SET deadlock_timeout = '1h'", "BEGIN", add(key))
    oldest = world.start(sessions[0].execute(add(1)))
    world.wait(3)
    assert not oldest.done()
    second, third = (world.start(sessions[key].execute(add((key + 1) % 3))) for key in (1, 2))
    world.finish(oldest, bound_s=0.3)
    world.execute(sessions[0], "COMMIT")
    world.finish(third)
    world.execute(sessions[2], "COMMIT")
    with pytest.raises(RetryError):
        world.finish(second)
        world.execute(sessions[1], "COMMIT")


def test_select_takes_update_locks_only_if_its_recent_executions_were_followed_by_an_update() -> None:
    world = accounts(apart=False)
    read = "SELECT v FROM t WHERE k = 0"
    assert count_aborts(world, lambda _: [read, add(0)], nodes=1) > 0
    assert count_aborts(world, lambda _: [read, add(0)], nodes=1) == 0
    count_aborts(world, lambda _: [read], nodes=1)
    for reader in (world.connect(1), world.connect(1)):
        world.execute(reader, "SET lock_timeout = '10ms'", "BEGIN", read)


@pytest.mark.quick
def test_wound_wait_grace_period_is_skipped_if_the_lock_holder_is_already_wounded() -> None:
    world = accounts(apart=True)
    hasty, patient, loser = (world.connect(number) for number in (1, 2, 3))
    world.execute(hasty, "SET deadlock_timeout = '1ms'", "BEGIN", "SELECT 1")
    world.execute(patient, "SET deadlock_timeout = '1h'", "BEGIN", "SELECT 1")
    world.execute(loser, "BEGIN", add(0), add(1))
    world.execute(hasty, add(0))
    world.run(patient.execute(add(1)), bound_s=0.3)
