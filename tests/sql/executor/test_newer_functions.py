"""The functions that came after PostgreSQL 15 change no immutable routine in a database of that version."""

from contextlib import closing

import pytest

import txndb
from tests.support.sql.harness import Database, outcome, run_async


@pytest.fixture
def connection():
    with closing(txndb.connect(":memory:", autocommit=True)) as connection:
        yield connection


def row(connection, query):
    return connection.execute(query).fetchone()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("signature", "call"),
    [
        ("to_bin(bigint)", "to_bin(5)"),
        ("random(numeric, numeric)", "random(1, 2)"),
        ("reverse(bytea)", "reverse('a'::bytea)"),
        ("int4(bytea)", "int4('a'::bytea)"),
        ("json_value(text, text)", "json_value('{}', '$')"),
        ("json_array(int, int, int)", "json_array(1, 2, 3)"),
        ("json_arrayagg(int)", "json_arrayagg(1)"),
        ("json_table(int)", "json_table(1)"),
        ("merge_action()", "merge_action()"),
        ("any_value(int)", "any_value(1)"),
        ("pg_input_is_valid(text, text)", "pg_input_is_valid('1', 'int')"),
        (
            "generate_series(date, date, interval, text)",
            "generate_series(current_date, current_date, '1 d', 'UTC')",
        ),
    ],
)
def test_users_function_takes_precedence_in_an_immutable_routine_of_an_older_database(
    connection, signature, call
):
    connection.execute("ALTER DATABASE defaultdb FUNCTION_VERSION 15")
    connection.execute(f"CREATE FUNCTION {signature} RETURNS text RETURN 'mine'")
    connection.execute(f"CREATE FUNCTION made() RETURNS text IMMUTABLE LANGUAGE sql AS $$SELECT {call}$$")
    connection.execute(f"CREATE TABLE t (k int); CREATE VIEW v AS SELECT k, public.{call} AS made FROM t")
    assert row(connection, "SELECT made()") == ("mine",)
    assert row(connection, "INSERT INTO v VALUES (1) RETURNING made") == ("mine",)


def test_clauses_select_the_builtin_beside_a_users_function(connection):
    connection.execute("CREATE FUNCTION json_value(text, text) RETURNS text RETURN 'mine'")
    assert row(connection, "SELECT json_value('[7]', '$[0]' RETURNING int)") == (7,)


def test_old_and_new_remain_the_variables_of_a_trigger_function(connection):
    connection.execute("CREATE TABLE t (n int); CREATE TABLE log (n int)")
    connection.execute(
        "CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN "
        "INSERT INTO log VALUES (100) RETURNING new.n + 1 INTO new.n; RETURN new; END $$"
    )
    connection.execute("CREATE TRIGGER f BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION f()")
    assert row(connection, "INSERT INTO t VALUES (1) RETURNING n") == (2,)


def test_older_overload_keeps_its_precedence(connection):
    connection.execute("CREATE FUNCTION reverse(text) RETURNS text RETURN 'mine'")
    assert row(connection, "SELECT reverse('ab')") == ("ba",)


def test_column_named_system_user_stays_quoted(connection):
    connection.execute('CREATE TABLE t ("system_user" int CHECK ("system_user" > 0))')
    definition = "SELECT pg_get_constraintdef(oid) FROM pg_constraint WHERE conrelid = 't'::regclass"
    assert row(connection, definition) == ('CHECK (("system_user" > 0))',)


NEWER_QUERIES = (
    "SELECT to_bin(1)",
    "SELECT any_value(1)",
    "SELECT 1::bytea",
    "SELECT '1' IS JSON",
    "SELECT json_object('a': 1)",
    "SELECT json_value('1', '$')",
    "SELECT * FROM json_table('1', '$' COLUMNS (a int))",
    "DELETE FROM t RETURNING old.k",
    "MERGE INTO t USING (SELECT) s ON true WHEN NOT MATCHED BY SOURCE THEN DELETE",
    "WITH m AS (MERGE INTO t USING (SELECT) s ON true WHEN MATCHED THEN DELETE) SELECT",
    "SELECT pg_input_is_valid('1', 'int')",
    "SELECT regexp_like(string => 'a', pattern => 'a')",
)


@pytest.mark.slow
def test_definitions_can_use_newer_expressions():
    async def run():
        session = await Database().session()
        assert (await outcome(session, "CREATE TABLE t (k uuid DEFAULT uuidv7())")).error == ""
        body = "CREATE OR REPLACE PROCEDURE p() BEGIN ATOMIC {}; END"
        for query in NEWER_QUERIES:
            assert (await outcome(session, query)).error == ""
            assert (await outcome(session, body.format(query))).error == ""

    run_async(run())


@pytest.mark.slow
@pytest.mark.parametrize(
    "query",
    [
        "SELECT * FROM ROWS FROM (json_to_record('{}') AS (a int)) WITH ORDINALITY",
        "SELECT a FROM t GROUP BY id, ROLLUP (b)",
        "INSERT INTO t VALUES (1) ON CONFLICT (a) WHERE b > 1 DO NOTHING",
    ],
)
def test_definitions_can_use_wider_queries(query):
    async def run():
        session = await Database().session()
        await session.execute("CREATE TABLE t (id int PRIMARY KEY, a int, b int)")
        await session.execute("CREATE UNIQUE INDEX ON t (a) WHERE b > 0")
        definition = f"CREATE PROCEDURE p() BEGIN ATOMIC {query}; END"
        assert (await outcome(session, query)).error == ""
        assert (await outcome(session, definition)).error == ""
        await session.execute("DELETE FROM t")
        assert (await outcome(session, "CALL p()")).error == ""

    run_async(run())
