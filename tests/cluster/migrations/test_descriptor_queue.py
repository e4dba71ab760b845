"""At READ COMMITTED, changes of one object wait for each other, and DDL makes no transaction wound (rule Y6)."""

import pytest
from msgspec.structs import replace

from tests.support.cluster.clients import OK, WAITS, Client

pytestmark = pytest.mark.slow

REFERENCE = "ALTER TABLE u SET TABLESPACE txndb_reference"


@pytest.mark.parametrize(
    ("setup", "first", "second", "outcome"),
    [
        ("SELECT", "ALTER TABLE t ADD a int", "ALTER TABLE t ADD b int", OK),
        ("SELECT", "ALTER TABLE t ADD a int", "ALTER TABLE t ADD a int", "42701"),
        ("SELECT", "ALTER TABLE t DROP v", "CREATE VIEW seen AS SELECT v FROM t", "42703"),
        ("SELECT", "CREATE VIEW seen AS SELECT v FROM t", "ALTER TABLE t DROP v", "2BP01"),
        ("SELECT", "CREATE TABLE new ()", "CREATE TABLE IF NOT EXISTS new ()", OK),
        ("SELECT", "CREATE ROLE new", "CREATE ROLE new", "42710"),
        ("SELECT", "CREATE INDEX ON t (v)", "CREATE INDEX ON t (v)", OK),
        ("SELECT", "TRUNCATE u", "TRUNCATE u", OK),
        ("SELECT", "DROP TABLE u", "DROP TABLE IF EXISTS u", OK),
        ("SELECT", "GRANT SELECT ON t, u TO PUBLIC", "GRANT INSERT ON u, t TO PUBLIC", OK),
        ("SELECT", "ALTER ROLE root SET work_mem = '8MB'", "ALTER ROLE root SET lock_timeout = 9000", OK),
        (
            "CREATE TABLE p (k int) PARTITION BY LIST (k)",
            "CREATE TABLE p1 PARTITION OF p FOR VALUES IN (1)",
            "CREATE TABLE p2 PARTITION OF p FOR VALUES IN (2)",
            OK,
        ),
        (
            "CREATE MATERIALIZED VIEW m AS TABLE t",
            "REFRESH MATERIALIZED VIEW m",
            "REFRESH MATERIALIZED VIEW m",
            OK,
        ),
        (REFERENCE, "UPDATE u SET v = 0", "INSERT INTO u VALUES (2)", OK),
        (REFERENCE, "UPDATE u SET v = 0", "SELECT FROM u FOR UPDATE", OK),
        (REFERENCE, "GRANT SELECT ON u TO PUBLIC", "UPDATE u SET v = 0", OK),
    ],
)
def test_second_change_waits_and_then_sees_the_first(world, setup, first, second, outcome):
    older = Client(world, 2, setup, "BEGIN", "SELECT FROM t, u")
    younger = Client(world, 3, "BEGIN", first)
    assert older.send(second, "COMMIT", within_s=1.5) == WAITS
    younger.do("COMMIT")
    assert older.outcome() == outcome


@pytest.mark.parametrize(
    "statement",
    [
        "CREATE TEMPORARY TABLE scratch () ON COMMIT DROP",
        "CREATE TABLE new ()",
        "LOCK child",
        "UPDATE u SET v = 0",
    ],
)
@pytest.mark.parametrize("is_waiter", [True, False])
def test_ddl_does_not_turn_a_wait_for_a_row_into_an_abort(world, statement, is_waiter):
    write = "UPDATE t SET v = v + 1 WHERE k = 1"
    older = Client(world, 2, REFERENCE, "BEGIN", statement if is_waiter else "SELECT")
    younger = Client(world, 3, "BEGIN", "SELECT" if is_waiter else statement, write)
    assert older.send(write, "COMMIT", within_s=2.5) == WAITS
    younger.do("COMMIT")
    assert older.outcome() == OK


@pytest.mark.quick
def test_savepoint_releases_locks_after_a_temporary_table(world):
    Client(
        world, 2, "BEGIN", "CREATE TEMPORARY TABLE s ()", "SAVEPOINT s", "UPDATE t SET v = 0", "ROLLBACK TO s"
    )
    assert Client(world, 3).send("UPDATE t SET v = 1") == OK


def test_newcomers_queue_behind_the_scan_of_a_migration(world):
    """The migration gives up its metadata lock on `t` after the node's limit on lock waits, and then scans."""
    world.node(1).limits = replace(world.node(1).limits, lock_wait_us=3_000_000)
    present = Client(world, 2, "BEGIN", "UPDATE t SET v = 0 WHERE k = 1")
    newcomer = Client(world, 3)
    migration = Client(world, 1, "BEGIN ISOLATION LEVEL READ COMMITTED", "ALTER TABLE u ADD w int")
    assert migration.send("UPDATE u SET w = (SELECT sum(v) FROM t)", "COMMIT", within_s=4) == WAITS
    assert newcomer.send("BEGIN", "UPDATE t SET v = 0 WHERE k = 2") == WAITS
    present.do("UPDATE t SET v = 0 WHERE k = 3", "COMMIT")
    assert (migration.outcome(), newcomer.outcome()) == (OK, OK)
    assert migration.do("SELECT w FROM u") == [(20,)]


def test_concurrent_index_build_waits_for_a_row_without_wounding_its_writer(world):
    first, builder, second = (
        Client(world, 2, "BEGIN", "INSERT INTO t SELECT generate_series(4, 3000)"),
        Client(world, 1),
        Client(world, 1),
    )
    assert builder.send("CREATE INDEX CONCURRENTLY ON t (v)", within_s=0.2) == WAITS
    assert second.send("BEGIN", "UPDATE t SET v = 2 WHERE k = 3000", within_s=0.1) == WAITS
    first.do("COMMIT")
    assert builder.outcome(4) == WAITS
    second.do("UPDATE t SET v = 3 WHERE k > 2990", "COMMIT")
    assert builder.outcome() == OK
    assert builder.do("INSPECT TABLE t") == []


GRANT = "GRANT SELECT ON t TO PUBLIC"
COMMENT = "COMMENT ON TABLE t IS 'numbers'"
SLOW_QUERY = "SELECT v, pg_sleep(0.5)::text FROM t"


@pytest.mark.parametrize("copy", ["REFRESH MATERIALIZED VIEW m", f"CREATE TABLE n AS {SLOW_QUERY}"])
def test_grant_and_comment_do_not_wait_for_a_copy_of_the_table_but_a_rewrite_does(world, copy):
    copier = Client(world, 1, f"CREATE MATERIALIZED VIEW m AS {SLOW_QUERY} WITH NO DATA", "BEGIN")
    assert copier.send(copy, within_s=0.2) == WAITS
    other = Client(world, 2, GRANT, COMMENT)
    assert other.send("ALTER TABLE t ADD w float DEFAULT random()") == WAITS
    assert copier.outcome(1) == OK
    copier.do("COMMIT")
    assert other.outcome() == OK
    assert copier.do("SELECT obj_description('t'::regclass), count(w) FROM t") == [("numbers", 3)]


def test_grant_and_comment_wait_for_a_change_of_the_table_and_pause_nobody(world):
    migration = Client(world, 1, "BEGIN", "ALTER TABLE t ADD w int")
    granter, commenter = Client(world, 2), Client(world, 3)
    assert granter.send(GRANT) == commenter.send(COMMENT) == WAITS
    Client(world, 2, "TABLE t", "UPDATE t SET v = 0")
    migration.do("COMMIT")
    assert granter.outcome() == commenter.outcome() == OK
