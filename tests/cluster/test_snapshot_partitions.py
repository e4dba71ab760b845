"""The partitions of a snapshot stay readable while the cluster changes (rule U7)."""

from __future__ import annotations

import pytest

from tests.support.cluster.clocks import pinned_world
from tests.support.cluster.lease_world import LeaseWorld
from tests.support.cluster.placement_world import PlaceWorld
from txndb.exceptions import TxndbError
from txndb.sim.machine import process
from txndb.sql.backup.protected_timestamps import read_protected_timestamps

ROWS = [(k, 0) for k in range(40)]


@pytest.fixture(autouse=True)
def long_backup_hold(monkeypatch):
    """Versions are kept for three seconds, so only a protection can keep them for longer."""
    limits = process._SHORT_LIMITS
    monkeypatch.setattr(
        process, "_SHORT_LIMITS", type(limits)(versions_us=3_000_000, backup_hold_us=120_000_000)
    )


def create(world: LeaseWorld, table: str = "a") -> None:
    world.at(
        1,
        f"CREATE TABLE {table} (k int PRIMARY KEY, v int)",
        f"INSERT INTO {table} SELECT i, 0 FROM generate_series(0, 39) i",
        f"ALTER TABLE {table} SPLIT AT VALUES (10), (20), (30)",
    )


def queries(world: LeaseWorld, node: int, hold: str) -> list[str]:
    parts = world.at(node, f"SELECT table_name, as_of, condition FROM txndb_partitions('a', '{hold}')")
    return [f"SELECT * FROM {name} AS OF SYSTEM TIME {as_of} WHERE {where}" for name, as_of, where in parts]


def read(world: LeaseWorld, node: int, statements: list[str]):
    return [row for sql in statements for row in world.at(node, sql)]


@pytest.mark.slow
def test_partitions_cover_each_row_once_after_splits_and_merges() -> None:
    world = PlaceWorld(range_merge_after=1_000_000)
    create(world)
    statements = queries(world, 2, "2 min")
    assert len(statements) == 4
    world.sql("UPDATE a SET k = k + 100, v = 1", "ALTER TABLE a SPLIT AT VALUES (5), (15), (105)")
    assert read(world, 3, statements) == ROWS
    world.sql("ALTER TABLE a UNSPLIT ALL")
    world.until(lambda: len(world.sql("SHOW RANGES FROM TABLE a")) == 1, seconds=100, step_s=2)
    assert read(world, 1, statements) == ROWS


@pytest.mark.slow
def test_protection_outlives_its_node_and_ends_after_the_hold() -> None:
    world = LeaseWorld()
    create(world)
    create(world, "other")
    statements = queries(world, 2, "15 s")
    world.hosts[1].kill()
    world.at(1, "UPDATE a SET v = 1", "UPDATE other SET v = 1")
    world.wait(9)
    assert read(world, 3, statements) == ROWS
    with pytest.raises(TxndbError) as unprotected:
        world.at(3, statements[1].replace("public.a", "other").partition("WHERE")[0] + "WHERE k = 15")
    assert unprotected.value.code == "72000"

    world.wait(10)
    assert world.run(read_protected_timestamps(world.node(1))) == []
    with pytest.raises(TxndbError) as expired:
        read(world, 3, statements)
    assert expired.value.code == "72000"


def test_timestamp_is_past_on_a_slow_clock_and_includes_earlier_commits() -> None:
    world = pinned_world(100_000, error_us=100_000)
    create(world)
    # Node 1 knows the time well, so its own commit wait says nothing about the clock of node 2.
    world.hosts[0].clock.pin(0, 1_000)
    for lag_us in range(0, 90_001, 900):  # A larger change would count as a step.
        world.hosts[1].clock.pin(-lag_us, 100_000)
        world.wait(0.05)
    fast, slow = world.connect(1), world.connect(2)

    async def write_list_and_read():
        await slow.execute("UPDATE a SET v = 7 WHERE k = 0")
        as_of, where = (await fast.execute("SELECT as_of, condition FROM txndb_partitions('a')")).rows[0]
        return (await slow.execute(f"SELECT sum(v) FROM a AS OF SYSTEM TIME {as_of} WHERE {where}")).rows

    assert world.run(write_list_and_read()) == [(7,)]
