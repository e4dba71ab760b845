"""Deadlocks that wound-wait cannot break are found in about two seconds, across nodes and kinds of waits."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from typing import Any

import pytest

from tests.support.cluster.lease_world import LeaseWorld, dispose_worlds, leased
from txndb.exceptions import TxndbError
from txndb.sim.clients import SimConnection

pytestmark = pytest.mark.slow

LOCK = "SELECT pg_advisory_xact_lock(1)"
WRITE = "UPDATE t SET v = 5 WHERE k = 1"


@pytest.fixture(autouse=True)
def _disposed() -> Iterator[None]:
    yield
    dispose_worlds()


def start(world: LeaseWorld, connection: SimConnection, sql: str) -> asyncio.Task[str]:
    """Start a statement and then roll back. The task returns the statement's SQLSTATE, if it fails."""

    async def run() -> str:
        try:
            await connection.execute(sql)
        except TxndbError as error:
            return error.code
        finally:
            await connection.execute("ROLLBACK")
        return ""

    return world.start(run())


def outcomes(world: LeaseWorld, *tasks: asyncio.Task[Any]) -> list[str]:
    world.wait(2.5)
    return [task.result() if task.done() else "waiting" for task in tasks]


def test_deadlock_between_an_advisory_lock_and_a_row_lock_or_ddl_fails_the_advisory_wait() -> None:
    world = leased()
    older, younger = world.connect(2), world.connect(3)
    for blocked in (WRITE, "ALTER TABLE t ADD w int", "CREATE INDEX CONCURRENTLY ON t (v)"):
        world.execute(older, "BEGIN", WRITE)
        world.execute(younger, "SELECT pg_advisory_lock(1)")
        assert outcomes(world, start(world, older, LOCK), start(world, younger, blocked)) == ["40P01", ""]
        world.execute(younger, "SELECT pg_advisory_unlock(1)")


@pytest.mark.quick
def test_function_can_catch_the_deadlock_of_its_advisory_lock() -> None:
    world = leased()
    older, younger = world.connect(2), world.connect(3)
    world.execute(older, "BEGIN", WRITE)
    world.execute(younger, "BEGIN", LOCK)
    catching = "DO $$ BEGIN PERFORM pg_advisory_lock(1); EXCEPTION WHEN deadlock_detected THEN NULL; END $$"
    assert outcomes(world, start(world, older, catching), start(world, younger, WRITE)) == ["", ""]


def test_deadlock_of_advisory_locks_has_one_victim() -> None:
    world = leased()
    sessions = [world.connect(number) for number in (1, 2, 3)]
    for number, session in enumerate(sessions):
        world.execute(session, "BEGIN", f"SELECT pg_advisory_xact_lock({number})")
    tasks = [
        start(world, one, f"SELECT pg_advisory_xact_lock({(n + 1) % 3})") for n, one in enumerate(sessions)
    ]

    assert outcomes(world, *tasks) == ["", "", "40P01"]


def test_ddl_under_an_advisory_lock_is_no_deadlock_with_an_older_waiter_that_does_not_use_its_table() -> None:
    world = leased(tables=("t", "u"))
    user, waiter, migrator = (world.connect(number) for number in (1, 2, 3))
    world.execute(user, "BEGIN", WRITE)
    world.execute(waiter, "BEGIN", "TABLE u")
    world.execute(migrator, "SELECT pg_advisory_lock(1)")
    tasks = start(world, waiter, LOCK), start(world, migrator, "ALTER TABLE t ADD w int")
    assert outcomes(world, *tasks) == ["waiting", "waiting"]


def test_deadlock_through_a_wait_for_the_catalog_lease_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    world = leased()
    user, holder, migrator = (world.connect(number) for number in (1, 2, 3))
    # The user begins to use the table just after the DDL has asked, so the DDL waits with the version row locked.
    monkeypatch.setattr(world.node(1).sql.leases._users, "has_older", lambda *_, **__: False)
    monkeypatch.setattr(world.node(1).sql.leases, "_renew_overdue", lambda *_: None)
    world.execute(holder, "SELECT pg_advisory_lock(1)")
    world.execute(user, "BEGIN", WRITE)
    migration = start(world, migrator, "ALTER TABLE t ADD w int")
    world.wait(0.2)
    reading = start(world, holder, "TABLE t")
    assert outcomes(world, start(world, user, LOCK), migration, reading) == ["40P01", "", ""]
