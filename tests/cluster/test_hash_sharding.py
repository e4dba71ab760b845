"""Tests of how hash-sharded indexes are split into ranges and locked, on three simulated nodes."""

import pytest

import txndb
from tests.support.cluster.placement_world import PlaceWorld
from txndb.cluster.sql.layer import SqlNode
from txndb.exceptions import TxndbError, UnavailableError

pytestmark = pytest.mark.slow

CREATE = "CREATE TABLE s (id int PRIMARY KEY USING HASH WITH (bucket_count = 3), v int)"
FILL = "INSERT INTO s SELECT 10 * i, 0 FROM generate_series(1, 60) i"
BUCKETS = ["/s/s_pkey", "/s/s_pkey/bucket 1", "/s/s_pkey/bucket 2"]


def range_start_keys(world):
    found = world.sql("SELECT start_key FROM txndb_internal.ranges WHERE start_key LIKE '/s/%' ORDER BY 1")
    return [key for (key,) in found]


def test_each_hash_bucket_has_a_range_that_is_not_merged_away():
    world = PlaceWorld(range_merge_after=1)
    world.sql("BEGIN", CREATE, "ROLLBACK")
    assert len(world.ranges()) == 1
    world.sql("BEGIN", CREATE, FILL, "COMMIT")
    assert range_start_keys(world) == BUCKETS
    world.sql("ALTER TABLE s SPLIT AT VALUES (300)")
    assert range_start_keys(world) == sorted(BUCKETS + [f"/s/s_pkey/bucket {n}/300" for n in range(3)])
    assert world.at(2, "SELECT id FROM s WHERE id > 280 ORDER BY id LIMIT 3") == [(290,), (300,), (310,)]
    world.sql("ALTER TABLE s UNSPLIT ALL")
    world.until(lambda: len(world.ranges()) == 4)
    world.wait(3)
    assert range_start_keys(world) == BUCKETS
    world.sql("TRUNCATE s", "VACUUM")
    world.until(lambda: range_start_keys(world) == BUCKETS)


def test_failed_hash_bucket_splits_are_retried_by_garbage_collection(monkeypatch):
    async def fail(self, key):
        raise UnavailableError("no leader")

    world = PlaceWorld()
    with monkeypatch.context() as patched:
        patched.setattr(SqlNode, "split", fail)
        world.sql(CREATE)
    assert range_start_keys(world) == []
    world.hosts[0].incarnation.spawn(world.node(1).sql.collect_garbage())
    world.until(lambda: range_start_keys(world) == BUCKETS)


@pytest.mark.parametrize("level", ["SERIALIZABLE", "READ COMMITTED"])
def test_an_ordered_scan_locks_the_scanned_key_gaps_and_only_the_rows_that_it_returns(level):
    world = PlaceWorld()
    world.sql(CREATE, FILL, f"BEGIN ISOLATION LEVEL {level}")
    assert world.sql("SELECT id FROM s ORDER BY id LIMIT 2 FOR UPDATE") == [(10,), (20,)]
    other = world.connect(2)
    world.execute(other, "SET lock_timeout = '50ms'", "UPDATE s SET v = 1 WHERE id = 600")
    assert len(world.execute(other, "SELECT FROM s WHERE id IN (30, 40, 50, 60) FOR SHARE NOWAIT")) == 4
    inserts = [f"INSERT INTO s VALUES ({n})" for n in range(11, 20)] if level == "SERIALIZABLE" else []
    for blocked in ("UPDATE s SET v = 1 WHERE id = 20", *inserts):
        with pytest.raises(TxndbError) as caught:
            world.execute(other, blocked)
        assert caught.value.code == "55P03"


@pytest.mark.quick
def test_splitting_a_new_hash_sharded_index_into_ranges_leaves_no_locks_behind():
    with txndb.connect(autocommit=True) as connection:
        for statement in (CREATE, FILL, "CREATE INDEX ON s (v) USING HASH"):
            connection.execute(statement)
        assert len(connection.execute("SELECT FROM s FOR UPDATE SKIP LOCKED").fetchall()) == 60


def test_conflict_error_shows_the_key_without_its_hash_bucket():
    world = PlaceWorld()
    world.sql(CREATE, FILL, "BEGIN", "SELECT FROM s WHERE id = 10")
    younger = world.connect(2)
    world.execute(younger, "BEGIN", "UPDATE s SET v = 1 WHERE id = 20")
    world.sql("UPDATE s SET v = 2 WHERE id = 20", "COMMIT")
    with pytest.raises(TxndbError) as caught:
        world.execute(younger, "COMMIT")
    assert 'table "s" key (id)=(20)' in caught.value.detail
