"""A definition keeps the results that it had when it was stored, so that stored rows go on agreeing with it."""

from __future__ import annotations

import pytest

from tests.support.sql.harness import Database, outcome, rows, run_async
from txndb.errors import FeatureNotSupportedError
from txndb.releases.versions import Since

COLUMNS = """t text DEFAULT 'a12', c citext DEFAULT 'a', a int[] DEFAULT '{1}', r real DEFAULT 250000,
    j jsonb DEFAULT '["a", 1, true]'"""
RESULTS = {
    "regexp_replace(t, '^.*?[0-9]+', '#')": ("#", "#2"),
    "substring(t SIMILAR 'a?#\"%#\"' ESCAPE '#')": ("12", "a12"),
    "(c ~<~ 'B'::citext)::text": ("false", "true"),
    "array_dims(ARRAY[a]::text[])": ("[1:1]", "[1:1][1:1]"),
    "to_char(r, 'FM999999.9')": ("250000.", "250000"),
    "(j @? '-$[*]' IS NULL)::text": ("true", "false"),
    "json_value(j, '$[2]' RETURNING word)": ("t", "true"),
}


@pytest.mark.parametrize("expression", RESULTS)
def test_older_definition_keeps_its_result_and_is_not_taken_for_the_corrected_one(expression: str) -> None:
    older, corrected = RESULTS[expression]
    columns = f"{COLUMNS}, g text GENERATED ALWAYS AS ({expression}) STORED"
    key = "left(t, 0) || 't'" if "json_value" in expression else expression  # No partition key can call it.

    async def run() -> None:
        database = Database(version=Since.CORRECTED_EXPRESSIONS - 1)
        session = await database.session()
        for sql in (
            "CREATE DOMAIN word AS text CHECK (VALUE <> '')",
            f"CREATE TABLE indexed ({columns})",
            f"CREATE UNIQUE INDEX ON indexed (({expression}))",
            f"CREATE TABLE parted ({columns}) PARTITION BY LIST (({key}))",
            "INSERT INTO indexed DEFAULT VALUES",
            "SET enable_seqscan = off",
        ):
            await session.execute(sql)
        await database.upgrade(Since.CORRECTED_EXPRESSIONS)
        for sql in (
            f"CREATE TABLE part PARTITION OF parted FOR VALUES IN ('{older}')",
            f"CREATE TABLE newer ({columns})",
            f"INSERT INTO indexed DEFAULT VALUES ON CONFLICT (({expression})) DO NOTHING",
            "INSERT INTO parted DEFAULT VALUES",
            "INSERT INTO newer DEFAULT VALUES",
        ):
            await session.execute(sql)
        for table, stored in (("indexed", older), ("parted", older), ("newer", corrected)):
            assert await rows(session, f"SELECT g FROM {table} WHERE {expression} = '{corrected}'") == [
                (stored,)
            ]

    run_async(run())


def test_older_index_stays_in_use_if_its_results_are_unchanged() -> None:
    async def run() -> None:
        session = await Database(version=Since.CORRECTED_EXPRESSIONS - 1).session()
        for key in ("regexp_replace(t, ' +', '')", "jsonb_path_query_first(t::jsonb, '$.a')"):
            await outcome(session, f"BEGIN; CREATE TABLE t (t text); CREATE INDEX by_key ON t ({key})")
            await session.execute("SET enable_seqscan = off")
            assert "by_key" in str(await rows(session, f"EXPLAIN SELECT * FROM t WHERE {key} = '1'"))
            await session.execute("ROLLBACK")

    run_async(run())


def test_older_immutable_function_keeps_its_result_until_its_body_changes() -> None:
    create = """CREATE OR REPLACE FUNCTION f(t text) RETURNS text IMMUTABLE LANGUAGE plpgsql
        AS $$ BEGIN RETURN substring(t, '.*?[0-9]+'); END $$"""

    async def run() -> None:
        database = Database(version=Since.CORRECTED_EXPRESSIONS - 1)
        session = await database.session()
        await session.execute(create)
        await database.upgrade(Since.CORRECTED_EXPRESSIONS)
        for sql, result in ((create, "a12"), (create.replace("END", "END;"), "a1")):
            await session.execute(sql)
            assert await rows(session, "SELECT f('a12')") == [(result,)]

    run_async(run())


@pytest.mark.parametrize(
    ("body", "older", "corrected"),
    [
        ("RETURN (SELECT m[1] FROM regexp_matches(t, '.*?[0-9]+') m)", "a12", "a1"),
        ("LANGUAGE sql AS $$ SELECT (regexp_matches(t, '.*?[0-9]+'))[1] $$", "a12", "a1"),
        ("RETURN (SELECT max(part) FROM regexp_split_to_table(t, 'a+?[0-9]+') part)", "", "2"),
        ("LANGUAGE sql AS 'SELECT {name}_volatile(t)'", "a12", "a1"),
        (
            """LANGUAGE plpgsql AS $$ BEGIN
                EXECUTE 'SELECT substring($1, $2)' INTO t USING t, text '.*?[0-9]+'; RETURN t; END $$""",
            "a12",
            "a1",
        ),
        ("LANGUAGE sql AS 'SELECT x::text FROM unnest(ARRAY[t]) WITH ORDINALITY x (a, n)'", "a12", "(a12,1)"),
        ("RETURN (SELECT x::text FROM unnest(ARRAY[t]) WITH ORDINALITY x (a, n))", "(a12,1)", "(a12,1)"),
    ],
)
def test_older_function_keeps_the_results_of_all_that_it_runs(body: str, older: str, corrected: str) -> None:
    create = f"""CREATE FUNCTION {{name}}_volatile(t text) RETURNS text LANGUAGE sql
            AS $$ SELECT substring(t, '.*?[0-9]+') $$;
        CREATE FUNCTION {{name}}(t text) RETURNS text IMMUTABLE {body}"""

    async def run() -> None:
        database = Database(version=Since.CORRECTED_EXPRESSIONS - 1)
        session = await database.session()
        await outcome(session, create.format(name="older"))
        await database.upgrade(Since.CORRECTED_EXPRESSIONS)
        await outcome(session, create.format(name="newer"))
        query = "SELECT older('a12'), newer('a12'), older_volatile('a12')"
        assert await rows(session, query) == [(older, corrected, "a1")]

    run_async(run())


def test_cast_of_an_array_keeps_domains_and_vectors_as_its_elements() -> None:
    async def run() -> None:
        session = await Database().session()
        result = await outcome(
            session,
            """CREATE DOMAIN numbers AS int[]; CREATE TABLE t (a numbers); INSERT INTO t VALUES ('{1}');
            SELECT ARRAY[a, 'x']::text[], ARRAY['1 2'::int2vector]::text[] FROM t""",
        )
        assert result.rows == [['{"{1}",x}', '{"1 2"}']]

    run_async(run())


def test_signed_tid_stays_invalid_where_an_older_index_may_hold_the_result():
    async def scenario():
        session = await Database().session()
        await rows(session, "CREATE VIEW v AS SELECT json_value('\"(-1,1)\"', '$' RETURNING tid) IS NULL")
        return await rows(session, "SELECT *, '(-1,1)'::tid::text FROM v")

    assert run_async(scenario()) == [(True, "(4294967295,1)")]


@pytest.mark.parametrize(
    ("text", "type_name", "sqlstate"),
    [
        ("'9223372036854775808'", "xid8", "0A000"),
        ("'037777777777'", "oid", "0A000"),
        ("'0x' || repeat('0', 600) || '1'", "oid", "54000"),
        ("'0x1p3' || repeat(' ', 600)", "float8", "54000"),
        ("rpad('2000-01-01 10:00 MET DST', 600)", "timestamptz", "54000"),
        ("'$.time(12345678901)'", "jsonpath", "54000"),
        ("'$.**{2000000000}'", "jsonpath", "54000"),
    ],
)
def test_unsupported_input_is_not_reported_as_invalid(text, type_name, sqlstate):
    async def scenario():
        session = await Database().session()
        assert await rows(session, f"SELECT pg_input_is_valid(repeat('0', 600) || 'z', '{type_name}')") == [
            (False,)
        ]
        return await outcome(session, f"SELECT pg_input_is_valid({text}, '{type_name}')")

    assert run_async(scenario()).error == sqlstate


@pytest.mark.parametrize(
    "query",
    [
        "SELECT json_value('{}', '$' RETURNING xid8)",
        "SELECT (json_query('[{}]', '$' RETURNING pg_catalog.xid8[]))[1]",
        "SELECT * FROM json_table('{}', '$' COLUMNS (id xid8 PATH '$'))",
    ],
)
def test_sql_json_does_not_take_a_large_xid8_for_invalid_input(query):
    async def scenario():
        session = await Database().session()
        assert await rows(session, query.format(2**63 - 1)) == [(2**63 - 1,)]
        assert await rows(session, query.format("true")) == [(None,)]
        await rows(session, f"CREATE VIEW stored AS {query.format(2**63)}")
        assert (await outcome(session, "TABLE stored")).error == "0A000"
        return await outcome(session, query.format(2**63))

    assert run_async(scenario()).error == "0A000"


@pytest.mark.parametrize(
    ("ddl", "field"),
    [
        ("CREATE TABLE t (a xid8)", "%s"),
        ("CREATE TABLE t (a xid8[])", "{%s}"),
        ("CREATE TABLE t AS SELECT '1'::xid8 WITH NO DATA", "%s"),
        ("CREATE TABLE t (a bigint); ALTER TABLE t ALTER a TYPE xid8", "%s"),
        ("CREATE DOMAIN d AS xid8; CREATE TABLE t (a d)", "%s"),
        ("CREATE TYPE c AS (a xid8); CREATE TABLE t (a c)", "(%s)"),
    ],
)
def test_copy_does_not_skip_a_large_xid8(ddl, field):
    async def copy(session, *values):
        stream = (await session.execute("COPY t FROM STDIN (ON_ERROR ignore)")).copy
        await stream.write("".join(f"{field % value}\n" for value in values).encode())
        await stream.finish()

    async def scenario():
        session = await Database().session()
        assert not (await outcome(session, ddl)).error
        await copy(session, 2**63 - 1, "word")
        assert await rows(session, "SELECT count(*) FROM t") == [(1,)]
        with pytest.raises(FeatureNotSupportedError):
            await copy(session, 2**63)

    run_async(scenario())


def test_recursive_query_may_begin_with_an_xid8_and_continue_with_a_function_result():
    query = """WITH RECURSIVE r (id) AS (SELECT '0'::xid8 UNION SELECT pg_current_xact_id() FROM r)
        SELECT count(*) FROM r"""

    async def scenario():
        return await rows(await Database().session(), query)

    assert run_async(scenario()) == [(2,)]


def test_xid8_of_an_older_definition_stays_a_bigint_that_new_definitions_match():
    view = f"VIEW v AS SELECT json_value('{2**63}', '$' RETURNING xid8)"

    async def scenario():
        database = Database(version=Since.XID8_COLUMNS - 1)
        session = await database.session()
        await rows(session, "CREATE TABLE older (a xid8 PRIMARY KEY) PARTITION BY LIST (a)")
        await rows(session, f"CREATE {view}")
        await database.upgrade(Since.XID8_COLUMNS)
        assert await rows(session, "TABLE v") == [(None,)]
        await rows(session, f"CREATE OR REPLACE {view}")
        await rows(session, "CREATE TABLE newer (a xid8 PRIMARY KEY DEFAULT pg_current_xact_id())")
        await rows(session, "ALTER TABLE older ATTACH PARTITION newer DEFAULT")
        await rows(session, "INSERT INTO newer VALUES (DEFAULT), ('7')")
        assert await rows(session, "SELECT a + 1 FROM older WHERE a = $1::xid8", 7) == [(8,)]
        dumped = "SELECT format_type(atttypid, atttypmod) FROM pg_attribute WHERE attrelid = '{}'::regclass"
        return [await rows(session, dumped.format(table)) for table in ("older", "newer")]

    assert run_async(scenario()) == [[("bigint",)], [("xid8",)]]


def test_retyping_a_referenced_column_does_not_lose_a_deferred_check():
    async def scenario():
        session = await Database().session()
        await rows(session, "CREATE TABLE p (k int PRIMARY KEY)")
        await rows(session, "CREATE TABLE c (k int REFERENCES p INITIALLY DEFERRED)")
        return await outcome(
            session, "BEGIN; INSERT INTO c VALUES (1); ALTER TABLE p ALTER k TYPE int; COMMIT"
        )

    assert run_async(scenario()).error == "23503"


@pytest.mark.parametrize("ddl", ["CREATE INDEX ON p1 (k)", "ALTER TABLE p DETACH PARTITION p1"])
def test_ddl_on_a_referenced_partition_does_not_lose_a_deferred_check(ddl):
    async def scenario():
        session = await Database().session()
        await outcome(
            session,
            """CREATE TABLE p (k int PRIMARY KEY) PARTITION BY LIST (k); CREATE TABLE p1 PARTITION OF p DEFAULT;
            CREATE TABLE c (k int REFERENCES p INITIALLY DEFERRED); INSERT INTO p VALUES (1); INSERT INTO c TABLE p""",
        )
        return await outcome(session, f"BEGIN; DELETE FROM p; {ddl}; COMMIT")

    assert run_async(scenario()).error == ("55006" if "DETACH" in ddl else "23503")


@pytest.mark.parametrize(
    ("text", "type_name"),
    [("unspecified", "interval"), ("n/a!", "interval"), ("2026-13-45 10:00 GMT+1", "date"), ("00x1", "oid")],
)
def test_padded_invalid_input_stays_invalid(text, type_name):
    async def scenario():
        session = await Database().session()
        return await rows(session, f"SELECT pg_input_is_valid(rpad('{text}', 600), '{type_name}')")

    assert run_async(scenario()) == [(False,)]


def test_check_of_a_moved_row_waits_for_the_cascades_if_set_default_has_rewritten_it_unchanged():
    script = """
        CREATE TABLE t (id int PRIMARY KEY, h int DEFAULT 2, r int) PARTITION BY RANGE (id);
        CREATE TABLE low PARTITION OF t FOR VALUES FROM (MINVALUE) TO (5);
        CREATE TABLE high PARTITION OF t FOR VALUES FROM (5) TO (MAXVALUE);
        INSERT INTO t VALUES (2, 2, NULL), (4, 2, NULL), (6, 2, 8), (8, 2, NULL);
        ALTER TABLE t ADD FOREIGN KEY (h) REFERENCES t ON UPDATE SET DEFAULT;
        ALTER TABLE t ADD FOREIGN KEY (r) REFERENCES t ON UPDATE CASCADE
    """

    async def scenario():
        session = await Database().session()
        assert not (await outcome(session, script)).error
        await rows(session, "UPDATE t SET id = id - 2")
        assert await rows(session, "SELECT id, r FROM t WHERE r IS NOT NULL") == [(4, 6)]
        assert (await outcome(session, "UPDATE t SET id = id - 2, r = 99")).error == "23503"

    run_async(scenario())


def test_older_between_on_rows_keeps_its_stored_results_but_is_corrected_in_views() -> None:
    outside = "(a, b) NOT BETWEEN (1, 1) AND (1, 9)"

    async def run() -> None:
        database = Database(version=Since.ROW_BETWEEN - 1)
        session = await database.session()
        for sql in (
            f"CREATE FUNCTION f(a int, b int) RETURNS bool IMMUTABLE LANGUAGE sql AS $$ SELECT {outside} $$",
            f"CREATE TABLE older (a int, b int, g bool GENERATED ALWAYS AS ({outside}) STORED)",
            f"CREATE INDEX ON older (a) WHERE {outside}",
            "CREATE INDEX ON older (f(a, b))",
            f"CREATE VIEW v AS SELECT {outside} FROM older",
            "INSERT INTO older VALUES (1, NULL)",
        ):
            await session.execute(sql)
        await database.upgrade(Since.ROW_BETWEEN)
        for sql in (
            f"CREATE TABLE newer (a int, b int, g bool GENERATED ALWAYS AS ({outside}) STORED)",
            "INSERT INTO newer VALUES (1, NULL)",
            "UPDATE older SET a = 1",
            "SET enable_seqscan = off",
        ):
            await session.execute(sql)
        assert await rows(session, "SELECT older.g, f(1, NULL), newer.g FROM older, newer") == [
            (True, True, None)
        ]
        assert await rows(session, f"SELECT FROM older WHERE a = 1 AND {outside}") == []
        assert await rows(session, "TABLE v") == [(None,)]
        assert await rows(session, "INSPECT TABLE older") == []

    run_async(run())


@pytest.mark.parametrize("body", ["RETURN {}", "BEGIN ATOMIC SELECT {}; END", "LANGUAGE sql AS 'SELECT {}'"])
def test_older_function_keeps_its_results_until_it_gets_another_body(body: str) -> None:
    define = f"CREATE OR REPLACE FUNCTION f(a int, b int) RETURNS bool IMMUTABLE {body}"

    async def run() -> None:
        database = Database(version=Since.ROW_BETWEEN - 1)
        session = await database.session()
        await session.execute(define.format("(a, b) BETWEEN (1, 0) AND (2, 2)"))
        await database.upgrade(Since.ROW_BETWEEN)
        await session.execute(define.format("(a, b) BETWEEN (1, 0) AND (2, 2)"))
        assert await rows(session, "SELECT f(1, NULL)") == [(True,)]
        await session.execute(define.format("(a, b) BETWEEN (1, 0) AND (2, 3)"))
        assert await rows(session, "SELECT f(1, NULL)") == [(None,)]

    run_async(run())


def test_older_definition_goes_on_testing_the_fields_of_nested_rows() -> None:
    known = "((a, b), 1) IS NOT NULL"

    async def run() -> None:
        database = Database(version=Since.NESTED_NULL_TESTS - 1)
        session = await database.session()
        for sql in (
            f"CREATE FUNCTION f(a int, b int) RETURNS bool IMMUTABLE LANGUAGE sql AS $$ SELECT {known} $$",
            f"CREATE TABLE older (a int, b int, g bool GENERATED ALWAYS AS ({known}) STORED)",
            f"CREATE INDEX ON older (a) WHERE {known}",
            "CREATE INDEX ON older (f(a, b))",
            f"CREATE VIEW v AS SELECT {known} FROM older",
            "INSERT INTO older VALUES (1, NULL)",
        ):
            await session.execute(sql)
        await database.upgrade(Since.NESTED_NULL_TESTS)
        for sql in (
            f"CREATE TABLE newer (a int, b int, g bool GENERATED ALWAYS AS ({known}) STORED)",
            "INSERT INTO newer VALUES (1, NULL)",
            "UPDATE older SET a = 1",
            "SET enable_seqscan = off",
        ):
            await session.execute(sql)
        assert await rows(session, "SELECT older.g, f(1, NULL), newer.g FROM older, newer") == [
            (False, False, True)
        ]
        assert await rows(session, f"SELECT a FROM older WHERE a = 1 AND {known}") == [(1,)]
        assert await rows(session, "TABLE v") == [(True,)]
        assert await rows(session, "INSPECT TABLE older") == []

    run_async(run())


@pytest.mark.parametrize("child_type", ["numeric(6, 2)", "int"])
@pytest.mark.parametrize(("new_key", "error"), [("1.001", "23503"), ("2", "")])
def test_cascade_that_rounds_back_to_the_old_key_leaves_no_orphan(child_type, new_key, error):
    async def scenario():
        session = await Database().session()
        await outcome(
            session,
            f"""CREATE TABLE p (k numeric PRIMARY KEY); CREATE TABLE c (k {child_type} REFERENCES p ON UPDATE CASCADE);
            INSERT INTO p VALUES (1); INSERT INTO c TABLE p""",
        )
        assert ((await outcome(session, f"UPDATE p SET k = {new_key}")).error or "") == error
        assert await rows(session, "SELECT count(*) FROM c JOIN p USING (k)") == [(1,)]

    run_async(scenario())
