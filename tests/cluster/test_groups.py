"""Co-located tables on a simulated cluster: their ranges, commits, zones, backups, streams and copies."""

import pytest

from tests.support.cluster.columnar import forced, on_columns
from tests.support.cluster.placement_world import PlaceWorld
from tests.support.replication import consumer
from txndb.encoding.keys import decode_group_prefix

pytestmark = pytest.mark.slow

SCHEMA = (
    "CREATE TABLESPACE shop WITH (bucket_count = 4)",
    "CREATE TABLE tenants (id int PRIMARY KEY, paid int) TABLESPACE shop",
    "CREATE TABLE orders (tenant int, id int, note text, PRIMARY KEY (tenant, id)) INTERLEAVE IN PARENT tenants",
    "CREATE UNIQUE INDEX ON orders (tenant, note)",
    "INSERT INTO tenants SELECT generate_series(1, 8), 0",
    "INSERT INTO orders SELECT t, n, n::text FROM generate_series(1, 8) t, generate_series(1, 3) n",
)
ORDERS = "SELECT * FROM orders ORDER BY 1, 2"


def shop(*arguments, **options):
    world = PlaceWorld(*arguments, **options)
    world.sql(*SCHEMA)
    return world


def buckets(world):
    return [one for one in world.ranges() if decode_group_prefix(one.start)]


def test_buckets_are_ranges_until_their_group_is_dropped():
    world = shop(range_merge_after=1)
    world.wait(3)
    assert [decode_group_prefix(one.start)[1] for one in buckets(world)] == [0, 1, 2, 3]
    assert len(world.sql("SHOW RANGES FROM TABLE orders")) == 4
    world.sql("DROP TABLE orders, tenants", "DROP TABLESPACE shop", "VACUUM")
    world.until(lambda: len(world.ranges()) == 1)


@pytest.mark.parametrize("level", ["SERIALIZABLE", "READ COMMITTED"])
def test_a_tenants_transaction_commits_in_one_range(level):
    world = shop()
    session = world.connect(2)
    begin = f"BEGIN ISOLATION LEVEL {level}"
    explain = "EXPLAIN ANALYZE UPDATE tenants SET paid = 1 WHERE id = {}"
    for tenant, ending, count in ((1, "COMMIT", 1), (2, "END", 2)):
        world.execute(session, begin, f"INSERT INTO orders VALUES (1, {tenant + 10}, '{ending}')")
        assert f"Transaction Ranges: {count}" in str(world.execute(session, explain.format(tenant)))
        world.execute(session, ending)
    world.execute(session, "UPDATE tenants SET paid = 2 WHERE id = 3")
    counted = "SELECT left(query, 6), commits, mean_ranges FROM txndb_internal.commits WHERE query !~ '^(CREATE|INS)'"
    assert sorted(world.sql(counted)) == [("COMMIT", 1, 1.0), ("END", 1, 2.0), ("UPDATE", 1, 1.0)]


def test_a_bucket_that_has_split_stays_correct():
    world = shop()
    before = world.sql(ORDERS)
    world.sql("ALTER TABLE orders SPLIT AT VALUES (1, 2)")
    assert len(buckets(world)) == 5
    assert world.at(2, ORDERS) == before
    assert world.refusal("DELETE FROM tenants WHERE id = 1")[0] == "23503"
    assert world.refusal("INSERT INTO orders VALUES (1, 0, '3')")[0] == "23505"


def test_a_group_has_one_zone():
    world = shop()
    world.sql("ALTER TABLESPACE shop CONFIGURE ZONE USING num_replicas = 1")
    world.until(lambda: {len(one.replicas) for one in buckets(world)} == {1})
    sizes = "SELECT range_max_bytes >> 20 FROM txndb_internal.zones WHERE table_name = 'shop'"
    assert world.sql(sizes) == [(512,)]


def test_buckets_spread_over_new_nodes():
    world = shop(3, spare=3)
    for number in (4, 5, 6):
        world.join(number)
    world.until(lambda: {sum(n in one.nodes() for one in buckets(world)) for n in range(1, 7)} == {2})
    assert len(world.at(6, ORDERS)) == 24


def test_restore_creates_a_missing_group_and_refuses_one_with_other_buckets():
    world = shop()
    world.sql(
        "BACKUP TABLE tenants, orders INTO 'b'",
        "UPDATE orders SET tenant = 2, id = 9, note = '' WHERE (tenant, id) = (1, 1)",
    )
    world.sql("BACKUP TABLE tenants, orders INTO LATEST IN 'b'")
    before = world.sql(ORDERS)
    restore = "RESTORE TABLE tenants, orders FROM LATEST IN 'b'"
    world.sql("DROP TABLE orders, tenants", "ALTER TABLESPACE shop SET (bucket_count = 3)")
    assert "bucket" in world.refusal(restore)[1]
    for preparation in ("ALTER TABLESPACE shop SET (bucket_count = 4)", "DROP TABLESPACE shop"):
        world.sql(preparation, restore)
        assert world.at(2, ORDERS) == before
        assert world.sql("SELECT id FROM orders WHERE tenant = 2 AND note = ''") == [(9,)]
        assert world.sql("SELECT tablespace FROM pg_tables WHERE tablename = 'orders'") == [("shop",)]
        world.sql("DROP TABLE orders, tenants")


def test_a_change_stream_follows_a_row_to_another_bucket():
    world = shop()
    world.sql(consumer.CREATE_SLOT)
    world.sql(
        "BEGIN",
        "INSERT INTO tenants VALUES (9, 0)",
        "UPDATE orders SET tenant = 9 WHERE (tenant, id) = (1, 1)",
        "COMMIT",
    )
    world.sql("ALTER TABLE orders SET TABLESPACE pg_default", "DELETE FROM orders WHERE tenant = 9")
    assert [line for line in consumer.changes(world) if ":" in line] == [
        "orders: DELETE: tenant:1 id:1",
        "tenants: INSERT: id:9 paid:0",
        "orders: INSERT: tenant:9 id:1 note[text]:'1'",
        "orders: DELETE: tenant:9 id:1",
    ]


def test_a_columnar_copy_has_every_bucket():
    world = shop(rebalance=False)
    reader = forced(world, 2)
    joined = (
        "SELECT t.id, count(*), sum(o.id) FROM tenants t JOIN orders o ON tenant = t.id GROUP BY 1 ORDER BY 1"
    )
    assert len(on_columns(world, reader, joined)) == 8
    world.sql("UPDATE orders SET tenant = 2, id = id + 3, note = NULL WHERE tenant = 1")
    assert on_columns(world, reader, joined)[0] == (2, 6, 21)


@pytest.mark.quick
def test_statistics_count_all_buckets():
    world = shop()
    world.sql("ANALYZE")
    assert world.sql(
        "SELECT reltuples, pg_relation_size(oid) > 0 FROM pg_class WHERE relname = 'orders'"
    ) == [(24, True)]
