"""After the id counter has wrapped around, new objects take only the oids that nothing uses (rule D13)."""

import pytest

from tests.support.cluster.lease_world import LeaseWorld
from tests.support.sql.aging import advance_ids
from txndb.primitives.ids import make_timestamp
from txndb.ranges import api
from txndb.ranges.replica import Replica
from txndb.sql.catalog.descriptors import FIRST_USER_ID
from txndb.sql.catalog.oids import EPOCH_IDS, OID_END


def create(world, node, name):
    """Create a table with one row, and return its oid."""
    table = f"CREATE TABLE {name} (k serial PRIMARY KEY, name text DEFAULT '{name}')"
    ((oid, key),) = world.at(node, table, f"INSERT INTO {name} DEFAULT VALUES RETURNING tableoid, k")
    assert key == 1
    return oid


def end_epoch(world, epoch):
    world.run(advance_ids(world.node(1), epoch * EPOCH_IDS + OID_END))


@pytest.mark.slow
def test_oid_of_a_dropped_table_is_used_again_only_after_its_history_has_gone():
    world = LeaseWorld()
    first = create(world, 1, "dropped")
    create(world, 1, "kept")
    world.at(1, "DROP TABLE dropped")
    world.run(world.node(1).sql.collect_garbage())
    end_epoch(world, 0)
    assert create(world, 2, "early") != first
    world.wait(4 * world.node(1).limits.versions_us / 1e6)
    end_epoch(world, 1)
    assert create(world, 2, "late") == first
    assert world.at(3, "SELECT * FROM kept, early, late") == [(1, "kept", 1, "early", 1, "late")]


@pytest.mark.slow
def test_oids_rise_across_nodes_in_a_later_epoch_and_no_node_keeps_those_of_an_earlier_one():
    world = LeaseWorld()
    names = []
    for epoch in range(2):
        end_epoch(world, epoch)
        oids = []
        for node in (2, 1, 1, 3, 1, 1):
            names.append(f"t{len(names)}")
            oids.append(create(world, node, names[-1]))
        assert oids == sorted(set(oids))
    assert [world.at(3, f"SELECT name FROM {name}")[0][0] for name in names] == names


def test_oids_are_found_while_the_gc_threshold_keeps_moving(monkeypatch):
    def handle_after_collection(replica, request, handle):
        if isinstance(request, api.SnapshotGet | api.SnapshotScan):
            replica.state.gc_threshold += make_timestamp(1)
        return handle_request(replica, request, handle)

    world = LeaseWorld(started=1)
    end_epoch(world, 0)
    handle_request = Replica.handle
    monkeypatch.setattr(Replica, "handle", handle_after_collection)
    assert create(world, 1, "t") == FIRST_USER_ID
