"""ALTER CLUSTER's statements on regions and on the survival goal, and the zones that follow (rules O3 and O4)."""

import pytest

import txndb
from tests.support.regions import REGIONS, RegionalCluster, regions_without_nodes, store_regions
from tests.support.sql.harness import Database, error_of, rows, run_async
from txndb.releases.versions import Since
from txndb.sql.catalog.regions import Regions

pytestmark = pytest.mark.slow


def code_of(connection, sql):
    with pytest.raises(txndb.Error) as caught:
        connection.execute(sql)
    return caught.value.sqlstate


def placement(admin):
    """Return the regions of the voters and of the leaseholder of each range, by its first key."""
    query = "SELECT coalesce(start_key, range_id::text), replicas, leaseholder FROM txndb_internal.ranges"
    return {
        start: (sorted(REGIONS[(node - 1) % 3] for node in replicas), REGIONS[(leader - 1) % 3])
        for start, replicas, leader in admin.execute(query).fetchall()
        if leader
    }


def test_region_keeps_its_number_and_counts_towards_the_limit_after_it_is_dropped():
    async def scenario():
        database = Database()
        session = await database.session()
        await store_regions(session)
        with regions_without_nodes():
            await session.execute("ALTER CLUSTER DROP REGION us")
            assert (await database.catalog()).regions == Regions(REGIONS, closed=(1,))
            for sql, code in {
                "DROP REGION us": "42704",
                "SET PRIMARY REGION us": "42704",
                "DROP REGION eu": "55006",
                "ADD REGION ap": "42710",
            }.items():
                assert (await error_of(session, f"ALTER CLUSTER {sql}")).code == code, sql
            await session.execute("ALTER CLUSTER DROP REGION IF EXISTS us")
            await session.execute("ALTER CLUSTER ADD REGION IF NOT EXISTS ap")
            for number in range(3, 16):
                await session.execute(f"ALTER CLUSTER ADD REGION r{number}")
            assert (await error_of(session, "ALTER CLUSTER ADD REGION more")).code == "54000"
            await session.execute("ALTER CLUSTER ADD REGION us")
        assert (await database.catalog()).regions.find("us") == 1

    run_async(scenario())


@pytest.mark.quick
def test_regions_need_a_superuser_a_primary_region_nodes_and_no_transaction_block():
    async def scenario():
        database = Database()
        session = await database.session()
        await session.execute("CREATE USER ada")
        ada = await database.session(user="ada")
        assert (await error_of(ada, "ALTER CLUSTER SET PRIMARY REGION eu")).code == "42501"
        assert await rows(ada, "SHOW REGIONS") == []
        for sql, code in {
            "ALTER CLUSTER ADD REGION us": "55000",
            "ALTER CLUSTER SURVIVE ZONE FAILURE": "55000",
            "ALTER CLUSTER SET PRIMARY REGION eu": "22023",
            "BEGIN; ALTER CLUSTER SET PRIMARY REGION eu": "25001",
        }.items():
            assert (await error_of(session, sql)).code == code, sql
        older = await Database(Since.REGIONS - 1).session()
        assert (await error_of(older, "ALTER CLUSTER SET PRIMARY REGION eu")).code == "0A000"

    run_async(scenario())


def test_zone_survival_is_refused_without_three_machines_in_each_region():
    with RegionalCluster() as cluster:
        cluster.add_regions()
        admin = cluster.connect_in("us")
        assert code_of(admin, "ALTER CLUSTER SURVIVE ZONE FAILURE") == "55000"
        assert admin.execute("SHOW REGIONS").fetchall() == [
            ("eu", True, True, "region", "{1}", 1, "{}"),
            ("us", True, False, "region", "{2}", 1, "{}"),
            ("ap", True, False, "region", "{3}", 1, "{}"),
        ]


def test_buckets_and_tables_follow_the_goal_and_the_primary_region():
    with RegionalCluster(9) as cluster:
        admin = cluster.connect_in("ap")
        admin.execute("ALTER CLUSTER SET PRIMARY REGION eu")
        admin.execute("ALTER CLUSTER ADD REGION us")
        voters, leader = placement(admin)["/regions/us"]
        assert (len(voters), voters.count("us"), leader) == (5, 2, "us"), "ADD REGION waits"
        assert max(map(voters.count, REGIONS)) == 2
        assert admin.execute("SHOW REGIONS").fetchall()[-1] == ("ap", False, False, None, "{3,6,9}", 0, "{}")

        admin.execute("CREATE TABLE invoices (id int PRIMARY KEY); CREATE TABLE log (id int PRIMARY KEY)")
        admin.execute("ALTER TABLE invoices SET LOCALITY REGIONAL BY TABLE IN us")
        admin.execute("ALTER TABLE log SET LOCALITY REGIONAL BY TABLE")
        admin.execute("ALTER CLUSTER SURVIVE ZONE FAILURE")
        assert admin.execute("SHOW REGIONS").fetchall()[1][-1] != "{}"
        admin.execute("ALTER CLUSTER ADD REGION ap")
        assert placement(admin)["/regions/ap"] == (["ap"] * 3, "ap")
        admin.execute("ALTER CLUSTER SET PRIMARY REGION ap")
        cluster.wait_for_placement()
        ranges = placement(admin)
        homes = {"/regions/eu": "eu", "/regions/us": "us", "/invoices": "us", "/log": "ap"}
        for start, home in homes.items():
            assert ranges[start] == ([home] * 3, home), start
        default = "SELECT lease_preferences FROM txndb_internal.zones WHERE table_id IS NULL"
        assert admin.execute(default).fetchall() == [("[[+region=ap]]",)]

        assert code_of(admin, "ALTER NODE 2 DECOMMISSION") == "55000"
        assert code_of(admin, "ALTER CLUSTER DROP REGION us") == "2BP01"
        assert code_of(admin, "ALTER TABLE invoices CONFIGURE ZONE DISCARD") == "0A000"
        admin.execute("ALTER TABLE invoices SET LOCALITY GLOBAL")
        admin.execute("ALTER CLUSTER DROP REGION us")
        assert admin.execute("SELECT table_name FROM txndb_internal.zones").fetchall() == [(None,), ("log",)]
        assert admin.execute("SHOW LOCALITIES").fetchall() == [
            ("public", "invoices", "GLOBAL"),
            ("public", "log", "REGIONAL BY TABLE IN PRIMARY REGION"),
        ]
        admin.execute("ALTER NODE 2 DECOMMISSION")


def test_regional_rows_survive_a_region_while_the_cluster_shrinks_below_five_machines():
    with RegionalCluster(5) as cluster:
        cluster.add_regions()
        admin = cluster.connect_in("eu")
        assert placement(admin)["/regions/us"][0] == ["ap", "eu", "eu", "us", "us"]
        assert code_of(admin, "ALTER NODE 3 DECOMMISSION") == "55000"
        admin.execute("ALTER NODE 4 DECOMMISSION")
        cluster.wait_for_placement()
        cluster.wait(10)
        assert admin.execute("SELECT * FROM txndb_internal.ranges WHERE 4 = ANY (replicas)").fetchall() == []
        for region in REGIONS:
            assert placement(admin)[f"/regions/{region}"] == (["ap", "eu", "us"], region)


def test_a_dead_machine_does_not_keep_another_from_leaving():
    with RegionalCluster(6) as cluster:
        cluster.add_regions()
        admin = cluster.connect_in("eu")
        admin.execute("SET CLUSTER SETTING node_dead_after = '2s'")
        cluster.kill(6)
        cluster.wait(20)
        admin.execute("ALTER NODE 5 DECOMMISSION")
        cluster.wait(30)
        assert admin.execute("SELECT * FROM txndb_internal.ranges WHERE 5 = ANY (replicas)").fetchall() == []


def test_partitions_get_the_zone_of_a_table_that_is_regional_by_table():
    with RegionalCluster() as cluster:
        cluster.add_regions()
        admin = cluster.connect_in("eu")
        admin.execute("CREATE TABLE log (id int) PARTITION BY LIST (id)")
        admin.execute("CREATE TABLE log1 PARTITION OF log FOR VALUES IN (1)")
        admin.execute("ALTER TABLE log SET LOCALITY REGIONAL BY TABLE IN us")
        admin.execute("CREATE TABLE log2 PARTITION OF log FOR VALUES IN (2)")
        query = "SELECT table_name FROM txndb_internal.zones WHERE lease_preferences = '[[+region=us]]'"
        assert admin.execute(query).fetchall() == [("log",), ("log1",), ("log2",)]
