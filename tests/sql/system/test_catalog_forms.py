"""Sessions that behave as different versions of PostgreSQL each see their own form of the system catalog."""

from __future__ import annotations

from tests.support.sql.harness import Database, error_of, rows, run_async
from txndb.sql.system.relations import read_relations


def test_a_view_keeps_the_form_of_the_catalog_that_it_was_created_with() -> None:
    async def scenario() -> None:
        db = Database()
        older, newer = await db.session(), await db.postgres18_session()
        await older.execute("CREATE TABLE t (a int)")
        await older.execute(
            "CREATE VIEW of_15 AS SELECT attcacheoff, attstattarget, attrelid FROM pg_attribute"
        )
        await newer.execute(
            "CREATE VIEW of_18 AS SELECT a.attstattarget, attrelid, c.relallfrozen"
            " FROM pg_attribute a, pg_class c WHERE c.oid = attrelid"
        )
        for session in (older, newer):
            ((oid,),) = await rows(session, "SELECT 't'::regclass::oid")
            assert await rows(session, f"SELECT * FROM of_15 WHERE attrelid = {oid}") == [(-1, -1, oid)]
            assert await rows(session, f"SELECT * FROM of_18 WHERE attrelid = {oid}") == [(None, oid, 0)]
        assert (await error_of(older, "SELECT relallfrozen FROM pg_class")).code == "42703"
        assert (await error_of(older, "SELECT FROM pg_stat_io")).code == "42P01"
        assert (await error_of(newer, "SELECT attcacheoff FROM pg_attribute")).code == "42703"

    run_async(scenario())


def test_every_system_relation_of_postgres_18_can_be_read() -> None:
    async def scenario() -> None:
        session = await Database().postgres18_session()
        await session.execute("CREATE EXTENSION pg_stat_statements")
        for relation in read_relations(18):
            result = await session.execute(f"SELECT * FROM {relation.schema}.{relation.name} LIMIT 1")
            assert [column.name for column in result.columns or ()] == [one.name for one in relation.columns]

    run_async(scenario())


def test_a_view_keeps_the_older_columns_of_a_function() -> None:
    async def scenario() -> None:
        db = Database()
        older, newer = await db.session(), await db.postgres18_session()
        query = "SELECT * FROM pg_get_publication_tables('p')"
        await newer.execute("CREATE TABLE t (a int)")
        await newer.execute("CREATE PUBLICATION p FOR TABLE t")
        await newer.execute(f"CREATE VIEW v AS {query}")
        assert await rows(newer, "TABLE v") == await rows(older, "TABLE v") == await rows(older, query)
        assert [len(row) for row in await rows(newer, query)] == [4]
        await newer.execute("SELECT shared_blk_read_time, stats_since FROM pg_stat_statements(true)")

    run_async(scenario())
