"""What a READ COMMITTED transaction keeps of its look-ups, and which changes it ignores (rule Y7)."""

import pytest

from tests.support.cluster.clients import OK, WAITS, Client

pytestmark = pytest.mark.slow

WRITE = "UPDATE t SET v = v + fee() WHERE k = 1"
REFERENCE = "ALTER TABLE u SET TABLESPACE txndb_reference"
TOTALS = "CREATE MATERIALIZED VIEW m AS TABLE t; CREATE UNIQUE INDEX ON m (k)"
PARTITIONS = "CREATE TABLE p (k int) PARTITION BY LIST (k); CREATE TABLE p1 PARTITION OF p DEFAULT"
CURSOR = "DECLARE c CURSOR FOR TABLE t"
NEW_FEE = "CREATE OR REPLACE FUNCTION fee() RETURNS int LANGUAGE sql AS 'SELECT 2'"


def begin(world, setup, statements):
    Client(world, 1, *filter(None, setup.split("; ")))
    return Client(world, 2, "BEGIN", *statements.split("; "))


@pytest.mark.parametrize(
    ("setup", "statements", "change"),
    [
        ("", WRITE, "GRANT SELECT ON ALL TABLES IN SCHEMA public TO PUBLIC"),
        ("", WRITE, "COMMENT ON COLUMN t.v IS 'new'"),
        ("", WRITE, NEW_FEE),
        ("", WRITE, "ALTER DATABASE defaultdb SET work_mem = '8MB'"),
        ("", f"SAVEPOINT s; {WRITE}; ROLLBACK TO s", "CREATE INDEX ON t (v)"),
        ("", "INSERT INTO u SELECT 5, max(v) FROM t", "CREATE INDEX CONCURRENTLY ON t (v)"),
        ("", "SHOW TABLES", "CREATE TABLE new ()"),
        ("", "SELECT fee()", "DROP FUNCTION fee"),
        ("", CURSOR, "GRANT SELECT ON t TO PUBLIC"),
        ("", CURSOR, "CREATE INDEX ON t (v)"),
        (REFERENCE, "SELECT fee() FROM u", "UPDATE u SET v = 0"),
        (REFERENCE, "UPDATE t SET v = (SELECT v FROM u)", "GRANT SELECT ON u TO PUBLIC"),
        (TOTALS, "UPDATE u SET v = (SELECT max(v) FROM m)", "REFRESH MATERIALIZED VIEW CONCURRENTLY m"),
        (TOTALS, "DECLARE c CURSOR FOR TABLE m; CLOSE c", "REFRESH MATERIALIZED VIEW m"),
        (
            "CREATE TYPE e AS ENUM ('a'); ALTER TABLE u ADD e e",
            "UPDATE u SET e = 'a'",
            "ALTER TYPE e ADD VALUE 'b'",
        ),
    ],
)
def test_change_neither_waits_for_a_transaction_nor_aborts_it(world, setup, statements, change):
    user = begin(world, setup, statements)
    assert Client(world, 3).send(change) == OK
    user.do("UPDATE t SET v = 7 WHERE k = 2", "COMMIT")
    assert user.do("INSPECT DATABASE defaultdb") == []


KEPT = [
    ("", WRITE, "CREATE INDEX CONCURRENTLY ON t (v)"),
    ("", f"{WRITE}; SAVEPOINT s; {WRITE}; ROLLBACK TO s", "ALTER TABLE t ADD CHECK (v < 0) NOT VALID"),
    ("", "DELETE FROM t", "CREATE INDEX CONCURRENTLY ON child (t)"),
    ("", "DELETE FROM u", "CREATE TABLE new (u int REFERENCES u)"),
    ("", "DELETE FROM t", "ALTER TABLE child ADD FOREIGN KEY (other) REFERENCES t NOT VALID"),
    (
        "CREATE TABLE c (a int REFERENCES u)",
        "DELETE FROM u",
        "ALTER TABLE c ADD FOREIGN KEY (a) REFERENCES u NOT VALID",
    ),
    ("", "INSERT INTO child (t) VALUES (1)", "ALTER TABLE t ALTER v TYPE text"),
    ("", "SELECT nextval('child_k_seq')", "ALTER SEQUENCE child_k_seq RESTART"),
    (
        "ALTER TABLE u ADD n int GENERATED ALWAYS AS IDENTITY",
        "INSERT INTO u VALUES (2)",
        "ALTER SEQUENCE u_n_seq INCREMENT 2",
    ),
    ("", "CREATE VIEW fees AS SELECT fee()", "DROP FUNCTION fee CASCADE"),
    ("", "CREATE TEMPORARY VIEW seen AS SELECT v FROM t", "ALTER TABLE t DROP v CASCADE"),
    ("", WRITE, "CREATE PUBLICATION everything FOR ALL TABLES"),
    (TOTALS, "DECLARE c CURSOR FOR TABLE m; SELECT 1", "REFRESH MATERIALIZED VIEW m"),
    (PARTITIONS, "INSERT INTO p VALUES (1)", "CREATE INDEX CONCURRENTLY ON p1 (k)"),
    (PARTITIONS, "INSERT INTO p1 VALUES (1)", "CREATE TABLE p2 PARTITION OF p FOR VALUES IN (2)"),
    (f"{REFERENCE}; CREATE TABLE c (u int REFERENCES u)", "INSERT INTO c VALUES (1)", "UPDATE u SET v = 0"),
]


@pytest.mark.parametrize(("setup", "statements", "change"), [*KEPT, ("", "TABLE t", "ALTER TABLE t DROP v")])
def test_change_waits_for_a_transaction_that_relies_on_the_old_definition(world, setup, statements, change):
    user = begin(world, setup, statements)
    migration = Client(world, 3)
    assert migration.send(change) == WAITS
    user.do("COMMIT")
    assert migration.outcome() == OK
    assert user.do("INSPECT DATABASE defaultdb") == []


@pytest.mark.parametrize(("setup", "statements", "change"), KEPT)
def test_transaction_fails_if_what_it_keeps_was_changed_while_its_node_was_paused(
    world, setup, statements, change
):
    user = begin(world, setup, statements)
    world.pause(2)
    assert Client(world, 3).send(change, within_s=15) == OK
    world.resume(2)
    assert user.send("SELECT 1", within_s=5) == "40001"


def test_released_lookups_are_checked_again(world):
    admin = Client(world, 1, "CREATE ROLE clerk", "GRANT ALL ON t TO clerk")
    user = Client(world, 2, "SET ROLE clerk", "BEGIN", WRITE, CURSOR)
    admin.do("REVOKE UPDATE ON t FROM clerk")
    assert user.send("SAVEPOINT s", WRITE) == "42501"
    user.do("ROLLBACK TO s", "CLOSE c")
    admin.do(NEW_FEE)
    assert user.do("SELECT v, fee() FROM t WHERE k = 1") == [(11, 2)]


@pytest.mark.quick
def test_snapshot_isolation_keeps_all_lookups(world):
    user = Client(world, 2, "BEGIN ISOLATION LEVEL REPEATABLE READ", "SELECT fee()")
    migration = Client(world, 1)
    assert migration.send(NEW_FEE) == WAITS
    assert user.do("SELECT fee()") == [(1,)]
    user.do("COMMIT")
    assert migration.outcome() == OK
