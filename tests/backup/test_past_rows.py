"""Tests of INSERT and CREATE TABLE AS whose query reads AS OF SYSTEM TIME (rule S4)."""

from datetime import date, timedelta

import pytest

from tests.support.backup.databases import code, now, rows
from tests.support.backup.databases import one as one

ROWS = [(1, "a"), (2, "b")]


@pytest.fixture
def then(one):
    one.execute("CREATE TABLE t (k int PRIMARY KEY, v text); INSERT INTO t VALUES (1, 'a'), (2, 'b')")
    return now(one)


@pytest.mark.slow
def test_deleted_rows_come_back_within_a_transaction_at_each_level(one, then):
    insert = f"INSERT INTO t SELECT * FROM t {then} WHERE k IN (1, 2, 3)"
    one.execute("DELETE FROM t WHERE k = 1")
    assert code(one, insert) == "23505"
    for level in ("SERIALIZABLE", "REPEATABLE READ", "READ COMMITTED"):
        one.execute(f"BEGIN ISOLATION LEVEL {level}; UPDATE t SET v = 'own'; CREATE INDEX ON t (v)")
        assert rows(one, insert + " ON CONFLICT DO NOTHING RETURNING k") == [(1,)]
        one.execute(insert + " AND v = 'b' ON CONFLICT (k) DO UPDATE SET v = t.v || excluded.v")
        assert rows(one, "TABLE t") == [(1, "a"), (2, "ownb")]
        one.execute("ROLLBACK")
    assert "past_rows" in str(rows(one, "EXPLAIN " + insert))
    assert rows(one, "TABLE t") == ROWS[1:]


@pytest.mark.slow
def test_the_query_sees_the_table_as_it_was_defined(one, then):
    for change in ("ALTER TABLE t DROP v, ALTER k TYPE text", "TRUNCATE t", "DROP TABLE t"):
        one.execute(change)
        assert one.execute(f"CREATE TABLE u AS SELECT * FROM t {then}").rowcount == 2
        one.execute(f"INSERT INTO u WITH w AS (TABLE t) SELECT k + 2, v FROM w {then} ORDER BY k LIMIT 1")
        assert rows(one, "SELECT k, v FROM u ORDER BY 1") == [*ROWS, (3, "a")]
        one.execute("DROP TABLE u")


@pytest.mark.slow
def test_parameters_and_constants_take_the_types_of_their_places(one, then):
    [(moment,)] = rows(one, "SELECT clock_timestamp()")
    one.execute("CREATE TABLE u (k int, a date, b date, c int)")
    insert = (
        "INSERT INTO u SELECT k, '2030-01-01', %s, NULL FROM t AS OF SYSTEM TIME %s WHERE k = %s RETURNING *"
    )
    for change in ("DELETE FROM t", "DROP TABLE t"):
        one.execute(change)
        for time in (moment, str(moment)):
            made = one.execute(insert, ("2031-01-01", time, "2")).fetchall()
            assert made == [(2, date(2030, 1, 1), date(2031, 1, 1), None)]
    one.execute("CREATE TABLE w AS SELECT v FROM t AS OF SYSTEM TIME %s WHERE k = %s", (moment, 1))
    one.executemany(f"INSERT INTO w SELECT v FROM t {then} WHERE k = %s", [(2,), (2,)])
    one.execute(f"PREPARE p AS INSERT INTO w SELECT v FROM t {then} WHERE k = $1; EXECUTE p(1)")
    assert rows(one, "SELECT string_agg(v, '' ORDER BY v) FROM w") == [("aabb",)]


def test_the_time_of_a_query_may_be_a_parameter_of_any_suitable_type(one, then):
    for time in (rows(one, "SELECT clock_timestamp()")[0][0], timedelta(microseconds=-1), "-1us"):
        assert one.execute("SELECT * FROM t AS OF SYSTEM TIME %s", (time,)).fetchall() == ROWS


def test_present_privileges_and_policies_apply(one):
    one.execute("CREATE ROLE r; CREATE TABLE t AS SELECT generate_series(1, 2) k; GRANT SELECT ON t TO r")
    insert = f"INSERT INTO u SELECT k FROM t {now(one)} RETURNING k"
    one.execute(
        "CREATE TABLE u (k int); ALTER TABLE t ENABLE ROW LEVEL SECURITY; CREATE POLICY p ON t USING (k = 2)"
    )
    assert code(one, "SET ROLE r;" + insert) == "42501"
    one.execute("GRANT ALL ON u TO r; SET ROLE r")
    assert rows(one, insert) == [(2,)]
    for change in ("REVOKE SELECT ON t FROM r", "DROP TABLE t"):
        one.execute(f"RESET ROLE; {change}; SET ROLE r")
        assert code(one, insert) == "42501"


def test_values_of_a_changed_type_are_refused(one):
    one.execute(
        "CREATE TYPE e AS ENUM ('x'); CREATE TYPE c AS (a int, b text); CREATE DOMAIN d AS int;"
        "CREATE TABLE t AS SELECT 'x'::e e, ROW(1, 'b')::c c, 1::d d"
    )
    then = now(one)
    one.execute(
        "DROP TABLE t; DROP DOMAIN d; ALTER TYPE e RENAME VALUE 'x' TO 'y'; ALTER TYPE c DROP ATTRIBUTE a"
    )
    assert code(one, f"CREATE TABLE u AS SELECT c FROM t {then}") == "42804"
    one.execute(f"CREATE TABLE u AS SELECT e, c::text, d FROM t {then}")
    assert rows(one, "SELECT e::text, c, pg_typeof(d)::text FROM u") == [("y", "(1,b)", "integer")]


def test_a_new_table_does_not_get_a_domain_whose_base_refuses_the_old_values(one):
    one.execute("CREATE DOMAIN d AS int; CREATE DOMAIN e AS d; CREATE TABLE t AS SELECT 1::e k")
    then = now(one)
    one.execute("DELETE FROM t; ALTER DOMAIN d ADD CHECK (VALUE > 1)")
    one.execute(f"CREATE TABLE u AS SELECT k FROM t {then}")
    assert one.execute("UPDATE u SET k = 0").rowcount == 1


def test_functions_read_the_past_and_their_locks_last_until_the_commit(one, then):
    one.execute(
        "CREATE FUNCTION f() RETURNS bigint STABLE LANGUAGE plpgsql AS 'BEGIN RETURN (SELECT count(*) FROM t); END'"
    )
    then = now(one)
    one.execute("BEGIN; DELETE FROM t; SELECT pg_advisory_xact_lock(1)")
    insert = f"INSERT INTO t SELECT f(), now() {then} WHERE pg_try_advisory_xact_lock(2)"
    assert rows(one, insert + " RETURNING k, f(), v = now()::text") == [(2, 0, True)]
    locks = "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory'"
    assert rows(one, locks) == [(2,)]
    one.execute("COMMIT")
    assert rows(one, locks) == [(0,)]


def test_the_clause_is_refused_where_it_cannot_apply(one, then):
    query = f"SELECT * FROM t {then}"
    for sql, expected in {
        f"WITH t AS (SELECT 1) INSERT INTO t {query}": "0A000",
        f"INSERT INTO t SELECT * FROM ({query}) s": "0A000",
        f"CREATE MATERIALIZED VIEW m AS {query}": "0A000",
        f"DO $$BEGIN INSERT INTO t {query}; END$$": "0A000",
        f"DO $$BEGIN CREATE TABLE u AS {query}; END$$": "0A000",
        f"INSERT INTO t {query} FOR UPDATE": "25006",
        f"INSERT INTO t {query} WHERE k = $1": "42P02",
        f"INSERT INTO t (k) {query}": "42601",
        "INSERT INTO t SELECT * FROM t AS OF SYSTEM TIME '+1h'": "22023",
        f"BEGIN READ ONLY; INSERT INTO t {query}": "25006",
    }.items():
        assert code(one, sql) == expected, sql
    one.execute("ROLLBACK")


@pytest.mark.slow
@pytest.mark.parametrize("sets", ["ROLLUP (2)", "GROUPING SETS ((1, 2), (1))"])
def test_a_constant_is_null_in_the_grouping_sets_that_omit_it(one, then, sets):
    one.execute("CREATE TABLE u (k int, label text, day date)")
    one.execute(f"INSERT INTO u SELECT k, 'x', '2030-01-01' FROM t {then} WHERE k = 1 GROUP BY k, {sets}")
    assert rows(one, "SELECT label FROM u ORDER BY 1") == [("x",), (None,)]


def test_the_query_cannot_use_the_counter_that_a_sequence_had_then(one):
    one.execute("CREATE TABLE t (k serial, v int); INSERT INTO t (v) VALUES (1)")
    then = now(one)
    assert rows(one, f"SELECT nextval('t_k_seq') FROM t {then}") == [(2,)]
    one.execute("ALTER SEQUENCE t_k_seq RESTART 100")
    assert code(one, f"SELECT nextval('t_k_seq') FROM t {then}") == "25006"
    for call in ("nextval('t_k_seq')", "setval('t_k_seq', 7)"):
        assert code(one, f"INSERT INTO t SELECT {call} FROM t {then}") == "25006"
    assert rows(one, f"INSERT INTO t (v) SELECT v FROM t {then} RETURNING k") == [(100,)]
