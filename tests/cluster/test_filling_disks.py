"""Writes that arrive between two measurements of a disk must not take the space that its node needs to run (P1)."""

from __future__ import annotations

import asyncio

import pytest

from tests.support.cluster.disk_space import set_free_space
from tests.support.cluster.duties import NEVER_S, set_period
from tests.support.cluster.lease_world import LeaseWorld
from txndb.cluster.sql.layer import SqlNode
from txndb.exceptions import DiskFullError
from txndb.resources.limits import LOG_ROOM_BYTES_MIN
from txndb.txn.commit import write_set

pytestmark = pytest.mark.slow

ROW_BYTES = 100_000
SPARE_BYTES = 1_000_000
RANDOM_TEXT = "(SELECT string_agg(md5(k || ' ' || n), '') FROM generate_series(1, 62) n)"


def world_with_rows(count=0, value=RANDOM_TEXT, **options):
    world = LeaseWorld(**options)
    world.at(1, "CREATE TABLE t (k int PRIMARY KEY, v text)")
    world.at(1, f"INSERT INTO t SELECT k, {value} FROM generate_series(1, {count}) k")
    return world


def insert(key):
    return f"INSERT INTO t VALUES ({key}, repeat('x', {ROW_BYTES}))"


def leave_free(world, number, free_bytes):
    set_free_space(world, number, free_bytes)
    world.wait(2)


def test_leader_refuses_a_burst_of_writes_when_it_has_used_the_spare_space():
    world = world_with_rows(started=1)
    leave_free(world, 1, LOG_ROOM_BYTES_MIN + SPARE_BYTES)
    connection = world.connect(1)
    with pytest.raises(DiskFullError):
        world.execute(connection, *map(insert, range(30)))
    ((count,),) = world.at(1, "SELECT count(*) FROM t")
    assert SPARE_BYTES <= count * ROW_BYTES <= 2 * SPARE_BYTES
    leave_free(world, 1, LOG_ROOM_BYTES_MIN + SPARE_BYTES)
    assert world.at(1, insert(30), "SELECT count(*) FROM t") == [(count + 1,)]


@pytest.mark.quick
def test_writes_wait_for_the_measurement_even_if_the_tick_is_late(monkeypatch):
    world = world_with_rows(started=1)
    connections = [world.connect(1) for _ in range(8)]
    leave_free(world, 1, LOG_ROOM_BYTES_MIN + SPARE_BYTES)
    capacity = world.node(1).store.capacity
    with monkeypatch.context() as patch:
        patch.setattr(capacity, "check_disk", lambda awake: asyncio.sleep(0))
        patch.setattr(capacity, "charge_moved_rows", lambda: None)
        inserts = [world.start(connection.execute(insert(key))) for key, connection in enumerate(connections)]
        world.wait(0.5)
        assert sum(task.done() for task in inserts) == 4
    leave_free(world, 1, 2 * LOG_ROOM_BYTES_MIN)
    assert world.at(1, "SELECT count(*) FROM t") == [(8,)]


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
    world.wait(2.5)
    capacity = world.node(1).store.capacity
    assert capacity.free_bytes > LOG_ROOM_BYTES_MIN and not capacity.has_room


def test_writes_that_take_less_space_than_their_charge_are_not_refused(monkeypatch):
    world = world_with_rows(started=1)
    monkeypatch.setattr(world.hosts[0].disk, "free_bytes", lambda: LOG_ROOM_BYTES_MIN + SPARE_BYTES)
    world.wait(2)
    assert world.at(1, *map(insert, range(30)), "SELECT count(*) FROM t") == [(30,)]


def test_leader_does_not_block_its_log_with_entries_for_which_no_quorum_has_room():
    world = world_with_rows()
    connections = [world.connect(1) for _ in range(50)]
    for number in (2, 3):
        leave_free(world, number, LOG_ROOM_BYTES_MIN + SPARE_BYTES)
    inserts = [
        world.start(connection.execute(f"INSERT INTO t VALUES ({key}, repeat('x', 900000))"))
        for key, connection in enumerate(connections)
    ]
    world.wait(10)
    assert all(task.done() for task in inserts)
    assert {type(task.exception()) for task in inserts} == {type(None), DiskFullError}
    assert world.at(1, "DROP TABLE t", "SELECT to_regclass('t')") == [(None,)]


@pytest.mark.parametrize("number", [1, 3])
def test_node_measures_its_disk_early_when_a_delete_moves_many_rows_to_the_history(number, monkeypatch):
    set_period(monkeypatch, NEVER_S, "disk space")
    world = world_with_rows(600)
    capacity = world.node(number).store.capacity
    set_free_space(world, number, LOG_ROOM_BYTES_MIN + SPARE_BYTES)
    world.run(capacity.check_disk())
    # The simulated disk does not hold the engine's files, so the test takes the space away itself.
    set_free_space(world, number, LOG_ROOM_BYTES_MIN - 1)
    world.wait(0.5)
    assert capacity.has_room
    world.at(1, "DELETE FROM t")
    world.wait(0.5)
    assert not capacity.has_room


def test_W4_delete_from_many_ranges_is_refused_if_a_replica_lacks_space_for_the_deleted_rows():
    world = world_with_rows(1000)
    world.at(1, "ALTER TABLE t SPLIT AT VALUES (250), (500), (750)")
    leave_free(world, 3, LOG_ROOM_BYTES_MIN + SPARE_BYTES)
    with pytest.raises(DiskFullError, match="node 3 has too little space"):
        world.at(1, "DELETE FROM t")
    assert world.at(1, "SELECT count(*) FROM t") == [(1000,)]


def test_W4_large_delete_of_compressible_rows_needs_only_their_compressed_size(monkeypatch):
    world = world_with_rows(1000, "repeat('x', 2000)", started=1)
    monkeypatch.setattr(write_set, "ENTRY_WRITES_MAX", 50)
    leave_free(world, 1, LOG_ROOM_BYTES_MIN + SPARE_BYTES)
    assert world.at(1, "DELETE FROM t", "SELECT count(*) FROM t") == [(0,)]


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
    set_period(monkeypatch, NEVER_S, "dropped tables")
    rounds = []
    monkeypatch.setattr(SqlNode, "collect_garbage", lambda sql: rounds.append(sql))
    world = world_with_rows()
    world.wait(3)
    assert not rounds
    leave_free(world, 3, LOG_ROOM_BYTES_MIN - 1)
    world.wait(4)
    assert rounds == [world.node(1).sql]
