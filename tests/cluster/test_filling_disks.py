"""Writes that arrive between two measurements of a disk must not take the space that its node needs to run (P1)."""

from __future__ import annotations

import pytest

from tests.support.cluster.disk_space import set_free_space
from tests.support.cluster.lease_world import LeaseWorld
from txndb.errors import DiskFullError
from txndb.resources.limits import LOG_ROOM_BYTES_MIN
from txndb.txn.commit import write_set

ROW_BYTES = 100_000
SPARE_BYTES = 1_000_000


def world_with_rows(count=0, **options):
    world = LeaseWorld(**options)
    world.at(1, "CREATE TABLE t (k int PRIMARY KEY, v text)")
    world.at(1, f"INSERT INTO t SELECT k, repeat('x', 2000) FROM generate_series(1, {count}) k")
    return world


def insert(key):
    return f"INSERT INTO t VALUES ({key}, repeat('x', {ROW_BYTES}))"


def leave_free(world, number, free_bytes):
    set_free_space(world, number, free_bytes)
    world.wait(2)


def test_leader_refuses_a_burst_of_writes_before_it_next_measures_its_disk():
    world = world_with_rows(started=1)
    leave_free(world, 1, LOG_ROOM_BYTES_MIN + SPARE_BYTES)
    connection = world.connect(1)
    with pytest.raises(DiskFullError):
        world.execute(connection, *map(insert, range(10)))
    assert world.at(1, "SELECT count(*) FROM t") == [(4,)]
    leave_free(world, 1, LOG_ROOM_BYTES_MIN + SPARE_BYTES)
    assert world.at(1, insert(10), "SELECT count(*) FROM t") == [(5,)]


def test_follower_drops_a_burst_of_entries_and_catches_up_when_it_has_space():
    world = world_with_rows()
    leave_free(world, 3, LOG_ROOM_BYTES_MIN // 2 + SPARE_BYTES)
    world.at(1, *map(insert, range(30)))
    world.wait(0.1)
    log_bytes = sum(slot.log.log_bytes() for slot in world.node(3).store.slots.values())
    assert ROW_BYTES < log_bytes < 2 * SPARE_BYTES
    leave_free(world, 3, 2 * LOG_ROOM_BYTES_MIN)
    world.wait(3)
    assert world.node(3).replica_checksums() == world.node(1).replica_checksums()


def test_entries_that_are_not_applied_stay_charged_after_a_measurement():
    world = world_with_rows()
    connections = [world.connect(1) for _ in range(4)]
    leave_free(world, 1, LOG_ROOM_BYTES_MIN + SPARE_BYTES)
    world.at(1, "INSERT INTO t VALUES (-1, '')")
    world.isolate(1)
    for key, connection in enumerate(connections):
        world.start(connection.execute(insert(key)))
    world.wait(1.5)
    capacity = world.node(1).store.capacity
    assert capacity.free_bytes > LOG_ROOM_BYTES_MIN and not capacity.has_room


def test_small_deletes_are_charged_for_the_rows_that_they_move_to_the_history():
    world = world_with_rows(1000, started=1)
    leave_free(world, 1, LOG_ROOM_BYTES_MIN + SPARE_BYTES)
    world.at(1, "DELETE FROM t WHERE k <= 600")
    world.wait(0.1)
    with pytest.raises(DiskFullError):
        world.at(1, "DELETE FROM t")


def test_W4_large_delete_is_refused_if_the_deleted_rows_do_not_fit_into_the_history(monkeypatch):
    world = world_with_rows(1000, started=1)
    monkeypatch.setattr(write_set, "ENTRY_WRITES_MAX", 50)
    leave_free(world, 1, LOG_ROOM_BYTES_MIN + SPARE_BYTES)
    with pytest.raises(DiskFullError, match="too little space"):
        world.at(1, "DELETE FROM t")
    assert world.at(1, "SELECT count(*) FROM t") == [(1000,)]
    leave_free(world, 1, LOG_ROOM_BYTES_MIN + 3 * SPARE_BYTES)
    assert world.at(1, "DELETE FROM t", "SELECT count(*) FROM t") == [(0,)]


def test_leader_collects_garbage_early_while_the_disk_of_a_follower_is_full(monkeypatch):
    monkeypatch.setattr("txndb.cluster.housekeeping.background.FULL_DISK_GC_EVERY_US", 0)
    world = world_with_rows()
    rounds = []

    async def count_round():
        rounds.append(world.loop.now_us)

    monkeypatch.setattr(world.node(1).sql, "collect_garbage", count_round)
    world.wait(3)
    usual_count = len(rounds)
    leave_free(world, 3, LOG_ROOM_BYTES_MIN - 1)
    rounds.clear()
    world.wait(3)
    assert len(rounds) > usual_count
