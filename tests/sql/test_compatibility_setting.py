"""`txndb.compatibility` can be set for a node, a database, a role or a connection, and is fixed at login."""

import pytest

import txndb
from tests.support.sql.harness import Database, error_of, rows, run_async
from txndb.exceptions import SqlError
from txndb.releases.versions import Since
from txndb.server.config import parse_settings
from txndb.sql.startup import open_maintenance_session

SHOW = """SELECT current_setting('txndb.compatibility'), current_setting('default_transaction_isolation'),
    current_setting('txndb.reader_yield_after'), current_setting('txndb.ordered_sequences'),
    current_setting('server_version_num'), split_part(version(), ' ', 2)"""
FOR_ALL = ("100ms", "on", "180000", "18.0")
STORED = "SELECT setconfig FROM pg_db_role_setting"
NONE = [("none", "serializable", *FOR_ALL)]
POSTGRES_18 = [("postgres18", "read committed", *FOR_ALL)]


@pytest.mark.parametrize("owner", ["DATABASE defaultdb", "ROLE root", "ROLE root IN DATABASE defaultdb"])
def test_stored_setting_applies_to_later_logins_unless_their_options_override_it(owner):
    async def scenario():
        database = Database()
        earlier = await database.session()
        await rows(earlier, f"ALTER {owner} SET txndb.compatibility = postgres18")
        assert await rows(earlier, SHOW) == NONE
        later = await database.session()
        await rows(later, "DISCARD ALL")
        assert await rows(later, SHOW) == POSTGRES_18
        assert later.parameters["server_version"].startswith("18.0 (txndb ")
        opted_out = await database.kv.new_session("root", "defaultdb", {"txndb.compatibility": "none"})
        assert await rows(opted_out, SHOW) == NONE

    run_async(scenario())


def test_explicit_setting_overrides_it_even_if_that_is_less_specific():
    async def scenario():
        database = Database()
        database.services.settings |= parse_settings(["default_transaction_isolation=serializable"])
        await rows(await database.session(), "ALTER ROLE root SET txndb.compatibility = postgres18")
        assert await rows(await database.session(), SHOW) == [("postgres18", "serializable", *FOR_ALL)]

    run_async(scenario())


def test_node_can_have_the_setting_and_a_session_cannot_change_it():
    async def scenario():
        database = Database()
        database.services.settings |= parse_settings(["txndb.compatibility=postgres18"])
        session = await database.session()
        for sql in (
            "SET txndb.compatibility = postgres15",
            "RESET txndb.compatibility",
            "SELECT set_config('txndb.compatibility', 'postgres15', true)",
        ):
            assert (await error_of(session, sql)).code == "55P02"
        assert (await error_of(session, "ALTER ROLE root SET txndb.compatibility = mysql")).code == "22023"
        assert await rows(session, SHOW) == POSTGRES_18

    run_async(scenario())


def test_driver_takes_the_setting_as_an_argument():
    with txndb.connect(compatibility="postgres18") as connection:
        assert connection.execute(SHOW).fetchall() == POSTGRES_18
        assert connection.execute("SHOW txndb.stemmer_version").fetchall() == [("18",)]
        with pytest.raises(txndb.DataError, match="out of range for Python"):
            connection.execute("SELECT interval 'infinity'").fetchall()


@pytest.mark.parametrize("value", ["none", "postgres15"])
def test_stored_value_keeps_a_database_serializable_on_a_node_with_postgres18(value):
    async def scenario():
        database = Database()
        database.services.settings |= parse_settings(["txndb.compatibility=postgres18"])
        await rows(await database.session(), f"ALTER DATABASE defaultdb SET txndb.compatibility = {value}")
        session = await database.session()
        assert await rows(session, SHOW) == NONE
        assert await rows(session, STORED) == [([f"txndb.compatibility={value}"],)]

    run_async(scenario())


def test_none_is_stored_as_postgres15_while_a_node_may_not_know_it():
    async def scenario():
        session = await Database(version=Since.COMPATIBILITY_NONE - 1).session()
        await rows(session, "ALTER ROLE root SET txndb.compatibility = 'NONE'")
        assert await rows(session, STORED) == [(["txndb.compatibility=postgres15"],)]

    run_async(scenario())


def test_maintenance_sessions_are_always_serializable():
    async def scenario():
        database = Database()
        root = await database.session()
        await rows(root, "ALTER ROLE root SET txndb.compatibility = postgres18")
        await rows(root, "ALTER ROLE root SET default_transaction_isolation = 'read committed'")
        assert await rows(await open_maintenance_session(database.services, "test"), SHOW) == NONE

    run_async(scenario())


@pytest.mark.parametrize("name", ["server_version", "server_version_num"])
def test_no_session_can_claim_another_version(name):
    async def scenario():
        database = Database()
        session = await database.session()
        for sql in (f"SET {name} = 150000", f"ALTER ROLE root SET {name} = 150000"):
            assert (await error_of(session, sql)).code == "55P02"
        with pytest.raises(SqlError, match="cannot be changed"):
            await database.kv.new_session("root", "defaultdb", {name: "150000"})

    run_async(scenario())


def test_released_behavior_stays_where_programs_may_rely_on_it():
    async def scenario():
        session = await Database().session()
        body = "DECLARE c CURSOR FOR SELECT 1; BEGIN OPEN c; RETURN c; END"
        await rows(session, f"CREATE FUNCTION f() RETURNS refcursor LANGUAGE plpgsql AS '{body}'")
        assert await rows(session, "SELECT f(), f()") == [("c", "<unnamed portal 1>")]
        assert await rows(
            session, "SELECT 1 + N'1 ', coalesce(N'1 ', 2), abs(N'-1 '), 1 IN (N'1 ', N'2')"
        ) == [(2, 1, 1, True)]

    run_async(scenario())
