"""Running work keeps the row versions that it needs, and nothing else does for long (rule Z5)."""

import pytest

from tests.support.cluster.lease_world import LeaseWorld
from txndb.exceptions import SnapshotTooOldError
from txndb.sim.machine.process import SHORT_VERSIONS_US
from txndb.sql.ddl.index_data import backfill

pytestmark = pytest.mark.slow

TTL_S = SHORT_VERSIONS_US / 1e6
HOLDS = "SELECT kind, holder FROM txndb_internal.history_holds"


@pytest.fixture
def world():
    world = LeaseWorld()
    world.at(1, "CREATE TABLE t (k int PRIMARY KEY, v int)", "INSERT INTO t VALUES (1, 0), (2, 0), (3, 0)")
    return world


def reader_of_old_rows(world):
    reader = world.connect(2)
    [(process_id,)] = world.execute(reader, "BEGIN READ ONLY", "SELECT pg_backend_pid() FROM t LIMIT 1")
    world.at(1, "UPDATE t SET v = 1")
    return reader, str(process_id)


def keep_reading(world, reader, seconds):
    for _ in range(round(2 * seconds)):
        world.wait(0.5)
        assert world.execute(reader, "SELECT sum(v) FROM t") == [(0,)]


def test_z5_snapshot_in_use_outlasts_the_history_and_a_view_names_its_session(world):
    reader, process_id = reader_of_old_rows(world)
    assert world.at(3, HOLDS) == []
    keep_reading(world, reader, 1.7 * TTL_S)
    assert world.at(3, HOLDS) == [("session", process_id)]
    world.execute(reader, "COMMIT")
    world.wait(1.5)
    assert world.at(3, HOLDS) == []


def test_z5_hold_ends_at_the_limit_backup_hold(world):
    reader, _ = reader_of_old_rows(world)
    with pytest.raises(SnapshotTooOldError):
        keep_reading(world, reader, 4 * TTL_S)


@pytest.mark.quick
def test_z5_idle_session_holds_nothing(world):
    reader, _ = reader_of_old_rows(world)
    world.wait(1.9 * TTL_S)
    assert world.at(3, HOLDS) == []
    with pytest.raises(SnapshotTooOldError):
        world.execute(reader, "TABLE t")


def test_z5_hold_of_a_dead_node_expires(world):
    reader, _ = reader_of_old_rows(world)
    keep_reading(world, reader, TTL_S)
    world.hosts[1].kill()
    assert world.at(3, HOLDS)
    world.wait(2 * TTL_S)
    assert world.at(3, HOLDS) == []


def test_z5_nearly_full_disk_of_another_node_ends_the_hold(world, monkeypatch):
    reader, _ = reader_of_old_rows(world)
    monkeypatch.setattr(world.node(3).engine, "disk_bytes", lambda: 10**18)
    with pytest.raises(SnapshotTooOldError):
        keep_reading(world, reader, 1.9 * TTL_S)
    assert any("old row versions: a disk is nearly full" in line for line in world.network.trace.story)


def test_z5_index_build_ingests_its_entries_after_the_history_has_passed(world, monkeypatch):
    monkeypatch.setattr(backfill, "BUFFERED_ROWS_MAX", 1)
    create_slow_function(world)
    world.at(2, "CREATE INDEX ON t (slow(k))")
    assert world.at(1, "SELECT count(*) FROM pg_index WHERE indrelid = 't'::regclass") == [(2,)]


def create_slow_function(world):
    """Create a function that takes longer than the history for the three rows together."""
    slow = f"BEGIN PERFORM pg_sleep({0.55 * TTL_S}); RETURN x; END"
    world.at(1, f"CREATE FUNCTION slow(x int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$ {slow} $$")


def test_z5_rewrite_of_a_table_outlasts_the_history(world, monkeypatch):
    monkeypatch.setattr(backfill, "BUFFERED_ROWS_MAX", 1)
    create_slow_function(world)
    world.at(2, "ALTER TABLE t ALTER v TYPE bigint USING slow(k)")
    assert world.at(1, "TABLE t") == [(1, 1), (2, 2), (3, 3)]


def test_z5_inspect_outlasts_the_history(world):
    create_slow_function(world)
    world.at(1, "CREATE INDEX ON t (slow(k))", "CREATE INDEX ON t (v)")
    began_us = world.loop.now_us
    assert world.at(2, "INSPECT TABLE t") == []
    assert world.loop.now_us - began_us > 1.5 * SHORT_VERSIONS_US
