"""What temporary and dropped objects leave behind is removed as quickly as it arises."""

import pytest

from tests.support.cluster.duties import NEVER_S, set_period, without_garbage_collection
from tests.support.cluster.lease_world import LeaseWorld
from tests.support.cluster.placement_world import PlaceWorld
from txndb.cluster.sql import layer
from txndb.encoding.keys import SEQUENCES, prefix_end
from txndb.exceptions import InternalError, SqlError
from txndb.sql.catalog.store import garbage_span
from txndb.sql.ddl.index_data import garbage
from txndb.sql.executor.sequences.orphans import OrphanedCounters
from txndb.txn.run import run

pytestmark = pytest.mark.slow

WORK = "CREATE TEMP TABLE work (a serial PRIMARY KEY, b int UNIQUE, c int UNIQUE)"
REQUEST = (WORK, "INSERT INTO work (b, c) VALUES (1, 1)", "DROP TABLE work")


def backlog(world):
    return row_count(world, garbage_span())


def row_count(world, span):
    async def count():
        return sum([len(page) async for page in world.node(1).snapshot().scan(*span)])

    return world.run(count())


def world_with_garbage(monkeypatch):
    without_garbage_collection(monkeypatch)
    world = LeaseWorld()
    world.execute(world.connect(1), *REQUEST * 20)
    assert backlog(world) == 60
    return world


def test_small_dropped_indexes_share_their_transactions(monkeypatch):
    world = world_with_garbage(monkeypatch)
    flush_loop = world.node(1).store.flush_loop
    before = flush_loop.applied_count
    assert world.run(garbage.collect_garbage(world.node(1))) == 60
    assert backlog(world) == 0 and flush_loop.applied_count - before < 20


def test_round_of_collection_grows_with_the_backlog(monkeypatch):
    world = world_with_garbage(monkeypatch)
    monkeypatch.setattr(layer, "GARBAGE_CHUNKS_MAX", 1)
    monkeypatch.setattr(garbage, "GARBAGE_CHUNK_KEYS", 2)
    world.run(world.node(1).sql.collect_garbage())
    assert backlog(world) == 0


def test_locked_garbage_row_holds_up_no_other(monkeypatch):
    world = world_with_garbage(monkeypatch)
    node = world.node(1)

    async def collect_beside_a_lock(txn):
        keys = [key async for page in node.snapshot().scan(*garbage_span()) for key, _ in page]
        await txn.lock([keys[30]])
        assert await garbage.collect_garbage(node) == 59
        await txn.commit()

    world.run(run(node, collect_beside_a_lock, attempts_max=1))
    assert backlog(world) == 1


def test_node_forgets_dropped_and_rolled_back_sequences_but_no_others():
    world = LeaseWorld()
    session, migration = world.connect(1), world.connect(1)
    world.execute(session, "CREATE SEQUENCE kept", "SELECT nextval('kept')")
    world.execute(session, *REQUEST * 40, "BEGIN", *REQUEST[:2], "ROLLBACK")
    world.execute(migration, "BEGIN", "CREATE SEQUENCE new", "SELECT nextval('new')")
    world.wait(25)
    world.execute(migration, "COMMIT")
    world.wait(25)
    assert len(world.node(1).sql.services.sequences._blocks) == 2
    assert len(session._session.context.sequences.current) < 35
    assert world.execute(session, "SELECT currval('kept'), nextval('kept'), nextval('new')") == [(1, 2, 2)]


def test_temporary_tables_go_when_their_node_is_removed_and_not_while_it_is_only_down():
    world = PlaceWorld(4)
    query = "SELECT relname FROM pg_class WHERE relpersistence = 't' ORDER BY 1"
    world.sql("CREATE ROLE visitor", "CREATE TEMP TABLE own ()")
    world.execute(world.connect(4), "SET ROLE visitor", "CREATE TEMP TABLE basket ()")
    world.hosts[3].kill()
    world.wait(12)
    assert world.sql(query) == [("basket",), ("own",)]
    world.sql("ALTER NODE 4 DECOMMISSION")
    world.until(lambda: world.sql(query) == [("own",)], step_s=1)
    world.sql("DROP ROLE visitor")


def test_currval_survives_a_drop_that_is_rolled_back_to_a_savepoint():
    world = LeaseWorld()
    session = world.connect(1)
    world.execute(
        session, "BEGIN", "CREATE SEQUENCE s", "SELECT nextval('s')", "SAVEPOINT p", "DROP SEQUENCE s"
    )
    for number in range(40):
        world.execute(session, f"CREATE SEQUENCE s{number}", f"SELECT nextval('s{number}')")
    assert world.execute(session, "ROLLBACK TO p", "SELECT currval('s')") == [(1,)]


def test_counters_of_rolled_back_sequences_are_deleted_and_all_others_stay():
    world = LeaseWorld()
    session, migration = world.connect(1), world.connect(1)
    world.execute(migration, "BEGIN", "CREATE SEQUENCE open", "SELECT setval('open', 40)")
    world.execute(session, "BEGIN", "CREATE SEQUENCE kept", "ALTER SEQUENCE kept RESTART 20", "SAVEPOINT p")
    world.execute(session, "ALTER SEQUENCE kept RESTART 30", "ROLLBACK TO p", "COMMIT")
    world.execute(session, "BEGIN", *REQUEST[:2], "ROLLBACK")
    world.wait(12)
    world.execute(migration, "COMMIT")
    world.wait(12)
    assert row_count(world, (SEQUENCES, prefix_end(SEQUENCES))) == 2
    assert world.at(2, "SELECT nextval('kept'), nextval('open')") == [(20, 41)]


def test_counter_that_a_failed_restore_advanced_is_deleted():
    world = LeaseWorld()
    session = world.connect(1)
    world.execute(session, "CREATE TABLE a (k serial)", "INSERT INTO a DEFAULT VALUES")
    world.execute(session, "CREATE TABLE p (k int PRIMARY KEY)", "CREATE TABLE b AS SELECT 1 AS k")
    [(then,)] = world.execute(session, "SELECT clock_timestamp()::text")
    world.execute(session, "TRUNCATE a, b RESTART IDENTITY", "ALTER TABLE b ADD FOREIGN KEY (k) REFERENCES p")
    with pytest.raises(SqlError, match="foreign key"):
        world.execute(session, f"RESTORE TABLE a, b AS OF SYSTEM TIME '{then}'")
    world.wait(12)
    assert row_count(world, (SEQUENCES, prefix_end(SEQUENCES))) == 0


def test_node_forgets_a_dropped_database_but_still_counts_its_commits():
    world = LeaseWorld()
    services = world.node(1).sql.services
    ((oid,),) = world.at(1, "CREATE DATABASE gone", "SELECT oid FROM pg_database WHERE datname = 'gone'")
    world.execute(world.connect(1, "gone"), "CREATE TABLE t ()")
    world.at(1, "DROP DATABASE gone WITH (FORCE)", "SELECT")
    commits = services.statements.metrics()["txndb_transaction_commits_total"]
    world.wait(12)
    assert oid not in {*services.swept, *services.statements.transactions}
    assert services.statements.metrics()["txndb_transaction_commits_total"] == commits


def test_plans_of_dropped_temporary_tables_leave_the_cache_and_others_stay():
    world = LeaseWorld(started=1)
    plans = world.node(1).sql.services.plans
    world.at(1, "CREATE TABLE kept ()", "TABLE kept")
    before = len(plans)
    for _ in range(3):
        world.at(1, *REQUEST)
    world.wait(12)
    assert len(plans) == before + 1  # The cache still knows that the text of the INSERT writes.


@pytest.mark.quick
def test_copy_of_a_dropped_reference_table_leaves_the_cache():
    world = LeaseWorld(started=1)
    cache = world.node(1).sql.services.references
    world.at(1, "CREATE TABLE r (k int PRIMARY KEY) TABLESPACE txndb_reference", "INSERT INTO r VALUES (1)")
    world.at(1, "BEGIN", "TABLE r", "COMMIT")
    assert cache.size_bytes > 0
    world.at(1, "DROP TABLE r", "SELECT")
    world.wait(12)
    assert cache.size_bytes == 0


def test_temporary_tables_of_a_removed_node_go_before_the_next_round_of_collection(monkeypatch):
    set_period(monkeypatch, NEVER_S, "removed nodes")
    world = PlaceWorld(4)
    world.execute(world.connect(4), "CREATE TEMP TABLE basket ()")
    world.hosts[3].kill()
    world.sql("ALTER NODE 4 DECOMMISSION")
    world.until(world.node(1).placement.keeper.refused)
    world.wait(2)
    assert world.sql("CREATE TABLE later ()", "SELECT FROM pg_class WHERE relname = 'basket'") == []


def test_internal_errors_of_sweeps_do_not_stop_the_node(monkeypatch):
    async def fail(*_):
        raise InternalError("a bug")

    monkeypatch.setattr(layer.startup, "sweep_removed_nodes", fail)
    monkeypatch.setattr(OrphanedCounters, "delete", fail)
    world = PlaceWorld(4)
    world.sql("BEGIN", "CREATE SEQUENCE s", "SELECT nextval('s')", "ROLLBACK")
    world.hosts[3].kill()
    world.sql("ALTER NODE 4 DECOMMISSION")
    failed = "SELECT DISTINCT duty FROM txndb_internal.duties WHERE last_error = 'a bug' ORDER BY 1"
    world.until(lambda: world.sql(failed) == [("orphaned counters",), ("removed nodes",)], step_s=1)
