"""CONFIGURE ZONE and cluster settings."""

import pytest

from tests.support.cluster.placement_world import PlaceWorld

pytestmark = pytest.mark.slow

SITES = ("region=eu,zone=a", "region=eu,zone=b", "region=us,zone=a", "region=us,zone=b", "region=us,zone=c")


def placed(world):
    return [
        (row[3], sorted(map(int, row[4][1:-1].split(",")))) for row in world.sql("SHOW RANGES FROM TABLE t")
    ]


def test_replicas_and_leases_follow_the_tables_zone_configuration():
    world = PlaceWorld(5, 2, localities=SITES, range_merge_after=1_000_000)
    world.sql(
        "ALTER TABLE t CONFIGURE ZONE USING num_replicas = 5, lease_preferences = '[[+zone=c], [+region=us]]'"
    )
    world.until(
        lambda: (
            placed(world) == [(5, [1, 2, 3, 4, 5])] * 2
            and [len(one.sure_nodes()) for one in world.node(1).descriptors()] == [5, 3, 5, 5, 3]
        )
    )
    world.sql("ALTER TABLE t CONFIGURE ZONE USING num_replicas = DEFAULT, constraints = '[-region=eu]'")
    world.until(lambda: placed(world) == [(5, [3, 4, 5])] * 2)
    world.sql(
        """ALTER TABLE t CONFIGURE ZONE USING constraints = '{+region=eu: 2, "+region=us,+zone=b": 1}'"""
    )
    world.until(lambda: placed(world) == [(4, [1, 2, 4])] * 2)
    assert world.sql(
        "SELECT table_name, num_replicas, constraints, lease_preferences FROM txndb_internal.zones"
    ) == [
        (None, 3, "[]", "[]"),
        ("t", 3, '{"+region=eu": 2, "+region=us,+zone=b": 1}', "[[+zone=c], [+region=us]]"),
    ]
    world.assert_consistent()
    world.sql("TRUNCATE t", "VACUUM")
    assert world.node(1).policy.tables
    world.sql("DROP TABLE t")
    world.until(lambda: len(world.ranges()) == 1 and not world.node(1).policy.tables)


def test_range_with_one_replica_moves_to_satisfy_zone_constraints():
    world = PlaceWorld(3, localities=SITES)
    for zone, node in (("+region=us", 3), ("+zone=b", 2)):
        world.sql(f"ALTER RANGE default CONFIGURE ZONE USING num_replicas = 1, constraints = '{zone}'")
        world.until(lambda node=node: placed(world) == [(node, [node])])
    world.sql("ALTER RANGE default CONFIGURE ZONE DISCARD")
    world.until(lambda: world.holders() == [[1, 2, 3]])
    world.assert_consistent()


def test_cluster_settings_reach_a_node_that_was_down_and_survive_restarts():
    world = PlaceWorld(4)
    world.hosts[3].kill()
    world.sql("SET CLUSTER SETTING node_dead_after = '1m30s'", "SET CLUSTER SETTING snapshot_rate TO '8 MiB'")
    world.sql(
        "RESET CLUSTER SETTING snapshot_rate",
        "SET CLUSTER SETTING rebalance = false",
        "SET cluster.name = 'x'",
    )
    for number in (1, 4):
        world.restart(number)
    world.wait(1.5)
    assert world.at(4, "SHOW CLUSTER SETTING node_dead_after") == [("90s",)]
    assert world.at(1, "SHOW CLUSTER SETTINGS")[1:3] == [("snapshot_rate", "32MB"), ("rebalance", "off")]


@pytest.mark.quick
def test_invalid_or_unauthorized_admin_statements_fail_without_effect():
    world, zone = PlaceWorld(1, localities=SITES), "ALTER TABLE t CONFIGURE ZONE USING"
    refused = {
        f"{zone} num_replicas = 0": "22023",
        f"{zone} num_replicas = 2.5": "22023",
        f"{zone} num_replicas = 3, num_replicas = 5": "42601",
        f"{zone} gc.ttlseconds = 5": "42704",
        f"{zone} constraints = '[region=eu]'": "22023",
        f"{zone} constraints = '[+region=eu'": "22023",
        f"{zone} constraints = '[+region=moon]'": "22023",
        f"{zone} constraints = '{{+region=eu: 4}}'": "22023",
        f"{zone} constraints = '{'[' * 5000}'": "54000",
        f"{zone} lease_preferences = '[[+zone=a], +zone=b]'": "22023",
        "ALTER TABLE nowhere CONFIGURE ZONE DISCARD": "42P01",
        "SET CLUSTER SETTING node_dead_after = '1s'": "22023",
        "SET CLUSTER SETTING node_dead_after = 'soon'": "22023",
        "SET LOCAL CLUSTER SETTING rebalance = off": "42601",
        "SHOW CLUSTER SETTING nothing": "42704",
        "SHOW OTHER SETTINGS": "42601",
        "ALTER NODE 1 DANCE": "42601",
        "ALTER NODE 1 DRAIN": "55000",
        "ALTER NODE 99 DRAIN": "42704",
    }
    assert {statement: world.refusal(statement)[0] for statement in refused} == refused
    world.sql("ALTER TABLE IF EXISTS nowhere CONFIGURE ZONE DISCARD", "BEGIN READ ONLY")
    assert world.refusal(f"{zone} num_replicas = 5")[0] == "25006"
    world.sql("ROLLBACK", "CREATE ROLE clerk", "ALTER TABLE t OWNER TO clerk", "SET ROLE clerk")
    for statement in (
        f"{zone} num_replicas = 1",
        "ALTER NODE 1 DRAIN",
        "TABLE txndb_internal.ranges",
        "ALTER TABLE t UNSPLIT ALL",
    ):
        assert world.refusal(statement)[0] == "42501"
    assert world.node(1).policy.version == 1  # This is the policy of a new cluster.


def test_rows_of_later_and_nested_partitions_follow_their_tables_zone():
    world = PlaceWorld(3, localities=SITES)
    world.sql(
        "CREATE TABLE p (k int PRIMARY KEY) PARTITION BY RANGE (k)",
        "ALTER TABLE p CONFIGURE ZONE USING num_replicas = 1, constraints = '[+region=us]'",
        "CREATE TABLE middle PARTITION OF p DEFAULT PARTITION BY RANGE (k)",
        "CREATE TABLE leaf PARTITION OF middle DEFAULT",
    )
    world.until(lambda: [row[4] for row in world.sql("SHOW RANGES FROM TABLE leaf")] == ["{3}"])


def test_partitions_of_an_earlier_release_get_their_tables_zone():
    world = PlaceWorld(3, localities=SITES)
    world.sql("CREATE TABLE p (k int) PARTITION BY RANGE (k)", "CREATE TABLE leaf PARTITION OF p DEFAULT")
    ((parent_id, leaf_id),) = world.sql("SELECT 'p'::regclass::oid, 'leaf'::regclass::oid")
    node = world.node(1)
    change = node.sql.control.zone_change(parent_id, {"num_replicas": "1"})
    world.hosts[0].core.begin(lambda: node.placement.keeper.change(change.apply))
    world.until(lambda: node.policy.zone_of(leaf_id).num_replicas == 1, 120)
