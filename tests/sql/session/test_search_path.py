"""`search_path` is a list of identifiers wherever it is set, and falls back to a schema's name as it was written."""

from __future__ import annotations

import msgspec
import pytest

from tests.support.sql.harness import Database, outcome, rows, run_async
from txndb.server.config import parse_settings
from txndb.server.pg.startup import session_options
from txndb.sql.session.ddl_context import ddl_context
from txndb.sql.session.session import Session
from txndb.sql.startup import open_maintenance_session, open_session


async def create_tenant(session: Session, schema: str) -> None:
    script = f"""CREATE SCHEMA IF NOT EXISTS "{schema}";
        CREATE TABLE "{schema}".invoice (id int PRIMARY KEY, owner text);
        INSERT INTO "{schema}".invoice VALUES (1, '{schema}')"""
    assert not (await outcome(session, script)).error


async def tenant_of(session: Session) -> str:
    return (await rows(session, "SELECT owner FROM invoice WHERE id = 1"))[0][0]


async def database_with(*schemas: str) -> tuple[Database, Session]:
    database = Database()
    admin = await database.session()
    for schema in ("public", *schemas):
        await create_tenant(admin, schema)
    return database, admin


def warnings_of(session: Session) -> list[str]:
    return [notice.message for notice in session.notices if notice.severity == "WARNING"]


@pytest.mark.parametrize("schema", ["acme", "Acme"])
@pytest.mark.parametrize("way", ["parameter", "options", "flag", "set_config", "job"])
def test_unquoted_name_finds_the_folded_schema_or_else_the_one_as_written(way: str, schema: str) -> None:
    async def check() -> None:
        database, _ = await database_with(schema)
        startup = {
            "parameter": {"search_path": "Acme, public"},
            "options": {"options": r"-c search_path=Acme,\ public"},
        }
        if way == "flag":
            database.services.settings |= parse_settings(["search_path=Acme, public"])
        options = session_options(startup.get(way, {}))[1]
        if way == "job":
            session = await open_maintenance_session(database.services, way, search_path="Acme, public")
        else:
            session = await open_session(database.services, "root", "defaultdb", options)
        if way == "set_config":
            await rows(session, "SELECT set_config('search_path', 'Acme, public', false)")
        assert await rows(session, "SHOW search_path") == [("Acme, public",)]
        assert [await tenant_of(session) for _ in range(3)] == [schema] * 3
        assert await rows(session, "SELECT current_schemas(false)") == [([schema, "public"],)]
        assert len(warnings_of(session)) == (schema == "Acme")

    run_async(check())


def test_fallback_follows_the_schemas_that_other_sessions_create_and_drop() -> None:
    async def check() -> None:
        database, admin = await database_with()
        session = await open_session(database.services, "root", "defaultdb", {"search_path": "Acme, public"})
        await rows(session, "PREPARE owner AS SELECT owner FROM invoice")

        async def expect(schema: str) -> None:
            assert await rows(session, "EXECUTE owner") == [(schema,)]
            assert [await tenant_of(session) for _ in range(2)] == [schema] * 2

        await expect("public")
        assert warnings_of(session) == []
        await create_tenant(admin, "Acme")
        await expect("Acme")
        assert warnings_of(session) == [
            'schema "acme" does not exist, so search_path uses "Acme"; write that instead'
        ]
        await create_tenant(admin, "acme")
        await expect("acme")
        await rows(admin, "DROP TABLE acme.invoice")
        await expect("public")
        await rows(admin, "DROP SCHEMA acme")
        await expect("Acme")

    run_async(check())


def test_fallback_applies_to_utility_statements_and_to_schemas_of_the_same_transaction() -> None:
    async def check() -> None:
        database, admin = await database_with()
        session = await open_session(database.services, "root", "defaultdb", {"search_path": "Acme"})
        await create_tenant(admin, "Acme")
        assert not (await outcome(session, "ANALYZE invoice")).error
        await rows(session, "BEGIN")
        await create_tenant(session, "acme")
        assert await tenant_of(session) == "acme"
        await rows(session, "ROLLBACK")
        await rows(session, "CREATE TABLE made ()")
        assert await rows(admin, "SELECT schemaname FROM pg_tables WHERE tablename = 'made'") == [("Acme",)]

    run_async(check())


def test_settings_of_roles_and_databases_keep_names_with_commas_and_quotes() -> None:
    async def check() -> None:
        database, admin = await database_with("a, b", "Acme")
        await rows(admin, "ALTER DATABASE defaultdb SET search_path = 'a, b', public")
        assert await tenant_of(await database.session()) == "a, b"
        await rows(admin, """ALTER ROLE root SET search_path = 'x"y', "Acme", public""")
        session = await database.session()
        assert await tenant_of(session) == "Acme"
        assert await rows(session, "SHOW search_path") == [('"x""y", "Acme", public',)]

    run_async(check())


@pytest.mark.parametrize(
    ("statement", "schema"),
    [
        ("SET search_path = 'acme, public'", "acme"),
        ("SET search_path = 'nosuch,acme', public", "acme"),
        ("""SET search_path = '"$user", "My Tenant", public'""", "My Tenant"),
        ("""SET search_path = '"acme"', public""", "acme"),
        ("SELECT set_config('search_path', 'My Tenant, public', false)", "My Tenant"),
        ("SELECT set_config('search_path', 'Acme,,public,', false)", "acme"),
    ],
)
def test_lists_that_only_earlier_releases_read_correctly_work_with_a_warning(
    statement: str, schema: str
) -> None:
    async def check() -> None:
        _, session = await database_with("acme", "My Tenant")
        await rows(session, statement)
        assert [await tenant_of(session) for _ in range(2)] == [schema] * 2
        warnings = warnings_of(session)
        assert 0 < len(warnings) == len(set(warnings))

    run_async(check())


def test_malformed_list_that_an_earlier_release_stored_keeps_its_meaning() -> None:
    async def check() -> None:
        database, admin = await database_with("My Tenant")
        stored = "My Tenant,, public"
        job_session = await open_maintenance_session(database.services, "job", search_path=stored)
        assert await tenant_of(job_session) == "My Tenant"
        await rows(admin, "CREATE FUNCTION tenant() RETURNS text LANGUAGE sql AS 'SELECT owner FROM invoice'")
        [(oid,)] = await rows(admin, "SELECT oid FROM pg_proc WHERE proname = 'tenant'")

        async def store(block) -> None:
            context = await ddl_context(admin, block, "DDL")
            function = context.catalog.by_id(oid)
            context.apply([msgspec.structs.replace(function, settings=(("search_path", stored),))])
            block.catalog_use.set_catalog(context.catalog)

        await admin.transactions.autocommit(store)
        assert await rows(admin, "SELECT tenant()") == [("My Tenant",)]

    run_async(check())
