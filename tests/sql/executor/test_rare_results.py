"""Rare inputs and statements that must not give a wrong result, or lose a check."""

from __future__ import annotations

import pytest

from tests.support.sql.harness import Database, outcome, rows, run_async
from txndb.exceptions import FeatureNotSupportedError

pytestmark = pytest.mark.slow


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


@pytest.mark.quick
def test_signed_tid_stays_invalid_where_an_older_index_may_hold_the_result():
    async def scenario():
        session = await Database().session()
        await rows(session, "ALTER DATABASE defaultdb FUNCTION_VERSION 15")
        is_invalid = "json_value(j, '$' RETURNING tid) IS NULL"
        await rows(session, f"CREATE TABLE t (j jsonb, g bool GENERATED ALWAYS AS ({is_invalid}) STORED)")
        return await rows(session, """INSERT INTO t VALUES ('"(-1,1)"') RETURNING g, '(-1,1)'::tid::text""")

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


@pytest.mark.quick
def test_recursive_query_may_begin_with_an_xid8_and_continue_with_a_function_result():
    query = """WITH RECURSIVE r (id) AS (SELECT '0'::xid8 UNION SELECT pg_current_xact_id() FROM r)
        SELECT count(*) FROM r"""

    async def scenario():
        return await rows(await Database().session(), query)

    assert run_async(scenario()) == [(2,)]


@pytest.mark.quick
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
