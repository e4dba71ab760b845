"""Regional tables in changes of the regions, backups, standbys, statistics and copies (rules O3, O12, O15)."""

import asyncio
import contextlib
import subprocess

import pytest

import txndb
from tests.support.backup.databases import code, now, one, other, rows  # noqa: F401
from tests.support.cluster.columnar import forced, on_columns
from tests.support.cluster.lease_world import LeaseWorld, dispose_worlds
from tests.support.console import ConsoleWorld
from tests.support.postgres.server import postgres_program
from tests.support.regions import (
    REGIONS,
    RegionalCluster,
    region_statements,
    regions_without_nodes,
    store_regions,
    store_regions_through,
)
from tests.support.second_site import following_by_hand
from tests.support.sql.harness import Database, outcome, run_async, run_script
from txndb.encoding.keys import REGIONS_ID, group_prefix, table_prefix
from txndb.tools.localcluster import LocalCluster

pytestmark = pytest.mark.slow

SHOP = (
    "CREATE TABLE users (id int PRIMARY KEY, email text UNIQUE, note text)",
    "CREATE TABLE orders (id int PRIMARY KEY, user_id int NOT NULL REFERENCES users)",
    "ALTER TABLE users SET LOCALITY REGIONAL BY ROW",
    "ALTER TABLE orders SET LOCALITY REGIONAL BY ROW IN PARENT users (user_id)",
    "INSERT INTO users (id, email, txndb_region) VALUES (1, 'a', 'eu'), (2, 'b', 'us')",
    "INSERT INTO orders VALUES (2, 1), (1, 2)",
)
HOMES = (
    """SELECT u.id, u.txndb_region, o.txndb_region FROM users u JOIN orders o ON user_id = u.id ORDER BY 1"""
)
AT_HOME = [(1, "eu", "eu"), (2, "us", "us")]
LOCALITIES = [f"region={name}" for name in REGIONS]


@pytest.fixture(autouse=True)
def worlds():
    yield
    dispose_worlds()


@pytest.fixture
def shop(one):  # noqa: F811
    with regions_without_nodes():
        store_regions_through(one, REGIONS[:2])
        for sql in SHOP:
            one.execute(sql)
        yield one


def test_region_with_rows_cannot_be_dropped_and_a_dropped_one_takes_none(shop):
    assert code(shop, "ALTER CLUSTER DROP REGION us") == "2BP01"
    assert code(shop, "ALTER TABLE users CONFIGURE ZONE USING num_replicas = 1") == "0A000"
    shop.execute("UPDATE users SET txndb_region = 'eu'")
    shop.execute("ALTER CLUSTER DROP REGION us")
    assert code(shop, "UPDATE users SET txndb_region = 'us'") == "42704"
    shop.execute("ALTER CLUSTER ADD REGION us")
    shop.execute("UPDATE users SET txndb_region = 'us' WHERE id = 2")
    assert rows(shop, HOMES) == AT_HOME


@pytest.mark.parametrize("level", ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"])
@pytest.mark.parametrize(
    ("work", "change"),
    [
        ("INSERT INTO users (id, txndb_region) VALUES (3, 'ap')", "DROP REGION ap"),
        ("INSERT INTO users (id, email) VALUES (3, 'c')", "ADD REGION sa"),
        ("ALTER TABLE plain SET LOCALITY REGIONAL BY ROW", "ADD REGION sa"),
        ("ALTER TABLE plain SET LOCALITY REGIONAL BY TABLE IN ap", "DROP REGION ap"),
    ],
)
def test_change_of_regions_does_not_overtake_an_open_transaction(level, work, change):
    async def scenario():
        database = Database()
        writer, admin = await database.postgres18_session(), await database.postgres18_session()
        await store_regions(admin)
        await run_script(admin, "; ".join((*SHOP, "CREATE TABLE plain (id int PRIMARY KEY)")))
        await run_script(writer, f"BEGIN ISOLATION LEVEL {level}; {work}")
        await admin.execute("SET lock_timeout = '20ms'")
        is_overtaken = not (await outcome(admin, f"ALTER CLUSTER {change}")).error
        await admin.execute("RESET lock_timeout")
        again = asyncio.ensure_future(outcome(admin, f"ALTER CLUSTER {change}"))
        has_committed = not (await outcome(writer, "COMMIT")).error
        is_changed = not (await again).error or is_overtaken
        assert not (is_overtaken and has_committed)
        assert is_changed == (change.startswith("ADD") or not has_committed)
        catalog = await database.catalog()
        assert {table.homes.regions for table in catalog.regional_tables()} == {catalog.regions}

    with regions_without_nodes():
        run_async(scenario())


def test_restore_needs_the_same_numbers_and_learns_of_later_regions(shop, other, tmp_path):  # noqa: F811
    shop.execute(f"BACKUP INTO '{tmp_path}'")
    restore = f"RESTORE TABLE users, orders FROM LATEST IN '{tmp_path}'"
    assert code(other, restore) == "55000"
    with txndb.connect(":memory:", autocommit=True) as swapped:
        store_regions_through(swapped, ("us", "eu"))
        assert code(swapped, restore) == "55000"
    store_regions_through(other)
    other.execute(restore)
    assert rows(other, HOMES) == AT_HOME
    other.execute("INSERT INTO users (id, email, txndb_region) VALUES (3, 'c', 'ap')")
    assert code(other, "INSERT INTO users (id, email) VALUES (4, 'c')") == "23505"
    assert rows(other, "INSPECT TABLE orders") == []


def test_incremental_backup_has_the_rows_of_a_region_that_was_added_since(shop, other, tmp_path):  # noqa: F811
    shop.execute(f"BACKUP INTO '{tmp_path}'")
    shop.execute("ALTER CLUSTER ADD REGION ap")
    shop.execute("UPDATE users SET txndb_region = 'ap' WHERE id = 1")
    shop.execute(f"BACKUP INTO LATEST IN '{tmp_path}'")
    store_regions_through(other)
    other.execute(f"RESTORE TABLE users, orders FROM LATEST IN '{tmp_path}'")
    assert rows(other, HOMES) == [(1, "ap", "ap"), (2, "us", "us")]


def test_child_is_restored_only_with_its_parent(shop, tmp_path):
    shop.execute(f"BACKUP INTO '{tmp_path}'")
    before = now(shop)
    shop.execute("DROP TABLE orders")
    for source in (f"FROM LATEST IN '{tmp_path}'", before):
        for option in ("", "WITH skip_missing_foreign_keys"):
            assert code(shop, f"RESTORE TABLE orders {source} {option}") == "2BP01"
    shop.execute("DROP TABLE users")
    shop.execute("ALTER CLUSTER DROP REGION us")
    shop.execute(f"RESTORE TABLE users, orders {before} WITH skip_missing_foreign_keys")
    assert rows(shop, HOMES) == AT_HOME
    assert code(shop, "INSERT INTO orders VALUES (3, 9)") == "23503"


def test_refilled_tables_get_their_homes_back(shop):
    before = now(shop)
    shop.execute("TRUNCATE users, orders")
    shop.execute(f"RESTORE TABLE orders, users {before}")
    assert rows(shop, HOMES) == AT_HOME


def test_copy_of_a_database_keeps_the_homes_and_follows_the_regions():
    with RegionalCluster() as cluster:
        admin = cluster.connect_in("eu")
        for sql in (*region_statements(REGIONS[:2]), *SHOP):
            admin.execute(sql)
        admin.execute("ALTER TABLE orders ALTER id ADD GENERATED BY DEFAULT AS IDENTITY")
        admin.execute("ALTER TABLE orders ALTER id SET GENERATED ONLY")
        admin.execute("CREATE DATABASE copy TEMPLATE defaultdb")
        admin.execute("ALTER CLUSTER ADD REGION ap")
        copy = cluster.connect_in("ap", database="copy")
        assert rows(copy, HOMES) == AT_HOME
        assert rows(copy, "INSERT INTO users VALUES (3) RETURNING txndb_region") == [("ap",)]
        assert code(admin, "INSERT INTO orders VALUES (9, 1)") == "428C9"
        copy.execute("INSERT INTO orders VALUES (3, 1)")  # The sequence draws this value next.
        assert code(copy, "INSERT INTO orders (user_id) VALUES (3)") == "23505"
        assert code(admin, "ALTER CLUSTER DROP REGION ap") == "2BP01"
        starts = [row[1] for row in rows(admin, "SHOW RANGES FROM TABLE users")]
        assert starts == ["/regions/eu", "/regions/us", "/regions/ap", "/regions/unused"]


@pytest.mark.parametrize("locality", ["GLOBAL", "REGIONAL BY TABLE IN us"])
def test_regional_table_can_get_another_locality(shop, locality):
    assert code(shop, f"ALTER TABLE users SET LOCALITY {locality}") in ("0A000", "2BP01", "55000")
    shop.execute("DROP TABLE orders")
    shop.execute(f"ALTER TABLE users SET LOCALITY {locality}")
    assert rows(shop, "SELECT id FROM users WHERE email = 'b'") == [(2,)]
    assert rows(shop, "SHOW LOCALITIES") == [("public", "users", locality)]
    shop.execute("ALTER TABLE users SET LOCALITY REGIONAL BY ROW")
    assert rows(shop, "SHOW LOCALITIES") == [("public", "users", "REGIONAL BY ROW")]


@pytest.mark.quick
def test_split_at_divides_the_table_in_each_region(shop):
    def splits():
        return [row[1] for row in rows(shop, "SHOW RANGES FROM TABLE users") if row[1].endswith("/2")]

    shop.execute("ALTER TABLE users SPLIT AT VALUES (2)")
    assert splits() == ["/regions/eu/users/users_pkey/2", "/regions/us/users/users_pkey/2"]
    assert rows(shop, HOMES) == AT_HOME
    shop.execute("ALTER TABLE users UNSPLIT AT VALUES (2)")
    pinned = "SELECT start_key FROM txndb_internal.ranges WHERE start_key LIKE '%users%' AND NOT mergeable"
    assert rows(shop, pinned) == []


def test_partitions_for_outside_engines_have_each_row_once(shop):
    parts = rows(shop, "SELECT condition, as_of FROM txndb_partitions('users')")
    read = [rows(shop, f"SELECT id FROM users AS OF SYSTEM TIME {at} WHERE {part}") for part, at in parts]
    assert list(filter(None, read)) == [[(1,)], [(2,)]]
    shop.execute("ALTER TABLE users SPLIT AT VALUES (2)")
    parts = rows(shop, "SELECT condition FROM txndb_partitions('users')")
    assert [row for (part,) in parts for row in rows(shop, f"SELECT id FROM users WHERE {part}")] == [
        (1,),
        (2,),
    ]


@pytest.mark.quick
def test_pg_dump_is_warned_that_it_omits_the_homes():
    async def scenario():
        database = Database()
        admin = await database.session()
        await store_regions(admin)
        await run_script(admin, "; ".join(SHOP))
        dumper = await database.kv.new_session("root", "defaultdb", {"application_name": "pg_dump"})
        (notice,) = dumper.notices.take(1 << 20)
        assert notice.message.endswith("home regions of these tables: orders, users")

    run_async(scenario())


@pytest.mark.process
def test_pg_dump_prints_regional_tables_as_plain_ones(tmp_path):
    def dump():
        command = [postgres_program("pg_dump"), "--restrict-key=k", "-d", url]
        return subprocess.run(command, capture_output=True, text=True, check=True)

    with LocalCluster(tmp_path, 1, options=["--locality=region=eu"]) as cluster:
        url = cluster.nodes[0].url
        with txndb.connect(url, autocommit=True) as connection:
            for sql in (*region_statements(REGIONS[:1]), *SHOP[:2], "INSERT INTO users VALUES (1, 'a')"):
                connection.execute(sql)
            plain = dump()
            connection.execute("; ".join(SHOP[2:4]))
            regional = dump()
    assert regional.stdout == plain.stdout
    assert "orders, users" in regional.stderr and not plain.stderr


def test_zone_survival_removes_the_values_from_statistics():
    with_values = """SELECT count(*) FROM pg_stats WHERE tablename = 'users'
        AND (histogram_bounds IS NOT NULL OR most_common_vals IS NOT NULL)"""
    world = LeaseWorld()
    with regions_without_nodes():
        world.at(1, *region_statements(), *SHOP, "ANALYZE")
        assert world.at(1, with_values) != [(0,)]
        world.at(1, "ALTER CLUSTER SURVIVE ZONE FAILURE")
    world.wait(60)
    assert world.at(2, with_values) == world.at(1, "ANALYZE", with_values) == [(0,)]
    assert world.at(2, "SELECT n_distinct FROM pg_stats WHERE attname = 'email'") == [(-1,)]


def test_standby_keeps_the_regions_and_uses_its_default_zone_for_them():
    with regions_without_nodes():
        standby = following_by_hand(*region_statements(REGIONS[:2]), *SHOP)
        standby.first.at(
            1, "ALTER CLUSTER ADD REGION ap", "UPDATE users SET txndb_region = 'ap' WHERE id = 1"
        )
    standby.apply_increment()
    assert standby.at(1, HOMES) == [(1, "ap", "ap"), (2, "us", "us")]
    assert standby.difference() == ""
    policy = standby.node(1).policy
    assert policy.homes.regions == ("", "", "") and policy.zone_of_bucket(1) == policy.default
    standby.at(1, "ALTER CLUSTER PROMOTE WITH force")
    assert standby.at(1, "INSERT INTO users VALUES (3) RETURNING txndb_region") == [("eu",)]


def test_columnar_copies_join_rows_with_equal_keys_in_different_regions():
    world = LeaseWorld(localities=LOCALITIES)
    world.at(1, *region_statements(), *SHOP)
    reader = forced(world, 2)
    for spread in ("off", "on"):
        world.execute(reader, f"SET txndb.distribution = {spread}")
        joined = "SELECT u.id, count(*) FROM users u JOIN orders o ON o.id = u.id GROUP BY 1 ORDER BY 1"
        assert on_columns(world, reader, joined) == [(1, 1), (2, 1)]


def test_columnar_copies_follow_moves_to_a_new_region():
    world = LeaseWorld(localities=LOCALITIES)
    world.at(1, *region_statements(REGIONS[:2]), *SHOP)
    reader = forced(world, 2)
    world.execute(reader, "SET txndb.distribution = on")
    joined = "SELECT email, count(DISTINCT o.id) FROM users u JOIN orders o ON user_id = u.id GROUP BY 1 ORDER BY 1"
    assert on_columns(world, reader, joined) == [("a", 1), ("b", 1)]
    world.at(1, "ALTER CLUSTER ADD REGION ap", "UPDATE users SET txndb_region = 'ap' WHERE id = 1")
    world.at(3, "INSERT INTO orders VALUES (3, 1)")
    assert on_columns(world, reader, joined) == [("a", 2), ("b", 1)]
    by_home = "SELECT txndb_region, count(*) FROM orders GROUP BY 1 ORDER BY 1"
    assert world.execute(reader, by_home) == [("ap", 2), ("us", 1)]


def test_dropped_regional_tables_are_collected_and_the_buckets_stay():
    world = ConsoleWorld(localities=LOCALITIES)
    world.sql(*region_statements(), *SHOP)
    page = world.text("ranges")
    assert "us | added | 2 | 1 | in place" in page and "REGIONAL BY ROW IN PARENT users (user_id)" in page
    world.sql("DROP TABLE orders, users")

    async def keys():
        pages = world.node(1).snapshot().scan(group_prefix(REGIONS_ID), table_prefix(REGIONS_ID + 1))
        return [key async for page in pages for key, _ in page]

    assert world.run(keys())
    world.until(lambda: not world.run(keys()), seconds=200)
    boundaries = (
        "SELECT count(*) FROM txndb_internal.ranges WHERE start_key LIKE '/regions/%' AND NOT mergeable"
    )
    assert world.sql(boundaries) == [(4,)]


def nodes_that_store(world, value):
    """Return the nodes that have the value in their engine, in their Raft log or in their cached statistics."""
    nodes = set()
    for host in world.hosts:
        node = world.node(host.machine)
        contents = [host.disk.contents(name) for name in host.disk.list()]
        contents += [key + data for key, data in node.store.engine.iterate(b"", b"\xff" * 8)]
        contents += node.sql.services.statistics.cache.columns.values()
        if any(value in content for content in contents):
            nodes.add(host.machine)
    return nodes


def test_with_zone_survival_a_value_reaches_no_disk_of_another_region():
    world = LeaseWorld(started=6, machines=6, localities=LOCALITIES[:2] * 3)
    first, second = region_statements(REGIONS[:2])
    world.at(1, first, "ALTER CLUSTER SURVIVE ZONE FAILURE", second, *SHOP)
    world.at(1, "CREATE TABLE plain (note text)")
    world.at(
        2,
        "INSERT INTO users SELECT g, g, 'private-' || g FROM generate_series(3, 90) g",
        "INSERT INTO plain SELECT 'public-' || g FROM generate_series(3, 90) g",
        "BEGIN",
        "UPDATE users SET note = 'private-again' WHERE id = 2",
        "UPDATE users SET note = 'elsewhere' WHERE id = 1",
        "COMMIT",
        "CREATE INDEX ON users (lower(email))",
    )
    while world.at(1, "SELECT count(*) FROM pg_stats WHERE attname = 'note'") != [(2,)]:
        assert world.loop.now_us < 200_000_000, "the tables were not analyzed automatically"
        world.wait(1)
    assert nodes_that_store(world, b"private-") == {2, 4, 6}
    assert nodes_that_store(world, b"public-") == set(range(1, 7))


def test_with_region_survival_losing_a_region_loses_no_commit_and_fails_no_client_elsewhere():
    world = LeaseWorld(started=6, machines=6, localities=LOCALITIES * 2)
    world.at(1, *region_statements(), *SHOP)
    acknowledged = {node: [] for node in (1, 2, 3)}
    stop = []

    async def sign_up(node, connection):
        for user_id in range(1000 * node, 1000 * node + 1000):
            if stop:
                return
            with contextlib.suppress(Exception) if node == 1 else contextlib.nullcontext():
                await connection.execute(f"INSERT INTO users VALUES ({user_id}, '{user_id}')")
                acknowledged[node].append(user_id)
            await asyncio.sleep(0.2)

    clients = [world.start(sign_up(node, world.connect(node))) for node in acknowledged]
    world.wait(2.01)
    before = {node: len(ids) for node, ids in acknowledged.items()}
    for host in world.hosts[::3]:
        host.power_off()
    world.wait(12)
    stop.append(True)
    for client in clients:
        world.finish(client)
    assert before[1] and all(len(acknowledged[node]) > before[node] + 5 for node in (2, 3))
    stored = dict(world.at(2, "SELECT id, txndb_region FROM users"))
    for node, user_ids in acknowledged.items():
        assert {stored.get(user_id) for user_id in user_ids} == {REGIONS[node - 1]}
