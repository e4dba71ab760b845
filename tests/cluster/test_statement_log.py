"""`log_statement` shows who ran what."""

import pytest

from tests.support.cluster.lease_world import LeaseWorld
from txndb.exceptions import TxndbError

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


@pytest.mark.slow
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
