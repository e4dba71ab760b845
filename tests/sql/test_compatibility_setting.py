"""`txndb.compatibility` can be set for a node, a database, a role or a connection, and is fixed at login."""

import pytest

import txndb
from tests.support.sql.harness import Database, error_of, outcome, rows, run_async
from txndb.server.config import parse_settings

SHOW = """SELECT current_setting('default_transaction_isolation'), current_setting('txndb.reader_yield_after'),
    current_setting('server_version_num'), split_part(version(), ' ', 2)"""
POSTGRES_15 = [("serializable", "0", "150000", "15.0")]
POSTGRES_18 = [("read committed", "100ms", "180000", "18.0")]


@pytest.mark.parametrize("owner", ["DATABASE defaultdb", "ROLE root", "ROLE root IN DATABASE defaultdb"])
def test_stored_setting_applies_to_later_logins_unless_their_options_override_it(owner):
    async def scenario():
        database = Database()
        earlier = await database.session()
        await rows(earlier, f"ALTER {owner} SET txndb.compatibility = postgres18")
        assert await rows(earlier, SHOW) == POSTGRES_15
        later = await database.session()
        await rows(later, "DISCARD ALL")
        assert await rows(later, SHOW) == POSTGRES_18
        assert later.parameters["server_version"].startswith("18.0 (txndb ")
        opted_out = await database.kv.new_session("root", "defaultdb", {"txndb.compatibility": "postgres15"})
        assert await rows(opted_out, SHOW) == POSTGRES_15

    run_async(scenario())


def test_explicit_setting_overrides_it_even_if_that_is_less_specific():
    async def scenario():
        database = Database()
        database.services.settings |= parse_settings(["default_transaction_isolation=serializable"])
        await rows(await database.session(), "ALTER ROLE root SET txndb.compatibility = postgres18")
        assert await rows(await database.session(), SHOW) == [("serializable", "100ms", "180000", "18.0")]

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


def test_node_with_the_setting_gives_its_first_databases_the_versions_of_that_mode():
    async def scenario():
        database = Database()
        database.services.settings |= parse_settings(["txndb.compatibility=postgres18"])
        assert await rows(await database.session(), "SHOW txndb.stemmer_version") == [("18",)]

    run_async(scenario())


def test_released_behavior_stays_where_programs_may_rely_on_it():
    async def scenario():
        database = Database()
        older = await database.session()
        await rows(older, "SET shop.region = east")
        await rows(older, "RESET shop.region")
        assert await rows(older, "SELECT current_setting('shop.region', true)") == [(None,)]
        newer = await database.postgres18_session()
        body = "DECLARE c CURSOR FOR SELECT 1; BEGIN OPEN c; RETURN c; END"
        await rows(newer, f"CREATE FUNCTION f() RETURNS refcursor LANGUAGE plpgsql AS '{body}'")
        assert await rows(newer, "SELECT f(), f()") == [("c", "<unnamed portal 1>")]
        assert await rows(newer, "SELECT 1 + N'1 ', coalesce(N'1 ', 2), abs(N'-1 '), 1 IN (N'1 ', N'2')") == [
            (2, 1, 1, True)
        ]

    run_async(scenario())


@pytest.mark.parametrize(
    ("options", "code"),
    [("INHERIT FALSE, SET FALSE", "42501"), ("INHERIT FALSE", None), ("INHERIT TRUE, SET FALSE", None)],
)
def test_older_mode_lets_a_member_use_its_groups_admin_option_only_as_its_grant_allows(options, code):
    async def scenario():
        database = Database()
        root = await database.session()
        for sql in (
            "CREATE ROLE admins",
            "CREATE ROLE owners ADMIN admins",
            "CREATE USER kim NOINHERIT",
            f"GRANT admins TO kim WITH {options}",
            "ALTER ROLE kim INHERIT",
        ):
            await rows(root, sql)
        kim = await database.session(user="kim")
        for sql in ("GRANT owners TO kim", "REVOKE owners FROM admins"):
            assert ((await outcome(kim, sql)).error or None) == code

    run_async(scenario())
