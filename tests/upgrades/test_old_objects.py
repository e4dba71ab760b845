"""Objects that lack the properties of later cluster versions keep working."""

import pytest

from tests.support.frozen import old_database
from tests.support.sql.harness import outcome, rows, run_async

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("version", [4, 5, 21])
def test_upsert_recognizes_an_old_index(version):
    script = """CREATE TABLE t (id int, state int, removed timestamp);
        CREATE UNIQUE INDEX ON t (id, coalesce(removed, '1970-01-01')) WHERE state = ANY (ARRAY[0, 1])"""
    upsert = """INSERT INTO t VALUES (1, 0), (1, 1)
        ON CONFLICT (id, coalesce(removed, '1970-01-01')) WHERE state IN (0, 1) DO NOTHING RETURNING state"""

    async def scenario():
        return await rows(await (await old_database(version, script)).session(), upsert)

    assert run_async(scenario()) == [(0,)]


@pytest.mark.parametrize(
    ("index", "condition", "is_affected"),
    [
        ("(is_early(finnish))", "is_early(finnish) = true", True),
        ("(k) WHERE is_early(bytewise)", "k = 1 AND is_early(bytewise)", True),
        ("(k) WHERE j < to_compare", "k = 1 AND j < to_compare", True),
        ("(is_early(plain))", "is_early(plain) = true", False),
    ],
)
def test_queries_avoid_an_index_that_was_computed_without_collations(index, condition, is_affected):
    script = (
        "CREATE DATABASE x LOCALE_PROVIDER icu ICU_LOCALE 'en'",
        "\\connect x",
        f"""CREATE FUNCTION is_early(s text) RETURNS bool IMMUTABLE LANGUAGE sql AS $$SELECT s < 'b'$$;
        CREATE TABLE t (k int, plain text, finnish text COLLATE "fi-x-icu", bytewise text COLLATE "C",
            j jsonb, to_compare jsonb);
        CREATE INDEX computed ON t {index}""",
    )

    async def scenario():
        session = await (await old_database(9, *script)).session("x")
        await outcome(session, "SET enable_seqscan = off")
        return await rows(session, f"EXPLAIN SELECT k FROM t WHERE {condition}")

    assert ("Index Cond" in str(run_async(scenario()))) == (not is_affected)


def test_old_database_keeps_its_versions_of_stems_and_unaccent():
    script = ("\\connect defaultdb postgres18", "CREATE DATABASE early")
    query = """CREATE EXTENSION unaccent;
        SELECT current_setting('txndb.function_version'), to_tsvector('added')::text, unaccent('1½')"""

    async def scenario(version):
        database = await old_database(version, *script)
        return (await outcome(await database.session("early"), query)).rows

    assert run_async(scenario(16)) == [["15", "'ad':1", "11/2"]]
    assert run_async(scenario(21)) == [["18", "'add':1", "11/2"]]


@pytest.mark.quick
def test_old_table_has_derived_names_of_not_null_constraints_and_no_grants_of_maintain():
    script = "CREATE ROLE member; CREATE TABLE t (a int CONSTRAINT lost NOT NULL); GRANT ALL ON t TO member"
    query = """SELECT conname, has_table_privilege('member', 't', 'MAINTAIN') FROM pg_constraint
        WHERE conrelid = 't'::regclass"""

    async def scenario():
        return await rows(await (await old_database(15, script)).session(), query)

    assert run_async(scenario()) == [("t_a_not_null", False)]


def test_old_xid8_stays_a_bigint_that_new_definitions_match():
    view = f"VIEW v AS SELECT json_value('{2**63}', '$' RETURNING xid8)"
    script = f"CREATE TABLE older (a xid8 PRIMARY KEY) PARTITION BY LIST (a); CREATE {view}"

    async def scenario():
        session = await (await old_database(18, script)).session()
        assert await rows(session, "TABLE v") == [(None,)]
        await rows(session, f"CREATE OR REPLACE {view}")
        await rows(session, "CREATE TABLE newer (a xid8 PRIMARY KEY DEFAULT pg_current_xact_id())")
        await rows(session, "ALTER TABLE older ATTACH PARTITION newer DEFAULT")
        await rows(session, "INSERT INTO newer VALUES (DEFAULT), ('7')")
        assert await rows(session, "SELECT a + 1 FROM older WHERE a = $1::xid8", 7) == [(8,)]
        dumped = "SELECT format_type(atttypid, atttypmod) FROM pg_attribute WHERE attrelid = '{}'::regclass"
        return [await rows(session, dumped.format(table)) for table in ("older", "newer")]

    assert run_async(scenario()) == [[("bigint",)], [("xid8",)]]


@pytest.mark.parametrize("version", [1, 3, 17])
def test_old_sequence_goes_on_above_its_used_values(version):
    script = "CREATE TABLE t (id serial PRIMARY KEY, v int); INSERT INTO t (v) VALUES (1), (2), (3)"

    async def scenario():
        session = await (await old_database(version, script)).session()
        await rows(session, "INSERT INTO t (v) VALUES (4), (5)")
        return await rows(session, "SELECT array_agg(v ORDER BY id)::text FROM t")

    assert run_async(scenario()) == [("{1,2,3,4,5}",)]
