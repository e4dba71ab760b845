"""Tests of RESTORE from the cluster's own history, and of the view that lists what was dropped."""

import pytest

from tests.support.backup.databases import code, now, rows
from tests.support.backup.databases import one as one

pytestmark = pytest.mark.slow

DROPPED = "SELECT action, table_name FROM txndb_internal.dropped_objects ORDER BY dropped_at, 2"
SHELVES = (
    "CREATE TABLE shelf (id int PRIMARY KEY); CREATE TABLE book (shelf int REFERENCES shelf ON DELETE CASCADE);"
    "INSERT INTO shelf VALUES (1); INSERT INTO book VALUES (1)"
)
DEFINITIONS = """
    SELECT relname::text, concat(relkind, reltablespace, relispartition) FROM pg_class
        WHERE relnamespace = 'public'::regnamespace
    UNION ALL SELECT conname, pg_get_constraintdef(oid) FROM pg_constraint ORDER BY 1, 2"""


def undo(conn, name):
    """Return the statement that the view offers for the latest loss of a table or database."""
    return rows(
        conn,
        "SELECT restore_statement FROM txndb_internal.dropped_objects "
        f"WHERE coalesce(table_name, database_name) = '{name}' ORDER BY dropped_at DESC",
    )[0][0]


@pytest.mark.parametrize(
    "layout",
    [
        "TABLESPACE g",
        "TABLESPACE txndb_reference",
        "PARTITION BY LIST (k); CREATE TABLE rest PARTITION OF t DEFAULT",
    ],
    ids=["colocated", "reference", "partitioned"],
)
def test_a_dropped_or_truncated_table_comes_back_as_it_was(one, layout):
    one.execute("CREATE TABLESPACE g WITH (bucket_count = 2)")
    one.execute("CREATE TABLE p (v int PRIMARY KEY); INSERT INTO p VALUES (7)")
    one.execute(
        f"CREATE TABLE t (k serial PRIMARY KEY, v int DEFAULT 7 REFERENCES p) {layout}; CREATE INDEX ON t (v)"
    )
    one.execute("INSERT INTO t DEFAULT VALUES")
    definitions = rows(one, DEFINITIONS)
    for mistake in ("DROP TABLE t", "TRUNCATE t RESTART IDENTITY"):
        before = rows(one, "TABLE t ORDER BY k")
        one.execute(mistake)
        one.execute("VACUUM")
        one.execute(undo(one, "t"))
        assert rows(one, "TABLE t ORDER BY k") == before
        assert rows(one, DEFINITIONS) == definitions
        one.execute("INSERT INTO t DEFAULT VALUES")
    assert code(one, undo(one, "t")) == "42P07"
    one.execute(undo(one, "t") + " WITH new_table_name = 'u'")
    one.execute("DROP TABLE t")
    assert rows(one, "SELECT * FROM u WHERE v = 7 ORDER BY k") == before
    assert rows(one, "SELECT pg_get_serial_sequence('u', 'k')") == [("public.u_k_seq",)]
    assert code(one, "DELETE FROM p") == "23503"


def test_a_refilled_table_keeps_its_present_definition_and_fires_no_trigger(one):
    one.execute(SHELVES + "; CREATE VIEW v AS TABLE book")
    then = now(one)
    one.execute(
        "TRUNCATE shelf CASCADE; ALTER TABLE book RENAME shelf TO s; ALTER TABLE book ADD n int DEFAULT 5 UNIQUE;"
        "CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END';"
        "CREATE TRIGGER g BEFORE INSERT ON book FOR EACH ROW EXECUTE FUNCTION f()"
    )
    assert code(one, f"RESTORE TABLE book {then}") == "23503"
    one.execute(f"RESTORE TABLE book, shelf {then}")
    assert rows(one, "SELECT * FROM v, book WHERE n = 5") == [(1, 1, 5)]
    assert one.execute("INSERT INTO book VALUES (1, 6)").rowcount == 0
    one.execute("DROP VIEW v; TRUNCATE book; ALTER TABLE book ALTER s TYPE bigint USING s * 100")
    assert code(one, f"RESTORE TABLE book {then}") == "42804"


@pytest.mark.parametrize("source", ["history", "backup"])
def test_a_foreign_key_to_an_existing_table_is_restored_and_validated(one, tmp_path, source):
    one.execute(SHELVES)
    one.execute(f"BACKUP INTO '{tmp_path}'")
    restore = "RESTORE TABLE book " + (now(one) if source == "history" else f"FROM '{tmp_path}'")
    for change, expected in {
        "DROP TABLE book, shelf": "2BP01",
        "CREATE TABLE shelf (other text)": "42703",
        "ALTER TABLE shelf ADD id text": "42830",
        "ALTER TABLE shelf ADD UNIQUE (id)": "42804",
        "ALTER TABLE shelf ALTER id TYPE int USING 0": "23503",
    }.items():
        one.execute(change)
        assert code(one, restore) == expected
    one.execute(restore + " WITH skip_missing_foreign_keys, new_table_name = 'loose'")
    one.execute("INSERT INTO shelf VALUES ('', 1)")
    one.execute(restore)
    one.execute("DELETE FROM shelf")
    assert (rows(one, "TABLE book"), rows(one, "TABLE loose")) == ([], [(1,)])


def test_objects_that_were_renamed_meanwhile_are_not_created_again(one):
    one.execute(
        SHELVES
        + "; CREATE ROLE r; CREATE TYPE e AS ENUM ('x'); ALTER TABLE book ADD e e; ALTER TABLE book OWNER TO r"
    )
    one.execute(
        "CREATE POLICY p ON book USING (shelf IN (SELECT id FROM shelf)); CREATE VIEW v AS TABLE book"
    )
    one.execute("DROP TABLE book CASCADE")
    one.execute("ALTER ROLE r RENAME TO s; ALTER TYPE e RENAME TO f; ALTER TABLE shelf RENAME TO rack")
    one.execute(undo(one, "book"))
    assert rows(one, "TABLE v") == [(1, None)]
    owner = "SELECT pg_typeof(e)::text, tableowner FROM book, pg_tables WHERE tablename = 'book'"
    assert rows(one, owner) == [("f", "s")]
    assert code(one, "DROP TABLE rack") == "2BP01"


def test_a_dropped_database_comes_back_under_its_own_name_or_another(one):
    one.execute(SHELVES + "; CREATE TEMP TABLE scratch (k int); SELECT lo_create(5)")
    one.execute(f"RESTORE DATABASE defaultdb {now(one)} WITH new_db_name = 'Shop'")
    one.execute('DROP DATABASE "Shop"')
    assert rows(one, DROPPED) == [("DROP DATABASE", None)]
    one.execute(undo(one, "Shop"))
    assert code(one, undo(one, "Shop")) == "42P04"
    one.execute(
        f"""RESTORE TABLE "Shop".public.book {now(one)} WITH into_db = 'defaultdb', new_table_name = 'b'"""
    )
    assert rows(one, "TABLE b") == [(1,)]


def test_the_view_omits_rewrites_temporary_tables_and_the_tables_of_others(one):
    one.execute("CREATE ROLE r; CREATE SCHEMA s; CREATE TABLE s.t (k int); CREATE TEMP TABLE u (k int)")
    for sql in (
        "ALTER TABLE s.t ALTER k TYPE text",
        "TRUNCATE s.t, u",
        "DROP TABLE u; DROP SCHEMA s CASCADE",
    ):
        one.execute(sql)
    assert rows(one, DROPPED) == [("TRUNCATE", "t"), ("DROP TABLE", "t")]
    one.execute(undo(one, "t"))
    one.execute("TABLE s.t; SET ROLE r")
    assert rows(one, DROPPED) == []


def test_a_role_restores_only_what_it_owned_then_and_last(one):
    one.execute(SHELVES + "; CREATE ROLE r; CREATE TABLE given (k int); CREATE TABLE taken (k int)")
    one.execute("ALTER TABLE book OWNER TO r; ALTER TABLE taken OWNER TO r")
    one.execute("CREATE DATABASE d OWNER r")
    then = now(one)
    one.execute("ALTER TABLE taken OWNER TO root; ALTER TABLE given OWNER TO r")
    one.execute("DROP TABLE book, given, taken; REVOKE CREATE ON SCHEMA public FROM PUBLIC; SET ROLE r")
    for target, grants in {
        f"TABLE book {then} WITH new_table_name = 'b', skip_missing_foreign_keys": "GRANT CREATE ON SCHEMA public TO r",
        f"TABLE book {then}": "GRANT REFERENCES ON shelf TO r",
        f"DATABASE d {then} WITH new_db_name = 'e'": "ALTER ROLE r CREATEDB",
    }.items():
        assert code(one, f"RESTORE {target}") == "42501"
        one.execute(f"RESET ROLE; {grants}; SET ROLE r")
        one.execute(f"RESTORE {target}")
    assert rows(one, DROPPED) == [("DROP TABLE", "book"), ("DROP TABLE", "given")]
    for target in (
        f"TABLE given {then}",
        f"TABLE taken {then}",
        f"DATABASE defaultdb {then} WITH new_db_name = 'f'",
    ):
        assert code(one, f"RESTORE {target}") == "42501"


def test_bad_requests_are_refused(one):
    one.execute(SHELVES)
    then = now(one)
    for sql, expected in {
        f"RESTORE TABLE nothing {then}": "42P01",
        f"RESTORE DATABASE nothing {then}": "3D000",
        f"RESTORE TABLE book {then} WITH detached": "42601",
        f"RESTORE TABLE book {then} WITH new_db_name = 'x'": "42601",
        f"RESTORE TABLE book, shelf {then} WITH new_table_name = 'x'": "42601",
        f"RESTORE TABLE book {then} WITH new_table_name = 'shelf'": "42P07",
        "RESTORE TABLE book AS OF SYSTEM TIME '+1h'": "22023",
        f"BEGIN; RESTORE TABLE book {then}": "25001",
    }.items():
        assert code(one, sql) == expected, sql
    one.execute("ROLLBACK")


def test_backups_of_the_past_form_a_chain_in_the_order_of_their_times(one, tmp_path):
    times = []
    for sql in ("CREATE TABLE t AS SELECT 1 k", "UPDATE t SET k = 2", "UPDATE t SET k = 3", "DROP TABLE t"):
        one.execute(sql)
        times += rows(one, "SELECT clock_timestamp()")
    one.execute(f"BACKUP TABLE t INTO '{tmp_path}' AS OF SYSTEM TIME %s", times[0])
    one.execute(f"BACKUP TABLE t INTO LATEST IN '{tmp_path}' AS OF SYSTEM TIME %s", (str(times[2][0]),))
    for into in ("INTO", "INTO LATEST IN"):
        assert code(one, f"BACKUP TABLE t {into} '{tmp_path}' AS OF SYSTEM TIME '{times[1][0]}'") == "22023"
    one.execute(f"BACKUP TABLE t INTO LATEST IN '{tmp_path}'")
    for k, time in enumerate(times[:3], 1):
        one.execute(
            f"RESTORE TABLE t FROM '{tmp_path}' AS OF SYSTEM TIME %s WITH new_table_name = 't{k}'", time
        )
        assert rows(one, f"TABLE t{k}") == [(k,)]


@pytest.mark.quick
def test_an_owner_refills_with_rows_that_policies_hide_or_unvalidated_constraints_refuse(one):
    one.execute(
        "CREATE ROLE r; CREATE DOMAIN d AS int; CREATE TABLE t (k d PRIMARY KEY, n int, p int REFERENCES t);"
        "INSERT INTO t VALUES (1); ALTER DOMAIN d ADD CHECK (VALUE > 1) NOT VALID;"
        "ALTER TABLE t ADD CHECK (k > 1) NOT VALID, ADD NOT NULL n NOT VALID; ALTER TABLE t OWNER TO r;"
        "ALTER TABLE t ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY"
    )
    one.execute("SET ROLE r; TRUNCATE t")
    one.execute(undo(one, "t"))
    assert rows(one, "TABLE t") == []
    one.execute("RESET ROLE")
    assert rows(one, "TABLE t") == [(1, None, None)]
    assert [code(one, f"INSERT INTO t VALUES {row}") for row in ("(0, 0)", "(2)", "(2, 0, 9)")] == [
        "23514",
        "23502",
        "23503",
    ]


@pytest.mark.quick
def test_a_table_comes_back_after_its_enum_has_gained_a_label(one):
    one.execute("CREATE TYPE mood AS ENUM ('sad'); CREATE TABLE t AS SELECT 'sad'::mood AS m")
    one.execute("DROP TABLE t; ALTER TYPE mood ADD VALUE 'glad' BEFORE 'sad'")
    one.execute(undo(one, "t"))
    assert rows(one, "SELECT m::text FROM t WHERE m > 'glad'") == [("sad",)]


@pytest.mark.quick
def test_refill_does_not_round_old_values_to_a_narrower_type(one):
    one.execute("CREATE TABLE t AS SELECT 1.25::numeric(5, 2) AS amount")
    then = now(one)
    one.execute("TRUNCATE t; ALTER TABLE t ALTER amount TYPE numeric(5, 1)")
    assert code(one, f"RESTORE TABLE t {then}") == "42804"
