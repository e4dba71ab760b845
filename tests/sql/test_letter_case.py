"""Letter case and composite values under collations, where no comparison with PostgreSQL's answers can show them."""

import pytest

from tests.support.sql.harness import Database, error_of, new_session, outcome, rows, run_async
from txndb.sql.ddl.relations import indexes

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ("", "IÉß"),
        ("LOCALE_PROVIDER icu ICU_LOCALE 'de'", "IÉSS"),
        ("LOCALE_PROVIDER icu ICU_LOCALE 'tr-TR'", "İÉSS"),
        ("LOCALE 'de_DE.UTF-8'", "IÉß"),
        ("LOCALE 'tr_TR.UTF-8'", "İÉß"),
        ("LOCALE_PROVIDER builtin BUILTIN_LOCALE 'C'", "Iéß"),
    ],
)
def test_letter_case_follows_the_locale_of_the_database(options, expected):
    async def check():
        database = Database()
        await rows(await database.session(), f"CREATE DATABASE local {options} TEMPLATE template0")
        session = await database.session("local")
        await rows(session, "CREATE TABLE t AS SELECT 'iéß' AS word")
        assert await rows(session, "SELECT upper(word), upper('iéß') FROM t") == [(expected, expected)]

    run_async(check())


@pytest.mark.parametrize("collation", ["C", "und-x-icu", "tr-x-icu"])
def test_trigram_index_finds_what_a_scan_finds(collation):
    words = ["İstanbul", "i\u0307stanbul", "Istanbul", "istanbul", "ıstanbul", "ΟΔΟΣ", "οδος", "Élan", "élan"]

    async def check():
        session = await new_session()
        script = f"""CREATE TABLE scanned (word text COLLATE "{collation}"); CREATE TABLE indexed (LIKE scanned);
            CREATE INDEX ON indexed USING gin (word gin_trgm_ops); SET enable_seqscan = off"""
        assert not (await outcome(session, script)).error
        for table in ("scanned", "indexed"):
            await rows(session, f"INSERT INTO {table} SELECT unnest($1::text[])", words)
        for word in words:
            query = f"SELECT word FROM {{}} WHERE word ILIKE '%{word}%' ORDER BY 1"
            assert await rows(session, query.format("indexed")) == await rows(
                session, query.format("scanned")
            )
        plan = str(await rows(session, "EXPLAIN " + query.format("indexed")))
        assert ("indexed_word_idx" in plan) == (collation != "tr-x-icu")

    run_async(check())


@pytest.mark.quick
def test_index_over_composite_values_with_a_nondeterministic_collation_is_refused():
    async def check():
        session = await new_session()
        script = """CREATE COLLATION caseless (provider = icu, locale = 'und-u-ks-level2', deterministic = false);
            CREATE TYPE person AS (name text COLLATE caseless); CREATE TABLE people (who person, friends person[])"""
        assert not (await outcome(session, script)).error
        for statement in (
            "ALTER TABLE people ADD PRIMARY KEY (who)",
            "CREATE UNIQUE INDEX ON people (friends)",
        ):
            assert (await error_of(session, statement)).code == "0A000"
        await rows(session, "CREATE UNIQUE INDEX ON people (((who).name))")

    run_async(check())


def test_such_an_index_of_an_earlier_release_can_be_maintained(monkeypatch):
    async def check():
        session = await new_session()
        for sql in (
            "CREATE COLLATION folded (provider = icu, locale = 'und-u-ks-level2', deterministic = false)",
            "CREATE TYPE label AS (name text COLLATE folded)",
            "CREATE TABLE plain (v text UNIQUE)",
        ):
            await rows(session, sql)
        with monkeypatch.context() as patch:  # Release 0.22 accepted these indexes.
            patch.setattr(indexes, "check_key_types", lambda c, before: None)
            await rows(session, "CREATE TABLE t (k label PRIMARY KEY, v label)")
            await rows(session, "CREATE INDEX i ON t (v)")
        for sql in ("REINDEX TABLE t", "ALTER INDEX i RENAME TO j", "TRUNCATE t"):
            await rows(session, sql)
        for sql in (
            "CREATE UNIQUE INDEX ON t (v)",
            "ALTER TABLE plain ALTER v TYPE label USING ROW(v)::label",
        ):
            assert "nondeterministic" in (await error_of(session, sql)).message

    run_async(check())
