"""New clusters have ranges of 512 MB, which scans divide into pieces, and merges do not fill (rule Z3)."""

from unittest import mock

import pytest

from tests.support.cluster.columnar import forced, on_columns, outcome
from tests.support.cluster.lease_world import LeaseWorld
from tests.support.cluster.placement_world import ROWS, PlaceWorld
from txndb.cluster import node
from txndb.cluster.options import RaftOptions

pytestmark = pytest.mark.slow

DEFAULT_MB = "SELECT range_max_bytes >> 20 FROM txndb_internal.zones WHERE table_id IS NULL"
CONFIGURE = "ALTER RANGE default CONFIGURE ZONE"


def test_new_cluster_has_large_ranges_which_other_changes_and_restarts_keep():
    world = LeaseWorld()
    assert world.at(1, DEFAULT_MB) == [(512,)]
    assert world.at(3, "SET CLUSTER SETTING rebalance = false", DEFAULT_MB) == [(512,)]
    world.restart(1)
    assert world.at(1, DEFAULT_MB) == [(512,)]
    assert world.at(1, f"{CONFIGURE} USING range_max_bytes = '8MB'", f"{CONFIGURE} DISCARD", DEFAULT_MB) == [
        (512,)
    ]


def test_upgraded_cluster_keeps_its_small_ranges():
    # Clusters from before version 22 began without a policy row.
    with mock.patch.object(node, "add_first_policy"):
        world = LeaseWorld()
    assert world.at(1, DEFAULT_MB) == [(64,)]
    assert world.at(1, f"{CONFIGURE} USING num_replicas = 3", DEFAULT_MB) == [(64,)]


def test_merges_keep_to_the_size_of_small_ranges(monkeypatch):
    monkeypatch.setattr("txndb.cluster.policy.RANGE_BYTES_SPLIT", 150 * ROWS)
    world = PlaceWorld(3, 4, range_merge_after=1_000_000)
    world.sql("ALTER TABLE t UNSPLIT ALL")
    world.until(lambda: len(world.ranges()) < 4)
    world.wait(10)
    assert len(world.ranges()) in (2, 3)


@pytest.fixture
def divided(monkeypatch):
    """Return a cluster whose table has one range, of the size of several pieces."""
    monkeypatch.setattr("txndb.storage.extent_map.EXTENT_BYTES", 500)
    monkeypatch.setattr("txndb.ranges.leaseholder.dispatch.RANGE_BYTES_SPLIT", 25 * ROWS)
    world = PlaceWorld()
    world.wait(2)
    assert len(world.ranges()) == 1
    return world


def test_outside_engines_get_several_partitions_of_a_large_range(divided):
    partitions = divided.at(2, "SELECT as_of, condition, estimated_bytes FROM txndb_partitions('t')")
    divided.sql("DELETE FROM t")
    parts = [
        divided.at(3, f"SELECT k FROM t AS OF SYSTEM TIME {at} WHERE {where}") for at, where, _ in partitions
    ]
    assert [k for part in parts for (k,) in part] == list(range(ROWS))
    assert len(parts) >= 5 and all(10 <= len(part) <= 25 for part in parts)
    assert all(size_bytes for _, _, size_bytes in partitions)


def test_distributed_query_shares_a_large_range_among_its_replicas(divided):
    query = "SELECT k % 3, count(*), sum(k) FROM t GROUP BY 1 ORDER BY 1"
    connection = forced(divided)
    divided.execute(connection, "SET txndb.distribution = on")
    on_columns(divided, connection, query)
    assert outcome(divided, connection, query) == [1, 2, 3]


@pytest.mark.quick
def test_leader_keeps_more_of_a_large_ranges_log():
    options = RaftOptions()
    assert [options.retained_bytes(size << 20) >> 20 for size in (1, 64, 400, 512, 5000)] == [
        64,
        64,
        100,
        128,
        128,
    ]
