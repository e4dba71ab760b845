"""Clients can find the leaseholder of a key, and leases do not follow the clients that do (rule N7)."""

from uuid import UUID

import pytest

import txndb
from tests.support.cluster.placement_world import PlaceWorld
from txndb.cluster import bucket_leases
from txndb.cluster.bucket_leases import BucketLeases
from txndb.cluster.wire.messages import Members
from txndb.encoding.keys import decode_group_prefix, group_bucket

pytestmark = pytest.mark.slow

GROUP = (
    "CREATE TABLESPACE shop WITH (bucket_count = 4)",
    "CREATE TABLE tenants (id int PRIMARY KEY, n int) TABLESPACE shop",
    "INSERT INTO tenants SELECT i, 0 FROM generate_series(1, 40) i",
)
VIEW = "SELECT bucket, range_id, leaseholder, sql_address FROM txndb_internal.buckets ORDER BY bucket"
FRESH_S = bucket_leases.FRESH_US / 1e6


@pytest.fixture(scope="module")
def embedded():
    with txndb.connect(autocommit=True) as connection:
        for statement in (*GROUP, "CREATE TABLESPACE empty WITH (bucket_count = 2)", "CREATE USER app"):
            connection.execute(statement)
        with connection.clone(user="app") as unprivileged:
            yield unprivileged


def leaders(world):
    """Return the bucket, the range id, the node and the leaseholder of each range of the group."""
    return sorted(
        (place[1], replica.range_id, node.node, replica.leaseholder)
        for node in world.running()
        for replica in node.store.leaders()
        if (place := decode_group_prefix(replica.state.descriptor.start))
    )


@pytest.mark.quick
@pytest.mark.parametrize("key", [0, 7, -5, 2**40, "", "acme", "Zoë", UUID(int=12345)])
def test_the_bucket_of_a_bound_key_is_the_one_that_stores_it(embedded, key):
    expected = group_bucket(key.bytes if isinstance(key, UUID) else key, 4)
    assert embedded.execute("SELECT txndb_bucket(%s, %s)", ("shop", key)).fetchall() == [(expected,)]


def test_equal_keys_of_different_types_have_one_bucket_and_null_has_none(embedded):
    calls = ("7::int2", "7::int8", "'a'", "'a'::varchar(3)", "'a' COLLATE \"C\"", "NULL", "NULL::int")
    row = embedded.execute("SELECT " + ", ".join(f"txndb_bucket('shop', {key})" for key in calls)).fetchone()
    assert row == (*[group_bucket(7, 4)] * 2, *[group_bucket("a", 4)] * 3, None, None)
    assert embedded.execute("SELECT txndb_bucket(NULL, 1)").fetchall() == [(None,)]


@pytest.mark.quick
@pytest.mark.parametrize(
    ("arguments", "code"),
    [
        ("'nowhere', 1", "42704"),
        ("'pg_default', 1", "0A000"),
        ("'shop', 1.5", "0A000"),
        ("'shop', true", "0A000"),
        ("'shop', 'a'::bytea", "0A000"),
        ("'shop'", "42883"),
    ],
)
def test_the_bucket_function_refuses_what_is_no_group_or_no_group_key(embedded, arguments, code):
    with pytest.raises(txndb.Error) as caught:
        embedded.execute(f"SELECT txndb_bucket({arguments})")
    assert caught.value.sqlstate == code


@pytest.mark.quick
def test_any_role_sees_every_bucket_of_an_embedded_database(embedded):
    summary = """SELECT tablespace, array_agg(bucket ORDER BY bucket), count(DISTINCT range_id), min(leaseholder),
        max(sql_address) FROM txndb_internal.buckets GROUP BY 1 ORDER BY 1"""
    assert embedded.execute(summary).fetchall() == [
        ("empty", [0, 1], 1, 1, None),
        ("shop", [0, 1, 2, 3], 4, 1, None),
    ]


def test_the_view_follows_the_leases_and_does_not_wait_for_a_stopped_node():
    world = PlaceWorld()
    world.sql(*GROUP)
    for node in world.running():
        node.advertise_sql(f"db{node.node}:7432")
    world.until(lambda: len({node for _, _, node, _ in leaders(world)}) > 1 and len(leaders(world)) == 4)

    def is_current():
        return world.sql(VIEW) == [(*lease[:3], f"db{lease[2]}:7432") for lease in leaders(world)]

    world.until(is_current)
    stopped = max(node for _, _, node, _ in leaders(world))
    world.wait(FRESH_S)
    world.pause(stopped)
    began_us = world.loop.now_us
    assert {node for _, _, node, _ in world.sql(VIEW)} <= {None, 1, 2, 3} - {stopped}
    assert world.loop.now_us - began_us < 1.5 * bucket_leases._SURVEY.timeout_us
    world.hosts[stopped - 1].kill()
    world.until(
        lambda: world.sql("SELECT count(*) FROM tenants") and is_current() and len(leaders(world)) == 4
    )


def test_readers_on_one_node_share_a_survey_unless_a_group_is_new(monkeypatch):
    world = PlaceWorld(rebalance=False)
    world.sql(*GROUP)
    surveys = []
    ask = BucketLeases._ask_members
    monkeypatch.setattr(BucketLeases, "_ask_members", lambda *given: surveys.append(1) or ask(*given))
    readers = [world.connect(1) for _ in range(5)]
    for task in [world.start(reader.execute(VIEW)) for reader in readers]:
        assert len(world.finish(task).rows) == 4
    world.sql(VIEW)
    assert len(surveys) == 1
    world.sql("CREATE TABLESPACE other WITH (bucket_count = 2)")
    assert world.sql("SELECT count(range_id) FROM txndb_internal.buckets WHERE tablespace = 'other'") == [
        (2,)
    ]
    assert len(surveys) == 2


def test_a_bucket_that_has_split_shows_its_busiest_range_and_its_whole_load():
    world = PlaceWorld(rebalance=False)
    world.sql(*GROUP, "ALTER TABLE tenants SPLIT AT VALUES (20)")
    bucket = group_bucket(20, 4)
    for busiest in (1, 0):
        world.wait(FRESH_S)
        parts = [lease for lease in leaders(world) if lease[0] == bucket]
        assert len(parts) == 2
        for number, (_, _, _, holder) in enumerate(parts):
            holder.meter.load = 9000 if number == busiest else 3000
        ((range_id, load),) = world.sql(
            f"SELECT range_id, load FROM txndb_internal.buckets WHERE bucket = {bucket}"
        )
        assert range_id == parts[busiest][1]
        assert load in (12000, 8000)  # The meters may have decayed once.


def test_a_members_own_word_replaces_the_sql_address_of_its_previous_process():
    world = PlaceWorld()

    def addresses():
        return {node.membership.members[2].sql_address for node in world.running()}

    world.node(2).advertise_sql("db2:7432")
    world.until(lambda: addresses() == {"db2:7432"})
    world.restart(2)
    world.until(lambda: addresses() == {""})
    # A member of an older release passes the new incarnation on with the old address.
    world.node(3).membership.set_sql_address(2, "db2:7432")
    outdated = Members(world.node(3).all_members())
    world.node(2).advertise_sql("db2:7500")
    world.until(lambda: addresses() == {"db2:7500"})
    world.node(3).send_members(1, outdated)
    world.wait(0.1)
    assert addresses() == {"db2:7500"}
    world.restart(3)
    assert addresses() == {"db2:7500"}


@pytest.mark.parametrize("gateway", [1, 2])
@pytest.mark.parametrize(
    "statements",
    [
        ["UPDATE t SET v = 'y' WHERE k = 1"],
        ["SELECT v FROM t WHERE k = 1"],
        ["BEGIN", "SELECT v FROM t WHERE k < 3", "UPDATE t SET v = 'y' WHERE k IN (1, 99)", "COMMIT"],
    ],
)
def test_a_session_that_names_a_node_is_no_ranges_main_gateway(gateway, statements):
    world = PlaceWorld(ranges=2, rebalance=False)
    session = world.connect(gateway)
    (holder,) = (
        replica.leaseholder
        for node in world.running()
        for replica in node.store.leaders()
        if replica.range_id == world.ranges()[0].range_id
    )

    def main_gateway_after_work():
        end_us = world.loop.now_us + 5_000_000
        while world.loop.now_us < end_us:
            world.execute(session, *statements)
            world.wait(0.02)
        return holder.meter.demand.main_gateway

    assert main_gateway_after_work() == gateway
    world.execute(session, f"SET txndb.node = {gateway}")
    assert main_gateway_after_work() is None
    assert not holder.meter.demand.requests
    assert holder.meter.load > 0
