"""USAGE on objects that a statement names indirectly, and what a database's owner may do with the schema `public`."""

from __future__ import annotations

from tests.support.sql.harness import Database, outcome, rows, run_async

COMMENT = "SELECT obj_description('public'::regnamespace, 'pg_namespace')"


def test_multirange_and_statistics_need_usage_on_the_range_and_the_schema() -> None:
    async def run() -> None:
        database = Database()
        root = await database.session()
        setup = """CREATE USER guest; CREATE TYPE span AS RANGE (subtype = int); REVOKE USAGE ON TYPE span FROM PUBLIC;
            CREATE SCHEMA s; CREATE TABLE s.t (k int); GRANT MAINTAIN ON s.t TO guest"""
        assert not (await outcome(root, setup)).error
        guest = await database.session(user="guest")
        for expected in ("42501", ""):
            for sql in (
                "CREATE TEMP TABLE one (s span_multirange)",
                "CREATE TEMP TABLE many (s span_multirange[])",
                "SELECT pg_restore_relation_stats('schemaname', 's', 'relname', 't', 'reltuples', 5::real)",
                "SELECT pg_clear_attribute_stats('s', 't', 'k', false)",
            ):
                assert (await outcome(guest, sql)).error == expected
            await outcome(root, "GRANT USAGE ON TYPE span TO guest; GRANT USAGE ON SCHEMA s TO guest")

    run_async(run())


def test_comment_on_public_belongs_to_one_database_and_its_owner() -> None:
    async def run() -> None:
        database = Database()
        root = await database.session()
        for sql in ("CREATE USER ann", "CREATE DATABASE own OWNER ann"):
            await root.execute(sql)
        owner = await database.session("own", "ann")
        for written, comment in (("'mine'", "mine"), ("NULL", None)):
            await owner.execute(f"COMMENT ON SCHEMA public IS {written}")
            assert await rows(owner, COMMENT) == [(comment,)]
        elsewhere = await database.session(user="ann")
        assert (await outcome(elsewhere, "COMMENT ON SCHEMA public IS 'x'")).error == "42501"
        assert await rows(elsewhere, COMMENT) == [("standard public schema",)]

    run_async(run())
