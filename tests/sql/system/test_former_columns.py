"""The columns that PostgreSQL has dropped or renamed since version 15 serve older clients and stored views."""

import base64
import zlib
from pathlib import Path

import pytest
from msgspec.structs import replace

from tests.support.sql.harness import Database, error_of, rows, run_async
from txndb.releases.versions import PREVIOUS_VERSION
from txndb.sql.catalog.descriptors import decode_descriptor
from txndb.sql.session.ddl_context import ddl_context
from txndb.sql.system.relations import read_relations

pytestmark = pytest.mark.slow

STORED_VIEWS = {
    "SELECT attname, attlen, atttypmod, attcacheoff, pg_typeof(attndims)::text FROM all_columns": [
        ("amname", 64, -1, -1, "integer")
    ],
    "TABLE aliased": [(2601, "pg_am", "r", 4)],
    "SELECT granted, holder, admin_option FROM members": [(3374, 3373, False)],
    "TABLE whole_rows": [(None, "defaultdb", -1)],
    "TABLE streaming": [(0,)],
    "TABLE published": [("t", 1)],
}


def test_former_columns_can_be_read_only_by_name():
    async def scenario():
        session = await Database().session()
        await session.execute("CREATE EXTENSION pg_stat_statements")
        for relation in read_relations():
            name = f"{relation.schema}.{relation.name}"
            present = [column.name for column in relation.columns]
            result = await session.execute(f"SELECT * FROM {name} LIMIT 1")
            assert [column.name for column in result.columns] == present
            if former := ", ".join(column.name for column in relation.former_columns):
                await session.execute(f"SELECT {former} FROM {name} LIMIT 1")
                listed = f"SELECT attname FROM pg_attribute WHERE attrelid = {relation.oid} AND attnum > 0"
                assert await rows(session, f"{listed} ORDER BY attnum") == [(one,) for one in present]
        await session.execute("CREATE DATABASE d LOCALE_PROVIDER builtin LOCALE 'C'")
        query = "SELECT daticulocale, to_jsonb(d) ? 'daticulocale' FROM pg_database d WHERE datname = 'd'"
        assert await rows(session, query) == [("C", False)]
        assert (await error_of(session, "SELECT FROM pg_stat_bgwriter s(a, b, c, d, e)")).code == "42P10"

    run_async(scenario())


def test_views_of_release_0_22_keep_their_columns_and_can_be_dumped():
    async def store(block):
        context = await ddl_context(session, block, "DDL")
        for line in Path(__file__).with_name("views_of_release_0_22.txt").read_text("utf-8").splitlines():
            if not line.startswith("#"):
                view = decode_descriptor(zlib.decompress(base64.b64decode(line)))
                context.apply([replace(view, id=await context.new_oid())])
        block.catalog_use.set_catalog(context.catalog)

    async def scenario():
        nonlocal session
        session = await Database().session()
        await session.execute("CREATE TABLE t (a int)")
        await session.execute("CREATE PUBLICATION p FOR TABLE t")
        await session.transactions.autocommit(store)
        assert {sql: await rows(session, sql) for sql in STORED_VIEWS} == STORED_VIEWS
        for name, text in await rows(
            session, "SELECT viewname, definition FROM pg_views WHERE schemaname = 'public'"
        ):
            await session.execute(f"CREATE OR REPLACE VIEW {name} AS {text}")
        assert {sql: await rows(session, sql) for sql in STORED_VIEWS} == STORED_VIEWS

    session = None
    run_async(scenario())


def test_new_views_have_the_present_columns():
    async def scenario():
        session = await Database().session()
        await session.execute("CREATE TABLE t (a int)")
        await session.execute("CREATE PUBLICATION p FOR TABLE t")
        for query in (
            "SELECT * FROM pg_get_publication_tables('p')",
            "SELECT * FROM pg_auth_members m(a, b)",
            "SELECT relallfrozen, relkind FROM pg_class c(o) WHERE o = 't'::regclass",
        ):
            await session.execute(f"CREATE VIEW v AS {query}")
            assert await rows(session, "TABLE v") == await rows(session, query) != []
            await session.execute("DROP VIEW v")

    run_async(scenario())


@pytest.mark.quick
@pytest.mark.parametrize(
    "query", ["SELECT attcacheoff FROM pg_attribute", "SELECT * FROM pg_prepared_statement()"]
)
def test_view_that_the_previous_release_could_not_read_must_wait_for_the_upgrade(query):
    async def scenario():
        session = await Database(PREVIOUS_VERSION).session()
        await session.execute(query)
        await session.execute("CREATE VIEW usual AS SELECT tableoid AS kind, * FROM pg_namespace")
        return await error_of(session, f"CREATE VIEW v AS {query}")

    assert run_async(scenario()).code == "0A000"
