"""`search_path` is a list of identifiers wherever it is set, and maintenance does not follow it."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from tests.support.sql.harness import Database, error_of, outcome, rows, run_async
from txndb.server.config import parse_settings
from txndb.server.pg.startup import session_options
from txndb.sql.catalog.descriptors import Setting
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


@pytest.mark.slow
@pytest.mark.parametrize("way", ["parameter", "options", "flag", "set_config", "job"])
def test_unquoted_name_is_folded(way: str) -> None:
    async def check() -> None:
        database, _ = await database_with("Acme", "acme")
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
        assert await tenant_of(session) == "acme"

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


@pytest.mark.slow
@pytest.mark.parametrize("stored", ["My Tenant,, public", "Acme, public", '"$user", Acme'])
def test_unquoted_path_that_an_early_release_stored_keeps_its_meaning(stored: str) -> None:
    async def check() -> None:
        schema = "Acme" if "Acme" in stored else "My Tenant"
        database, admin = await database_with(schema)
        await rows(admin, "CREATE FUNCTION tenant() RETURNS text LANGUAGE sql AS 'SELECT owner FROM invoice'")
        [(oid,)] = await rows(admin, "SELECT oid FROM pg_proc WHERE proname = 'tenant'")

        async def store(block) -> None:
            context = await ddl_context(admin, block, "DDL")
            function = context.catalog.by_id(oid).with_corrections(0)
            context.apply([replace(function, settings=(("search_path", stored),))])
            context.apply([replace(context.database, settings=(Setting("search_path", stored),))])
            block.catalog_use.set_catalog(context.catalog)

        await admin.transactions.autocommit(store)
        assert await rows(admin, "SELECT public.tenant()") == [(schema,)]
        assert await tenant_of(await database.session()) == schema

    run_async(check())


MAINTAINED = """
    CREATE TABLE salaries AS SELECT 7 AS amount;
    CREATE FUNCTION rate() RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT 1';
    CREATE TABLE rates AS SELECT 1 AS rate;
    CREATE FUNCTION calls(n int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN rate(); END';
    CREATE FUNCTION reads() RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN (SELECT rate FROM rates); END';
    CREATE MATERIALIZED VIEW by_call AS SELECT calls(1) WITH NO DATA;
    CREATE MATERIALIZED VIEW by_table AS SELECT reads() WITH NO DATA;
    CREATE TABLE indexed (n int); CREATE INDEX ON indexed (calls(n)); INSERT INTO indexed VALUES (1);
    CREATE ROLE operator LOGIN; CREATE SCHEMA own AUTHORIZATION operator;
    GRANT MAINTAIN, SELECT ON by_call, by_table, indexed TO operator"""
SUBSTITUTES = """
    CREATE FUNCTION own.rate() RETURNS int LANGUAGE plpgsql
        AS $$BEGIN RAISE 'read %', (SELECT amount FROM public.salaries); END$$;
    CREATE TEMPORARY VIEW rates AS SELECT own.rate();
    SET search_path = own, public"""


@pytest.mark.slow
@pytest.mark.parametrize(
    "statement",
    [
        "REFRESH MATERIALIZED VIEW by_call",
        "REFRESH MATERIALIZED VIEW by_table",
        "REINDEX TABLE indexed",
    ],
)
def test_maintainer_cannot_make_the_owners_routine_run_its_own(statement: str) -> None:
    async def check() -> None:
        database, admin = await database_with()
        assert not (await outcome(admin, MAINTAINED)).error
        operator = await database.session(user="operator")
        assert not (await outcome(operator, SUBSTITUTES)).error
        error = await error_of(operator, statement)
        assert error.code in ("42883", "42P01"), error.message
        assert "SET search_path" in error.hint
        assert "rate() does not exist" in str(await rows(operator, "INSPECT TABLE indexed"))
        assert await rows(operator, "SELECT count(*) FROM pg_views WHERE viewname = 'rates'") == [(1,)]
        assert (await error_of(operator, "TABLE rates")).code == "42501"

    run_async(check())


def test_objects_that_cannot_be_temporary_are_refused_with_pg_temp_first() -> None:
    async def check() -> None:
        _, session = await database_with()
        await rows(session, "SET search_path = pg_temp, public")
        for statement in ("CREATE TYPE mood AS ENUM ()", "CREATE MATERIALIZED VIEW m AS SELECT 1"):
            assert (await error_of(session, statement)).code == "0A000"

    run_async(check())
