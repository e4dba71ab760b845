"""`log_statement` shows who ran what, and DROP DATABASE tells of the sessions that it affects."""

import pytest

import txndb
from tests.support.cluster.lease_world import LeaseWorld
from txndb.errors import TxndbError
from txndb.testing.world import SimulatedCluster

LEVELS = ["none", "ddl", "mod", "all"]
LOWEST_LEVELS = {
    "CREATE TABLE t (k int PRIMARY KEY)": "ddl",
    "SELECT * INTO u FROM t": "ddl",
    "GRANT SELECT ON t TO PUBLIC": "ddl",
    "ALTER ROLE root SET work_mem = '8MB'": "ddl",
    "EXPLAIN DELETE FROM t": "all",
    "EXPLAIN ANALYZE DELETE FROM t": "mod",
    "EXPLAIN (ANALYZE) DELETE FROM t": "mod",
    "INSERT INTO t VALUES (1)": "mod",
    "INSERT INTO t VALUES (2)": "mod",
    "WITH gone AS (DELETE FROM u) SELECT": "mod",
    "PREPARE wipe AS DELETE FROM t": "mod",
    "EXECUTE wipe": "mod",
    "BEGIN": "all",
    "SELECT * FROM t WHERE k = 1": "all",
    "TRUNCATE t": "mod",
    "COMMIT": "all",
    "REINDEX TABLE t": "all",
    "SET log_statement = none": "all",
}


def logged(world):
    return [line for line in world.network.trace.story if " log_statement: " in line]


@pytest.mark.parametrize("level", LEVELS)
def test_each_level_logs_its_statements_once(level):
    world = LeaseWorld()
    session = world.connect(1)
    world.execute(session, f"SET log_statement = '{level}'")
    for sql, lowest in LOWEST_LEVELS.items():
        before = len(logged(world))
        world.execute(session, sql)
        assert len(logged(world)) - before == (LEVELS.index(level) >= LEVELS.index(lowest)), sql


def test_failed_statement_is_logged_with_its_role_and_without_its_password():
    world = LeaseWorld()
    with pytest.raises(TxndbError):
        world.at(
            1,
            "CREATE ROLE ann",
            "SET log_statement = ddl",
            "SET ROLE ann",
            "ALTER ROLE root PASSWORD 'secret'",
        )
    (line,) = logged(world)
    assert 'user="root" role="ann" database="defaultdb"' in line and line.endswith(
        "ALTER ROLE root PASSWORD ?"
    )


def test_drop_database_does_not_warn_of_a_session_that_is_just_ending():
    world = LeaseWorld()
    world.at(1, "CREATE DATABASE shop")
    leaving = world.connect(1, "shop")

    async def drop(session):
        await session.execute("DROP DATABASE shop")
        return session.notices.take(bytes_max=10_000)

    dropping = world.start(world.connect(1).run(drop))
    world.wait(0.05)
    leaving.close()
    assert not world.finish(dropping)


def test_drop_database_ends_although_its_sessions_keep_running_ddl():
    world = LeaseWorld()
    world.at(1, "CREATE DATABASE shop")
    busy = world.connect(1, "shop")
    dropping = world.start(world.connect(1).execute("DROP DATABASE shop"))
    with pytest.raises(TxndbError, match='database "shop" does not exist'):
        for number in range(30):
            world.execute(busy, f"CREATE TEMP TABLE t{number} ()")
            world.wait(0.1)
    assert world.finish(dropping).tag == "DROP DATABASE"


def test_drop_database_warns_of_other_sessions_which_then_get_3D000():
    with SimulatedCluster() as world:
        admin = world.connect(1, autocommit=True)
        admin.execute("CREATE DATABASE shop")
        other = world.connect(2, database="shop", autocommit=True)
        other.execute("CREATE TABLE t (k int PRIMARY KEY)")
        other.execute("SELECT * FROM t WHERE k = %s", [1])
        admin.execute("DROP DATABASE shop")
        assert admin.notices == ['WARNING:  database "shop" was being used by 1 other session']
        for request in (
            ("SELECT * FROM t WHERE k = %s", [1]),
            ("DELETE FROM t",),
            ("DROP TABLE t",),
            ("SELECT f()",),
        ):
            with pytest.raises(txndb.Error, match='database "shop" does not exist') as raised:
                other.execute(*request)
            assert raised.value.sqlstate == "3D000"
