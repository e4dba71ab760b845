"""Collation tests that run on txndb only: a database's default collation, and a missing or upgraded ICU library."""

from __future__ import annotations

import pytest

from tests.support.sql.harness import Database, error_of, rows, run_async
from tests.support.sql.other_icu import change_finnish_keys
from txndb.exceptions import RetryError
from txndb.sql.executor.table import table_codec
from txndb.sql.session.planning.conflicts import describe_conflict
from txndb.sql.types import icu

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("locale", ["LOCALE 'en_US.UTF-8'", "LOCALE_PROVIDER icu ICU_LOCALE 'en'"])
def test_text_comparisons_use_the_default_collation_of_the_database(locale):
    async def run():
        db = Database()
        await (await db.session()).execute(f"CREATE DATABASE x {locale}")
        session = await db.session("x")
        await session.execute('CREATE TABLE t (s text PRIMARY KEY, c text COLLATE "C")')
        await session.execute("INSERT INTO t VALUES ('B', 'B'), ('a', 'a')")
        assert await rows(session, "SELECT min(s), min(c), min(c || s), 'a' < 'B' FROM t") == [
            ("a", "B", "BB", True)
        ]
        assert await rows(session, "SELECT DISTINCT * FROM (VALUES ('B'), ('a')) v ORDER BY 1") == [
            ("a",),
            ("B",),
        ]
        assert await rows(session, "SELECT s FROM t WHERE s > 'a' ORDER BY s") == [("B",)]
        by_field = "SELECT DISTINCT ON (j ->> 0) j ->> 0 FROM (SELECT to_jsonb(ARRAY[c]) j FROM t) q ORDER BY j ->> 0"
        assert await rows(session, by_field) == [("a",), ("B",)]
        assert await rows(session, "SHOW lc_collate") == [("C" if "icu" in locale else "en_US.UTF-8",)]

    run_async(run())


@pytest.mark.parametrize("key", ["s", "k"])
def test_index_built_with_another_icu_version_blocks_writes_until_reindex(monkeypatch, key):
    async def run():
        session = await Database().session()
        await session.execute(
            f'CREATE TABLE t (k int UNIQUE, s text COLLATE "fi-x-icu" UNIQUE, PRIMARY KEY ({key}))'
        )
        await session.execute("CREATE INDEX ON t (lower(s))")
        await session.execute("INSERT INTO t VALUES (1, 'a'), (2, 'B')")
        change_finnish_keys(monkeypatch)
        await session.execute("COMMENT ON TABLE t IS 'a restart would drop its plans too'")
        assert await rows(session, "SELECT k FROM t WHERE s = $1", "a") == [(1,)]
        assert await rows(session, "SELECT * FROM t ORDER BY s DESC") == [(2, "B"), (1, "a")]
        assert await rows(session, "SELECT min(s), count(*) FROM t JOIN t u USING (s)") == [("a", 2)]
        assert (await error_of(session, "REINDEX TABLE CONCURRENTLY t")).code == "0A000"
        for statement in ("INSERT INTO t VALUES (3, 'a')", "DELETE FROM t"):
            assert (await error_of(session, statement)).code == "55000"
        await session.execute("REINDEX TABLE t")
        assert await rows(session, "SELECT k FROM t WHERE s = 'a'") == [(1,)]
        assert await rows(session, "SELECT k FROM t WHERE lower(s) = 'b'") == [(2,)]
        assert (await error_of(session, "INSERT INTO t VALUES (3, 'a')")).code == "23505"

    run_async(run())


def test_database_owner_can_reindex_all_tables_after_an_icu_upgrade(monkeypatch):
    async def run():
        db = Database()
        session = await db.session()
        for statement in (
            "CREATE USER ann",
            "CREATE SCHEMA other",
            'CREATE TABLE p (s text COLLATE "fi-x-icu" PRIMARY KEY) PARTITION BY LIST (s)',
            "CREATE INDEX ON p (lower(s))",
            "CREATE TABLE other.a PARTITION OF p FOR VALUES IN ('a')",
            "INSERT INTO p VALUES ('a')",
        ):
            await session.execute(statement)
        change_finnish_keys(monkeypatch)
        await session.execute("COMMENT ON TABLE other.a IS 'a restart would drop its plans too'")
        await session.execute("REINDEX SCHEMA public")
        assert (await error_of(session, "INSERT INTO other.a VALUES ('a')")).code == "55000"
        ann = await db.session(user="ann")
        for statement in ("REINDEX DATABASE defaultdb", "REINDEX SCHEMA other"):
            assert (await error_of(ann, statement)).code == "42501"
        await session.execute("ALTER DATABASE defaultdb OWNER TO ann")
        await ann.execute("REINDEX DATABASE defaultdb")
        await session.execute('CREATE TABLE b (s text COLLATE "fi-x-icu" NOT NULL)')
        await session.execute("INSERT INTO b VALUES ('b')")
        await session.execute("ALTER TABLE p ATTACH PARTITION b DEFAULT")
        for text in "ab":
            assert (await error_of(session, f"INSERT INTO p VALUES ('{text}')")).code == "23505"

    run_async(run())


@pytest.mark.quick
def test_using_an_icu_collation_without_the_icu_library_reports_the_missing_library(monkeypatch):
    async def run():
        session = await Database().session()
        error = await error_of(session, """SELECT 'a' COLLATE "en-x-icu" """)
        assert (error.code, "ICU library" in error.message) == ("0A000", True)
        error = await error_of(session, "CREATE DATABASE x LOCALE 'de_DE.UTF-8'")
        assert (error.code, "ICU library" in error.message) == ("0A000", True)

    icu.collator.cache_clear()
    monkeypatch.setattr(icu, "_functions", dict)
    run_async(run())


@pytest.mark.quick
def test_serialization_failure_on_a_collated_key_reports_the_table_name():
    async def run():
        session = await Database().session()
        await session.execute('CREATE TABLE t (k char(2) COLLATE "de-x-icu" PRIMARY KEY)')
        await session.execute("TABLE t")
        catalog, info = session.context.functions.catalog, session.context.info
        error = RetryError("lost")
        error.key = table_codec(catalog, catalog.table(info.database_id, "t")).key_of(("a",))
        describe_conflict(error, catalog, info, session.context.env)
        assert error.detail.endswith('Conflict on table "t".')

    run_async(run())


JSONB_ORDERS = {
    "SELECT k FROM t ORDER BY j": [1, 2, 3],
    "SELECT k FROM t ORDER BY j LIMIT 1": [1],
    "SELECT k FROM t ORDER BY j LIMIT 1 FOR UPDATE": [1],
    "SELECT k FROM t ORDER BY j FETCH FIRST 1 ROW WITH TIES": [1],
    "SELECT k FROM t ORDER BY ARRAY[j]": [1, 2, 3],
    "SELECT k FROM t ORDER BY jsonb_build_object(j #>> '{}', 1) DESC": [3, 2, 1],
    "SELECT DISTINCT k, j FROM t ORDER BY j": [1, 2, 3],
    "SELECT DISTINCT ON (j) k FROM t ORDER BY j": [1, 2, 3],
    "SELECT min(k) FROM t GROUP BY j ORDER BY j": [1, 2, 3],
    "TABLE t UNION ALL TABLE t ORDER BY j LIMIT 3": [1, 1, 2],
    "SELECT t.k FROM t JOIN t u USING (j) ORDER BY j": [1, 2, 3],
    "SELECT (SELECT k FROM t u WHERE u.j > t.j ORDER BY j LIMIT 1) FROM t ORDER BY k": [2, 3, None],
    "SELECT rank() OVER (ORDER BY j) FROM t ORDER BY k": [1, 2, 3],
    "SELECT jsonb_agg(DISTINCT j ORDER BY j) ->> 0 FROM t": ["a"],
    "SELECT percentile_disc(0.5) WITHIN GROUP (ORDER BY j) #>> '{}' FROM t": ["B"],
    """SELECT rank('"B"'::jsonb) WITHIN GROUP (ORDER BY j) FROM t""": [2],
    """SELECT k FROM t WHERE j = '"B"'""": [2],
    """SELECT k FROM t WHERE j < '"B"'""": [1],
    """SELECT k FROM t WHERE (j, k) < ('"B"', 0)""": [1],
    """SELECT k FROM t WHERE j BETWEEN '"a"' AND '"B"' ORDER BY k""": [1, 2],
    """SELECT k FROM t WHERE j < ANY (ARRAY['"B"'::jsonb])""": [1],
    "SELECT k FROM t WHERE j <= ALL (SELECT j FROM t)": [1],
    """SELECT least(j, '"B"') #>> '{}' FROM t ORDER BY k""": ["a", "B", "B"],
    "SELECT min(ARRAY[j]) = ARRAY[to_jsonb('a'::text)] FROM t": [True],
}


def test_strings_in_jsonb_follow_the_collation_of_the_database():
    async def run():
        db = Database()
        await (await db.session()).execute("CREATE DATABASE x LOCALE_PROVIDER icu ICU_LOCALE 'en'")
        session = await db.session("x")
        await session.execute("CREATE TABLE t (k int, j jsonb PRIMARY KEY)")
        await session.execute("""INSERT INTO t VALUES (1, '"a"'), (2, '"B"'), (3, '"c"')""")
        answers = {query: [row[0] for row in await rows(session, query)] for query in JSONB_ORDERS}
        assert answers == JSONB_ORDERS
        assert await rows(session, "SELECT k FROM t WHERE j < $1", '"B"') == [(1,)]

    run_async(run())
