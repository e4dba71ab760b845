"""The validation of catalog leases runs after every simulated event, so it must not repeat its work."""

from unittest import mock

from tests.support.cluster.lease_world import LeaseWorld
from txndb.cluster.catalogleases import installer


def test_validation_compares_two_catalog_versions_only_once():
    world = LeaseWorld()
    world.at(1, "CREATE TABLE a (k int PRIMARY KEY)")
    with mock.patch.object(installer, "write_set", wraps=installer.write_set) as write_set:
        reader = world.connect(1)
        world.execute(reader, "BEGIN READ ONLY")
        world.execute(reader, "SELECT * FROM a")
        world.at(2, "ALTER TABLE a ADD v int")
        world.at(1, "SELECT v FROM a")
        world.node(1).validate()
        compared = write_set.call_count
        world.node(1).validate()
    assert write_set.call_count == compared > 0
