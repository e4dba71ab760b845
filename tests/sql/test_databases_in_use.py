"""DROP DATABASE refuses a database that has a session on any node."""

import pytest

import txndb
from tests.support.backup.databases import code, rows
from tests.support.client.simulated import core_of
from tests.support.cluster.lease_world import LeaseWorld
from txndb.exceptions import TxndbError
from txndb.sql.session.blocks.schema_locks import SchemaLocks
from txndb.sql.startup import open_maintenance_session, open_session
from txndb.testing.world import SimulatedCluster

pytestmark = pytest.mark.slow


@pytest.fixture
def world():
    with SimulatedCluster() as cluster:
        yield cluster


@pytest.fixture
def root(world):
    conn = world.connect(1, autocommit=True)
    conn.execute("CREATE DATABASE shop")
    return conn


def test_drop_waits_five_seconds_and_refuses_unless_forced(world, root):
    user = world.connect(2, autocommit=True, database="shop")
    user.execute("CREATE TABLE kept AS SELECT 1")
    began_s = world.now_s
    assert code(root, "DROP DATABASE shop") == "55006"
    assert 5 <= world.now_s - began_s < 6
    assert rows(user, "TABLE kept") == [(1,)]
    root.execute("DROP DATABASE shop WITH (FORCE)")
    with pytest.raises(txndb.Error):
        user.execute("TABLE kept")


@pytest.mark.quick
def test_drop_succeeds_when_the_last_client_leaves_in_time(world, root):
    core = core_of(world, 2)
    ((shop_id,),) = rows(root, "SELECT oid FROM pg_database WHERE datname = 'shop'")
    core.begin(lambda: open_maintenance_session(core.node.sql.services, "job", database_id=shop_id))
    world.connect(2, autocommit=True, database="shop").execute("SET idle_session_timeout = '2s'")
    began_s = world.now_s
    root.execute("DROP DATABASE shop")
    assert 1 < world.now_s - began_s < 3


@pytest.mark.parametrize("statement", ["DROP DATABASE shop", "ALTER DATABASE shop RENAME TO store"])
def test_a_session_that_logs_in_just_before_the_commit_is_noticed(world, root, monkeypatch, statement):
    revoke_leases = SchemaLocks.revoke_leases

    async def log_in_first(self, *args):
        monkeypatch.undo()
        await open_session(core_of(world, 1).node.sql.services, "root", "shop")
        await revoke_leases(self, *args)

    monkeypatch.setattr(SchemaLocks, "revoke_leases", log_in_first)
    assert code(root, statement) == "55006"
    world.connect(3, autocommit=True, database="shop").execute("SELECT 1")


def test_drop_ends_although_the_sessions_keep_running_ddl():
    world = LeaseWorld()
    world.at(1, "CREATE DATABASE shop")
    busy = world.connect(1, "shop")
    dropping = world.start(world.connect(1).execute("DROP DATABASE shop"))
    for number in range(60):
        world.execute(busy, f"CREATE TEMP TABLE t{number} ()")
        world.wait(0.1)
    with pytest.raises(TxndbError, match="is being accessed by other users"):
        world.finish(dropping)


def test_a_session_on_a_node_that_was_cut_off_gets_3D000(world, root):
    other = world.connect(2, database="shop", autocommit=True)
    other.execute("CREATE TABLE t (k int PRIMARY KEY)")
    other.execute("SELECT * FROM t WHERE k = 1")
    world.partition([2])
    world.wait(30)
    root.execute("DROP DATABASE shop")
    world.heal()
    world.wait(10)
    for sql in (
        "SELECT * FROM t WHERE k = 1",
        "DELETE FROM t",
        "CREATE TABLE orphan (id serial)",
        "SELECT f()",
        "SELECT lo_create(0)",
    ):
        assert code(other, sql) == "3D000"
