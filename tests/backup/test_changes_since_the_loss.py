"""RESTORE TABLE gives back all rows, and leaves indexes and constraints true, whatever has changed meanwhile."""

import pytest

from tests.support.backup.databases import code, now, rows
from tests.support.backup.databases import one as one

pytestmark = pytest.mark.slow

LOG = """
    CREATE SCHEMA other; CREATE TABLE log (year int PRIMARY KEY, note text) PARTITION BY LIST (year);
    CREATE INDEX ON log (note); CREATE TABLE log_now PARTITION OF log FOR VALUES IN (2026);
    CREATE TABLE log_old PARTITION OF log DEFAULT PARTITION BY HASH (year);
    CREATE TABLE log_all PARTITION OF log_old FOR VALUES WITH (MODULUS 1, REMAINDER 0);
    INSERT INTO log VALUES (2025, 'a'), (2026, 'b')"""
FUNCTION = "CREATE OR REPLACE FUNCTION {}(text) RETURNS text IMMUTABLE LANGUAGE sql AS 'SELECT {}'"


@pytest.mark.parametrize(
    "change",
    [
        "ALTER TABLE log_now RENAME TO log_2026",
        "ALTER TABLE log_now SET SCHEMA other",
        "ALTER TABLE log_old RENAME TO x; ALTER TABLE log_all RENAME TO log_old",
        "ALTER TABLE log_now RENAME TO x; CREATE TABLE log_now (year int)",
        "ALTER TABLE log_all SET SCHEMA other; ALTER SCHEMA other RENAME TO shop",
        "DROP TABLE log_now",
        "DROP TABLE log_old",
    ],
)
def test_an_emptied_table_gets_the_rows_of_all_its_partitions(one, change):
    one.execute(LOG)
    then = now(one)
    one.execute(f"TRUNCATE log; {change}")
    one.execute(f"RESTORE TABLE log {then}")
    assert rows(one, "SELECT year FROM log WHERE note >= 'a' ORDER BY 1") == [(2025,), (2026,)]
    assert rows(one, "INSPECT DATABASE") == []


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        ("ALTER TABLE log DETACH PARTITION log_now", "55000"),
        ("ALTER TABLE log DETACH PARTITION log_now; DROP TABLE log", "42P07"),
        ("ALTER TABLE log RENAME TO journal", "42P07"),
        ("DROP TABLE log_now; CREATE TABLE x PARTITION OF log FOR VALUES IN (2026)", "42P17"),
    ],
)
def test_a_table_that_would_lack_a_partition_is_not_restored(one, change, expected):
    one.execute(LOG)
    then = now(one)
    one.execute(f"TRUNCATE log; {change}")
    assert code(one, f"RESTORE TABLE log {then}") == expected
    one.execute(f"RESTORE TABLE log {then} WITH new_table_name = 'saved'")
    assert rows(one, "SELECT count(*) FROM saved") == [(2,)]


@pytest.mark.quick
def test_a_refill_warns_of_a_dropped_column(one):
    one.execute("CREATE TABLE t AS SELECT 1 AS a, 2 AS b")
    then = now(one)
    one.execute("TRUNCATE t; ALTER TABLE t DROP b; ALTER TABLE t ADD b int")
    one.execute(f"RESTORE TABLE t {then}")
    assert 'column "b" of table "t" has been dropped' in str(one.notices[-1])


def lose_members(conn, definition, restore_from=None, loss="DROP TABLE member"):
    """Lose a table that uses `norm`, and make the function that `norm` calls trim. Return the RESTORE statement."""
    conn.execute(FUNCTION.format("helper", "lower($1)"))
    conn.execute(FUNCTION.format("norm", "helper($1)"))
    conn.execute(f"{definition}; INSERT INTO member VALUES (1, ' Ann '), (2, 'ann')")
    source = now(conn)
    if restore_from is not None:
        conn.execute(f"BACKUP INTO '{restore_from}'")
        source = f"FROM '{restore_from}'"
    conn.execute(loss)
    conn.execute(FUNCTION.format("helper", "lower(trim($1))"))
    return f"RESTORE TABLE member {source}"


@pytest.mark.parametrize("source", ["history", "backup"])
@pytest.mark.parametrize(
    "layout", ["", "TABLESPACE g", "PARTITION BY LIST (id); CREATE TABLE rest PARTITION OF member DEFAULT"]
)
def test_indexes_and_generated_columns_follow_a_replaced_function(one, tmp_path, source, layout):
    one.execute("CREATE TABLESPACE g WITH (bucket_count = 2)")
    definition = f"""
        CREATE TABLE member (id int PRIMARY KEY, mail text, short text GENERATED ALWAYS AS (norm(mail)) STORED)
        {layout}; CREATE INDEX ON member (norm(mail)); CREATE INDEX ON member (id) WHERE norm(mail) = 'ann';
        CREATE INDEX ON member (short)"""
    one.execute(lose_members(one, definition, tmp_path if source == "backup" else None))
    one.execute("SET enable_seqscan = off")
    assert rows(one, "SELECT count(*) FROM member WHERE norm(mail) = 'ann'") == [(2,)]
    assert rows(one, "SELECT count(*) FROM member WHERE short = 'ann'") == [(2,)]
    assert rows(one, "INSPECT DATABASE") == []


@pytest.mark.parametrize(
    ("definition", "expected"),
    [
        ("CREATE TABLE member (id int, mail text); CREATE UNIQUE INDEX ON member (norm(mail))", "23505"),
        ("CREATE TABLE member (id int, mail text, EXCLUDE (norm(mail) WITH =))", "23P01"),
        (
            "CREATE TABLE member (id int, mail text, short text UNIQUE GENERATED ALWAYS AS (norm(mail)) STORED)",
            "23505",
        ),
        ("CREATE TABLE member (id int, mail text CHECK (norm(mail) = lower(mail)))", "23514"),
        (
            "CREATE DOMAIN d text CHECK (norm(VALUE) = lower(VALUE)); CREATE TABLE member (id int, mail d)",
            "23514",
        ),
        (
            "CREATE TABLE member (id int, mail text) PARTITION BY LIST (norm(mail));"
            "CREATE TABLE a PARTITION OF member FOR VALUES IN ('ann'); CREATE TABLE b PARTITION OF member DEFAULT",
            "23514",
        ),
    ],
    ids=["unique", "exclusion", "generated", "check", "domain", "partition key"],
)
@pytest.mark.parametrize("loss", ["DROP TABLE member", "TRUNCATE member"])
def test_rows_that_a_replaced_function_makes_invalid_fail_the_restore(one, definition, expected, loss):
    restore = lose_members(one, definition, loss=loss)
    assert code(one, restore) == expected
    one.execute(FUNCTION.format("helper", "lower($1)"))
    one.execute(restore)
    assert rows(one, "SELECT count(*) FROM member") == [(2,)]
