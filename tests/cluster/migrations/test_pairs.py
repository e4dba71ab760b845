"""Pairs of transactions with DDL, table locks or temporary objects, which both succeed in PostgreSQL."""

from unittest.mock import Mock

import pytest

from tests.support.cluster.clients import OK, WAITS, Client
from txndb.sql.catalog import uses

pytestmark = pytest.mark.slow

WRITE = "UPDATE t SET v = 0 WHERE k = 1"
ADD_CHILD = "INSERT INTO child (t) VALUES (1)"
ADD_COLUMN = "ALTER TABLE t ADD w int"
INDEX = "CREATE INDEX ON t (v)"
TOTALS = "CREATE MATERIALIZED VIEW m AS TABLE t"
ENUM = "CREATE TYPE e AS ENUM ('a') | ALTER TABLE t ADD e e"
NEW_LABEL = "ALTER TYPE e ADD VALUE 'b'"
COPY_OF_T = "CREATE TEMPORARY TABLE x AS TABLE t"


def split(statements):
    return filter(None, statements.split(" | "))


def interleave(world, setup, before, other, after):
    """Start a whole transaction between the halves of another one, and return both outcomes."""
    first, second = Client(world, 2, *split(setup), "BEGIN", *split(before)), Client(world, 3)
    second.send("BEGIN", *split(other), "COMMIT")
    return first.send(*split(after), "COMMIT", within_s=5), second.outcome(5)


def across_restart(world, statement):
    migration = Client(world, 1, "CREATE SEQUENCE s")
    user = Client(world, 2, "SELECT nextval('s')")
    migration.do("BEGIN", "ALTER SEQUENCE s RESTART 100")
    assert user.send("BEGIN", statement) == WAITS
    migration.do("COMMIT")
    assert user.outcome() == OK
    return user.rows


def test_currval_follows_a_nextval_that_waited_for_a_restart(world):
    insert = "INSERT INTO u VALUES (nextval('s'), currval('s')) RETURNING *"
    assert across_restart(world, insert) == [(100, 100)]


def test_statement_with_a_function_finds_its_sequence_after_a_restart(world):
    body = "BEGIN RETURN (SELECT count(*) FROM t); END"
    Client(world, 1, f"CREATE FUNCTION f() RETURNS int LANGUAGE plpgsql AS '{body}'")
    across_restart(world, "INSERT INTO u SELECT nextval('s'), f() FROM t")


def test_filling_a_temporary_table_waits_for_a_restart(world):
    across_restart(world, "CREATE TEMPORARY TABLE x AS SELECT nextval('s')")


@pytest.mark.parametrize(
    ("lock", "change", "after"),
    [
        ("LOCK t", "ALTER TABLE t ADD CHECK (v > 0) NOT VALID", WRITE),
        ("LOCK t", "ALTER TABLE t ADD IF NOT EXISTS w int", ADD_COLUMN),
        ("LOCK t", INDEX, ADD_COLUMN),
        ("LOCK t IN ACCESS SHARE MODE", "ALTER TABLE t DROP v | CREATE INDEX ON t (k)", WRITE),
    ],
)
def test_lock_table_keeps_other_ddl_out(world, lock, change, after):
    assert interleave(world, "", lock, change, after) == (OK, OK)


@pytest.mark.parametrize(
    ("newcomer", "change"),
    [
        (ADD_CHILD, ADD_COLUMN),
        (f"DO 'BEGIN PERFORM FROM t; {WRITE}; END'", ADD_COLUMN),
        (f"UPDATE u SET v = (SELECT max(v) FROM t) | {WRITE}", "TRUNCATE t CASCADE"),
    ],
)
def test_migration_that_begins_with_lock_table_does_not_deadlock(world, newcomer, change):
    assert interleave(world, "", "LOCK t", newcomer, change) == (OK, OK)


@pytest.mark.parametrize(
    ("setup", "before", "other"),
    [
        ("", ADD_CHILD, "LOCK t"),
        ("", ADD_CHILD, "LOCK t IN EXCLUSIVE MODE"),
        ("", "LOCK t IN ROW SHARE MODE", "LOCK t"),
        ("", ADD_CHILD, f"{ADD_COLUMN} | UPDATE t SET w = 1 | ALTER TABLE t ALTER v TYPE numeric"),
    ],
)
def test_holder_of_a_weak_lock_may_write_before_a_table_lock(world, setup, before, other):
    assert interleave(world, setup, before, other, WRITE) == (OK, OK)


@pytest.mark.parametrize(
    ("change", "after"), [(INDEX, "REFRESH MATERIALIZED VIEW m"), (INDEX, "LOCK t"), ("LOCK t", "LOCK t")]
)
def test_writer_may_run_ddl_while_a_migration_waits_for_it(world, change, after):
    assert interleave(world, TOTALS, WRITE, change, after) == (OK, OK)


@pytest.mark.parametrize(
    ("before", "change", "after"),
    [
        (WRITE, ADD_COLUMN, "TRUNCATE t CASCADE"),
        ("INSERT INTO c VALUES (1)", "INSERT INTO u VALUES (2)", "INSERT INTO u VALUES (3)"),
    ],
)
def test_autocommit_change_gives_way_when_its_commit_deadlocks(world, before, change, after):
    Client(world, 1, "ALTER TABLE u SET TABLESPACE txndb_reference", "CREATE TABLE c (u int REFERENCES u)")
    user, migration = Client(world, 2, "BEGIN", before), Client(world, 3)
    assert migration.send(change) == WAITS
    assert (user.send(after, "COMMIT", within_s=5), migration.outcome(5)) == (OK, OK)


@pytest.mark.quick
def test_exclusive_lock_lets_writers_of_other_tables_read(world):
    Client(world, 2, "BEGIN", "LOCK t IN EXCLUSIVE MODE")
    assert Client(world, 3).send("UPDATE u SET v = (SELECT max(v) FROM t)") == OK


@pytest.mark.parametrize(
    ("first", "second"),
    [
        (NEW_LABEL, COPY_OF_T),
        (COPY_OF_T, NEW_LABEL),
        (ADD_COLUMN, "CREATE TEMPORARY VIEW x AS SELECT k FROM t"),
    ],
)
def test_temporary_object_does_not_abort_a_migration(world, first, second):
    assert interleave(world, ENUM, first, second, "") == (OK, OK)


def test_routine_that_analyzes_a_temporary_table_releases_its_queries(world):
    routine = "DO 'BEGIN PERFORM FROM t; CREATE TEMPORARY TABLE x (k int); ANALYZE x; END'"
    assert interleave(world, "", routine, INDEX, WRITE) == (OK, OK)


@pytest.mark.parametrize(
    ("setup", "use", "drop"),
    [
        ("CREATE SCHEMA s", "CREATE TABLE s.new ()", "DROP SCHEMA s CASCADE"),
        ("CREATE ROLE r", "GRANT ALL ON t TO r", "DROP ROLE r"),
    ],
)
def test_dropping_a_schema_or_role_queues_behind_its_user(world, setup, use, drop):
    assert "40P01" not in interleave(world, setup, use, drop, "")


def test_comment_does_not_repeat_the_query_of_a_temporary_table(world):
    user = Client(world, 2, "CREATE SEQUENCE s")
    user.send("CREATE TEMPORARY TABLE x AS SELECT nextval('s') AS n, pg_sleep(1)::text FROM u")
    Client(world, 3, "COMMENT ON TABLE u IS 'new'")
    assert user.outcome(5) == OK
    assert user.do("SELECT n FROM x") == [(1,)]


def test_statement_does_not_compare_all_earlier_changes_again(world, monkeypatch):
    tables = [f"a{number}" for number in range(40)]
    migration = Client(world, 1, "BEGIN", *(f"CREATE TABLE {name} (k int)" for name in tables), "COMMIT")
    compare = Mock(wraps=uses.disturbed_uses)
    monkeypatch.setattr(uses, "disturbed_uses", compare)
    assert migration.send("BEGIN", *(f"CREATE INDEX ON {name} (k)" for name in tables), within_s=5) == OK
    assert compare.call_count <= 5 * len(tables)
