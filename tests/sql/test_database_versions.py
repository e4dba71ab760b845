"""Stored values and stems follow the options of their database, while statements and views do not."""

import pytest

from tests.support.sql.harness import Database, error_of, rows, run_async
from txndb.sql.catalog.oids import oid_of

pytestmark = pytest.mark.slow

VERSIONS = "SELECT current_setting('txndb.function_version'), current_setting('txndb.stemmer_version')"


async def session_in(version):
    """Return a session in a database with this FUNCTION_VERSION and STEMMER_VERSION."""
    session = await Database().session()
    await rows(session, f"ALTER DATABASE defaultdb FUNCTION_VERSION {version} STEMMER_VERSION {version}")
    return session


@pytest.mark.parametrize("version", [15, 18])
@pytest.mark.parametrize(
    ("type_name", "value", "is_revised"),
    [
        ("numeric", "-18", "10.0 ^ v > 0"),
        ("interval", "-1 month", "extract(quarter FROM v) < 0"),
        ("jsonb", '"10:00:00Z"', "v @? '$ ? (@.datetime() == @.datetime())'"),
    ],
)
def test_stored_values_follow_the_database_and_queries_do_not(version, type_name, value, is_revised):
    async def scenario():
        session = await session_in(version)
        stored = version == 18
        for sql in (
            f"CREATE FUNCTION f(v {type_name}) RETURNS bool LANGUAGE plpgsql AS $$BEGIN RETURN {is_revised}; END$$",
            f"CREATE FUNCTION fixed(v {type_name}) RETURNS bool IMMUTABLE LANGUAGE sql AS 'SELECT f(v)'",
            f"CREATE TABLE t (k int, v {type_name} DEFAULT '{value}' CHECK (f(v)))",
            f"CREATE TABLE p (LIKE t INCLUDING DEFAULTS) PARTITION BY LIST (({is_revised}))",
            f"CREATE TABLE p1 PARTITION OF p FOR VALUES IN ({stored})",
            "INSERT INTO t VALUES (1)",
            f"ALTER TABLE t ADD g bool GENERATED ALWAYS AS ({is_revised}) STORED",
            f"CREATE UNIQUE INDEX ON t (({is_revised}), k)",
            f"CREATE INDEX ON t (k) WHERE {is_revised}",
            f"CREATE VIEW w AS SELECT {is_revised} FROM t",
            f"CREATE MATERIALIZED VIEW m AS SELECT {is_revised} FROM t",
            f"INSERT INTO t VALUES (1), (2) ON CONFLICT (({is_revised}), k) DO NOTHING",
            "INSERT INTO p VALUES (1), (2)",
            "SET enable_seqscan = off",
        ):
            await rows(session, sql)
        assert await rows(session, "SELECT g, fixed(v), f(v) FROM t") == [(stored, stored, True)] * 2
        assert await rows(session, "TABLE w UNION TABLE m") == [(True,)]
        for table in ("t", "p"):
            query = f"SELECT k FROM {table} WHERE k > 0 AND"
            assert len(await rows(session, f"{query} ({is_revised}) = true")) == 2
            assert len(await rows(session, f"{query} {is_revised}")) == 2
        assert await rows(session, "INSPECT DATABASE") == []

    run_async(scenario())


def test_view_of_an_older_database_gives_what_its_query_gives():
    async def scenario():
        session = await session_in(15)
        await rows(session, "SET timezone = 'Asia/Shanghai'")
        for query, value in (
            ("""SELECT count(*) FROM jsonb_path_query('"10:00:00Z"', '$.datetime()', '{}', true)""", 1),
            ("""SELECT count(*) FROM json_table('"10:00:00Z"', '$.datetime()' COLUMNS (a text)) j""", 1),
            ("""SELECT count(json_value('"infinity"', '$' RETURNING interval))""", 1),
            ("SELECT pg_input_is_valid('infinity', 'interval')", True),
            ("SELECT extract(hour FROM timestamptz '2026-01-01 12:00Z' AT TIME ZONE 'CST')", 20),
            ("SELECT extract(hour FROM '2026-01-01 01:00 CST'::text::timestamptz)", 1),
            ("SELECT extract(day FROM '3'::text::interval day)", 0),
        ):
            await rows(session, f"CREATE VIEW v AS {query}")
            assert await rows(session, f"SELECT (TABLE v), ({query})") == [(value, value)], query
            await rows(session, "DROP VIEW v")

    run_async(scenario())


@pytest.mark.parametrize(
    ("expression", "value"),
    [
        ("at AT TIME ZONE 'UTC'", "2026-01-01"),
        ("jsonb_path_query_first(doc, '$.a')", "1"),
        ("at - since", "1 day"),
    ],
)
def test_index_on_a_call_that_both_versions_compute_alike_serves_queries(expression, value):
    async def scenario():
        session = await session_in(15)
        await rows(session, "CREATE TABLE t (at timestamptz, since timestamptz, doc jsonb)")
        await rows(session, f"CREATE INDEX shared ON t (({expression}))")
        session.env.scans.clear()
        await rows(session, f"SELECT * FROM t WHERE {expression} = '{value}'")
        assert [(oid_of(index_id),) for _, index_id in session.env.scans] == await rows(
            session, "SELECT 'shared'::regclass::oid"
        )

    run_async(scenario())


def test_versions_follow_the_template_and_change_only_without_tables():
    async def scenario():
        database = Database()
        older = await database.session()
        await rows(older, "CREATE DATABASE a")
        await rows(older, "CREATE DATABASE b TEMPLATE a FUNCTION_VERSION 15")
        assert await rows(await database.session("a"), VERSIONS) == [("18", "18")]
        assert await rows(await database.session("b"), VERSIONS) == [("15", "18")]
        stem = "SELECT to_tsvector('english', 'added')::text"
        assert await rows(older, stem) == [("'add':1",)]
        await rows(older, "ALTER DATABASE defaultdb STEMMER_VERSION 15")
        assert await rows(older, stem) == [("'ad':1",)]
        await rows(older, "CREATE TABLE t (body text, words tsvector)")
        trigger = "tsvector_update_trigger(words, 'pg_catalog.english', body)"
        await rows(older, f"CREATE TRIGGER g BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION {trigger}")
        assert await rows(older, "INSERT INTO t VALUES ('added') RETURNING words::text") == [("'ad':1",)]
        assert (await error_of(older, "ALTER DATABASE defaultdb STEMMER_VERSION 18")).code == "55000"
        dump = await database.kv.new_session("root", "defaultdb", {"application_name": "pg_dump"})
        assert len(dump.notices) == 1  # It warns that the stems are not those of a new database.
        assert (await error_of(older, "CREATE DATABASE c STEMMER_VERSION 16")).code == "22023"

    run_async(scenario())


@pytest.mark.quick
def test_estonian_is_built_in_beside_a_users_configuration():
    pytest.importorskip("Stemmer")

    async def scenario():
        session = await session_in(15)
        query = "SELECT to_tsvector('estonian', 'raamatutele')::text"
        assert await rows(session, query) == [("'raama':1",)]
        await rows(session, "CREATE TEXT SEARCH CONFIGURATION estonian (COPY = simple)")
        assert await rows(session, query.replace("'estonian", "'public.estonian")) == [("'raamatutele':1",)]

    run_async(scenario())


@pytest.mark.quick
def test_immutable_function_of_an_older_database_reads_input_as_before():
    async def scenario():
        session = await session_in(15)
        for expression, stored in (
            ("'0x10'::float8", None),
            ("pg_size_bytes('1 B')", None),
            ("'0x10'::text::real", None),
            ("'infinity'::text::interval", None),
            ("'1 day ago 1 hour'::interval", "-1 days -01:00:00"),
            ("N'a ' || 'b'", "a b"),
        ):
            body = f"BEGIN RETURN {expression}; EXCEPTION WHEN data_exception THEN RETURN NULL; END"
            await rows(
                session,
                f"CREATE OR REPLACE FUNCTION f() RETURNS text IMMUTABLE LANGUAGE plpgsql AS $${body}$$",
            )
            assert await rows(session, "SELECT f()") == [(stored,)], expression

    run_async(scenario())


@pytest.mark.parametrize("language", ["sql", "plpgsql"])
@pytest.mark.parametrize(
    ("own_object", "expression"),
    [
        ("FUNCTION casefold(t text) RETURNS text IMMUTABLE LANGUAGE sql AS 'SELECT upper(t)'", "casefold(t)"),
        ("DOMAIN point AS varchar(3)", "upper(t)::point::text"),
        ('COLLATION pg_c_utf8 FROM "en-x-icu"', "CASE WHEN t < 'B' COLLATE pg_c_utf8 THEN 'ANN' END"),
    ],
)
def test_an_immutable_routine_resolves_names_as_its_database_does(own_object, expression, language):
    """The index was filled with the user's object, which a newer built-in of the same name must not replace."""

    async def scenario():
        session = await session_in(15)
        body = f"SELECT {expression}" if language == "sql" else f"BEGIN RETURN {expression}; END"
        for sql in (
            f"CREATE {own_object}",
            f"CREATE FUNCTION login_of(t text) RETURNS text IMMUTABLE LANGUAGE {language} AS $${body}$$",
            "CREATE TABLE users (name text)",
            "CREATE UNIQUE INDEX ON users (login_of(name))",
            "INSERT INTO users VALUES ('ann')",
        ):
            await rows(session, sql)
        assert await rows(session, "SELECT login_of(name) FROM users") == [("ANN",)]
        assert await rows(session, "SELECT name FROM users WHERE login_of(name) = 'ANN'") == [("ann",)]
        assert await rows(session, "SELECT casefold('Ann')") == [("ann",)]

    run_async(scenario())
