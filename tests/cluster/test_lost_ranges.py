"""Giving up a range that has lost every replica (rule G13): its tables refuse queries, and never look smaller."""

import asyncio
from contextlib import closing

import pytest

from tests.support.cluster.placement_world import PlaceWorld
from tests.support.replication import consumer
from txndb.cluster import lost_ranges
from txndb.cluster.quorum_recovery import QuorumRecovery
from txndb.exceptions import TxndbError
from txndb.ranges import api
from txndb.sql.backup.history import read_recovered_us
from txndb.sql.catalog.store import SYSTEM

pytestmark = pytest.mark.slow

SCHEMA = (
    "CREATE TABLE whole (k int PRIMARY KEY, v int) PARTITION BY RANGE (k)",
    "CREATE TABLE intact PARTITION OF whole FOR VALUES FROM (100) TO (200)",
    "CREATE TABLE part PARTITION OF whole FOR VALUES FROM (0) TO (100)",
    "CREATE INDEX by_v ON part (v)",
    "CREATE TABLE children (k int PRIMARY KEY REFERENCES whole) PARTITION BY RANGE (k)",
    "CREATE TABLE child PARTITION OF children DEFAULT",
    "CREATE VIEW seen AS SELECT * FROM whole",
    "INSERT INTO whole SELECT k, k FROM generate_series(0, 109) k",
    "INSERT INTO child VALUES (10), (60)",
    "BACKUP TABLE whole INTO 'b'",
)
LOST = "XX001", 'table "part" may have lost rows'


def with_lonely_range(relation="TABLE part"):
    """Return a cluster in which only node 4 has the keys of `relation` from 50 to 69."""
    world = PlaceWorld(spare=1, rebalance=False)
    world.sql(*SCHEMA, "ALTER TABLE part CONFIGURE ZONE USING num_replicas = 1")
    world.sql(f"ALTER {relation} SPLIT AT VALUES (50), (70)")
    range_id = world.sql(f"SHOW RANGES FROM {relation}")[1][0]
    world.join(4)
    move_to_node_4(world, range_id)
    return world


def move_to_node_4(world, range_id):
    world.until(lambda: len(world.node(1).cache.of_range(range_id).replicas) == 1)
    for node in world.running():
        node.placement.replicate_queue.pinned[range_id] = (4,)
        node.placement.on_news()
    world.until(lambda: world.node(1).cache.of_range(range_id).nodes() == (4,))
    world.wait(2)


def stop_all(world):
    """Kill all nodes, and return their environments."""
    environments = [host.env for host in world.hosts]
    for host in world.hosts:
        host.kill()
    return environments


def recovery_in(env):
    """Open the store of a stopped node, as `txndb node recover --lost 4` does."""
    return closing(QuorumRecovery(env, env.open_engine(), [4]))


def give_up(world, tables=("part",)):
    """Lose node 4, recover on all survivors, and start them without waiting."""
    for host, env in zip(world.hosts[:3], stop_all(world), strict=False):
        with recovery_in(env) as recovery:
            (lost,) = recovery.lost_ranges()
            assert recovery.tables_in(lost.descriptor) == [f"defaultdb.public.{name}" for name in tables]
            assert recovery.recover() == [lost.descriptor.range_id] * (host.machine == 1)
            assert recovery.recover() == []
        host.store.kill()
        host.start()


def recovered(world, tables=("part",)):
    give_up(world, tables)
    world.until(lambda: len(world.running()) == 3)
    world.session = world.connect(2)
    return world


def test_table_with_a_lost_range_rejects_reads_and_writes_until_it_is_dropped_and_restored():
    world = with_lonely_range()
    ((before,),) = world.sql("SELECT now()::text")
    recovered(world)
    for statement in (
        "SELECT count(*) FROM part",
        "SELECT v FROM part WHERE v = 3",
        "SELECT count(*) FROM whole",
        "TABLE seen",
        "INSERT INTO whole VALUES (60, 0)",
        "DELETE FROM part",
        "INSERT INTO child VALUES (61)",
        "COPY part TO STDOUT",
        "CREATE INDEX ON part (v, k)",
        "REINDEX TABLE part",
        "CREATE TABLE copied AS TABLE part",
        "BACKUP INTO 'c'",
    ):
        assert world.refusal(statement) == LOST, statement
    assert world.refusal("BACKUP TABLE whole INTO LATEST IN 'b'")[0] == "72000"
    assert world.refusal(f"SELECT count(*) FROM part AS OF SYSTEM TIME '{before}'")[0] == "72000"
    world.sql("SET txndb.columnar = on")
    assert world.refusal("SELECT sum(v) FROM part") == LOST
    world.sql("RESET txndb.columnar")
    assert world.sql("ANALYZE", "VACUUM", "SELECT count(*) FROM intact") == [(10,)]
    world.sql(
        "DROP TABLE whole CASCADE", "RESTORE TABLE whole FROM LATEST IN 'b'", "VACUUM", "BACKUP INTO 'c'"
    )
    assert world.sql("SELECT count(*) FROM whole") == [(110,)]
    world.assert_consistent()


@pytest.mark.parametrize(("relation", "count"), [("TABLE part", 80), ("INDEX by_v", 100)])
def test_accept_data_loss_rebuilds_the_indexes_from_the_remaining_rows(relation, count):
    world = recovered(with_lonely_range(relation))
    assert world.refusal("TABLE part") == LOST
    world.sql("ALTER TABLE whole ACCEPT DATA LOSS", "SET enable_seqscan = off")
    by_index = "SELECT count(v) FROM part WHERE v >= 0"
    assert "by_v" in str(world.sql(f"EXPLAIN {by_index}"))
    assert world.sql(by_index) == world.at(3, "SELECT count(k) FROM part") == [(count,)]
    ((key,),) = world.sql("SELECT conname FROM pg_constraint WHERE NOT convalidated")
    if count < 100:
        assert world.refusal(f"ALTER TABLE child VALIDATE CONSTRAINT {key}")[0] == "23503"


def test_a_lost_bucket_affects_every_table_of_its_group():
    world = PlaceWorld(spare=1, rebalance=False)
    world.sql(
        "CREATE TABLESPACE g WITH (bucket_count = 2)",
        "ALTER TABLESPACE g CONFIGURE ZONE USING num_replicas = 1",
    )
    for name in ("part", "sibling"):
        world.sql(
            f"CREATE TABLE {name} (k int PRIMARY KEY) TABLESPACE g", f"INSERT INTO {name} VALUES (1), (2)"
        )
    range_id = world.sql("SHOW RANGES FROM TABLE part")[1][0]
    world.join(4)
    move_to_node_4(world, range_id)
    recovered(world, ("part", "sibling"))
    assert world.refusal("TABLE part") == LOST
    assert world.refusal("TABLE sibling")[0] == LOST[0]
    assert world.sql("ALTER TABLE part ACCEPT DATA LOSS", "TABLE part") == [(2,)]


def test_lost_range_is_never_read_as_empty_even_if_a_node_restarts_during_recovery(monkeypatch):
    world = with_lonely_range()
    monkeypatch.setattr(lost_ranges, "_mark_tables", lambda *_: asyncio.Event().wait())
    give_up(world)
    world.until(lambda: len(world.running()) == 2)
    reading = world.start(world.connect_later(2, "SELECT count(*) FROM part"))
    world.wait(5)
    ((at,),) = world.at(2, "SELECT now()::text")
    assert not reading.done()
    monkeypatch.undo()
    world.restart(1)
    with pytest.raises(TxndbError):
        world.finish(reading)
    world.session = world.connect(3)
    assert world.refusal("TABLE part") == LOST
    assert world.refusal(f"SELECT * FROM part AS OF SYSTEM TIME '{at}'")[0] == "72000"
    assert world.sql("TRUNCATE part CASCADE", "TABLE part") == []


def test_ddl_that_was_committing_in_a_lost_range_does_not_block_startup_after_recovery():
    world = with_lonely_range()
    world.sql("BEGIN", "UPDATE part SET v = 0 WHERE k = 60", "CREATE TABLE made (k int)")
    handle = world.node(4).store.handle

    def lose_prepares(range_id, request, *rest):
        return None if isinstance(request, api.Prepare) else handle(range_id, request, *rest)

    world.node(4).store.handle = lose_prepares
    committing = world.start(world.session.execute("COMMIT"))
    world.until(
        lambda: any(slot.replica.state.prepares for slot in world.node(1).store.slots.values()), step_s=0.01
    )
    world.pause(4)
    committing.cancel()
    recovered(world)
    assert world.refusal("TABLE part") == LOST
    assert world.refusal("TABLE made")[0] == "42P01"
    world.assert_consistent()


@pytest.mark.parametrize("is_anchor_lost", [True, False])
@pytest.mark.parametrize("restarts", [False, True])
def test_table_reports_possible_data_loss_if_a_commit_to_it_depended_on_a_lost_range(
    monkeypatch, is_anchor_lost, restarts
):
    """The anchor is the lowest key that the transaction writes, and `ledger` lies above the lost range."""
    world = with_lonely_range()
    world.sql("CREATE TABLE ledger (k int PRIMARY KEY)", "CREATE TABLE other (k int PRIMARY KEY)")
    world.session = world.connect(4)  # The gateway is lost too, before it records the outcome.
    world.sql("BEGIN", "UPDATE part SET v = v WHERE k = 60", "INSERT INTO ledger VALUES (1)")
    if not is_anchor_lost:
        world.sql("UPDATE t SET v = 'changed' WHERE k = 1")
    committing = world.start(world.session.execute("COMMIT"))
    while not committing.done():
        world.loop.run_until_us(world.loop.now_us + 20)
    committing.result()
    if restarts:
        monkeypatch.setattr(lost_ranges, "_mark_tables", lambda *_: asyncio.Event().wait())
    give_up(world)
    if restarts:
        world.wait(20)
        monkeypatch.undo()
        world.restart(1)
    world.until(lambda: len(world.running()) == 3)
    world.session = world.connect(2)
    assert world.refusal("TABLE ledger") == ("XX001", 'table "ledger" may have lost rows')
    assert world.sql("TABLE other") == []
    world.sql("ALTER TABLE ledger ACCEPT DATA LOSS", "INSERT INTO ledger VALUES (1)")


def test_recovery_from_a_lost_range_cancels_an_unfinished_restore_job():
    world = with_lonely_range()
    world.sql("CREATE DATABASE other")
    ((job,),) = world.sql("RESTORE TABLE whole FROM LATEST IN 'b' WITH into_db = 'other', detached")
    world.sql(f"PAUSE JOB {job}")
    ((_, _, _, _, status, *_),) = recovered(world).sql(f"SHOW JOB {job}")
    assert status == "canceled"


@pytest.mark.quick
def test_recovery_refuses_to_recreate_a_lost_range_that_held_system_data():
    world = PlaceWorld(spare=1, rebalance=False)
    world.sql("ALTER RANGE default CONFIGURE ZONE USING num_replicas = 1")
    world.finish(world.hosts[0].incarnation.spawn(world.node(1).sql.split(SYSTEM)))
    world.join(4)
    move_to_node_4(world, world.node(1).sender.cached(SYSTEM).range_id)
    world.until(lambda: len(world.node(1).descriptors()[0].replicas) == 1)
    (holder,) = world.node(1).descriptors()[0].nodes()
    with recovery_in(stop_all(world)[holder - 1]) as recovery:
        (lost,) = recovery.lost_ranges()
        assert "Restore a backup into a new cluster" in lost.left_because
        assert recovery.recover() == []


def test_marks_of_lost_data_begin_a_new_history_in_their_own_transaction(monkeypatch):
    monkeypatch.setattr("txndb.cluster.sql.layer.announce_recovery", lambda node: asyncio.sleep(0))
    world = with_lonely_range()
    recovered(world)
    assert world.run(read_recovered_us(world.node(1).snapshot()))


def test_forced_recovery_invalidates_replication_slots():
    world = with_lonely_range()
    world.sql(consumer.CREATE_SLOT)
    recovered(world)
    error = consumer.error_of(world, "SELECT pg_logical_slot_peek_changes('s', NULL, NULL)")
    assert (error.code, "forced recovery" in error.detail) == ("55000", True)
